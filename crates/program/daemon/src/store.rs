//! Sends a node's requests to the store.
//!
//! Each request is a future that the worker's thread polls. A store with threads of its own wakes the worker's thread
//! directly when a request is done, without a third thread in between.

use std::cell::OnceCell;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, Stream};
use metrics::{Histogram, counter, histogram};

use super::counters;
use super::upkeep::Upkeep;
use aft_core::TransactionId;
use aft_node::store_requests;
use aft_node::{Errand, Event, OpId, StoreRequest, StoreResult};
use aft_ops::logging::LogOnChange;
use aft_ops::panics;
use aft_ops::store_health::{self, CallTotals, MonitoredStore};
use aft_storage::{StorageError, clock};

/// A call to the store. It ends with its result, its kind, and the time of its start.
type Question = Pin<Box<dyn Future<Output = (OpId, StoreResult, usize, Duration)> + Send>>;

/// The kinds of calls, for metrics. [`kind_of`] gives positions in this list.
const KINDS: [&str; 17] = [
    "commit",
    "settle_aborted",
    "outcome",
    "versions",
    "keys",
    "plain",
    "merge",
    "latest_versions",
    "set_latest_versions",
    "collect",
    "sweep",
    "publish",
    "older_versions",
    "follow_log",
    "pick",
    "log_for_watches",
    "survey",
];

/// The kinds of calls for which no client waits, so that only the log can tell of a failure.
const BACKGROUND: [(&str, &str); 4] = [
    ("set_latest_versions", "cannot store the latest versions of evicted keys"),
    ("collect", "cannot delete superseded versions"),
    ("sweep", "cannot sweep the store"),
    ("follow_log", "cannot collect the garbage of old commits"),
];

fn kind_of(request: &StoreRequest) -> usize {
    match request {
        StoreRequest::Commit(..) => 0,
        StoreRequest::SettleAborted(_) => 1,
        StoreRequest::Outcome(_) => 2,
        StoreRequest::Versions(..) => 3,
        StoreRequest::Keys(..) | StoreRequest::LastKeys(..) | StoreRequest::ReadPage(_) => 4,
        StoreRequest::Plain(_)
        | StoreRequest::Initial(_)
        | StoreRequest::Errand(Errand::Plain(_)) => 5,
        StoreRequest::Merge(_) => 6,
        StoreRequest::LatestVersions(_)
        | StoreRequest::ReadLatest(..)
        | StoreRequest::Errand(Errand::LookUp(..)) => 7,
        StoreRequest::SetLatestVersions(_) => 8,
        StoreRequest::Collect(_) => 9,
        StoreRequest::Sweep(_) => 10,
        StoreRequest::Publish { .. } => 11,
        StoreRequest::OlderVersions(_) => 12,
        StoreRequest::FollowLog(..) => 13,
        StoreRequest::Errand(Errand::Pick(_)) => 14,
        StoreRequest::Errand(_) => 15,
        StoreRequest::Clarify(_) => 16,
    }
}

/// The store, and the node's open requests to it.
pub(super) struct StoreDriver {
    pub(super) store: MonitoredStore,
    open: FuturesUnordered<Question>,
    waker: Waker,
    /// The durations of each kind of call. A kind appears in the metrics with its first call.
    seconds: [OnceCell<Histogram>; KINDS.len()],
    commit_seconds: Histogram,
    /// The failures of each kind in [`BACKGROUND`].
    failures: [LogOnChange<StorageError>; BACKGROUND.len()],
    pub(super) totals: CallTotals,
    pub(super) upkeep: Upkeep,
}

impl StoreDriver {
    /// `waker` is woken when [`next`](Self::next) may return an answer.
    pub(super) fn new(store: MonitoredStore, waker: Waker) -> Self {
        let (open, seconds, totals, upkeep) = Default::default();
        let commit_seconds = counters::commit_phase("store");
        let failures = BACKGROUND.map(|(task, what)| {
            store_health::task_failures(task).increment(0);
            LogOnChange::new(what)
        });
        Self { store, open, waker, seconds, commit_seconds, failures, totals, upkeep }
    }

    pub(super) fn submit(&self, op: OpId, request: StoreRequest) {
        let (panicked, kind) = (store_requests::panicked(&request), kind_of(&request));
        let step = matches!(request, StoreRequest::FollowLog(..)).then(|| self.upkeep.begin_step());
        let held = (step.is_none() && self.upkeep.holds_answers()).then(|| self.upkeep.clone());
        let storage = self.store.storage.clone();
        let answer = AssertUnwindSafe(store_requests::execute(storage, request)).catch_unwind();
        let began = clock::since_boot();
        self.open.push(Box::pin(async move {
            let result = answer.await.unwrap_or_else(|_| {
                panics::count("store");
                panicked
            });
            drop(step);
            if let Some(upkeep) = held {
                upkeep.answers_may_go().await;
            }
            (op, result, kind, began)
        }));
    }

    pub(super) fn prefetch(&self, id: &TransactionId) {
        self.store.storage.prefetch(id);
    }

    pub(super) fn is_idle(&self) -> bool {
        self.open.is_empty()
    }

    /// The next answer of the store, if one is ready.
    pub(super) fn next(&mut self) -> Option<Event> {
        let mut context = Context::from_waker(&self.waker);
        let Poll::Ready(answer) = Pin::new(&mut self.open).poll_next(&mut context) else {
            return None;
        };
        let (op, result, kind, began) = answer?;
        self.count(kind, clock::since_boot().saturating_sub(began), &result);
        Some(Event::Stored { op, result })
    }

    fn count(&mut self, kind: usize, took: Duration, result: &StoreResult) {
        let call = KINDS[kind];
        let seconds = || histogram!("aft_store_call_seconds", "call" => call);
        self.seconds[kind].get_or_init(seconds).record(took);
        if call == "commit" {
            self.commit_seconds.record(took);
        }
        self.store.health.count_errors(result);
        if let Some(error) = result.error() {
            let error = store_health::kind(error);
            counter!("aft_store_call_errors_total", "call" => call, "error" => error).increment(1);
        }
        if let Some(place) = BACKGROUND.iter().position(|(task, _)| *task == call) {
            store_health::task_failures(call).increment(result.error().is_some().into());
            self.failures[place].note(result.error().cloned().map_or(Ok(()), Err));
        }
        self.totals.calls += 1;
        self.totals.errors += u64::from(result.error().is_some_and(store_health::is_failure));
        self.totals.micros += u64::try_from(took.as_micros()).unwrap_or(0);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use async_trait::async_trait;
    use bytes::Bytes;

    use super::*;
    use aft_core::{AttemptId, Key, Outcome, Version};
    use aft_storage::{CommitBatch, LogPage, LogPosition, LogScope, Storage, StorageError};

    /// A store that panics in each call.
    struct Panics;

    #[async_trait]
    impl Storage for Panics {
        async fn commit(&self, _: CommitBatch) -> Result<Outcome, StorageError> {
            panic!("commit")
        }

        async fn outcome(&self, _: &TransactionId) -> Result<Option<Outcome>, StorageError> {
            panic!("outcome")
        }

        async fn settle_aborted(&self, _: &TransactionId) -> Result<Outcome, StorageError> {
            panic!("settle")
        }

        async fn versions(&self, _: &[(Key, Version)]) -> Result<Vec<Option<Bytes>>, StorageError> {
            panic!("versions")
        }

        async fn commits_since(
            &self,
            _: &LogPosition,
            _: LogScope,
        ) -> Result<LogPage, StorageError> {
            panic!("log")
        }
    }

    #[test]
    fn a_panic_on_the_way_to_the_store_is_an_answer_that_says_nothing() {
        let mut driver =
            StoreDriver::new(MonitoredStore::new(Arc::new(Panics)), Waker::noop().clone());
        let writer = AttemptId::parse("a").unwrap();
        let id = writer.transaction_id();
        let version = Version { timestamp: aft_core::Timestamp(1), writer };
        for (number, request) in [
            StoreRequest::Outcome(id.clone()),
            StoreRequest::SettleAborted(id),
            StoreRequest::Versions(vec![(Key::unknown(), version)], 1),
        ]
        .into_iter()
        .enumerate()
        {
            driver.submit(OpId(number as u64), request);
            let Some(Event::Stored { result, .. }) = driver.next() else { panic!("no answer") };
            let error = match result {
                StoreResult::Outcome(Err(error)) => error,
                StoreResult::Decided(Err(error)) => error,
                StoreResult::Versions(Err(error)) => error,
                other => panic!("{other:?}"),
            };
            assert!(matches!(error, StorageError::Unconfirmed(_)), "{error}");
        }
    }
}
