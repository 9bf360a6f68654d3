//! Gathers requests that wait at the same time, so that one statement serves them all.
//!
//! A request is sent at once if no earlier one is under way. Requests that arrive meanwhile are sent together when the earlier
//! statement has ended, or after [`WAIT_MAX`]. So a distant server or a blocked statement delays them little.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use aft_storage::StorageError;
use aft_storage::runtime::Runtime;

/// Longest time for which requests wait for an earlier statement.
const WAIT_MAX: Duration = Duration::from_millis(3);

/// A request, and the way to its caller.
pub(crate) struct Waiting<J: Job> {
    pub request: J::Request,
    caller: oneshot::Sender<Result<J::Answer, StorageError>>,
}

impl<J: Job> Waiting<J> {
    pub fn answer(self, answer: Result<J::Answer, StorageError>) {
        // The caller may have given up.
        let _ = self.caller.send(answer);
    }
}

/// A kind of requests.
pub(crate) trait Job: Sized + Send + Sync + 'static {
    type Request: Send + Sync;
    type Answer: Send;

    /// Sends the requests, and answers each of them.
    fn serve(&self, all: Vec<Waiting<Self>>) -> impl Future<Output = ()> + Send;
}

/// The requests of one kind; see the [module's documentation](self).
pub(crate) struct Gathering<J: Job> {
    pub job: J,
    runtime: Arc<dyn Runtime>,
    /// `None` while no task looks after the requests.
    waiting: Mutex<Option<Vec<Waiting<J>>>>,
    /// Tells that task of a further request.
    arrival: Notify,
}

impl<J: Job> std::fmt::Debug for Gathering<J> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Gathering")
    }
}

impl<J: Job> Gathering<J> {
    pub fn new(job: J, runtime: Arc<dyn Runtime>) -> Arc<Self> {
        Arc::new(Self { job, runtime, waiting: Mutex::default(), arrival: Notify::new() })
    }

    pub async fn ask(self: &Arc<Self>, request: J::Request) -> Result<J::Answer, StorageError> {
        let (caller, answer) = oneshot::channel();
        let is_first = {
            let mut waiting = self.waiting.lock();
            let is_first = waiting.is_none();
            waiting.get_or_insert_default().push(Waiting { request, caller });
            is_first
        };
        if is_first {
            self.runtime.spawn(Box::pin(self.clone().send_all()));
        } else {
            self.arrival.notify_one();
        }
        let stopped = |_| Err(StorageError::Unconfirmed("the task was stopped".to_owned()));
        answer.await.unwrap_or_else(stopped)
    }

    async fn send_all(self: Arc<Self>) {
        while let Some(all) = self.take() {
            let ((serving, served), this) = (oneshot::channel::<()>(), self.clone());
            self.runtime.spawn(Box::pin(async move {
                this.job.serve(all).await;
                drop(serving);
            }));
            select(served, pin!(self.until_others_are_due())).await;
        }
    }

    /// Sets its timer only when a request waits, because a short timer costs system calls.
    async fn until_others_are_due(&self) {
        let due = self.runtime.since_boot() + WAIT_MAX;
        while self.waiting.lock().as_ref().is_none_or(Vec::is_empty) {
            self.arrival.notified().await;
        }
        let left = due.saturating_sub(self.runtime.since_boot());
        if !left.is_zero() {
            self.runtime.sleep(left).await;
        }
    }

    /// The requests whose callers still wait. If there are none, the next request starts a new task.
    fn take(&self) -> Option<Vec<Waiting<J>>> {
        let mut waiting = self.waiting.lock();
        let mut all = waiting.take()?;
        all.retain(|one| !one.caller.is_closed());
        *waiting = (!all.is_empty()).then(Vec::new);
        waiting.is_some().then_some(all)
    }
}
