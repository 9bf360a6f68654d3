//! Reads of commits whose other keys were deleted later, and have left the store.
//!
//! A choice first searches the keys that it could take for [forgotten](crate::replication::Forgotten). If the node has no
//! proof for such a key, it gets one from the store, in two steps:
//!
//! 1. The store has no value of the key for the commit. So a newer version has superseded that value.
//! 2. Afterwards, the store has no latest version of the key. So the newer version was a deletion, and has left, too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use foldhash::fast::FixedState;

use super::Reads;
use super::choice::Chooser;
use super::get::Get;
use super::store_results::ReadContinuation;
use crate::replication::{CommitStanding, Forgotten, Unproven};
use crate::transactions::Transactions;
use crate::{StoreRequest, Turn};
use aft_core::{Choice, Commit, Key, Map, ReadSet, Set, Version};

/// If a read passes over versions, the search examines this number of the oldest ones, and as many of the newest ones.
const EXAMINED_MAX: usize = 8;

/// The search for forgotten keys during one choice.
pub(super) struct ForgottenSearch {
    standings: Map<Version, CommitStanding>,
    /// Commits that were passed over and examined, each with the number of reports of missing keys at that time.
    examined: Set<(Version, u64)>,
    /// Commits with a missing key that is not forgotten. No proof for another key makes them readable.
    blocked: Set<Version>,
    unproven: BTreeMap<(Key, Version), Arc<Commit>>,
}

impl ForgottenSearch {
    pub(super) fn new(hasher: &FixedState) -> Self {
        Self {
            standings: Map::with_hasher(hasher.clone()),
            examined: Set::with_hasher(hasher.clone()),
            blocked: Set::with_hasher(hasher.clone()),
            unproven: BTreeMap::new(),
        }
    }

    /// Notes in the read set the forgotten keys that could change the choice for `key`. Returns whether there are any:
    /// - A key without versions would be read at its lower bound, unless the key is forgotten. That holds for a deletion, too:
    ///   the transaction would be bound to it, and could read no later commit that names the key.
    /// - A version is passed over if another key of its commit is missing, unless that key is forgotten.
    pub(super) fn explain(
        &mut self,
        chooser: &Chooser<'_>,
        get: &Get,
        key: &Key,
        choice: &Choice,
        reads: &mut ReadSet,
    ) -> bool {
        let versions = chooser.replication.index().known(key).versions;
        if versions.is_empty() {
            let bound = reads.lower_bound_of_unknown(key).cloned();
            return bound.is_some_and(|bound| self.examine(chooser, get, key, &bound, reads));
        }
        if !reads.has_absent_keys() {
            return false;
        }
        let mut has_found = false;
        for commit in passed_over(versions, choice) {
            if matches!(choice, Choice::NoConsistentVersion) {
                let standing = self.standings.entry(commit.version.clone());
                let standing = standing
                    .or_insert_with(|| chooser.replication.standing_of(chooser.now, commit));
                *standing = standing.of_any_age();
            }
            if self.blocked.contains(&commit.version)
                || !self.examined.insert((commit.version.clone(), reads.reports()))
            {
                continue;
            }
            for other in commit.keys.iter().map(|written| &written.key) {
                has_found |= reads.is_absent(other)
                    && reads.contradicts(commit, other)
                    && self.examine(chooser, get, other, commit, reads);
            }
        }
        has_found
    }

    /// Asks the store before a transaction is bound to a version whose key may have left the store. A node that has started
    /// since the deletion knows only this version, and a transaction that is bound to it would have to be aborted.
    ///
    /// This costs no further request if the version exists, because step 1 fetches its value.
    pub(super) fn check_choice(
        &mut self,
        Chooser { now, replication, .. }: &Chooser<'_>,
        get: &Get,
        key: &Key,
        choice: &Choice,
    ) {
        let (Some(_), Choice::Committed(commit)) = (&get.txn, choice) else { return };
        let is_newest = |newest: &Arc<Commit>| newest.version == commit.version;
        if replication.may_have_forgotten_keys(*now, commit)
            && commit.has_value(key, get.as_of)
            && get.scan.as_ref().is_none_or(|scan| scan.needs_value(*now, replication, key, commit))
            && replication.index().known(key).versions.last().is_some_and(is_newest)
            && get.in_memory(replication, key, &commit.version).is_none()
            && !get.forgotten.contains_key(&(key.clone(), commit.version.clone()))
        {
            self.unproven.insert((key.clone(), commit.version.clone()), commit.clone());
        }
    }

    /// Notes in the read set that a key of a commit is forgotten, if there is a proof. Returns whether this is new.
    fn examine(
        &mut self,
        Chooser { now, replication, .. }: &Chooser<'_>,
        get: &Get,
        key: &Key,
        commit: &Arc<Commit>,
        reads: &mut ReadSet,
    ) -> bool {
        let version = &commit.version;
        let standing = self.standings.entry(version.clone());
        let standing = *standing.or_insert_with(|| replication.standing_of(*now, commit));
        let name = (key.clone(), version.clone());
        match (replication.is_forgotten(key, version, standing), get.forgotten.get(&name)) {
            (Forgotten::Yes, _) | (_, Some(true)) => {
                reads.note_forgotten(key.clone(), version);
                return true;
            }
            (Forgotten::AskTheStore, None) => _ = self.unproven.insert(name, commit.clone()),
            (Forgotten::No, _) | (_, Some(false)) => _ = self.blocked.insert(version.clone()),
        }
        false
    }

    /// Whether the store must be asked before the choice goes on.
    pub(super) fn is_waiting(&self) -> bool {
        !self.unproven.is_empty()
    }

    pub(super) fn into_unproven(self) -> Unproven {
        self.unproven.into_iter().map(|((key, _), commit)| (key, commit)).collect()
    }
}

/// The oldest and the newest of the versions that are newer than the chosen one.
fn passed_over<'a>(
    versions: &'a [Arc<Commit>],
    choice: &Choice,
) -> impl Iterator<Item = &'a Arc<Commit>> + use<'a> {
    let first = match choice {
        Choice::Committed(chosen) => {
            versions.partition_point(|commit| commit.version <= chosen.version)
        }
        Choice::NoCommitted | Choice::NoConsistentVersion => 0,
    };
    let (_, newer) = versions.split_at(first);
    let (oldest, rest) = newer.split_at(newer.len().min(EXAMINED_MAX));
    oldest.iter().chain(rest.iter().rev().take(EXAMINED_MAX))
}

/// A proof that is under way.
#[derive(Debug)]
pub(crate) struct Inquiry {
    /// The get that waits for the proof. `None` if the proof is for the retry of a transaction.
    pub(super) get: Option<Get>,
    unproven: Unproven,
    began: Duration,
}

impl Reads {
    /// Begins the proofs that branches of transactions have lacked.
    pub(crate) fn prove_wanted(&mut self, turn: &mut Turn<'_>, txns: &mut Transactions) {
        let unproven = txns.replication.take_wanted_proofs();
        if !unproven.is_empty() {
            self.ask_for_old_values(turn, Inquiry { get: None, unproven, began: turn.now.elapsed });
        }
    }

    /// Begins the proofs that a get needs. The get then chooses again.
    pub(super) fn prove_forgotten(
        &mut self,
        turn: &mut Turn<'_>,
        get: Get,
        mut unproven: Unproven,
    ) {
        // A page that has no room for all values keeps its first keys.
        if get.scan.as_ref().is_some_and(|scan| scan.range().is_reverse()) {
            unproven.reverse();
        }
        self.ask_for_old_values(turn, Inquiry { began: get.asked_at, get: Some(get), unproven });
    }

    fn ask_for_old_values(&mut self, turn: &mut Turn<'_>, inquiry: Inquiry) {
        let wanted = inquiry.unproven.iter().map(|(key, of)| (key.clone(), of.version.clone()));
        let wanted = wanted.collect();
        self.fetch_values(turn, wanted, inquiry.began, ReadContinuation::Forgotten(inquiry));
    }

    /// Handles the result of step 1.
    pub(super) fn old_values_found(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        mut inquiry: Inquiry,
        found: Vec<Option<Bytes>>,
    ) {
        if let Some(get) = &mut inquiry.get {
            get.end_page_early(&inquiry.unproven, found.len());
        }
        for ((key, commit), value) in std::mem::take(&mut inquiry.unproven).into_iter().zip(found) {
            match (value, &mut inquiry.get) {
                (None, _) => inquiry.unproven.push((key, commit)),
                (Some(value), Some(get)) => {
                    let version = commit.version.clone();
                    get.forgotten.insert((key.clone(), version.clone()), false);
                    get.keep_fetched(&mut txns.replication, key, version, value);
                }
                (Some(_), None) => {}
            }
        }
        let keys: Vec<_> = inquiry.unproven.iter().map(|(key, _)| key.clone()).collect();
        if !keys.is_empty() {
            txns.replication.latest_versions.begin(&keys);
            let within = Some(self.config.time_left(turn.now, inquiry.began));
            let request = StoreRequest::LatestVersions(keys);
            self.store_ops.send(turn, request, ReadContinuation::Forgotten(inquiry), within);
        } else if let Some(get) = inquiry.get {
            self.choose(turn, txns, get);
        }
    }

    /// Handles the result of step 2.
    pub(super) fn successors_found(
        &mut self,
        turn: &mut Turn<'_>,
        txns: &mut Transactions,
        Inquiry { mut get, unproven, .. }: Inquiry,
        found: Vec<Option<Arc<Commit>>>,
    ) {
        for ((key, commit), latest) in unproven.into_iter().zip(found) {
            txns.replication.latest_versions.end(std::slice::from_ref(&key));
            let is_forgotten =
                txns.replication.successor_found(turn, &key, &commit, latest.as_ref());
            if let Some(get) = &mut get {
                if let (true, Some(known)) = (is_forgotten, get.latest_versions.get_mut(&key)) {
                    // The next choice would put this version back into the index.
                    known.take_if(|known| known.version <= commit.version);
                }
                get.forgotten.insert((key, commit.version.clone()), is_forgotten);
            }
        }
        if let Some(get) = get {
            self.choose(turn, txns, get);
        }
    }
}
