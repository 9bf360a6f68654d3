//! One process's share in keeping the horizon: it adds its own times to the record, and lets the marks follow the store's clock.

use std::time::Duration;

use super::{Horizon, Retention, nanos};
use crate::{ClockReading, Storage, StorageError};

/// A process looks at the record this many times while a deletion stays.
const LOOKS: u32 = 16;
/// Shortest time between two looks.
const LOOK_EACH_MIN: Duration = Duration::from_millis(200);
/// How often a change is tried again because other processes change the record at the same time.
const TRIES: u32 = 8;

/// Reads the horizon when that is due, and raises it. See the [module documentation](crate::horizon).
#[derive(Debug, Clone)]
pub struct HorizonKeeper {
    own: Retention,
    /// Whether the store is to keep the own times after this process has ended.
    stores_times: bool,
    /// Whether the process leaves the record as it is.
    only_reads: bool,
    /// The last look that has found the own times stored, or has stored them.
    last: Option<Look>,
    /// Whether the last write has failed. Only the first of a series of failures is logged.
    is_failing: bool,
}

#[derive(Debug, Clone, Copy)]
struct Look {
    /// By the store's clock if there is one, because a pause of this machine may show on none of its own clocks.
    at_ns: u64,
    /// A failover may have lost the last change of the record.
    failovers: u64,
}

impl HorizonKeeper {
    /// The keeper of a sidecar that runs with these times.
    pub fn of_sidecar(own: Retention) -> Self {
        Self { own, stores_times: true, only_reads: false, last: None, is_failing: false }
    }

    /// The keeper of a command. The command obeys its own times and those of the store, and leaves the latter as they are.
    pub fn of_command(own: Retention) -> Self {
        Self { stores_times: false, ..Self::of_sidecar(own) }
    }

    /// The keeper of a command that only reads. It changes nothing.
    pub fn of_reader(own: Retention) -> Self {
        Self { only_reads: true, ..Self::of_command(own) }
    }

    /// Makes the next look due.
    pub fn make_due(&mut self) {
        self.last = None;
    }

    /// [`look_at`](Self::look_at) for a process that has found its own clock to agree with the store's.
    pub async fn look(
        &mut self,
        store: &dyn Storage,
        clock: Option<ClockReading>,
        since_boot: Duration,
    ) -> Result<Option<Horizon>, StorageError> {
        self.look_at(store, clock, u64::MAX, since_boot).await
    }

    /// Returns the present horizon if a look is due. `clock` is a new reading of the store's clock, and `wall_ns` is the time on
    /// this machine.
    ///
    /// # Errors
    /// The reason why the record cannot be read. A store that takes no write still serves reads, so that failure is only logged.
    pub async fn look_at(
        &mut self,
        store: &dyn Storage,
        clock: Option<ClockReading>,
        wall_ns: u64,
        since_boot: Duration,
    ) -> Result<Option<Horizon>, StorageError> {
        let now_ns = clock.map(|reading| reading.wall_ns);
        let look =
            Look { at_ns: now_ns.unwrap_or(nanos(since_boot)), failovers: store.failovers() };
        if self.last.is_some_and(|last| !self.is_due(last, look)) {
            return Ok(None);
        }
        let Some(stored) = store.horizon_record().await? else { return Ok(None) };
        let found = Horizon::decode(&stored).unwrap_or_default();
        let asked = if self.stores_times { self.own.kept_by(store) } else { Retention::default() };
        let horizon = match store.commit_refusal() {
            _ if self.only_reads => found,
            Some(_) => found,
            None => {
                let raised =
                    change_from(store, stored, |old| self.raised(old, asked, now_ns, wall_ns))
                        .await;
                self.note_write(raised).unwrap_or(found)
            }
        };
        let has_own_times = horizon.retention.longest(asked) == horizon.retention;
        self.last = has_own_times.then_some(look);
        Ok(Some(horizon))
    }

    fn look_each(&self) -> Duration {
        (self.own.versions_for() / LOOKS).max(LOOK_EACH_MIN)
    }

    fn is_due(&self, last: Look, now: Look) -> bool {
        last.failovers != now.failovers || last.at_ns.abs_diff(now.at_ns) >= nanos(self.look_each())
    }

    /// What this process would make of a horizon.
    fn raised(
        &self,
        old: &Horizon,
        asked: Retention,
        now_ns: Option<u64>,
        wall_ns: u64,
    ) -> Horizon {
        let timed = Horizon { retention: old.retention.longest(asked), ..*old };
        let Some(now_ns) = now_ns else { return timed };
        let kept = timed.retention.longest(self.own);
        // The store's clock may be the wrong one. Marks in the future would count live ids and keys as forgotten.
        if now_ns.saturating_sub(wall_ns) > nanos(kept.store_ahead_max()) {
            return timed;
        }
        let new = timed.advanced(kept, now_ns);
        // Many processes look at about the same time, and one write is enough.
        let step = new.commits_before.0.abs_diff(old.commits_before.0);
        if step < nanos(self.look_each() / 2) { timed } else { new }
    }

    fn note_write(&mut self, written: Result<Horizon, StorageError>) -> Option<Horizon> {
        let was_failing = std::mem::replace(&mut self.is_failing, written.is_err());
        if let (Err(error), false) = (&written, was_failing) {
            tracing::warn!(
                event = "garbage.horizon_not_raised",
                "cannot store the times and marks for garbage collection, so garbage may stay for longer: {error}"
            );
        }
        written.ok()
    }
}

/// Replaces the horizon of a store by what `to` makes of it. Returns the new horizon, or `None` if the store keeps none.
pub async fn change(
    store: &dyn Storage,
    to: impl Fn(&Horizon) -> Horizon,
) -> Result<Option<Horizon>, StorageError> {
    match store.horizon_record().await? {
        Some(stored) => change_from(store, stored, to).await.map(Some),
        None => Ok(None),
    }
}

async fn change_from(
    store: &dyn Storage,
    mut stored: bytes::Bytes,
    to: impl Fn(&Horizon) -> Horizon,
) -> Result<Horizon, StorageError> {
    for _ in 0..TRIES {
        let old = Horizon::decode(&stored).unwrap_or_else(damaged);
        let new = to(&old);
        if new == old || store.replace_horizon(&stored, &new).await? {
            return Ok(new);
        }
        stored = store.horizon_record().await?.unwrap_or_default();
    }
    Err(StorageError::Unconfirmed("other processes keep changing the horizon".to_owned()))
}

/// The marks follow from the clock again, and each running sidecar adds its times at its next look.
fn damaged() -> Horizon {
    tracing::error!(
        event = "garbage.horizon_damaged",
        "the store's record of its times for garbage collection cannot be decoded, and is replaced"
    );
    Horizon::default()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::super::tests::USUAL;
    use super::*;
    use crate::memory::MemoryStore;

    const HOUR: u64 = 3_600_000_000_000;
    const WEEK: Retention = Retention { retry_window: Duration::from_secs(7 * 86_400), ..USUAL };

    fn look(keeper: &mut HorizonKeeper, store: &MemoryStore, wall_ns: u64) -> Option<Horizon> {
        let clock = Some(ClockReading { wall_ns, slack: Duration::ZERO });
        keeper.look(store, clock, Duration::ZERO).now_or_never().unwrap().unwrap()
    }

    #[test]
    fn the_longest_times_hold_after_their_sidecar_has_ended() {
        let store = MemoryStore::new().shared();
        look(&mut HorizonKeeper::of_sidecar(WEEK), &store, 1_000 * HOUR);
        let later = look(&mut HorizonKeeper::of_sidecar(USUAL), &store, 1_005 * HOUR).unwrap();
        assert_eq!(later.retention, WEEK);
        assert_eq!(later.outcomes_before.0, (1_005 - 14 * 24) * HOUR);
    }

    #[test]
    fn a_command_obeys_its_times_and_does_not_store_them() {
        let store = MemoryStore::new().shared();
        let found = look(&mut HorizonKeeper::of_command(WEEK), &store, 1_000 * HOUR).unwrap();
        assert_eq!(found.retention, Retention::default());
        assert_eq!(found.outcomes_before.0, (1_000 - 14 * 24) * HOUR);
    }

    #[test]
    fn a_store_whose_clock_is_far_ahead_gets_no_marks_in_the_future() {
        let (store, mut keeper) = (MemoryStore::new().shared(), HorizonKeeper::of_sidecar(USUAL));
        let right = look(&mut keeper, &store, 1_000 * HOUR);
        let ahead = Some(ClockReading { wall_ns: 1_005 * HOUR, slack: Duration::ZERO });
        let found = keeper.look_at(&store, ahead, 1_000 * HOUR, Duration::ZERO).now_or_never();
        assert_eq!(found, Some(Ok(right)));
    }

    #[test]
    fn the_clock_of_the_store_makes_a_look_due() {
        let (store, mut keeper) = (MemoryStore::new().shared(), HorizonKeeper::of_sidecar(USUAL));
        assert!(look(&mut keeper, &store, 1_000 * HOUR).is_some());
        assert!(look(&mut keeper, &store, 1_000 * HOUR + HOUR / 100).is_none());
        assert!(look(&mut keeper, &store, 1_001 * HOUR).is_some());
    }
}
