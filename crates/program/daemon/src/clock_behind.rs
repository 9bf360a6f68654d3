//! Refuses to start if this machine's clock is far behind the node's newest commit.
//!
//! Either the clock is wrong now, or the clock was wrong when the newest commit was made. No data is lost in either
//! case: on its own store, a node gives each new commit a greater timestamp than all commits in the log. But the age of
//! ids, outcomes and garbage depends on clocks. So the operator should find out which clock was wrong before the node
//! starts.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use aft_config::Config;
use aft_core::{Commit, Timestamp};
use aft_node::Now;
use aft_storage::LogEnd;
use aft_store_open::StorageKind;

/// This node's newest commit is too far ahead of this machine's clock.
#[derive(Debug, thiserror::Error)]
#[error(
    "the newest commit of this node is {} ahead of this machine's clock, more than --clock-ahead-max. The clock shows \
     {}. If the clock is wrong, set it. If the clock is right, it was wrong when the commit was made: start {} with \
     --accept-clock-ahead",
    shown(*ahead), date(*wall_ns), if *is_remembered { "once" } else { "for now" }
)]
pub struct ClockBehind {
    ahead: Duration,
    wall_ns: u64,
    /// Whether the node remembers that the operator has accepted the commit, so that later starts do not need the
    /// option. See [`accepted_file`].
    is_remembered: bool,
}

/// The newest commit that this node has made in any of its incarnations.
#[derive(Debug)]
pub(super) struct NewestOwnCommit {
    /// The address that marks this node's commits. `None` if the store belongs to this node alone, so that all commits
    /// are the node's own.
    replica: Option<Arc<str>>,
    timestamp: Timestamp,
}

impl NewestOwnCommit {
    pub(super) fn new(replica: Option<Arc<str>>) -> Self {
        Self { replica, timestamp: Timestamp(0) }
    }

    pub(super) fn note(&mut self, commit: &Commit) {
        if self.replica.as_ref().is_none_or(|replica| *replica == commit.replica) {
            self.timestamp = self.timestamp.max(commit.version.timestamp);
        }
    }

    /// Notes the newest commit of a log that was not read. Only the store of a single node knows it.
    pub(super) fn note_end(&mut self, end: &LogEnd) {
        self.timestamp = self.timestamp.max(end.newest.unwrap_or_default());
    }

    /// Fails if the commit is too far ahead of this machine's clock and the operator has not accepted this.
    pub(super) fn check(&self, config: &Config, now: Now) -> Result<(), ClockBehind> {
        let (max, file) = (config.transactions.clock_ahead_max, accepted_file(config));
        let ahead_of = |wall_ns| Duration::from_nanos(self.timestamp.0.saturating_sub(wall_ns));
        let accepted = accepted(config);
        // An acceptance does not count if the clock is now far behind the time that it showed at the acceptance.
        let is_behind = now.wall_ns < accepted.at_ns.saturating_sub(nanos(max));
        let until_ns = if is_behind { 0 } else { accepted.until_ns };
        if ahead_of(now.wall_ns.max(until_ns)) <= max {
            return Ok(());
        }
        let (ahead, wall_ns) = (ahead_of(now.wall_ns), now.wall_ns);
        let behind = ClockBehind { ahead, wall_ns, is_remembered: file.is_some() };
        if !config.transactions.accept_clock_ahead {
            return Err(behind);
        }
        tracing::warn!(event = "clock.behind_accepted", "accepted by accept-clock-ahead: {behind}");
        accept(config, self.timestamp.0.max(accepted.until_ns), now.wall_ns);
        Ok(())
    }
}

/// Commits ahead of the clock that the operator has accepted.
#[derive(Debug, Default)]
struct Accepted {
    /// Commits up to this time are accepted, in nanoseconds since the Unix epoch.
    until_ns: u64,
    /// The time that the clock showed at the acceptance, in nanoseconds since the Unix epoch. 0 in the files of earlier
    /// program versions.
    at_ns: u64,
}

/// The file that remembers the operator's acceptance. Only an embedded store has this file: on a shared store, the
/// other nodes would need to know, too.
fn accepted_file(config: &Config) -> Option<PathBuf> {
    let is_own = config.store.kind == StorageKind::Embedded;
    is_own.then(|| config.store.data_dir.join("accepted-clock-ahead"))
}

fn accepted(config: &Config) -> Accepted {
    let text = accepted_file(config).and_then(|file| std::fs::read_to_string(file).ok());
    let text = text.unwrap_or_default();
    let mut numbers = text.split_whitespace().map(|number| number.parse().unwrap_or(0));
    let mut next = || numbers.next().unwrap_or(0);
    Accepted { until_ns: next(), at_ns: next() }
}

/// The time before which transaction ids are not retried. `forgotten_before` is this time according to the store.
///
/// If the store's time is in the future, this machine's clock is wrong, or was wrong before. If the operator has
/// accepted that the clock was wrong before, only those ids count as forgotten that were old at the acceptance.
pub(super) fn forgotten_before(
    config: &Config,
    forgotten_before: Timestamp,
    wall_ns: u64,
) -> Timestamp {
    if forgotten_before.0 <= wall_ns {
        return forgotten_before;
    }
    let kept = 2 * config.transactions.retry_window;
    let accepted = accepted(config);
    if forgotten_before.0 <= accepted.until_ns {
        return Timestamp(accepted.at_ns.min(wall_ns).saturating_sub(nanos(kept)));
    }
    if config.transactions.accept_clock_ahead {
        accept(config, forgotten_before.0, wall_ns);
        return Timestamp(wall_ns.saturating_sub(nanos(kept)));
    }
    tracing::warn!(
        event = "clock.behind_sweep",
        "this machine's clock shows {}, which is earlier than at the last sweep of the store. Transaction ids from \
         before {} are not retried. If the clock is right now, start once with --accept-clock-ahead",
        date(wall_ns),
        date(forgotten_before.0)
    );
    forgotten_before
}

/// Remembers up to which time commits are accepted, and the present time of the clock. Does nothing on a shared store.
fn accept(config: &Config, until_ns: u64, at_ns: u64) {
    let remembered =
        accepted_file(config).map(|file| std::fs::write(file, format!("{until_ns} {at_ns}\n")));
    if let Some(Err(error)) = remembered {
        tracing::warn!(
            event = "clock.acceptance_not_stored",
            "cannot remember --accept-clock-ahead, so the next start needs the option again: {error}"
        );
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

/// The duration as a text, in the largest unit that gives at least 2.
fn shown(time: Duration) -> String {
    let seconds = time.as_secs();
    match seconds {
        172_800.. => format!("{} days", seconds / 86_400),
        7_200.. => format!("{} hours", seconds / 3_600),
        120.. => format!("{} minutes", seconds / 60),
        _ => format!("{} seconds", time.as_secs_f64()),
    }
}

fn date(wall_ns: u64) -> String {
    let time = std::time::UNIX_EPOCH + Duration::from_nanos(wall_ns);
    httpdate::fmt_http_date(time)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use aft_core::{AttemptId, Version};

    const NOW_NS: u64 = 1_790_000_000_000_000_000;
    const DAY_NS: u64 = 86_400_000_000_000;

    fn commit(replica: &str, timestamp: u64) -> Commit {
        let writer = AttemptId::parse("id.1").unwrap();
        Commit::new(Version { timestamp: Timestamp(timestamp), writer }, Vec::new(), replica.into())
    }

    /// Whether a node starts if its log holds these commits.
    fn starts(whose: Option<&str>, commits: &[Commit], accepts: bool) -> bool {
        let place = tempfile::tempdir().unwrap();
        starts_in(place.path(), whose, commits, accepts)
    }

    fn starts_in(place: &Path, whose: Option<&str>, commits: &[Commit], accepts: bool) -> bool {
        starts_at(NOW_NS, place, whose, commits, accepts)
    }

    fn starts_at(
        wall_ns: u64,
        place: &Path,
        whose: Option<&str>,
        commits: &[Commit],
        accepts: bool,
    ) -> bool {
        let mut config = Config::of(&[]).unwrap();
        config.store.data_dir = place.into();
        config.transactions.accept_clock_ahead = accepts;
        let mut newest = NewestOwnCommit::new(whose.map(Arc::from));
        commits.iter().for_each(|commit| newest.note(commit));
        newest.check(&config, Now { wall_ns, elapsed: Duration::ZERO }).is_ok()
    }

    #[test]
    fn a_day_ahead_is_accepted_and_more_only_if_told_so() {
        let commits = |ahead| [commit("here", NOW_NS + ahead), commit("here", 1)];
        assert!(starts(None, &[], false));
        assert!(starts(None, &commits(DAY_NS), false));
        assert!(!starts(None, &commits(DAY_NS + 1), false));
        assert!(starts(None, &commits(DAY_NS + 1), true));
    }

    #[test]
    fn what_was_accepted_once_is_accepted_by_later_starts() {
        let place = tempfile::tempdir().unwrap();
        let far = |days: u64| [commit("here", NOW_NS + days * DAY_NS)];
        assert!(starts_in(place.path(), None, &far(300), true));
        assert!(starts_in(place.path(), None, &far(300), false));
        assert!(!starts_in(place.path(), None, &far(302), false));
        // The clock is one or two days behind the time that it showed at the acceptance.
        let starts = |days| starts_at(NOW_NS - days * DAY_NS, place.path(), None, &far(300), false);
        assert!(starts(1));
        assert!(!starts(2));
    }

    #[test]
    fn a_time_that_is_still_to_come_counts_unless_it_was_accepted() {
        let place = tempfile::tempdir().unwrap();
        let before = |time: u64, accepts: bool| {
            let mut config = Config::of(&[]).unwrap();
            config.store.data_dir = place.path().into();
            config.transactions.accept_clock_ahead = accepts;
            forgotten_before(&config, Timestamp(time), NOW_NS).0
        };
        assert_eq!(before(NOW_NS - 1, true), NOW_NS - 1);
        assert_eq!(before(NOW_NS + 1, false), NOW_NS + 1);
        let kept = 4 * 3_600_000_000_000;
        assert_eq!(before(NOW_NS + 1, true), NOW_NS - kept);
        assert_eq!(before(NOW_NS + 1, false), NOW_NS - kept, "it was accepted before");
    }

    #[test]
    fn on_a_shared_store_only_its_own_commits_count() {
        let far = [commit("elsewhere", NOW_NS + 2 * DAY_NS)];
        assert!(starts(Some("here"), &far, false));
        assert!(!starts(Some("elsewhere"), &far, false));
    }
}
