//! Whether the store answers, and whether the commit log of a shared store is followed.
//!
//! Nodes on a shared store read its log every second, which shows that the store answers. The store is asked for this
//! purpose only if the last such answer is some seconds old. Other operations prove nothing when they succeed, because a
//! store may know their results already.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use metrics::{Counter, counter, describe_counter, gauge};
use parking_lot::Mutex;
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::clock::Clock;
use crate::logging::LogOnChange;
use aft_core::TransactionId;
use aft_node::StoreResult;
use aft_storage::{Storage, StorageError};

const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the age of the last answer is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The store is asked when it has answered nothing for this time.
const IDLE_MAX: Duration = Duration::from_secs(3);
/// The store counts as unreachable if it has not answered for this time.
const UNREADY_AFTER: Duration = Duration::from_secs(8);
/// How long the answer may take.
const ANSWER_MAX: Duration = Duration::from_secs(4);
/// The log of a shared store is read every second. A node that has not read the log for this time misses commits of
/// other nodes.
const LOG_AGE_MAX: Duration = Duration::from_secs(10);
/// A node whose log is this old has missed a scan, so callers should prefer other nodes long before it counts as unready.
const LOG_LATE_AFTER: Duration = Duration::from_millis(2500);
/// No client uses this id. The store looks up its outcome and finds none.
const UNUSED_ID: &str = "aft-health-check";

/// The kinds of errors, for the counter.
const ERROR_KINDS: [&str; 8] = [
    "refused",
    "unsuitable",
    "forgotten",
    "unconfirmed",
    "damaged",
    "newer_format",
    "conflict",
    "stale",
];

/// The kind of an error, as a word.
pub fn kind(error: &StorageError) -> &'static str {
    match error {
        StorageError::Refused(_) => "refused",
        StorageError::Unsuitable(_) => "unsuitable",
        StorageError::Forgotten(_) => "forgotten",
        StorageError::Unconfirmed(_) => "unconfirmed",
        StorageError::Damaged(_) | StorageError::Lost(_) => "damaged",
        StorageError::Newer(_) => "newer_format",
        StorageError::Conflict(_) => "conflict",
        StorageError::Stale(_) => "stale",
    }
}

/// Whether the store has failed. A store that finds a conflict works as it should, and a lost key stops no other key.
pub fn is_failure(error: &StorageError) -> bool {
    !matches!(error, StorageError::Conflict(_) | StorageError::Stale(_) | StorageError::Lost(_))
}

/// The counter of the failures of one kind of background work on the store.
pub fn task_failures(task: &'static str) -> Counter {
    describe_counter!(
        "aft_store_task_failures_total",
        "Number of failed steps of background work on the store, such as sweeps, by kind of work"
    );
    counter!("aft_store_task_failures_total", "task" => task)
}

/// The node's calls to the store that have ended since the start.
#[derive(Debug, Clone, Copy, Default)]
pub struct CallTotals {
    /// Number of the calls.
    pub calls: u64,
    /// Number of the calls that have failed.
    pub errors: u64,
    /// Sum of the durations, in microseconds.
    pub micros: u64,
}

/// A store, and its health.
#[derive(Clone)]
pub struct MonitoredStore {
    /// The store.
    pub storage: Arc<dyn Storage>,
    /// Its health.
    pub health: Arc<StoreHealth>,
}

impl MonitoredStore {
    /// A store that was just opened.
    pub fn new(storage: Arc<dyn Storage>) -> Self {
        Self { storage, health: Arc::new(StoreHealth::new()) }
    }

    /// Why callers should prefer other nodes of this store. `None` if nothing is wrong.
    pub fn obstacle(&self, follows_log: bool) -> Option<String> {
        let late_log = || {
            let failure = self.storage.log_read_failure();
            failure.or_else(|| self.health.log_failure_after(LOG_LATE_AFTER))
        };
        let failure = self.health.failure().or_else(|| self.storage.commit_obstacle());
        failure.or_else(|| follows_log.then(late_log).flatten())
    }
}

/// When the store answered last, and why it does not answer.
pub struct StoreHealth {
    clock: Clock,
    /// Time of the last answer of the store on `clock`, in nanoseconds.
    answer_ns: AtomicU64,
    /// Time of the last successful read of the commit log on `clock`, in nanoseconds.
    log_read_ns: AtomicU64,
    /// Time for which the next read of the commit log is put off on purpose.
    excused: Mutex<Duration>,
    /// The last error since the last successful read of the commit log.
    log_error: Mutex<Option<String>>,
    /// Why the store does not answer. `None` if the store answers.
    failure: Mutex<Option<String>>,
}

impl StoreHealth {
    fn new() -> Self {
        for kind in ERROR_KINDS {
            counter!("aft_store_errors_total", "kind" => kind).absolute(0);
        }
        Self {
            clock: Clock::start(),
            answer_ns: AtomicU64::new(0),
            log_read_ns: AtomicU64::new(0),
            excused: Mutex::default(),
            log_error: Mutex::default(),
            failure: Mutex::default(),
        }
    }

    /// Counts the error if an operation failed.
    pub fn count_error<T>(&self, result: &Result<T, StorageError>) {
        if let Err(error) = result {
            counter!("aft_store_errors_total", "kind" => kind(error)).increment(1);
        }
    }

    /// Counts the errors in the result of a request of the node.
    pub fn count_errors(&self, result: &StoreResult) {
        match result {
            StoreResult::Decided(result) => self.count_error(result),
            StoreResult::Outcome(result) => self.count_error(result),
            StoreResult::Versions(result) => self.count_error(result),
            StoreResult::Keys(result) => self.count_error(result),
            StoreResult::Page(result) => self.count_error(result),
            StoreResult::Plain(result) => self.count_error(result),
            StoreResult::Initial(result) => self.count_error(result),
            StoreResult::Merged(results) => {
                results.iter().for_each(|result| self.count_error(result));
            }
            StoreResult::Latest(result) => self.count_error(result),
            StoreResult::LatestVersions(result) => self.count_error(result),
            StoreResult::Errand(result) => self.count_error(result),
            StoreResult::Done(result) | StoreResult::Published(result) => self.count_error(result),
            StoreResult::OlderVersions(result) => self.count_error(result),
            StoreResult::Clarified(result) => self.count_error(result),
            StoreResult::Swept(result) => self.count_error(result),
        }
    }

    /// Takes note of an attempt to read the commit log.
    pub fn note_log<T>(&self, page: &Result<T, StorageError>) {
        self.count_error(page);
        if page.is_ok() {
            self.answered();
            self.log_read_ns.store(self.now_ns(), Ordering::Relaxed);
            self.excuse(Duration::ZERO);
        }
        *self.log_error.lock() = page.as_ref().err().map(ToString::to_string);
    }

    /// Whether the last attempt to read the commit log has succeeded.
    pub fn is_log_read(&self) -> bool {
        self.log_error.lock().is_none()
    }

    /// Notes that the next read of the commit log is put off on purpose. The store is not asked for this time either.
    pub fn excuse(&self, time: Duration) {
        *self.excused.lock() = time;
    }

    fn answered(&self) {
        self.answer_ns.store(self.now_ns(), Ordering::Relaxed);
    }

    /// Why the store does not answer. `None` if the store answers.
    pub fn failure(&self) -> Option<String> {
        let failure = self.failure.lock();
        let why = failure.as_ref()?;
        let seconds = self.since(&self.answer_ns).as_secs();
        Some(format!("the store has not answered for {seconds} s: {why}"))
    }

    /// Why this node misses commits of other nodes. `None` if the commit log is followed.
    pub fn log_failure(&self) -> Option<String> {
        self.log_failure_after(LOG_AGE_MAX)
    }

    fn log_failure_after(&self, age_max: Duration) -> Option<String> {
        let age = self.since(&self.log_read_ns);
        if age <= age_max + *self.excused.lock() {
            return None;
        }
        let why =
            self.log_error.lock().clone().unwrap_or_else(|| "the store does not answer".into());
        let seconds = age.as_secs();
        Some(format!(
            "the commit log was last read {seconds} s ago, so commits of other nodes are missing: {why}"
        ))
    }

    /// Time since the last answer of the store.
    pub fn answer_age(&self) -> Duration {
        self.since(&self.answer_ns)
    }

    /// Time since the last successful read of the commit log.
    pub fn log_age(&self) -> Duration {
        self.since(&self.log_read_ns)
    }

    fn now_ns(&self) -> u64 {
        u64::try_from(self.clock.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn since(&self, at_ns: &AtomicU64) -> Duration {
        Duration::from_nanos(self.now_ns().saturating_sub(at_ns.load(Ordering::Relaxed)))
    }

    fn set_failure(&self, failure: Option<String>) {
        gauge!("aft_store_reachable").set(if failure.is_none() { 1.0 } else { 0.0 });
        *self.failure.lock() = failure;
    }
}

/// Watches the store until the runtime ends. Asks the store if nothing else does, so that a dead store is noticed
/// without traffic.
pub async fn watch(store: MonitoredStore) {
    let MonitoredStore { storage, health } = store;
    let Ok(unused) = TransactionId::of(UNUSED_ID) else { return };
    health.set_failure(None);
    let mut ticks = interval(CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let excused = *health.excused.lock();
        if health.answer_age() < IDLE_MAX + excused {
            health.set_failure(None);
            continue;
        }
        let answer = timeout(ANSWER_MAX, storage.outcome(&unused)).await;
        let failure = match answer {
            Ok(answer) => {
                health.count_error(&answer);
                if answer.is_ok() {
                    health.answered();
                }
                answer.err().map(|error| error.to_string())
            }
            Err(_) => Some(format!("no answer within {} s", ANSWER_MAX.as_secs())),
        };
        // Another operation may have succeeded meanwhile. One slow or refused question shows only that the store is busy.
        health.set_failure(failure.filter(|_| health.answer_age() >= UNREADY_AFTER));
    }
}

/// Runs the regular maintenance of the store until the runtime ends.
pub async fn maintain(store: MonitoredStore) {
    let mut error_log = LogOnChange::new("the regular maintenance of the store failed");
    let failures = task_failures("maintain");
    let mut ticks = interval(MAINTENANCE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let mut done = store.storage.watch_format().await;
        if store.storage.newer_format().is_none() {
            done = store.storage.maintain().await.and(done);
        }
        store.health.count_error(&done);
        failures.increment(done.is_err().into());
        error_log.note(done);
    }
}
