//! The collector: follows the commit log, and deletes what each commit has replaced or what has ended.
//!
//! A node whose index is a cache does not see all superseded versions. The collector does, and its work grows with the commits and
//! not with the data. Its state is in the store, so any process can take the next step. A lease keeps processes from doing the
//! same work. Nothing rests on the lease: each deletion checks its own reason in the store.
//!
//! A step has three parts, each of a bounded size:
//!
//! 1. The oldest unseen commits, as soon as they are older than all transactions.
//! 2. A *revisit*: commits that the collector has seen, and whose values have ended since.
//! 3. Outcomes that are older than the retry window.

mod revisits;
mod state;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use crate::{LogPage, LogPosition, StorageError, Sweep, Swept};
use aft_core::{Commit, Key, Timestamp};
use aft_wire::{CollectorState, LogStretch};
use state::{AHEAD_MAX_NS, SECOND_NS};

/// Default pause between two full sweeps of a store with a collector. They only repair what a crash or a wrong clock has left.
pub const SWEEP_INTERVAL: Duration = Duration::from_secs(24 * 3_600);
/// Pause after the search for old outcomes has been through the store.
const OUTCOMES_ROUND_NS: u64 = 600 * SECOND_NS;
/// Pause after a part of that search has found few outcomes.
const OUTCOMES_PART_NS: u64 = 5 * SECOND_NS;
/// Both pauses are shorter if outcomes are kept for less than this many of them.
const ROUNDS_MIN: u64 = 8;
/// The search goes on at once if it has deleted one in this many outcomes. So its work is in proportion to the garbage.
const WORTHWHILE_ONE_IN: u64 = 10;
/// A step examines this part of [`Sweep::entries_max`] for each of its duties. It may run between the calls of a function.
const STEP_PART: usize = 5;

/// What the collector needs of a store.
#[async_trait]
pub trait Collectable: Sync {
    /// The stored state of the collector. Empty if there is none.
    async fn state(&self) -> Result<Bytes, StorageError>;

    /// Stores a state of at most 2,600 bytes if the stored one is `old`. Returns whether it was.
    async fn replace_state(&self, old: &Bytes, new: &Bytes) -> Result<bool, StorageError>;

    /// The commits that follow a position. A position stays valid after a failover, because it is stored beside the log.
    /// Of two positions, the earlier one has the smaller bytes.
    async fn log_page(&self, position: &LogPosition) -> Result<LogPage, StorageError>;

    /// Deletes about [`Sweep::entries_max`] superseded versions of keys, and the records of commits without any other version.
    /// Sets [`Swept::end`] unless another call would get further.
    async fn delete_superseded(&self, keys: &[Key], sweep: &Sweep) -> Result<Swept, StorageError>;

    /// Deletes the ended versions of commits, unless their keys have older ones, and the records as above.
    async fn delete_ended(
        &self,
        commits: &[Arc<Commit>],
        sweep: &Sweep,
    ) -> Result<Swept, StorageError>;

    /// Forgets the old outcomes in the next part of the store. Returns the position of the part after it. The position of the
    /// first part is empty.
    async fn forget_outcomes(
        &self,
        position: &Bytes,
        sweep: &Sweep,
    ) -> Result<(Swept, Bytes), StorageError>;
}

/// One process's side of the collector. See the [module documentation](self).
#[derive(Debug, Default)]
pub struct Collector {
    /// A sweep has ended, and the stored state does not say so yet.
    has_swept: AtomicBool,
}

impl Collector {
    /// Notes the result of a step of the full sweep. The first share speaks for all.
    pub fn note_sweep(&self, sweep: &Sweep, swept: &Swept) {
        self.has_swept.fetch_or(swept.end && sweep.share.part == 0, Ordering::Relaxed);
    }

    /// See [`Storage::last_sweep`](crate::Storage::last_sweep).
    pub async fn last_sweep(&self, store: &dyn Collectable) -> Result<Timestamp, StorageError> {
        Ok(Timestamp(state::decode(store.state().await?).swept_at))
    }

    /// See [`Storage::follow_log`](crate::Storage::follow_log).
    pub async fn step(
        &self,
        store: &dyn Collectable,
        sweep: &Sweep,
        now: Timestamp,
    ) -> Result<Swept, StorageError> {
        let nothing = Swept { end: true, ..Swept::default() };
        let sweep = &Sweep { entries_max: sweep.entries_max.div_ceil(STEP_PART), ..*sweep };
        let stored = store.state().await?;
        let mut state = state::decode(stored.clone());
        state::drop_wrong_times(&mut state, now);
        let has_swept = self.has_swept.load(Ordering::Relaxed);
        if state.lease_end > now.0 || !(has_swept || state::is_due(&state, sweep, now)) {
            return Ok(nothing);
        }
        if has_swept {
            state.swept_at = now.0;
        }
        let leased = state::leased(&state, now);
        if !store.replace_state(&stored, &leased).await? {
            return Ok(nothing);
        }
        self.has_swept.fetch_and(!has_swept, Ordering::Relaxed);
        let mut step = Step { store, sweep, now, state, swept: Swept::default() };
        // The state advances only with work that is done, so it is worth storing after a failure, too.
        let worked = step.run().await;
        let Step { mut state, swept, .. } = step;
        let is_more = state::is_due(&state, sweep, now);
        state::note_backlog(&mut state, is_more, now);
        store.replace_state(&leased, &state::released(state)).await?;
        worked.map(|()| Swept { end: !is_more, ..swept })
    }
}

struct Step<'a> {
    store: &'a dyn Collectable,
    sweep: &'a Sweep,
    now: Timestamp,
    state: CollectorState,
    swept: Swept,
}

/// The commits of a page that are not done, oldest first: those for this step, and the timestamp of the next one.
struct Portion {
    commits: Vec<Arc<Commit>>,
    next: Option<Timestamp>,
}

impl Step<'_> {
    async fn run(&mut self) -> Result<(), StorageError> {
        if state::has_unseen_garbage(&self.state, self.sweep) {
            self.follow().await?;
        }
        if let Some(place) = revisits::first_due(&self.state.revisits, self.sweep) {
            self.revisit(place).await?;
        }
        if state::has_old_outcomes(&self.state, self.sweep, self.now) {
            self.forget_outcomes().await?;
        }
        Ok(())
    }

    /// Handles the oldest unseen commits.
    async fn follow(&mut self) -> Result<(), StorageError> {
        let unseen = self.state.unseen.clone().unwrap_or_default();
        let page = self.store.log_page(&LogPosition(unseen.position.clone())).await?;
        // A commit of a wrong clock would hold up all others. A sweep handles it when its time has come.
        let ahead = self.now.0.saturating_add(AHEAD_MAX_NS);
        let mut portion =
            self.portion(&page, &unseen, |commit| commit.version.timestamp.0 <= ahead);
        portion.add_late(&page, &unseen, self.sweep.entries_max);
        let written = portion.commits.iter().flat_map(|commit| &commit.keys);
        let keys = written.map(|written| written.key.clone()).collect();
        if !self.delete(keys, &portion.commits).await? {
            return Ok(());
        }
        let revisit = revisits::of(&unseen.position, &portion.commits, self.sweep);
        self.state.revisits.extend(revisit);
        revisits::limit(&mut self.state.revisits, self.sweep, self.now);
        self.state.unseen = Some(match portion.next {
            Some(next) => LogStretch { done_before: portion.end(&unseen), due: next.0, ..unseen },
            None => {
                let due = if page.end { self.now.0 } else { 0 };
                LogStretch { position: page.next.0, due, ..LogStretch::default() }
            }
        });
        Ok(())
    }

    /// Handles the first commits of a revisit.
    async fn revisit(&mut self, place: usize) -> Result<(), StorageError> {
        let stretch = self.state.revisits[place].clone();
        let page = self.store.log_page(&LogPosition(stretch.position.clone())).await?;
        let span = stretch.first..=stretch.last;
        let portion = self.portion(&page, &stretch, |commit| {
            commit.may_end() && span.contains(&commit.version.timestamp.0)
        });
        let keys = portion.commits.iter().flat_map(|commit| self.ended(commit)).cloned().collect();
        if !self.delete(keys, &portion.commits).await? {
            return Ok(());
        }
        let again = revisits::of(&stretch.position, &portion.commits, self.sweep);
        let again = again.map(|again| revisits::after_pause(again, &stretch, self.sweep));
        // The log is only roughly in the order of the timestamps, so the stretch ends with a page that has nothing of it.
        let is_later = |commit: &Arc<Commit>| commit.version.timestamp.0 > stretch.last;
        let is_past = !page.commits.is_empty() && page.commits.iter().all(is_later);
        let rest = match portion.next {
            Some(next) => {
                let due = stretch.due.max(next.0);
                Some(LogStretch { done_before: portion.end(&stretch), due, ..stretch })
            }
            None if page.end || is_past => None,
            None => Some(LogStretch { position: page.next.0, done_before: 0, ..stretch }),
        };
        self.state.revisits.splice(place..=place, again.into_iter().chain(rest));
        revisits::limit(&mut self.state.revisits, self.sweep, self.now);
        Ok(())
    }

    async fn forget_outcomes(&mut self) -> Result<(), StorageError> {
        let position = &self.state.outcomes_position;
        let (swept, next) = self.store.forget_outcomes(position, self.sweep).await?;
        let pause = match next.is_empty() {
            true => OUTCOMES_ROUND_NS,
            false if swept.outcomes * WORTHWHILE_ONE_IN >= swept.looked_at => 0,
            false => OUTCOMES_PART_NS,
        };
        let kept_for = self.now.0.saturating_sub(self.sweep.outcomes_before.0);
        let pause = pause.min(kept_for / ROUNDS_MIN);
        self.state.outcomes_position = next;
        self.state.outcomes_due = self.now.0.saturating_add(pause);
        self.swept += swept;
        Ok(())
    }

    /// Chooses among the commits of a page that `counts` accepts.
    fn portion(
        &self,
        page: &LogPage,
        of: &LogStretch,
        counts: impl Fn(&Commit) -> bool,
    ) -> Portion {
        let mut open = page.commits.clone();
        open.retain(|commit| commit.version.timestamp.0 >= of.done_before && counts(commit));
        open.sort_by_key(|commit| commit.version.timestamp);
        let mut portion = Portion { commits: Vec::new(), next: None };
        let mut keys = 0;
        // The stored progress is a timestamp, so commits with the same one stay together.
        for some in open.chunk_by(|one, other| one.version.timestamp == other.version.timestamp) {
            let timestamp = some[0].version.timestamp;
            if timestamp >= self.sweep.superseded_before || keys >= self.sweep.entries_max.max(1) {
                portion.next = Some(timestamp);
                break;
            }
            keys += some.iter().map(|commit| commit.keys.len()).sum::<usize>();
            portion.commits.extend_from_slice(some);
        }
        portion
    }

    /// Deletes the superseded versions of keys, and then the ended versions of commits. Returns whether it has deleted all.
    async fn delete(
        &mut self,
        keys: BTreeSet<Key>,
        commits: &[Arc<Commit>],
    ) -> Result<bool, StorageError> {
        if keys.is_empty() {
            return Ok(true);
        }
        self.swept.looked_at += keys.len() as u64;
        let superseded = self.store.delete_superseded(&Vec::from_iter(keys), self.sweep).await?;
        self.swept += superseded;
        if !superseded.end {
            return Ok(false);
        }
        let mut ended = commits.to_vec();
        ended.retain(|commit| self.ended(commit).next().is_some());
        if !ended.is_empty() {
            self.swept += self.store.delete_ended(&ended, self.sweep).await?;
        }
        Ok(true)
    }

    /// The keys at which a commit has had no value for long enough.
    fn ended<'a>(&self, commit: &'a Commit) -> impl Iterator<Item = &'a Key> + use<'a> {
        let before = self.sweep.ended_before;
        revisits::ends(commit).filter(move |(_, end)| *end < before).map(|(key, _)| key)
    }
}

impl Portion {
    /// Adds the commits that count as done by their timestamps, but may have entered the log since, as that of a frozen process
    /// does. They follow a commit in the log that was not done then. Takes the oldest ones, with about `keys_max` keys.
    fn add_late(&mut self, page: &LogPage, of: &LogStretch, keys_max: usize) {
        let done = of.done_before..self.end(of);
        let behind = page.commits.iter().skip_while(|one| !done.contains(&one.version.timestamp.0));
        let mut late: Vec<_> =
            behind.filter(|one| one.version.timestamp.0 < of.done_before).cloned().collect();
        late.sort_by_key(|commit| commit.version.timestamp);
        let mut keys = 0;
        late.retain(|commit| {
            let has_room = keys <= keys_max;
            keys += commit.keys.len();
            has_room
        });
        self.commits.splice(..0, late);
    }

    /// The timestamp before which the page's commits are done after this portion.
    fn end(&self, of: &LogStretch) -> u64 {
        self.commits.last().map_or(of.done_before, |last| last.version.timestamp.0 + 1)
    }
}
