//! Forgotten keys: a deleted key leaves the store, but an older commit that wrote the key may stay for its other keys.
//!
//! A transaction may read such a commit and find the key missing. In all other cases, this would be a fractured read. So the
//! node needs a proof that the key was deleted after the commit. The age of the commit is no proof: a commit with an old
//! timestamp may have landed a moment ago, after an outage of the store or because of a wrong clock.

use std::sync::Arc;

use foldhash::fast::FixedState;

use super::Replication;
use crate::{Now, Turn};
use aft_core::{Commit, Key, Map, Version};

/// Most proofs that the node remembers. Without its entry, a key costs two more requests to the store.
const PROOFS_MAX: usize = 65_536;

/// Keys, each with a commit that wrote it. The store has to tell whether the key was deleted after the commit.
pub(crate) type Unproven = Vec<(Key, Arc<Commit>)>;

/// The keys that have left the store, as far as the store has proven it.
#[derive(Debug)]
pub(super) struct ForgottenKeys {
    /// For each key, a version after which the key was deleted.
    proofs: Map<Key, Version>,
    /// Proofs that branches of a transaction have lacked. The retry of the transaction will need them.
    wanted: Unproven,
}

impl ForgottenKeys {
    pub(super) fn new(hasher: &FixedState) -> Self {
        Self { proofs: Map::with_hasher(hasher.clone()), wanted: Vec::new() }
    }

    pub(super) fn note(&mut self, key: &Key, version: &Version) {
        if self.proofs.len() >= PROOFS_MAX {
            self.proofs.clear();
        }
        let known = self.proofs.entry(key.clone()).or_insert_with(|| version.clone());
        *known = version.max(known).clone();
    }
}

/// Whether a key was deleted after a commit that wrote it, and has been forgotten.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Forgotten {
    Yes,
    No,
    AskTheStore,
}

/// What the node knows of a commit as a whole. Finding this out may take a walk through the commit's keys.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CommitStanding {
    /// Whether the index has had all keys of the commit, and has dropped only deleted ones.
    was_indexed: bool,
    /// Whether a deletion after the commit can be old enough to be forgotten.
    is_old: bool,
    /// Whether the commit is stored, and lies ahead of the clock. The clock was set back, and cannot tell the commit's age.
    is_ahead: bool,
    is_confirmed: bool,
}

impl CommitStanding {
    /// For a read that would fail otherwise. A sweep may have forgotten keys early, while a clock was ahead.
    pub(crate) fn of_any_age(self) -> Self {
        Self { is_ahead: self.is_confirmed, ..self }
    }
}

impl Replication {
    pub(crate) fn standing_of(&self, now: Now, commit: &Commit) -> CommitStanding {
        let is_confirmed = self.unconfirmed_commits.get(&commit.version).is_none();
        CommitStanding {
            is_confirmed,
            was_indexed: self.index.has_had_all_keys_of(commit),
            is_old: self.is_old(now, commit),
            is_ahead: commit.version.timestamp.0
                > now.wall_ns.saturating_add(self.clock_bound_ns())
                && is_confirmed,
        }
    }

    /// Whether some keys of a commit may have left the store, while others stay.
    pub(crate) fn may_have_forgotten_keys(&self, now: Now, commit: &Commit) -> bool {
        let has_several = commit.keys.len() > 1 || !commit.is_whole();
        self.config.forgets_keys() && has_several && self.is_old(now, commit)
    }

    /// The newest known commit of a key, if the node may have missed a deletion after it. The store has just answered that the
    /// key has no latest version, but the commit may have landed after that answer.
    pub(crate) fn maybe_deleted(&self, now: Now, key: &Key) -> Option<Arc<Commit>> {
        let newest = self.newest_confirmed(key);
        newest.filter(|commit| self.config.forgets_keys() && self.is_old(now, commit))
    }

    /// Whether the store may have forgotten a deletion after the commit. The proof by the store holds only for a commit that
    /// the store has confirmed: the store has no value of one that does not exist either.
    fn is_old(&self, now: Now, commit: &Commit) -> bool {
        let old_before = self.deletions_may_be_gone_before(now).max(self.forgotten_before);
        commit.version.timestamp < old_before
            && self.unconfirmed_commits.get(&commit.version).is_none()
    }

    /// Whether `key` was deleted after the commit with this version, and is forgotten.
    pub(crate) fn is_forgotten(
        &self,
        key: &Key,
        version: &Version,
        standing: CommitStanding,
    ) -> Forgotten {
        if !self.config.forgets_keys() {
            return Forgotten::No;
        }
        if self.forgotten_keys.proofs.get(key).is_some_and(|proven| proven >= version) {
            return Forgotten::Yes;
        }
        match self.index.known(key).versions.last() {
            None if standing.was_indexed && !self.index.is_partial(key) => Forgotten::Yes,
            None if standing.is_ahead => Forgotten::AskTheStore,
            Some(newest) if newest.version > *version => Forgotten::No,
            // A node that has started since the deletion has found the commit in the log, with all its keys.
            _ if standing.is_old => Forgotten::AskTheStore,
            _ => Forgotten::No,
        }
    }

    /// Handles the latest version of a key, after the store had no value of the key for `commit`. Returns whether the key is
    /// forgotten.
    pub(crate) fn successor_found(
        &mut self,
        turn: &mut Turn<'_>,
        key: &Key,
        commit: &Commit,
        latest: Option<&Arc<Commit>>,
    ) -> bool {
        // Nodes forget a deletion before a sweep deletes it in the store.
        let before = self.keys_forgotten_before(turn.now);
        let has_ended = |latest: &Arc<Commit>| {
            latest.version > commit.version
                && latest.version.timestamp < before
                && !latest.has_value(key, before)
        };
        let is_forgotten = latest.is_none_or(has_ended);
        if is_forgotten {
            self.forgotten_keys.note(key, &commit.version);
            self.index.forget_up_to(key, &commit.version);
            if !self.is_old(turn.now, commit) {
                // A failover may have lost the whole commit. Then the store lacks its other values, too.
                commit
                    .keys
                    .iter()
                    .for_each(|other| self.values.remove(&other.key, &commit.version));
            }
        } else {
            self.latest_version_found(turn, key, latest);
        }
        is_forgotten
    }

    /// Notes proofs that the retry of a transaction will need.
    pub(crate) fn want_proofs(&mut self, mut unproven: Unproven) {
        self.forgotten_keys.wanted.append(&mut unproven);
    }

    /// Takes the proofs that were wanted since the last call.
    pub(crate) fn take_wanted_proofs(&mut self) -> Unproven {
        std::mem::take(&mut self.forgotten_keys.wanted)
    }
}
