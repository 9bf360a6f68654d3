//! Unconfirmed commits: commits that only other nodes or a manager have announced. The store has not confirmed them to
//! this node.
//!
//! A message on a plain port may come from anybody, and so may announce a commit that does not exist. The commit is readable
//! at once, like every commit that gossip announces. But until the store confirms the commit, nothing else depends on
//! it: the node deletes no older version, and records no latest version.
//!
//! The store confirms a commit when this node finds it in the store's log, as an outcome or as a latest version. The
//! node doubts a commit in two cases:
//! - a complete log scan did not find the commit;
//! - the store does not have a value of the commit.
//!
//! The node then asks the store for the outcome of the commit's transaction id. If the outcome is not this commit, the
//! node removes the commit from the version index.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::FixedState;

use super::{Replication, nanos};
use crate::event::{OpId, StoreResult};
use crate::{Now, StoreRequest, Turn};
use aft_core::{Commit, Key, Map, Outcome, Version};

/// Memory for unconfirmed commits, in bytes. When it is full, the node ignores announced commits and learns them from
/// the log.
const BYTES_MAX: usize = 64 << 20;
/// Most requests to the store about doubted commits that may be open at a time.
const DOUBTS_MAX: usize = 64;

/// The commits that the store has not confirmed.
#[derive(Debug)]
pub(super) struct UnconfirmedCommits {
    open: Map<Version, Arc<Commit>>,
    /// Arrival time, version and size in bytes of each commit, oldest first. Confirmed commits stay here until they are
    /// the oldest.
    order: VecDeque<(Duration, Version, usize)>,
    /// Sum of the sizes in `order`, in bytes.
    bytes: usize,
    /// Commits that arrived before this time are doubted.
    doubted_before: Duration,
    /// Commits that the store had confirmed, and that are doubted as well, the newest first.
    maybe_lost: BTreeMap<Version, Arc<Commit>>,
}

impl UnconfirmedCommits {
    pub(super) fn new(hasher: &FixedState) -> Self {
        Self {
            open: Map::with_hasher(hasher.clone()),
            order: VecDeque::new(),
            bytes: 0,
            doubted_before: Duration::ZERO,
            maybe_lost: BTreeMap::new(),
        }
    }

    /// The commit of this version, if the store has not confirmed it.
    pub(super) fn get(&self, version: &Version) -> Option<&Arc<Commit>> {
        self.open.get(version)
    }

    /// Number of unconfirmed commits.
    pub(super) fn open(&self) -> usize {
        self.open.len()
    }

    /// Removes a commit that the store has confirmed.
    fn confirm(&mut self, version: &Version) {
        self.open.remove(version);
        while self.order.front().is_some_and(|(_, first, _)| !self.open.contains_key(first)) {
            self.pop();
        }
    }

    fn has_room(&self, bytes: usize) -> bool {
        self.bytes + bytes <= BYTES_MAX
    }

    fn insert(&mut self, commit: &Arc<Commit>, at: Duration) {
        let bytes = commit.memory_bytes();
        if self.open.insert(commit.version.clone(), commit.clone()).is_none() {
            self.bytes += bytes;
            self.order.push_back((at, commit.version.clone(), bytes));
        }
    }

    fn pop(&mut self) -> Option<Version> {
        let (_, version, bytes) = self.order.pop_front()?;
        self.bytes -= bytes;
        Some(version)
    }

    /// Takes the next commit to ask the store about.
    fn next_doubt(&mut self) -> Option<Arc<Commit>> {
        if let Some((_, commit)) = self.maybe_lost.pop_last() {
            return Some(commit);
        }
        while self.order.front().is_some_and(|(at, ..)| *at < self.doubted_before) {
            let version = self.pop()?;
            if let Some(commit) = self.open.get(&version) {
                return Some(commit.clone());
            }
        }
        None
    }
}

impl Replication {
    /// Learns a commit that another node or a manager has announced.
    pub(crate) fn learn_unconfirmed(&mut self, turn: &mut Turn<'_>, told: &Arc<Commit>) {
        let indexed = || self.index.find(told).filter(|known| known.is_whole());
        let known = self.unconfirmed_commits.get(&told.version).or_else(indexed).cloned();
        if known.is_none() {
            if !self.unconfirmed_commits.has_room(told.memory_bytes()) {
                return;
            }
            self.unconfirmed_commits.insert(told, turn.now.elapsed);
        }
        // A message cannot add keys to a known commit, because the store has not confirmed these keys. If only the
        // latest version of one key was known, `load` adds the other keys of the known commit.
        let commit = known.unwrap_or_else(|| told.clone());
        self.load(turn.now, &commit);
        self.news.note(&commit);
        if has_same_keys(&commit, told) {
            self.note_seen(&commit);
        }
    }

    /// The timestamp belongs to the name, because an id that the store has forgotten can commit again.
    fn note_seen(&mut self, commit: &Commit) {
        self.seen_commits.note(&(commit.version.writer.transaction_id(), commit.version.timestamp));
    }

    /// Learns a commit that the store has.
    pub(crate) fn learn_confirmed(&mut self, turn: &mut Turn<'_>, commit: &Arc<Commit>) {
        let announced = self.unconfirmed_commits.get(&commit.version);
        if announced.is_none_or(|told| told.keys != commit.keys) {
            self.news.note(commit);
        }
        self.confirm_commit(commit);
        self.load(turn.now, commit);
        if commit.replica != self.config.address {
            self.note_seen(commit);
        }
    }

    /// Confirms a commit that the store has. Keys that only a message had added to the commit are removed.
    pub(super) fn confirm_commit(&mut self, stored: &Commit) {
        // An excerpt does not confirm the other keys that a message has named.
        if !stored.is_whole() {
            return;
        }
        if let Some(told) = self.unconfirmed_commits.get(&stored.version).cloned()
            && !has_same_keys(stored, &told)
        {
            self.news.note(&told);
            let written: BTreeSet<_> = stored.keys.iter().map(|written| &written.key).collect();
            for added in told.keys.iter().filter(|told| !written.contains(&told.key)) {
                // If the commit did write this key, its version was collected, and the store has a newer one.
                self.index.mark_incomplete(&added.key);
                self.index.retract(&added.key, &told.version);
                self.values.remove(&added.key, &told.version);
            }
        }
        self.unconfirmed_commits.confirm(&stored.version);
    }

    /// Doubts the commits that arrived before `began` and were not found in the log. A log scan from `began` has just
    /// ended.
    pub(super) fn doubt_before(&mut self, turn: &mut Turn<'_>, began: Duration) {
        self.unconfirmed_commits.doubted_before = began;
        self.doubt_more(turn);
    }

    fn doubt_more(&mut self, turn: &mut Turn<'_>) {
        while self.doubts.len() < DOUBTS_MAX
            && let Some(commit) = self.unconfirmed_commits.next_doubt()
        {
            self.doubt(turn, commit);
        }
    }

    /// Handles a guard that the store has refused because it lacks one of these versions. The next read of each asks the store,
    /// and the next log scan tells whether the store has begun a new history.
    pub(crate) fn doubt_versions(&mut self, turn: &mut Turn<'_>, read: Vec<(Key, Arc<Commit>)>) {
        read.iter().for_each(|(key, commit)| self.values.remove(key, &commit.version));
        self.want_log_scan();
        self.doubt_again(turn, read.into_iter().map(|(_, commit)| commit).collect());
    }

    /// Asks the store about commits that it had confirmed.
    pub(crate) fn doubt_again(&mut self, turn: &mut Turn<'_>, commits: Vec<Arc<Commit>>) {
        let commits = commits.into_iter().map(|commit| (commit.version.clone(), commit));
        self.unconfirmed_commits.maybe_lost.extend(commits);
        self.doubt_more(turn);
    }

    /// Asks the store whether it has a commit.
    pub(crate) fn doubt(&mut self, turn: &mut Turn<'_>, commit: Arc<Commit>) {
        let request = StoreRequest::Outcome(commit.version.writer.transaction_id());
        self.doubts.send(turn, request, commit, None);
    }

    /// Handles the result of a request about a doubted commit.
    pub(crate) fn doubt_answered(&mut self, turn: &mut Turn<'_>, id: OpId, result: StoreResult) {
        let StoreResult::Outcome(outcome) = result else { return };
        let outcome = match outcome {
            Ok(outcome) => outcome,
            Err(error) => return self.doubts.failed(turn, id, Some(error)),
        };
        let Some(op) = self.doubts.close(turn, id) else { return };
        self.resolve_doubt(turn.now, &op.continuation, outcome.as_ref());
        self.doubt_more(turn);
    }

    /// Keeps or removes a doubted commit. `outcome` is the outcome of the commit's transaction id.
    pub(crate) fn resolve_doubt(
        &mut self,
        now: Now,
        doubted: &Arc<Commit>,
        outcome: Option<&Outcome>,
    ) {
        let is_stored =
            matches!(outcome, Some(Outcome::Committed(c)) if c.version == doubted.version);
        self.latest_versions.commit_looked_up(&doubted.version, is_stored);
        match outcome {
            Some(Outcome::Committed(stored)) if stored.version == doubted.version => {
                self.confirm_commit(stored);
                self.index.supersede_older(stored);
            }
            _ if self.unconfirmed_commits.get(&doubted.version).is_some() => self.retract(doubted),
            // An earlier result has already removed the commit.
            _ if self.index.find(doubted).is_none() => {}
            _ => self.outcome_is_gone(now, doubted),
        }
    }

    /// Handles a commit that the store had confirmed, and whose outcome it does not have any more.
    fn outcome_is_gone(&mut self, now: Now, commit: &Arc<Commit>) {
        self.news.note(commit);
        let window_start = now.wall_ns.saturating_sub(nanos(self.config.retry_window));
        let was_collected = self.config.forgets_keys() && commit.version.timestamp.0 < window_start;
        for key in commit.keys.iter().map(|written| &written.key) {
            self.is_gone(key);
            if was_collected {
                self.latest_versions.note_collected(key.clone(), &commit.version, true);
            } else {
                // The commit is lost. As a rule, the next log scan finds a new history. But an operator may have deleted data.
                self.index.retract_lost(key, &commit.version);
                self.values.remove(key, &commit.version);
                self.want_log_scan();
            }
        }
    }

    /// Removes a commit that does not exist.
    fn retract(&mut self, commit: &Arc<Commit>) {
        self.news.note(commit);
        for written in &commit.keys {
            self.index.retract(&written.key, &commit.version);
            self.values.remove(&written.key, &commit.version);
            // The store may have lost the commit and kept its published value, which only a look-up finds.
            if self.config.plain_keys {
                self.is_gone(&written.key);
            }
        }
        self.unconfirmed_commits.confirm(&commit.version);
        self.gossip.count_refuted(commit);
    }
}

fn has_same_keys(one: &Commit, other: &Commit) -> bool {
    one.keys.len() == other.keys.len()
        && one.keys.iter().zip(&other.keys).all(|(one, other)| one.key == other.key)
}
