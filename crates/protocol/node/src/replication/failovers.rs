//! Failovers: a server that was restarted or replaced may lack commits that it had acknowledged.
//!
//! A read finds out that a value is lost when it fetches the value. Nothing is fetched for a deletion or an expired value, and
//! the node forgets such a key after some time. The key would stay missing on this node, beside the other keys of the commit
//! that the store has for it. So after a failover, the driver reads the whole log again, and each commit that ends a key is a
//! *suspect* until the log shows it. The node asks the store about the remaining suspects, and removes the lost ones.
//!
//! A suspect supersedes nothing and is not forgotten. So the older versions that the log brings back are there when it goes.

use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::FixedState;

use super::Replication;
use crate::Turn;
use aft_core::{Commit, Map, Timestamp, Version};

/// For this long after a failover, answers of the old server may still arrive.
const LATE_ANSWERS_WITHIN: Duration = Duration::from_secs(60);

/// What the node has to check because of failovers.
#[derive(Debug)]
pub(super) struct Failovers {
    suspects: Map<Version, Suspect>,
    /// When the node learned of the last failover. `None` if no answer of the old server can arrive any more.
    noticed: Option<Duration>,
}

#[derive(Debug)]
struct Suspect {
    commit: Arc<Commit>,
    /// Whether a log scan has ended without the commit, so that the store is being asked.
    is_doubted: bool,
}

impl Failovers {
    pub(super) fn new(hasher: &FixedState) -> Self {
        Self { suspects: Map::with_hasher(hasher.clone()), noticed: None }
    }

    pub(super) fn suspects(&self, version: &Version) -> bool {
        self.suspects.contains_key(version)
    }

    /// Notes a commit that an answer of the store has named. Shortly after a failover, the old server may have sent it.
    pub(super) fn note_answer(&mut self, commit: &Arc<Commit>) {
        if self.noticed.is_some() && commit.may_end() {
            let suspect = || Suspect { commit: commit.clone(), is_doubted: false };
            self.suspects.entry(commit.version.clone()).or_insert_with(suspect);
        }
    }

    /// Notes the store's answer about a commit. Returns whether the commit was a suspect that the log lacks.
    pub(super) fn resolve(&mut self, version: &Version) -> bool {
        let is_doubted = self.suspects.get(version).is_some_and(|suspect| suspect.is_doubted);
        is_doubted && self.suspects.remove(version).is_some()
    }
}

impl Replication {
    /// Handles the news of a failover. The running log scan starts again at the beginning of the log.
    pub(crate) fn store_failed_over(&mut self, now: Duration) {
        self.failovers.noticed = Some(now);
        self.failovers.suspects.clear();
        self.index.commits_that_may_end().for_each(|commit| self.failovers.note_answer(commit));
        self.forgotten_keys.clear();
    }

    /// Learns a commit from the store's log.
    pub(crate) fn learn_logged(&mut self, turn: &mut Turn<'_>, commit: &Arc<Commit>) {
        self.learn_confirmed(turn, commit);
        self.failovers.suspects.remove(&commit.version);
    }

    /// Asks the store about the suspects. A log scan from `began` has just ended without them.
    pub(super) fn doubt_suspects(&mut self, turn: &mut Turn<'_>, began: Duration) {
        self.failovers.noticed.take_if(|noticed| *noticed + LATE_ANSWERS_WITHIN < began);
        let mut doubted = Vec::new();
        for suspect in self.failovers.suspects.values_mut().filter(|suspect| !suspect.is_doubted) {
            suspect.is_doubted = true;
            doubted.push(suspect.commit.clone());
        }
        self.doubt_again(turn, doubted);
    }

    /// Removes a suspect that the store does not have. The store has lost it, or has swept it with all older versions of its
    /// keys. Only a fetch of an older value tells which, so the cache must not answer in the store's place.
    pub(super) fn retract_suspect(&mut self, lost: &Commit) {
        for written in &lost.keys {
            let known = self.index.known(&written.key).versions.iter();
            for older in known.take_while(|commit| commit.version < lost.version) {
                self.values.remove(&written.key, &older.version);
            }
            // The index has not taken versions below its floor from the log.
            if self.index.known(&written.key).floor > Timestamp(0) {
                self.index.mark_incomplete(&written.key);
            }
            self.index.retract_lost(&written.key, &lost.version);
            self.values.remove(&written.key, &lost.version);
        }
    }
}
