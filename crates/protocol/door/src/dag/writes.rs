//! The writes of a transaction in a token, and how a join merges those of parallel branches.
//!
//! Each write names the runs of functions that have written its key. So a join can tell "later" from "parallel" by the tokens
//! alone, and its result depends neither on their order nor on where the functions ran.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dashu_int::IBig;

use super::staging::rank_of;
use crate::counter::number;
use crate::records::{Writer, Written};
use aft_core::{Key, Timestamp, Write};

/// The last write of each key.
pub(super) type Writes = BTreeMap<Key, Written>;

impl Written {
    /// The write of a run, after `earlier`. `added` is the amount if the run has only added to the key.
    pub(super) fn after(
        earlier: Option<Self>,
        writer: Option<Writer>,
        key: &Key,
        write: Write,
    ) -> Self {
        let mut writers = earlier.map(|earlier| earlier.writers).unwrap_or_default();
        writers.extend(writer);
        let expires_ns = Some(write.expires.0).filter(|_| write.expires != Timestamp::NEVER);
        Self { key: key.to_string(), value: write.value, staged: None, expires_ns, writers }
    }

    pub(super) fn with_value(&self, value: Bytes) -> Write {
        Write { value, expires: self.expires_ns.map_or(Timestamp::NEVER, Timestamp) }
    }

    /// Whether a join may have to add to the value, which must then be in the token.
    pub(super) fn is_counter(&self) -> bool {
        self.writers.iter().any(|writer| !writer.added.is_empty())
    }

    fn last_run(&self) -> Option<u64> {
        self.writers.last().map(|writer| writer.run)
    }

    fn rank(&self) -> (bool, (u64, u64), u64) {
        let staged = self.staged.as_ref().map(|staged| (staged.beginning, staged.hash));
        let of_value = staged.unwrap_or_else(|| rank_of(&self.value));
        (self.expires_ns != Some(0), of_value, self.expires_ns.unwrap_or(u64::MAX))
    }
}

/// Joins the writes of branches. Also returns the keys for which one branch's write has replaced a parallel one.
pub(super) fn join(mut branches: Vec<Writes>) -> (Writes, Vec<Key>) {
    if branches.len() == 1 {
        return (branches.pop().unwrap_or_default(), Vec::new());
    }
    let mut by_key: BTreeMap<Key, Vec<Written>> = BTreeMap::new();
    for (key, written) in branches.into_iter().flatten() {
        by_key.entry(key).or_default().push(written);
    }
    let (mut joined, mut parallel) = (Writes::new(), Vec::new());
    for (key, candidates) in by_key {
        let Some((written, has_replaced)) = join_key(&candidates) else { continue };
        parallel.extend(has_replaced.then(|| key.clone()));
        joined.insert(key, written);
    }
    (joined, parallel)
}

/// The write of a key after a join, and whether it has replaced a parallel write.
fn join_key(candidates: &[Written]) -> Option<(Written, bool)> {
    let all = candidates.iter().flat_map(|written| &written.writers);
    let all: BTreeMap<u64, &Writer> = all.map(|writer| (writer.run, writer)).collect();
    let knows_all = |written: &&Written| written.writers.len() == all.len();
    if let Some(latest) = candidates.iter().filter(knows_all).max_by_key(|one| one.rank()) {
        return Some((latest.clone(), false));
    }
    let winner = winner_of(candidates)?;
    let known: BTreeSet<_> = winner.writers.iter().map(|writer| writer.run).collect();
    let unknown: Vec<_> = all.into_values().filter(|writer| !known.contains(&writer.run)).collect();
    let sum = sum_of(winner, &known, candidates, &unknown);
    let writers = unknown.into_iter().chain(&winner.writers).cloned().collect();
    let has_replaced = sum.is_none();
    let value = sum.unwrap_or_else(|| winner.value.clone());
    Some((Written { value, writers, ..winner.clone() }, has_replaced))
}

/// A write wins over those before it. Among parallel ones, the values decide.
fn winner_of(candidates: &[Written]) -> Option<&Written> {
    let earlier = candidates.iter().flat_map(|written| written.writers.iter().rev().skip(1));
    let replaced: BTreeSet<_> = earlier.map(|writer| writer.run).collect();
    let is_last =
        |written: &Written| written.last_run().is_some_and(|run| !replaced.contains(&run));
    candidates.iter().max_by_key(|written| (is_last(written), written.rank()))
}

/// The winner's number with the amounts of the `unknown` runs, if all runs that are parallel to each other have only added.
fn sum_of(
    winner: &Written,
    known: &BTreeSet<u64>,
    candidates: &[Written],
    unknown: &[&Writer],
) -> Option<Bytes> {
    let is_put = |writer: &&Writer| writer.added.is_empty();
    let puts: BTreeSet<_> = winner.writers.iter().filter(is_put).map(|writer| writer.run).collect();
    let has_news = |written: &&Written| written.writers.iter().any(|one| !known.contains(&one.run));
    // An addition to a value that the winner has replaced cannot count.
    let follows_puts = |written: &Written| {
        written.writers.iter().filter(|writer| puts.contains(&writer.run)).count() == puts.len()
    };
    if !candidates.iter().filter(has_news).all(follows_puts) {
        return None;
    }
    let add = |sum: IBig, writer: &&Writer| Some(sum + number(writer.added.as_bytes())?);
    let sum = unknown.iter().try_fold(number(&winner.value)?, add)?.to_string();
    number(sum.as_bytes()).map(|_| sum.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The write of the key `k` by these runs. A run with an amount has only added.
    fn branch(value: &'static str, writers: &[(u64, &str)]) -> Writes {
        let writers = writers.iter().map(|&(run, added)| Writer { run, added: added.into() });
        let written =
            Written { value: value.into(), writers: writers.collect(), ..Written::default() };
        [(Key::parse("k").unwrap(), written)].into()
    }

    /// The value, and whether a write was replaced. The order of the branches must not matter.
    fn joined(branches: &[Writes]) -> (Bytes, bool) {
        let result = |branches: Vec<Writes>| {
            let (mut writes, parallel) = join(branches);
            (writes.pop_first().unwrap().1.value, !parallel.is_empty())
        };
        let forwards = result(branches.to_vec());
        assert_eq!(result(branches.iter().rev().cloned().collect()), forwards);
        forwards
    }

    #[test]
    fn a_write_wins_over_those_before_it() {
        let (first, second) = (branch("9", &[]), branch("8", &[(1, "")]));
        let third = branch("1", &[(1, ""), (2, "")]);
        assert_eq!(joined(&[first.clone(), second.clone(), third.clone()]), ("1".into(), false));
        let beside = branch("2", &[(3, "")]);
        assert_eq!(joined(&[first, second, third, beside]), ("2".into(), true));
    }

    #[test]
    fn parallel_additions_count_once_each() {
        let (one, other) = (branch("11", &[(1, "1")]), branch("12", &[(2, "2")]));
        let both = join(vec![one.clone(), other.clone()]).0;
        assert_eq!(joined(&[one.clone(), other]), ("13".into(), false));
        let further = branch("15", &[(1, "1"), (3, "4")]);
        assert_eq!(joined(&[both, one, further, branch("10", &[])]), ("17".into(), false));
    }

    #[test]
    fn an_addition_beside_a_put_is_a_parallel_write() {
        let added = branch("11", &[(1, "1")]);
        assert!(joined(&[added.clone(), branch("50", &[(2, "")])]).1);
        assert!(joined(&[added.clone(), branch("0", &[(2, "")])]).1);
        assert!(joined(&[added, branch("51", &[(2, ""), (3, "1")])]).1);
        let after_one_put =
            [branch("51", &[(2, ""), (3, "1")]), branch("52", &[(2, ""), (4, "2")])];
        assert_eq!(joined(&after_one_put), ("53".into(), false));
    }
}
