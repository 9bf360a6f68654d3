//! Chooses the committed version that a read returns. This choice alone defines a consistency level.
//!
//! [`ReadAtomic`] is the level that AFT promises (Sreekanti et al., EuroSys 2020, section 3; Bailis et al., SIGMOD
//! 2014). [`LastWriterWins`] is the level of the store alone. It serves as a comparison, and for functions that only
//! want the newest value.

use std::sync::Arc;

use super::{Commit, Key, KnownVersions, Pinned, ReadSet};

/// Number of newest versions that a read tries before it considers the age of the transaction.
const RECENT: usize = 64;

/// What a read of one key may return.
#[derive(Debug, Clone)]
pub enum Choice {
    /// The version that this commit wrote.
    Committed(Arc<Commit>),
    /// No committed version. The read returns the foreign value of the key if there is one, and no value otherwise.
    NoCommitted,
    /// The key has versions, but each of them would violate read atomicity together with the earlier reads. The
    /// transaction cannot continue.
    NoConsistentVersion,
}

/// A consistency level. An implementation only chooses versions; the caller maintains the [`ReadSet`].
pub trait Consistency: Send {
    /// Chooses among the committed versions of `key` for a transaction with the read set `reads`. The caller has
    /// already checked that the transaction has not written `key` itself.
    fn choose(&self, key: &Key, known: KnownVersions<'_>, reads: &ReadSet) -> Choice;

    /// Whether a read limits what later reads of the same transaction may return.
    fn binds_reads(&self) -> bool {
        true
    }
}

/// Read atomicity: a transaction sees all writes of another transaction or none, sees only committed versions, and
/// always reads the same version of a key.
#[derive(Debug, Clone, Copy, Default)]
pub struct ReadAtomic;

impl Consistency for ReadAtomic {
    fn choose(&self, key: &Key, known: KnownVersions<'_>, reads: &ReadSet) -> Choice {
        match reads.pinned(key) {
            Some(Pinned::Committed(commit)) => return Choice::Committed(commit.clone()),
            Some(Pinned::Foreign(_)) => return Choice::NoCommitted,
            None => {}
        }
        let lower_bound = reads.lower_bound(key);
        let allowed = known.versions.partition_point(|commit| {
            lower_bound.is_some_and(|bound| commit.version < bound.version)
        });
        let allowed = known.versions.get(allowed..).unwrap_or_default();
        let newest_fitting =
            in_order_of_trial(allowed, reads).find(|commit| !reads.fractured_by(commit, key));
        // Below the floor, this node may lack versions between the lower bound and the versions that do not fit.
        let lower_bound =
            if known.versions.is_empty() { reads.lower_bound_of_unknown(key) } else { lower_bound };
        let lower_bound = lower_bound.filter(|bound| bound.version.timestamp >= known.floor);
        match (newest_fitting.or(lower_bound), known.versions.first()) {
            (Some(commit), _) => Choice::Committed(commit.clone()),
            (None, None) => Choice::NoCommitted,
            (None, Some(oldest)) if !known.is_pruned && is_fresh(oldest, key) => {
                Choice::NoCommitted
            }
            (None, Some(_)) => Choice::NoConsistentVersion,
        }
    }
}

/// Returns the versions in the order in which a read tries them:
/// 1. The newest versions.
/// 2. If none of them fits, the transaction is old. Then a version probably fits that existed when the transaction
///    began or last read.
/// 3. All others, because there may be very many.
fn in_order_of_trial<'a>(
    versions: &'a [Arc<Commit>],
    reads: &ReadSet,
) -> impl Iterator<Item = &'a Arc<Commit>> + use<'a> {
    let expected = reads.expected();
    let then = versions.partition_point(|commit| commit.version.timestamp <= expected);
    let recent = versions.len().saturating_sub(RECENT).max(then);
    let (rest, recent) = versions.split_at(recent);
    let (then, between) = rest.split_at(then);
    recent.iter().rev().chain(then.iter().rev()).chain(between.iter().rev())
}

/// Whether the oldest known version is the first version of the key. If so, the key had no value before.
fn is_fresh(oldest: &Commit, key: &Key) -> bool {
    oldest.written(key).is_some_and(|written| written.fresh)
}

/// Chooses the newest committed version. The earlier reads of the transaction do not matter.
#[derive(Debug, Clone, Copy, Default)]
pub struct LastWriterWins;

impl Consistency for LastWriterWins {
    fn choose(&self, _key: &Key, known: KnownVersions<'_>, _reads: &ReadSet) -> Choice {
        known
            .versions
            .last()
            .map_or(Choice::NoCommitted, |newest| Choice::Committed(newest.clone()))
    }

    fn binds_reads(&self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use foldhash::fast::FixedState;

    use super::*;
    use crate::{AttemptId, Timestamp, Version, WrittenKey};

    const NEWER: u64 = 200_000;

    fn key(name: &str) -> Key {
        Key::parse(name).expect("valid")
    }

    fn commit(at: u64) -> Arc<Commit> {
        let writer = AttemptId::parse(&format!("t{at}")).expect("valid");
        let keys = ["a", "b"].map(|name| WrittenKey::new(key(name), false));
        let version = Version { timestamp: Timestamp(at), writer };
        Arc::new(Commit::new(version, keys.into(), "".into()))
    }

    /// A client may know of a commit when it starts a transaction. The transaction reads this commit, although its
    /// earlier reads do not require it.
    #[test]
    fn what_was_committed_before_the_transaction_began_is_read_below_many_newer_ones() {
        let alone = |at: u64| {
            let commit = commit(at);
            let keys = commit.keys.iter().filter(|w| w.key == key("b")).cloned().collect();
            Arc::new(Commit::new(commit.version.clone(), keys, "".into()))
        };
        let mut reads = ReadSet::new(&FixedState::with_seed(0));
        reads.begin_with(Timestamp(10));
        reads.pin_committed(key("a"), commit(5));
        let versions: Vec<_> =
            [commit(5), alone(10)].into_iter().chain((11..=500).map(commit)).collect();
        let known = KnownVersions { versions: &versions, is_pruned: false, floor: Timestamp(0) };
        let chosen = ReadAtomic.choose(&key("b"), known, &reads);
        assert!(matches!(chosen, Choice::Committed(c) if c.version.timestamp == Timestamp(10)));
    }

    /// If each read tried all newer versions, this test would take minutes.
    #[test]
    fn an_old_transaction_finds_its_version_below_many_newer_ones() {
        let versions: Vec<_> = (1..=NEWER).map(commit).collect();
        let read = |at: u64| {
            let mut reads = ReadSet::new(&FixedState::with_seed(0));
            reads.pin_committed(key("a"), commit(at));
            reads
        };
        for at in (1..=NEWER).step_by(10) {
            let known =
                KnownVersions { versions: &versions, is_pruned: false, floor: Timestamp(0) };
            match ReadAtomic.choose(&key("b"), known, &read(at)) {
                Choice::Committed(chosen) => assert_eq!(chosen.version.timestamp, Timestamp(at)),
                other => panic!("{other:?}"),
            }
        }
    }
}
