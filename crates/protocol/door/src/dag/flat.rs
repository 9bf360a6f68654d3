//! Lets sidecars of release 0.6.0 run functions of the same transaction.
//!
//! That release knows no lineage. It reads all runs of a token as one *flat* record, and makes such records. In them, each write
//! lists the runs that have written its key, so a join can tell "later" from "parallel" for one key at a time.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dashu_int::IBig;
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

use super::lineage::{Lineage, Place, Run};
use super::role::Kind;
use super::secrets::Format;
use super::staging::rank_of;
use super::{foreign, writes};
use crate::counter::number;
use crate::records::{Contents, Writer, Written};
use aft_api::ErrorCode;
use aft_api::v1::Failure;
use aft_core::Timestamp;

/// The lists of writers grow with the square of the runs, so a longer lineage does without them.
const RUNS_MAX: usize = 100;

/// The number of a flat record. All functions that get the record give it the same one.
pub(super) fn number_of(contents: &Contents) -> u64 {
    xxh3_64(&contents.encode_to_vec())
}

/// The format of a token with a further run. Release 0.6.0 would drop names and additions, so it must refuse them.
pub(super) fn format_for(earlier: &Lineage, own: &Contents) -> Format {
    let is_new_kind = Kind::of(own.function.as_ref()) == Kind::Named || !own.additions.is_empty();
    if is_new_kind || earlier.runs.len() >= RUNS_MAX { Format::Lineage } else { earlier.format }
}

/// Adds to the record of a run what release 0.6.0 needs: the last entry of each key must have its value and all its writers.
pub(super) fn complete(
    own: &mut Contents,
    earlier: &Lineage,
    as_of: Timestamp,
) -> Result<(), Failure> {
    let mut writers: BTreeMap<&str, Vec<Writer>> = BTreeMap::new();
    let mut last_entries = BTreeMap::new();
    for run in &earlier.runs {
        for written in run.contents.own_writes().filter(|written| !written.writers.is_empty()) {
            let known = if run.is_root() { 0 } else { written.writers.len() - 1 };
            writers.entry(&written.key).or_default().extend_from_slice(&written.writers[known..]);
        }
        let entries = run.contents.writes.iter().filter(|written| !written.writers.is_empty());
        last_entries.extend(entries.map(|written| (written.key.as_str(), written)));
    }
    for written in &mut own.writes {
        let writer = written.writers.pop().unwrap_or(Writer { run: own.run, added: String::new() });
        written.writers = writers.remove(written.key.as_str()).unwrap_or_default();
        written.writers.push(writer);
    }
    writers.retain(|key, all| {
        last_entries.get(key).is_some_and(|last| last.writers.len() < all.len())
    });
    if writers.is_empty() {
        return Ok(());
    }
    for (key, changed) in writes::apply(earlier, as_of)? {
        if let (Some(writers), Some(written)) = (writers.remove(key), changed.written) {
            own.writes.push(Written {
                value: changed.value(),
                writers,
                is_joined: true,
                ..written.clone()
            });
        }
    }
    Ok(())
}

/// Joins by the rules of release 0.6.0, if that release has run a branch and has so cut it off from the others.
pub(super) fn join_roots(lineage: &Lineage) -> Result<Option<Lineage>, Failure> {
    if !lineage.runs.get(1).is_some_and(Run::is_root) {
        return Ok(None);
    }
    if lineage.format > Format::Flat {
        let why = "a sidecar of release 0.6.0 has run a branch, which cannot be joined with names, additions or more than 100 \
                   functions; upgrade all sidecars, and start the transaction again";
        return Err(Failure::new(ErrorCode::Aborted, "older_sidecar", why));
    }
    let mut all = Contents::default();
    for contents in lineage.contents() {
        all.merge(&contents.encode_to_vec()[..]).map_err(|_| foreign())?;
    }
    let (writes, parallel) = join(std::mem::take(&mut all.writes));
    let read: BTreeSet<_> = all.read_keys().collect();
    let is_read = |key: &String| {
        read.contains(key.as_str()) || all.listed.iter().any(|range| range.contains(key))
    };
    let lost = parallel.into_iter().find(is_read).unwrap_or_else(|| all.lost.clone());
    let mut contents = Contents { writes, lost, parents: Vec::new(), function: None, ..all };
    contents.run = number_of(&contents);
    Ok(Lineage::of([(contents.run, Run { contents, place: Place::InToken })].into()))
}

impl Written {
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
fn join(mut all: Vec<Written>) -> (Vec<Written>, Vec<String>) {
    all.sort_unstable_by(|left, right| left.key.cmp(&right.key));
    let mut joined = Vec::new();
    let mut parallel = Vec::new();
    for (written, has_replaced) in
        all.chunk_by(|left, right| left.key == right.key).filter_map(join_key)
    {
        parallel.extend(has_replaced.then(|| written.key.clone()));
        joined.push(Written { is_joined: false, ..written });
    }
    (joined, parallel)
}

/// The write of a key after a join, and whether it has replaced a parallel write.
fn join_key(candidates: &[Written]) -> Option<(Written, bool)> {
    let all = candidates.iter().flat_map(|written| &written.writers);
    let all: BTreeMap<u64, &Writer> = all.map(|writer| (writer.run, writer)).collect();
    let knows_all = |written: &&Written| written.writers.len() == all.len();
    if let Some(latest) = candidates.iter().filter(knows_all).max_by_key(|writer| writer.rank()) {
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
    let has_news =
        |written: &&Written| written.writers.iter().any(|writer| !known.contains(&writer.run));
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

    /// The write of a key by these runs. A run with an amount has only added.
    fn branch(value: &'static str, writers: &[(u64, &str)]) -> Written {
        let writers = writers.iter().map(|&(run, added)| Writer { run, added: added.into() });
        Written { value: value.into(), writers: writers.collect(), ..Written::default() }
    }

    /// The value, and whether a write was replaced. The order of the branches must not matter.
    fn joined(branches: &[Written]) -> (Bytes, bool) {
        let result = |branches: Vec<Written>| {
            let (mut writes, parallel) = join(branches);
            (writes.pop().unwrap().value, !parallel.is_empty())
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
        let both = join(vec![one.clone(), other.clone()]).0.remove(0);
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
