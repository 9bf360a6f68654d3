//! Finds commits that are in the store's log and that no node announced. Their node died, or was cut off,
//! between the commit and its announcement.
//!
//! Announced and recovered versions are remembered for a [`HORIZON`], because log entries and gossip come in any
//! order. Besides, a node that takes over a dead node's log writes the commits into its own log once more.
//!
//! A commit that is older than the horizon when it appears in a log is ignored. It is such a copy, or the nodes find
//! it, because they follow the logs as well. So memory grows with the commits of one horizon, and not with the log.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use aft_core::{Commit, Version};

/// Time for which a version is remembered. Commits with an older timestamp are ignored.
const HORIZON: Duration = Duration::from_secs(60);
/// Largest number of remembered versions. If one horizon has more commits, the manager may announce some
/// commits a second time.
const KNOWN_MAX: usize = 500_000;
/// Largest number of commits that wait for their announcement. Beyond it, the oldest count as overdue.
const WAITING_MAX: usize = 50_000;

/// See the [module's page](self).
pub(super) struct UnannouncedCommits {
    bound: Duration,
    /// Versions that were announced by nodes or by this manager.
    known: HashSet<Version>,
    known_since: VecDeque<(Duration, Version)>,
    /// Commits that were seen in the log and are not announced yet.
    waiting: HashMap<Version, Arc<Commit>>,
    waiting_since: VecDeque<(Duration, Version)>,
}

impl UnannouncedCommits {
    /// A node has the time `bound` to announce a commit after the commit was seen in the log.
    pub(super) fn new(bound: Duration) -> Self {
        Self {
            bound,
            known: HashSet::new(),
            known_since: VecDeque::new(),
            waiting: HashMap::new(),
            waiting_since: VecDeque::new(),
        }
    }

    /// Nodes have announced these commits.
    pub(super) fn announced(&mut self, now: Duration, commits: &[Arc<Commit>]) {
        for commit in commits {
            self.waiting.remove(&commit.version);
            self.know(now, &commit.version);
        }
    }

    /// These commits were seen in the log. `wall_ns` is the current time in nanoseconds since the Unix epoch.
    pub(super) fn logged(&mut self, now: Duration, wall_ns: u64, commits: Vec<Arc<Commit>>) {
        let horizon = u64::try_from(HORIZON.as_nanos()).unwrap_or(u64::MAX);
        let oldest = wall_ns.saturating_sub(horizon);
        // Nodes find the messages from SQL in the log. Their missing announcement is no sign of a dead node.
        for commit in commits.into_iter().filter(|commit| !commit.is_from_sql()) {
            let version = &commit.version;
            let is_old = version.timestamp.0 < oldest;
            if is_old || self.known.contains(version) || self.waiting.contains_key(version) {
                continue;
            }
            self.waiting_since.push_back((now, version.clone()));
            self.waiting.insert(version.clone(), commit);
        }
    }

    /// The commits that no node announced in time. Each commit is returned once.
    pub(super) fn overdue(&mut self, now: Duration) -> Vec<Arc<Commit>> {
        let mut overdue = Vec::new();
        while let Some((since, version)) = self.waiting_since.front()
            && (now >= *since + self.bound || self.waiting.len() > WAITING_MAX)
        {
            let found = self.waiting.remove(version);
            let version = version.clone();
            self.waiting_since.pop_front();
            if let Some(commit) = found {
                self.know(now, &version);
                overdue.push(commit);
            }
        }
        self.forget(now);
        overdue
    }

    /// Time at which [`overdue`](Self::overdue) may next return a commit.
    pub(super) fn next_at(&self) -> Option<Duration> {
        self.waiting_since.front().map(|(since, _)| *since + self.bound)
    }

    /// Number of commits that wait for their announcement.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    fn know(&mut self, now: Duration, version: &Version) {
        if self.known.insert(version.clone()) {
            self.known_since.push_back((now, version.clone()));
        }
        self.forget(now);
    }

    fn forget(&mut self, now: Duration) {
        while let Some((since, version)) = self.known_since.front()
            && (now >= *since + HORIZON || self.known.len() > KNOWN_MAX)
        {
            self.known.remove(version);
            self.known_since.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use aft_core::{AttemptId, Timestamp};

    const SECOND: Duration = Duration::from_secs(1);
    const WALL_NS: u64 = 1_790_000_000_000_000_000;

    fn commit(number: u64) -> Arc<Commit> {
        let writer = AttemptId::parse(&format!("t{number}.1")).unwrap();
        let version = Version { timestamp: Timestamp(WALL_NS + number), writer };
        Arc::new(Commit::new(version, Vec::new(), "10.0.0.7".into()))
    }

    #[test]
    fn only_what_nobody_tells_is_found_and_once() {
        let mut unannounced = UnannouncedCommits::new(SECOND);
        unannounced.announced(Duration::ZERO, &[commit(1)]);
        unannounced.logged(SECOND, WALL_NS, vec![commit(1), commit(2), commit(3)]);
        unannounced.announced(SECOND, &[commit(2)]);
        assert_eq!(
            unannounced.next_at(),
            Some(2 * SECOND),
            "the node still has time to announce commit 3"
        );
        assert!(unannounced.overdue(SECOND).is_empty());
        assert_eq!(unannounced.overdue(2 * SECOND), [commit(3)]);
        assert_eq!((unannounced.waiting(), unannounced.next_at()), (0, None));
        // The next incarnation of a node takes over the log of the dead one, so the commits appear again.
        unannounced.logged(3 * SECOND, WALL_NS, vec![commit(1), commit(2), commit(3)]);
        assert!(unannounced.overdue(9 * SECOND).is_empty());
    }

    #[test]
    fn a_commit_from_sql_needs_no_announcement() {
        let mut unannounced = UnannouncedCommits::new(SECOND);
        let from_sql = Commit::new(commit(1).version.clone(), Vec::new(), "sql".into());
        unannounced.logged(SECOND, WALL_NS, vec![Arc::new(from_sql), commit(2)]);
        assert_eq!(unannounced.overdue(9 * SECOND), [commit(2)]);
    }

    #[test]
    fn what_is_old_is_left_alone_and_forgotten() {
        let mut unannounced = UnannouncedCommits::new(SECOND);
        unannounced.announced(Duration::ZERO, &[commit(1)]);
        let later_ns = WALL_NS + HORIZON.as_nanos() as u64 + 1000;
        assert!(unannounced.overdue(HORIZON).is_empty());
        assert!(unannounced.known.is_empty() && unannounced.known_since.is_empty());
        unannounced.logged(HORIZON, later_ns, vec![commit(1), commit(2)]);
        assert_eq!(unannounced.waiting(), 0);
    }

    #[test]
    fn memory_is_bounded() {
        let mut unannounced = UnannouncedCommits::new(SECOND);
        let many = WAITING_MAX + 10;
        unannounced.logged(SECOND, WALL_NS, (0..many as u64).map(commit).collect());
        assert_eq!(unannounced.overdue(SECOND).len(), 10, "the oldest count as overdue");
        assert_eq!(unannounced.waiting(), WAITING_MAX);
    }
}
