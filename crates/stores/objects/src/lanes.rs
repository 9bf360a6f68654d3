//! Limits the number of concurrent requests, and their time. Each kind of work has a limit of its own, a *lane*, so that
//! no kind of work waits for another one: a thousand reads without an answer do not hold up a commit.
//!
//! The lane of background work (deletions and sweeps) starts at its minimum. It grows while the service answers quickly
//! and all its permits are in use. It shrinks when the service answers slowly or throttles requests.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task_local;

use aft_storage::runtime::{Runtime, within};

/// Maximum number of concurrent requests for reads, and for commits.
const REQUESTS_MAX: usize = 128;
/// Maximum number of concurrent requests that follow the commit logs and complete them.
const UPKEEP_MAX: usize = 64;
/// Minimum of the limit for concurrent background requests.
const BACKGROUND_MIN: usize = 16;
/// Maximum of the limit for concurrent background requests.
const BACKGROUND_MAX: usize = 128;
/// If a background request takes at most this time, the background limit may grow.
const PROMPT: Duration = Duration::from_millis(100);
/// If a background request takes at least this time, the service is overloaded and the background limit shrinks.
const SLOW: Duration = Duration::from_millis(500);
/// Time for one request of work that has no deadline of its own, with all its repetitions.
const REQUEST_TIME: Duration = Duration::from_secs(5);

task_local! {
    static WORK: Cell<Work>;
}

/// A kind of work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lane {
    Read,
    Commit,
    Upkeep,
    Background,
}

/// What the requests of a task belong to.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Work {
    pub lane: Lane,
    /// Time since boot after which no request is sent any more. `None`: each request has a time of its own.
    pub deadline: Option<Duration>,
}

impl Work {
    /// Runs a task whose requests belong to this work.
    pub async fn run<F: Future>(self, task: F) -> F::Output {
        WORK.scope(Cell::new(self), task).await
    }

    /// Lane and deadline of a request that the running task begins now.
    pub fn of_request(runtime: &dyn Runtime) -> (Lane, Duration) {
        let upkeep = Self { lane: Lane::Upkeep, deadline: None };
        let Self { lane, deadline } = WORK.try_with(Cell::get).unwrap_or(upkeep);
        (lane, deadline.unwrap_or_else(|| runtime.since_boot() + REQUEST_TIME))
    }

    /// The deadline of the running task's work, which [a transfer](Self::note_transfer) may have moved.
    pub fn deadline() -> Option<Duration> {
        WORK.try_with(|work| work.get().deadline).ok().flatten()
    }

    /// Notes that a large request of the running task has succeeded. Its transfer may have used up the time of the work, and
    /// would be in vain without time for the next request.
    pub fn note_transfer(runtime: &dyn Runtime) {
        let next_ends = runtime.since_boot() + REQUEST_TIME;
        // Outside of any work, each request has a time of its own.
        let _ = WORK.try_with(|work| {
            let deadline = work.get().deadline.map(|deadline| deadline.max(next_ends));
            work.set(Work { deadline, ..work.get() });
        });
    }
}

/// The limits of all lanes.
#[derive(Debug)]
pub(crate) struct Lanes {
    runtime: Arc<dyn Runtime>,
    reads: Semaphore,
    commits: Semaphore,
    upkeep: Semaphore,
    background: Semaphore,
    /// Current limit for concurrent background requests.
    background_size: AtomicUsize,
    /// Number of background requests that still have to end before the service no longer counts as overloaded. Set when
    /// the service throttles a request.
    throttled: AtomicUsize,
}

/// The permission to send one request. The caller drops the permit when the request has ended.
#[derive(Debug)]
pub(crate) struct Permit<'a> {
    permit: Option<SemaphorePermit<'a>>,
    /// For background requests only: the lanes, and the time since boot at which the request started.
    background: Option<(&'a Lanes, Duration)>,
}

impl Lanes {
    pub fn new(runtime: Arc<dyn Runtime>) -> Self {
        Self {
            runtime,
            reads: Semaphore::new(REQUESTS_MAX),
            commits: Semaphore::new(REQUESTS_MAX),
            upkeep: Semaphore::new(UPKEEP_MAX),
            background: Semaphore::new(BACKGROUND_MIN),
            background_size: AtomicUsize::new(BACKGROUND_MIN),
            throttled: AtomicUsize::new(0),
        }
    }

    /// Waits until the caller may send a request. Returns `None` if the deadline passes first.
    pub async fn enter(&self, lane: Lane, deadline: Duration) -> Option<Permit<'_>> {
        let semaphore = match lane {
            Lane::Read => &self.reads,
            Lane::Commit => &self.commits,
            Lane::Upkeep => &self.upkeep,
            Lane::Background => &self.background,
        };
        let left = deadline.checked_sub(self.runtime.since_boot())?;
        let permit = match semaphore.try_acquire() {
            Ok(permit) => permit,
            // The semaphores are never closed.
            Err(_) => within(&*self.runtime, left, semaphore.acquire()).await?.ok()?,
        };
        let background = (lane == Lane::Background).then(|| (self, self.runtime.since_boot()));
        Some(Permit { permit: Some(permit), background })
    }

    /// Records that the service throttled a request. Such an answer is fast, so its duration does not show the overload.
    pub fn note_throttled(&self) {
        self.throttled.store(BACKGROUND_MIN, Ordering::Relaxed);
    }

    /// Whether the service throttled a request recently. Each call counts as one background request that has ended.
    fn is_overloaded(&self) -> bool {
        let less = |count: usize| count.checked_sub(1);
        self.throttled.try_update(Ordering::Relaxed, Ordering::Relaxed, less).is_ok()
    }

    /// Adapts the background limit after a background request that took the time `took`. Returns `true` if the limit
    /// shrank: the caller must then discard the permit of the request.
    fn adjust(&self, took: Duration) -> bool {
        let size = self.background_size.load(Ordering::Relaxed);
        let has_too_much = took >= SLOW || self.is_overloaded();
        if has_too_much && size > BACKGROUND_MIN {
            let less = (Ordering::Relaxed, Ordering::Relaxed);
            return self.background_size.compare_exchange(size, size - 1, less.0, less.1).is_ok();
        }
        let is_full = self.background.available_permits() == 0;
        if !has_too_much && took <= PROMPT && size < BACKGROUND_MAX && is_full {
            self.background_size.fetch_add(1, Ordering::Relaxed);
            self.background.add_permits(1);
        }
        false
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let Some((lanes, began)) = self.background else { return };
        let took = lanes.runtime.since_boot().saturating_sub(began);
        if lanes.adjust(took)
            && let Some(permit) = self.permit.take()
        {
            permit.forget();
        }
    }
}

#[cfg(test)]
mod tests {
    use aft_storage::runtime::TokioRuntime;
    use futures_util::FutureExt;

    use super::*;

    fn lanes() -> Lanes {
        Lanes::new(Arc::new(TokioRuntime))
    }

    /// Enters a lane if that needs no wait.
    fn enter(lanes: &Lanes, lane: Lane) -> Option<Permit<'_>> {
        let late = TokioRuntime.since_boot() + REQUEST_TIME;
        lanes.enter(lane, late).now_or_never().flatten()
    }

    /// Acquires all permits of a lane that are free now.
    fn fill(lanes: &Lanes, lane: Lane) -> Vec<Permit<'_>> {
        std::iter::from_fn(|| enter(lanes, lane)).collect()
    }

    #[tokio::test]
    async fn no_kind_of_work_waits_for_another_one() {
        let lanes = lanes();
        let held = [Lane::Read, Lane::Background].map(|lane| fill(&lanes, lane));
        assert_eq!(held.each_ref().map(Vec::len), [REQUESTS_MAX, BACKGROUND_MIN]);
        for lane in [Lane::Commit, Lane::Upkeep] {
            assert!(enter(&lanes, lane).is_some(), "{lane:?}");
        }
        let soon = TokioRuntime.since_boot() + Duration::from_millis(20);
        assert!(lanes.enter(Lane::Read, soon).await.is_none(), "the wait has a deadline");
    }

    #[tokio::test]
    async fn a_prompt_service_does_more_in_the_background_and_a_slow_one_less() {
        let lanes = lanes();
        for _ in 0..BACKGROUND_MIN + 1 {
            drop(fill(&lanes, Lane::Background));
        }
        let mut held = fill(&lanes, Lane::Background);
        assert!(held.len() > 2 * BACKGROUND_MIN, "{}", held.len());
        for permit in &mut held {
            permit.background = Some((&lanes, TokioRuntime.since_boot().saturating_sub(SLOW)));
        }
        drop(held);
        assert_eq!(fill(&lanes, Lane::Background).len(), BACKGROUND_MIN);
        lanes.note_throttled();
        drop(fill(&lanes, Lane::Background));
        assert_eq!(
            fill(&lanes, Lane::Background).len(),
            BACKGROUND_MIN,
            "the limit does not grow while the service throttles"
        );
    }
}
