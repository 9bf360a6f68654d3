//! Reads of keys without a committed version that fits: such a key has its foreign value, or none.
//!
//! A reader cannot see a commit if it has read another key of that commit as missing or foreign. It then gets the key's *initial
//! value*, which the key held before its first commit. The publication has overwritten that value, so the store has kept a copy.
//! Cloudburst's own executors cannot retry, so nothing here aborts a transaction unless the right value is gone.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Reads;
use super::choice::{ChooseError, Chooser, Chosen};
use super::foreign_hashes;
use super::get::Get;
use crate::effect::{ReadValue, ValueSource};
use crate::transactions::Transactions;
use crate::{Refusal, Turn};
use aft_core::{ForeignPin, Key, Pinned, ReadSet};
use aft_storage::{InitialValue, LatticeType, Overwritten, PlainValue};

/// What a get has found out about values that the plain keys have no more.
#[derive(Debug, Default)]
pub(super) struct Overwrites {
    /// The store's answers. Each one is younger than the get's plain value of that key, and than its log scan.
    pub(super) initial: BTreeMap<Key, InitialValue>,
    /// The keys for which the other nodes of the transaction were asked.
    pub(super) asked: BTreeSet<Key>,
    /// The values that these nodes hold, each with its hash.
    pub(super) told: BTreeMap<(Key, u64), Bytes>,
}

/// What a get must find out before it can read its keys without a committed version.
#[derive(Default)]
pub(super) struct Wanted {
    log_scan: bool,
    latest_versions: Vec<Key>,
    plain: Vec<Key>,
    initial: Vec<Key>,
    from_nodes: Vec<Key>,
}

impl Wanted {
    /// Fails with the next question. The scan and the look-ups of commits come first, because they may make the others needless.
    pub(super) fn ask(self) -> Result<(), ChooseError> {
        if self.log_scan {
            Err(ChooseError::ScanLog)
        } else if !self.latest_versions.is_empty() {
            Err(ChooseError::LookUpLatestVersions(self.latest_versions))
        } else if !self.plain.is_empty() {
            Err(ChooseError::LookUp(self.plain))
        } else if !self.initial.is_empty() {
            Err(ChooseError::LookUpInitial(self.initial))
        } else if !self.from_nodes.is_empty() {
            Err(ChooseError::AskForForeign(self.from_nodes))
        } else {
            Ok(())
        }
    }
}

/// A value for the client, or `None` if the get must first find out what [`Wanted`] has noted.
type Read = Result<Option<ReadValue>, ChooseError>;

/// Notes a key for a question.
fn want(question: &mut Vec<Key>, key: &Key) -> Read {
    question.push(key.clone());
    Ok(None)
}

fn none_fits(key: &Key) -> ChooseError {
    ChooseError::Abort(Refusal::NoConsistentVersion(key.clone()))
}

impl Chooser<'_> {
    /// Reads a key of which no known version fits, and which may have older versions than these.
    pub(super) fn read_before_commits(
        &self,
        get: &Get,
        key: &Key,
        reads: &mut ReadSet,
        wanted: &mut Wanted,
    ) -> Read {
        if !self.config.plain_keys || get.scan.is_some() {
            return Err(none_fits(key));
        }
        // Gossip leaves overwritten commits out, and a published value leads only to the newest one.
        if self.may_lack_commits(get) {
            wanted.log_scan = true;
            return Ok(None);
        }
        // The look-up finds the versions that this node has evicted.
        if self.replication.lacks_latest_version(self.now.elapsed, key) {
            return want(&mut wanted.latest_versions, key);
        }
        if reads.lower_bound(key).is_some() || !self.replication.index().has_dropped_none(key) {
            return Err(none_fits(key));
        }
        if !get.plain.contains_key(key) {
            return want(&mut wanted.plain, key);
        }
        match get.overwrites.initial.get(key) {
            None => want(&mut wanted.initial, key),
            // The index has each version that the key ever had, so the reader comes before all of them.
            Some(initial) if initial.is_all_logged => self.read_plain(get, key, reads, wanted),
            Some(_) => Err(none_fits(key)),
        }
    }

    /// Reads a key that has no committed version, or whose first version the transaction must not see.
    pub(super) fn read_plain(
        &self,
        get: &Get,
        key: &Key,
        reads: &mut ReadSet,
        wanted: &mut Wanted,
    ) -> Read {
        if let Some(Pinned::Foreign(pin)) = reads.pinned(key) {
            return self.read_again(get, key, pin, wanted);
        }
        if self.must_look_up(get, key) {
            return want(&mut wanted.plain, key);
        }
        match get.plain.get(key).and_then(Option::as_ref) {
            Some(plain) if plain.lattice != LatticeType::Lww => read_lattice(get, key, plain),
            // A listing promises no foreign values.
            Some(plain) if plain.may_hide_foreign && get.scan.is_none() => {
                self.read_overwritten(get, key, reads, wanted)
            }
            // A value that a sidecar has published is a committed version, not a foreign value.
            Some(plain) if !plain.published => {
                let pin = pin_of(plain, get.plain_hashes.get(key));
                Ok(Some(self.show_foreign(key, pin, &plain.value, reads)))
            }
            _ => Ok(Some(self.show_missing(key, reads))),
        }
    }

    fn must_look_up(&self, get: &Get, key: &Key) -> bool {
        self.config.plain_keys
            && !get.plain.contains_key(key)
            && !self.absent.contains(key, self.now.elapsed)
    }

    /// Reads the initial value of a key that a sidecar has published.
    fn read_overwritten(
        &self,
        get: &Get,
        key: &Key,
        reads: &mut ReadSet,
        wanted: &mut Wanted,
    ) -> Read {
        let Some(initial) = get.overwrites.initial.get(key) else {
            return want(&mut wanted.initial, key);
        };
        // Without a known version, nothing shows that the key's commits are out of the reader's reach.
        let versions = self.replication.index().known(key).versions;
        let is_unfit = !versions.is_empty();
        // A listing shows no foreign values, so only an earlier get proves that the key had none.
        let was_missing = get.revisited.contains(key) && reads.listed().is_empty();
        match &initial.overwritten {
            Overwritten::Value(copy) if is_unfit => {
                Ok(Some(self.show_foreign(key, pin_of(copy, None), &copy.value, reads)))
            }
            Overwritten::Nothing if is_unfit && versions.iter().all(|one| one.copies_foreign) => {
                Ok(Some(self.show_missing(key, reads)))
            }
            _ if was_missing => Ok(Some(self.show_missing(key, reads))),
            _ => Err(none_fits(key)),
        }
    }

    /// Repeats the read of a foreign value. The nearest source that still has the value serves it.
    fn read_again(&self, get: &Get, key: &Key, pin: &ForeignPin, wanted: &mut Wanted) -> Read {
        let found =
            |value| Ok(Some(ReadValue::new(Some(value), ValueSource::Foreign(pin.timestamp))));
        let held = self.attempt.and_then(|attempt| attempt.foreign_values.get(key, pin));
        let told = || get.overwrites.told.get(&(key.clone(), pin.hash)).cloned();
        if let Some(value) = held.or_else(told) {
            return found(value);
        }
        let Some(plain) = get.plain.get(key) else { return want(&mut wanted.plain, key) };
        match (plain, get.overwrites.initial.get(key).map(|initial| &initial.overwritten)) {
            (Some(plain), _)
                if !plain.published && pin_of(plain, get.plain_hashes.get(key)) == *pin =>
            {
                return found(plain.value.clone());
            }
            (Some(plain), None) if plain.may_hide_foreign => return want(&mut wanted.initial, key),
            (_, Some(Overwritten::Value(copy))) if pin_of(copy, None) == *pin => {
                return found(copy.value.clone());
            }
            _ => {}
        }
        let was_elsewhere = self.attempt.is_some_and(|one| !one.branch_clock.visited.is_empty());
        if was_elsewhere && !get.overwrites.asked.contains(key) {
            return want(&mut wanted.from_nodes, key);
        }
        Err(ChooseError::Abort(Refusal::ForeignChanged(key.clone())))
    }

    fn show_foreign(
        &self,
        key: &Key,
        pin: ForeignPin,
        value: &Bytes,
        reads: &mut ReadSet,
    ) -> ReadValue {
        let source = ValueSource::Foreign(pin.timestamp);
        if self.consistency.binds_reads() {
            reads.pin_foreign(key.clone(), pin);
        }
        ReadValue::new(Some(value.clone()), source)
    }

    fn show_missing(&self, key: &Key, reads: &mut ReadSet) -> ReadValue {
        if self.consistency.binds_reads() {
            reads.note_missing(key.clone());
        }
        ReadValue::new(None, ValueSource::Nothing)
    }
}

impl Reads {
    /// Lets the attempt of a get hold the foreign values that the get returns.
    pub(super) fn hold_foreign(
        &mut self,
        turn: &Turn<'_>,
        txns: &mut Transactions,
        get: &Get,
        chosen: &[Chosen],
    ) {
        if !self.config.plain_keys {
            return;
        }
        let Some(attempt) = get.txn.as_ref().and_then(|txn| txns.attempts.get_mut(txn)) else {
            return;
        };
        for (key, chosen) in get.keys.iter().zip(chosen) {
            if let Chosen::Here(read) = chosen
                && let (ValueSource::Foreign(_), Some(value)) = (&read.source, &read.value)
                && let Some(Pinned::Foreign(pin)) = attempt.reads.pinned(key)
            {
                let held = &mut attempt.foreign_values;
                self.foreign_values.hold(turn.now.elapsed, held, (key, pin), value);
            }
        }
    }
}

/// Reads a value of a lattice type other than last-writer-wins. Such a value changes with every merge, so a transaction cannot read
/// it repeatably and gets a refusal.
fn read_lattice(get: &Get, key: &Key, plain: &PlainValue) -> Read {
    if get.txn.is_some() {
        return Err(ChooseError::Refuse(Refusal::OtherLattice(key.clone(), plain.lattice)));
    }
    Ok(Some(ReadValue::new(Some(plain.value.clone()), ValueSource::Lattice(plain.lattice))))
}

/// Identifies a foreign value by timestamp and hash, because it has no version of its own.
fn pin_of(plain: &PlainValue, hash: Option<&u64>) -> ForeignPin {
    let hash = hash.copied().unwrap_or_else(|| foreign_hashes::hash(&plain.value));
    ForeignPin { timestamp: plain.timestamp, hash }
}
