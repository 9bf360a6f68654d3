//! What this node knows of the commits in the store, and how it learns of them: by gossip from other nodes, and from the
//! store's log. The other parts of the node read this knowledge and do not change it directly.

mod absent;
mod clocks;
mod early_look_ups;
mod forgotten_keys;
mod gossip;
mod history;
mod horizon;
mod large_records;
mod latest_versions;
mod log_scans;
mod members;
mod moments;
mod news;
mod origin_progress;
mod pushes;
mod retention;
mod seen_commits;
mod thinned;
mod timestamps;
mod unconfirmed_commits;
mod unread_log;
mod values;
mod without_log;

use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::FixedState;

use super::peer::{Origin, SessionToken};
use super::store_ops::StoreOps;
use super::{NodeConfig, Now};
use aft_core::{Commit, HybridClock, Key, Timestamp, VersionIndex};

pub(crate) use crate::event::nanos;
pub(crate) use absent::Absent;
use clocks::Clocks;
pub use early_look_ups::EarlyLookUp;
pub(crate) use early_look_ups::{EARLY_FOR, Sent};
use forgotten_keys::ForgottenKeys;
pub(crate) use forgotten_keys::{CommitStanding, Forgotten, Unproven};
use gossip::Gossip;
pub use gossip::{GossipCounts, OriginStatus};
use horizon::KnownHorizon;
use large_records::LargeRecords;
use latest_versions::LatestVersions;
use log_scans::LogScans;
pub(crate) use members::SILENT_MAX;
pub use news::News;
use news::NewsFeed;
use pushes::Pushes;
use seen_commits::SeenCommits;
use unconfirmed_commits::UnconfirmedCommits;
use values::Values;
use without_log::WithoutLog;

/// The commits that this node knows, and the means by which it learns of them. See the [module documentation](self).
pub(crate) struct Replication {
    config: Arc<NodeConfig>,
    clock: HybridClock,
    /// The latest time at which a transaction of this node has judged whether values have expired.
    expiry_time: Timestamp,
    /// See [`keys_forgotten_before`](Self::keys_forgotten_before).
    forgotten_before: Timestamp,
    /// The bound that the index was given for the commits of a skipped log. No commit has this timestamp.
    guessed_newest: Option<Timestamp>,
    /// The newest version that has left the index together with its deleted key, or may have left the store unseen.
    newest_dropped: Timestamp,
    forgotten_keys: ForgottenKeys,
    clocks: Clocks,
    horizon: KnownHorizon,
    /// All commits that this node knows: found in the store, or announced by other nodes. Reads see no other commits.
    index: VersionIndex,
    pub(crate) values: Values,
    pub(crate) latest_versions: LatestVersions,
    pub(crate) large_records: LargeRecords,
    unconfirmed_commits: UnconfirmedCommits,
    /// Store requests about commits that the store may not have.
    pub(crate) doubts: StoreOps<Arc<Commit>>,
    seen_commits: SeenCommits,
    /// Session tokens of commits that the store has deleted completely. This node knows the versions that superseded
    /// them.
    superseded: SeenCommits,
    log_scans: LogScans,
    news: NewsFeed,
    without_log: WithoutLog,
    /// Grows with each new history of the store, and each time that the horizon has passed this node.
    era: u64,
    /// See [`Event::StoreHistory`](crate::Event::StoreHistory). 0 if it is not known.
    pub(crate) history: u64,
    pub(crate) gossip: Gossip,
    pushes: Pushes,
    /// See [`Node::versions_learned`](crate::Node::versions_learned).
    pub(crate) learned: u64,
    /// Sweeps of this node may have deleted outcomes older than this time.
    outcomes_deleted_before: Timestamp,
}

impl Replication {
    pub(crate) fn new(config: Arc<NodeConfig>, hasher: &FixedState) -> Self {
        let mut replication = Self {
            clock: HybridClock::new(config.node_tag),
            expiry_time: Timestamp::default(),
            forgotten_before: Timestamp::default(),
            guessed_newest: None,
            newest_dropped: Timestamp::default(),
            forgotten_keys: ForgottenKeys::new(hasher),
            clocks: Clocks::default(),
            horizon: KnownHorizon::default(),
            index: empty_index(&config, hasher),
            values: Values::new(config.cache_bytes_max, hasher),
            latest_versions: LatestVersions::new(config.absent_ttl, hasher),
            large_records: LargeRecords::default(),
            unconfirmed_commits: UnconfirmedCommits::new(hasher),
            doubts: StoreOps::new(hasher),
            seen_commits: SeenCommits::new(config.gossip_recent_max, hasher),
            superseded: SeenCommits::new(config.gossip_recent_max, hasher),
            log_scans: LogScans::default(),
            news: NewsFeed::default(),
            without_log: WithoutLog::default(),
            era: 0,
            history: 0,
            gossip: Gossip::new(config.clone(), hasher),
            pushes: Pushes::default(),
            learned: 0,
            outcomes_deleted_before: Timestamp::default(),
            config,
        };
        if replication.config.mode().looks_up_each_read() {
            replication.forget_index(hasher);
        }
        replication
    }

    /// Adds a commit to the version index, so that reads see it from now on.
    pub(crate) fn load(&mut self, now: Now, commit: &Arc<Commit>) {
        self.follow_clock(now, commit.version.timestamp);
        let maybe_deleted = self.keys_maybe_dropped(commit);
        self.index.install(commit);
        self.learned += 1;
        maybe_deleted.into_iter().for_each(|key| self.is_gone(key));
        self.latest_versions.appeared(commit);
    }

    /// The versions of each key that reads may choose from.
    pub(crate) fn index(&self) -> &VersionIndex {
        &self.index
    }

    /// Puts the latest version of a key back into the version index, if the index has evicted the key.
    pub(crate) fn remember(&mut self, key: &Key, commit: &Arc<Commit>) {
        self.index.remember(key, commit);
    }

    /// Notes that the store has collected a commit of this node. So the store has newer versions of all keys of the
    /// commit, which this node may not know.
    pub(crate) fn own_commit_collected(&mut self, commit: &Commit) {
        commit.keys.iter().for_each(|written| self.index.mark_incomplete(&written.key));
    }

    /// Notes that newer versions have superseded the whole commit of a session token. This holds only for this token,
    /// because the client may have changed the token, and its timestamp may be wrong for the transaction id.
    pub(crate) fn note_superseded(&mut self, token: &SessionToken) {
        self.superseded.note(&(token.attempt.transaction_id(), token.at));
    }

    /// Whether this node has noted that newer versions have superseded the whole commit of a session token.
    pub(crate) fn is_superseded(&self, token: &SessionToken) -> bool {
        self.superseded.has(&(token.attempt.transaction_id(), token.at))
    }

    /// Whether this node knows the commit of a session token, or a newer version for each of its keys. Another node's
    /// claim that it has announced the commit is not enough.
    pub(crate) fn is_readable(&self, token: &SessionToken) -> bool {
        // The token may name another attempt of the id than the one that committed.
        let base = token.attempt.transaction_id();
        let made_here = |(origin, _): &(Origin, u64)| *origin == self.config.origin();
        self.seen_commits.has(&(base, token.at))
            || self.is_superseded(token)
            || token.place.as_ref().is_some_and(made_here)
    }

    /// Whether this node knows all commits of a cumulative token, or newer versions.
    pub(crate) fn knows_all_up_to(&self, token: &SessionToken) -> bool {
        let has_arrived = |(origin, number): &(Origin, u64)| {
            *origin == self.config.origin()
                || self.gossip.has_arrived(origin, *number, |time| self.has_read_log_since(time))
        };
        token.place.as_ref().is_some_and(has_arrived) || self.is_superseded(token)
    }

    /// Notes that a sweep of this node may have deleted outcomes older than `before`.
    pub(crate) fn note_outcomes_deleted(&mut self, before: Timestamp) {
        self.outcomes_deleted_before = self.outcomes_deleted_before.max(before);
    }

    /// Sweeps of this node may have deleted outcomes older than this time.
    pub(crate) fn outcomes_deleted_before(&self) -> Timestamp {
        self.outcomes_deleted_before
    }

    /// Notes that the machine has woken up. While it slept, no messages arrived: the other nodes were not silent.
    pub(crate) fn wake(&mut self, now: Duration) {
        self.gossip.wake(now);
        self.clocks.wake(now);
    }

    /// Number of commits that the store has not confirmed.
    pub(crate) fn unconfirmed(&self) -> usize {
        self.unconfirmed_commits.open()
    }
}

/// An index without keys. It lists its keys itself if the store cannot.
fn empty_index(config: &NodeConfig, hasher: &FixedState) -> VersionIndex {
    let index = VersionIndex::new(hasher);
    if config.lists_keys { index } else { index.listing_keys() }
}
