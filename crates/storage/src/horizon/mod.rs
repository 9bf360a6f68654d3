//! The horizon: what a store may have forgotten, and for how long it keeps things.
//!
//! Sidecars differ in their options and clocks, and any of them may be frozen. So none of them decides alone what may go.
//! One record in the store has the longest [times](Retention) that any sidecar has asked for, and marks that follow the store's
//! clock. Deletions stay below these marks, and the store refuses commits from below them. ALGORITHM.md has the argument.

mod keeper;

use std::time::Duration;

use bytes::Bytes;

use crate::{CommitBatch, Storage, StorageError, Sweep};
use aft_core::{Commit, Outcome, Timestamp};
pub use keeper::{HorizonKeeper, change};

/// Each number of the record has this many digits. So scripts and statements can compare the numbers as texts.
const DIGITS: usize = 20;
/// A commit may always take this long beside the clock bound, however short the lifetime of transactions is.
const COMMIT_DELAY_MIN: Duration = Duration::from_secs(2);
/// A deletion stays for at least this time after the store has begun to refuse older commits. That leaves a node three log
/// scans to learn of both.
pub const LEAD_MIN: Duration = Duration::from_secs(4);

/// The times that decide deletions. They have the names of a sidecar's options.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Retention {
    /// Longest time for which a transaction runs.
    pub txn_lifetime: Duration,
    /// Largest difference between two clocks that agree.
    pub clock_bound: Duration,
    /// How long a transaction id may be used after it was made.
    pub retry_window: Duration,
    /// Time after which values without a commit are deleted.
    pub orphans_after: Duration,
}

impl Retention {
    /// The longer one of each pair of times.
    #[must_use]
    pub fn longest(self, other: Self) -> Self {
        Self {
            txn_lifetime: self.txn_lifetime.max(other.txn_lifetime),
            clock_bound: self.clock_bound.max(other.clock_bound),
            retry_window: self.retry_window.max(other.retry_window),
            orphans_after: self.orphans_after.max(other.orphans_after),
        }
    }

    /// The part of these times that a store keeps. If the store is not shared, no transaction outlives its sidecar, but ids do.
    #[must_use]
    pub fn kept_by(self, store: &dyn Storage) -> Self {
        match store.profile().is_shared {
            true => self,
            false => Self { retry_window: self.retry_window, ..Self::default() },
        }
    }

    /// How long superseded versions and deletions stay.
    ///
    /// The clock bound counts once because clocks may differ, and again for commits that are confirmed or announced late.
    pub fn versions_for(&self) -> Duration {
        self.txn_lifetime + self.clock_bound * 2
    }

    /// How long after its timestamp a commit may reach the store.
    pub fn commit_delay(&self) -> Duration {
        self.clock_bound + (self.txn_lifetime / 4).max(COMMIT_DELAY_MIN)
    }

    /// How far the store's clock may be ahead of the clock that dates a commit. Beyond that, the commit comes too late.
    pub fn store_ahead_max(&self) -> Duration {
        self.commit_delay() - COMMIT_DELAY_MIN / 2
    }
}

impl std::fmt::Display for Retention {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { txn_lifetime, clock_bound, retry_window, orphans_after } = self;
        write!(
            f,
            "--txn-lifetime {txn_lifetime:?} --clock-bound {clock_bound:?} --retry-window {retry_window:?} \
             --orphans-after {orphans_after:?}"
        )
    }
}

/// The record of a store. The default is that of a store which has none yet. Marks are in nanoseconds since the Unix epoch.
/// A store without a clock has only those that an import has brought.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Horizon {
    /// The store refuses each commit with an older timestamp. No other mark is greater, unless an import has brought it.
    pub commits_before: Timestamp,
    /// The store decides no outcome for a transaction id that was made before this time.
    pub ids_before: Timestamp,
    /// Outcomes from before this time may be forgotten.
    pub outcomes_before: Timestamp,
    /// Keys that were deleted or have expired before this time may have left the store.
    pub keys_before: Timestamp,
    /// The longest times that any sidecar has asked for.
    pub retention: Retention,
}

impl Horizon {
    /// Whether the marks are set.
    pub fn has_marks(&self) -> bool {
        self.commits_before > Timestamp(0)
    }

    /// The same times without marks.
    #[must_use]
    pub fn without_marks(&self) -> Self {
        Self { retention: self.retention, ..Self::default() }
    }

    /// The horizon with the marks that the times `kept` allow when the store's clock shows `now_ns`.
    #[must_use]
    pub fn advanced(&self, kept: Retention, now_ns: u64) -> Self {
        // The store's clock was set back behind the marks. They would refuse every commit.
        let old = if self.commits_before.0 > now_ns { self.without_marks() } else { *self };
        let mark = |old: Timestamp, age: Duration| old.max(before(now_ns, age));
        // A commit may be half a window younger than its id, so ids are refused that long before their outcomes go.
        let ids_for = (kept.retry_window * 3 / 2).max(kept.commit_delay());
        let keys_for = kept.versions_for().max(kept.commit_delay() + LEAD_MIN);
        Self {
            commits_before: mark(old.commits_before, kept.commit_delay()),
            ids_before: mark(old.ids_before, ids_for),
            outcomes_before: mark(old.outcomes_before, (kept.retry_window * 2).max(ids_for)),
            keys_before: mark(old.keys_before, keys_for),
            retention: self.retention,
        }
    }

    /// The timestamp below which a store refuses commits if it cannot compare them with its record in the same step. By
    /// `now_ns`, another process may have raised the mark this far.
    pub fn commits_before_at(&self, now_ns: u64) -> Timestamp {
        match self.has_marks() {
            true => self.advanced(self.retention, now_ns).commits_before,
            false => Timestamp(0),
        }
    }

    /// Whether a deletion may have left the store that has entered the log after `time_ns` by the store's clock. `earlier` is a
    /// horizon from before that time.
    pub fn has_passed(&self, time_ns: u64, earlier: &Self) -> bool {
        let delay = self.retention.longest(earlier.retention).commit_delay();
        // Longer times take no mark back, so the store has gone on refusing these commits.
        let refused_before = earlier.commits_before.min(self.commits_before);
        self.keys_before > before(time_ns, delay).max(refused_before)
    }

    /// Keeps a sweep below the marks. `is_shared` says whether other processes use the store.
    ///
    /// Marks only rise. So the result is safe, however long ago this process has read the record.
    pub fn restrict(&self, sweep: Sweep, is_shared: bool) -> Sweep {
        if !self.has_marks() {
            // Without marks, nothing would keep another process's late commit from bringing a deleted key back.
            let ended_before = if is_shared { Timestamp(0) } else { sweep.ended_before };
            return Sweep { ended_before, ..sweep };
        }
        Sweep {
            // The collector then handles a deletion in one visit, together with the versions that it supersedes.
            superseded_before: sweep.superseded_before.min(self.keys_before),
            ended_before: sweep.ended_before.min(self.keys_before),
            outcomes_before: sweep.outcomes_before.min(self.outcomes_before),
            late_before: sweep.late_before.min(self.ids_before),
            ..sweep
        }
    }

    /// The record as a text: eight numbers of 20 digits with spaces between them, in the order of the fields.
    pub fn encode(&self) -> Bytes {
        let marks = [self.commits_before, self.ids_before, self.outcomes_before, self.keys_before];
        let Retention { txn_lifetime, clock_bound, retry_window, orphans_after } = self.retention;
        let times = [txn_lifetime, clock_bound, retry_window, orphans_after].map(nanos);
        let numbers = marks.map(|mark| mark.0).into_iter().chain(times);
        numbers.map(|number| format!("{number:0DIGITS$}")).collect::<Vec<_>>().join(" ").into()
    }

    /// Reads a stored record. An empty one is the default, and a damaged one is `None`. Further numbers are ignored.
    pub fn decode(stored: &[u8]) -> Option<Self> {
        if stored.is_empty() {
            return Some(Self::default());
        }
        let words = std::str::from_utf8(stored).ok()?.split(' ');
        let mut numbers = words.map(|word| word.parse().ok().filter(|_| word.len() == DIGITS));
        let mut next = || numbers.next().flatten();
        Some(Self {
            commits_before: Timestamp(next()?),
            ids_before: Timestamp(next()?),
            outcomes_before: Timestamp(next()?),
            keys_before: Timestamp(next()?),
            retention: Retention {
                txn_lifetime: Duration::from_nanos(next()?),
                clock_bound: Duration::from_nanos(next()?),
                retry_window: Duration::from_nanos(next()?),
                orphans_after: Duration::from_nanos(next()?),
            },
        })
    }

    /// Whether this horizon takes back the refusal of commits that the stored record `old` has.
    pub fn reopens(&self, old: &[u8]) -> bool {
        Self::decode(old).is_some_and(|old| self.commits_before < old.commits_before)
    }
}

/// Reads the horizon of a store. A damaged record counts as none. `None` if the store keeps no such record.
pub async fn read(store: &dyn Storage) -> Result<Option<Horizon>, StorageError> {
    let stored = store.horizon_record().await?;
    Ok(stored.map(|stored| Horizon::decode(&stored).unwrap_or_default()))
}

/// Gives a copy the times of its source, unless the copy has longer ones.
pub async fn keep_times(store: &dyn Storage, times: Retention) -> Result<(), StorageError> {
    change(store, |old| Horizon { retention: old.retention.longest(times), ..*old }).await.map(drop)
}

/// Notes in a copy that its source may have forgotten the outcomes of ids that were made before this time.
pub async fn keep_forgotten(store: &dyn Storage, before: Timestamp) -> Result<(), StorageError> {
    if !store.profile().is_shared {
        return store.note_forgotten(before).await;
    }
    let raised = |old: &Horizon| Horizon {
        ids_before: old.ids_before.max(before),
        outcomes_before: old.outcomes_before.max(before),
        ..*old
    };
    change(store, raised).await.map(drop)
}

/// Like [`Storage::commit`], but makes ABORTED the outcome of a commit that is below the horizon, if its id is young enough.
///
/// The store refuses such a commit as it refuses one whose id is forgotten. ABORTED tells the client that it may run its work
/// again, and no copy of the commit that is still on its way can contradict that.
pub async fn commit_or_abort(
    store: &dyn Storage,
    batch: CommitBatch,
) -> Result<Outcome, StorageError> {
    let commit = batch.commit.clone();
    abort_if_late(store, &commit, store.commit(batch).await).await
}

/// The same for [`Storage::commit_as_latest`].
pub async fn commit_as_latest_or_abort(
    store: &dyn Storage,
    batch: CommitBatch,
) -> Result<Outcome, StorageError> {
    let commit = batch.commit.clone();
    abort_if_late(store, &commit, store.commit_as_latest(batch).await).await
}

async fn abort_if_late(
    store: &dyn Storage,
    commit: &Commit,
    answer: Result<Outcome, StorageError>,
) -> Result<Outcome, StorageError> {
    let refusal = match answer {
        Err(refusal @ StorageError::Forgotten(_)) => refusal,
        answer => return answer,
    };
    // An earlier copy of the commit may have taken effect, so a further failure is no refusal.
    let unconfirmed = |error: StorageError| StorageError::Unconfirmed(error.to_string());
    let horizon = read(store).await.map_err(unconfirmed)?.filter(Horizon::has_marks);
    if horizon.is_none_or(|horizon| commit.version.timestamp < horizon.ids_before) {
        return Err(refusal);
    }
    match store.settle_aborted(&commit.version.writer.transaction_id()).await {
        Err(StorageError::Forgotten(_)) => Err(refusal),
        settled => settled.map_err(unconfirmed),
    }
}

/// The time that was `age` before `now_ns`.
pub fn before(now_ns: u64, age: Duration) -> Timestamp {
    Timestamp(now_ns.saturating_sub(nanos(age)))
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Share;

    const SECOND: u64 = 1_000_000_000;
    const NOW: u64 = 1_000_000 * SECOND;
    pub(super) const USUAL: Retention = Retention {
        txn_lifetime: Duration::from_secs(600),
        clock_bound: Duration::from_secs(60),
        retry_window: Duration::from_secs(7200),
        orphans_after: Duration::from_secs(3600),
    };

    fn ages(horizon: &Horizon) -> [u64; 4] {
        [horizon.commits_before, horizon.keys_before, horizon.ids_before, horizon.outcomes_before]
            .map(|mark| (NOW - mark.0) / SECOND)
    }

    #[test]
    fn commits_are_refused_before_keys_and_outcomes_go() {
        assert_eq!(ages(&Horizon::default().advanced(USUAL, NOW)), [210, 720, 10_800, 14_400]);
        assert_eq!(ages(&Horizon::default().advanced(Retention::default(), NOW)), [2, 6, 2, 2]);
    }

    #[test]
    fn longer_times_lower_no_mark() {
        let first = Horizon::default().advanced(USUAL, NOW);
        let longer = Retention { retry_window: USUAL.retry_window * 9, ..USUAL };
        assert_eq!(first.advanced(longer, NOW), first);
    }

    #[test]
    fn marks_ahead_of_the_clock_begin_again() {
        let ahead = Horizon::default().advanced(USUAL, 2 * NOW);
        let again = ahead.advanced(USUAL, NOW);
        assert_eq!(again, Horizon::default().advanced(USUAL, NOW));
        assert!(again.reopens(&ahead.encode()));
    }

    #[test]
    fn a_shared_store_without_marks_forgets_no_key() {
        let all = Timestamp(NOW);
        let sweep = Sweep {
            superseded_before: all,
            ended_before: all,
            outcomes_before: all,
            late_before: all,
            orphans_before: all,
            share: Share::ALL,
            entries_max: 1,
        };
        assert_eq!(Horizon::default().restrict(sweep, true).ended_before, Timestamp(0));
        assert_eq!(Horizon::default().restrict(sweep, false).ended_before, all);
        let horizon = Horizon::default().advanced(USUAL, NOW);
        let below = horizon.restrict(sweep, true);
        assert_eq!(below.ended_before, horizon.keys_before);
        assert_eq!(below.outcomes_before, horizon.outcomes_before);
    }

    #[test]
    fn only_whole_records_are_decoded() {
        let horizon = Horizon { retention: USUAL, ..Horizon::default() }.advanced(USUAL, NOW);
        let stored = horizon.encode();
        assert_eq!(Horizon::decode(&stored), Some(horizon));
        assert_eq!(Horizon::decode(&[&stored[..], b" 7"].concat()), Some(horizon));
        assert_eq!(Horizon::decode(&stored[..stored.len() - 1]), None);
        assert_eq!(Horizon::decode(b""), Some(Horizon::default()));
    }
}
