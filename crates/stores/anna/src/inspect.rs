//! Reads stored objects from outside the store, for the simulator.

use aft_core::{Commit, Key, Outcome, TransactionId};
use aft_storage::codec;
use aft_storage::outcome_object::ValueLocation;
use aft_wire::lattice::Lattice;
use aft_wire::{GraveBucket, LogBucket, LogState, NodeLogs};
use bytes::Bytes;
use prost::Message;

use super::log::READ_AHEAD;
use super::names::{self, ChainName, LogName};
use super::objects::{lww, string_set};
use super::plain::{self, PlainObject};
use crate::garbage::tombstones;
use crate::log::buckets::Chain;
use crate::log::retire::Stage;
use crate::outcomes::pack::DecodedOutcome;

/// Returns an object as it is stored.
type Find<'a> = &'a dyn Fn(&str) -> Option<Lattice>;

/// Returns the outcome of a transaction id, if it is decided. `find` returns an object as it is stored.
pub fn stored_outcome(
    id: &TransactionId,
    find: impl Fn(&str) -> Option<Lattice>,
) -> Option<Outcome> {
    let promised = number(&find, &names::promise(id));
    let own_object = lww(find(&names::outcome(id))).ok()?;
    let decided = own_object.filter(|(accepted_at, _)| promised < *accepted_at);
    let stored = decided.map(|(_, stored)| stored).or_else(|| {
        let is_decided = |held: &HeldOutcome| !held.is_open || promised == 0 && !held.is_sealed;
        held_outcomes(id, &find).into_iter().find(is_decided).map(|held| held.outcome)
    })?;
    DecodedOutcome::decode(id, stored).ok().map(|found| found.outcome)
}

/// Returns the stored values of a commit, in the order of its write set. `find` returns an object as it is stored.
pub fn stored_values(
    commit: &Commit,
    find: impl Fn(&str) -> Option<Lattice>,
) -> Vec<Option<Bytes>> {
    let id = commit.version.writer.transaction_id();
    let own_object = lww(find(&names::outcome(&id))).ok().flatten().map(|(_, stored)| stored);
    let held = held_outcomes(&id, &find).into_iter().map(|held| held.outcome);
    let stored = own_object.into_iter().chain(held);
    let found = stored.filter_map(|stored| DecodedOutcome::decode(&id, stored).ok());
    let found: Vec<_> = found.filter(|found| found.is_of(&commit.version)).collect();
    let value = |found: &DecodedOutcome, key: &Key| match found.location(key) {
        ValueLocation::Inline(value) => Some(value),
        ValueLocation::Missing => None,
        ValueLocation::OutOfLine(name) => {
            let (_, stored) = lww(find(&name)).ok()??;
            codec::decode_version(key, &commit.version, stored).ok()
        }
    };
    let keys = commit.keys.iter();
    keys.map(|written| found.iter().find_map(|found| value(found, &written.key))).collect()
}

/// Returns the transaction ids that a write of this object may have decided.
pub fn ids_in(name: &str, object: &Lattice) -> Vec<TransactionId> {
    let (true, Lattice::Lww { value, .. }) = (names::is_log_bucket(name), object) else {
        return names::outcome_id(name).into_iter().collect();
    };
    let entries = LogBucket::decode(value.clone()).unwrap_or_default().entries;
    let holding = entries.iter().filter(|entry| !entry.outcome.is_empty());
    holding.filter_map(|entry| TransactionId::parse(&entry.id).ok()).collect()
}

/// A step in the retirement of a log.
#[derive(Debug, Clone, Copy)]
pub enum RetirementStep {
    /// A sweep has retired the log.
    Retired,
    /// Its entries and tombstones have left.
    Emptied,
    /// Its owner was only slow, and begins a new log.
    OwnerReturned,
}

/// Returns the step of a retirement that a write of this object is, if any.
pub fn retirement_step(name: &str, object: &Lattice) -> Option<RetirementStep> {
    let (true, Lattice::Lww { timestamp, .. }) = (names::is_seal(name), object) else {
        return names::begins_continued_log(name).then_some(RetirementStep::OwnerReturned);
    };
    match Stage::of_seal(*timestamp) {
        Stage::InUse => None,
        Stage::Retired => Some(RetirementStep::Retired),
        Stage::Emptied => Some(RetirementStep::Emptied),
    }
}

/// Returns the committed value in an object, if the object is a plain value that a sidecar has published.
pub fn published_value(name: &str, object: &Lattice) -> Option<Bytes> {
    let key = Key::parse(name).ok().filter(plain::may_be_written)?;
    match plain::found(&key, object.clone()) {
        PlainObject::Value(found) if found.published => Some(found.value),
        PlainObject::Value(_) | PlainObject::ByOriginal(..) => None,
    }
}

struct HeldOutcome {
    outcome: Bytes,
    is_open: bool,
    is_sealed: bool,
}

/// All outcomes of an id that logs and tombstones hold.
fn held_outcomes(id: &TransactionId, find: Find<'_>) -> Vec<HeldOutcome> {
    let is_its = |attempt: &str| attempt.starts_with(id.as_str());
    let (logs, only_lists) = if id.is_generated() { logs(find) } else { Default::default() };
    let mut held = Vec::new();
    for log in &logs {
        let is_sealed = number(find, &log.seal()) > 0;
        let buckets = buckets::<LogBucket>(find, log.buckets(), &log.first());
        let entries = buckets.into_iter().flat_map(|bucket| bucket.entries);
        for entry in entries.filter(|entry| is_its(&entry.id) && !entry.outcome.is_empty()) {
            let is_open = entry.state() == LogState::Open;
            held.push(HeldOutcome { outcome: entry.outcome, is_open, is_sealed });
        }
    }
    for log in logs.iter().chain(&only_lists) {
        let buckets = buckets::<GraveBucket>(find, log.tombstones(), &log.first_tombstones());
        let graves = buckets.iter().flat_map(|bucket| &bucket.graves);
        let outcomes = graves.filter(|one| is_its(&one.id) && tombstones::holds_outcome(one));
        let outcomes = outcomes.map(tombstones::outcome_of);
        held.extend(outcomes.map(|outcome| HeldOutcome {
            outcome,
            is_open: false,
            is_sealed: false,
        }));
    }
    held
}

/// The incarnations with a log, and those that have only tombstones left.
fn logs(find: Find<'_>) -> (Vec<LogName>, Vec<LogName>) {
    let (mut logs, mut only_lists) = (Vec::new(), Vec::new());
    for node in string_set(find(names::NODES)).unwrap_or_default() {
        let about = message::<NodeLogs>(find, &names::node_logs(&node));
        only_lists.extend(crate::log::read::lists_without_logs(&node, &about));
        let all = string_set(find(&names::incarnations(&node))).unwrap_or_default();
        let left = all.into_iter().filter(|incarnation| !about.gone.contains(incarnation));
        logs.extend(left.map(|incarnation| LogName { node: node.clone(), incarnation }));
    }
    (logs, only_lists)
}

/// The buckets of a chain. `first` names the object with the number of its first bucket.
fn buckets<M: Message + Default>(find: Find<'_>, name: ChainName, first: &str) -> Vec<M> {
    let rings = message(find, &name.rings());
    let chain = Chain::new(name, rings);
    let mut next = number(find, first);
    let mut end = next + READ_AHEAD;
    let mut buckets = Vec::new();
    while next < end {
        if let Ok(Some(stored)) = chain.decode(next, find(&chain.object_name(next))) {
            buckets.push(stored.bucket);
            end = next + 1 + READ_AHEAD;
        }
        next += 1;
    }
    buckets
}

fn number(find: Find<'_>, name: &str) -> u64 {
    lww(find(name)).ok().flatten().map_or(0, |(number, _)| number)
}

fn message<M: Message + Default>(find: Find<'_>, name: &str) -> M {
    let stored = lww(find(name)).ok().flatten();
    stored.and_then(|(_, stored)| M::decode(stored).ok()).unwrap_or_default()
}
