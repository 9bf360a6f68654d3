//! Repeats calls until the server answers, within time limits.

use std::sync::Arc;
use std::time::Duration;

use aft_storage::StorageError;
use aft_storage::progress::Progress;
use aft_storage::runtime::Runtime;

use crate::call::{Call, Failure, Reply, Server};

/// First and longest pause before a call is repeated. Each pause is twice as long as the one before.
const PAUSE: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(250));
/// Number of sent bytes for which a call gets one more second of time.
const BYTES_PER_SECOND: usize = 8 << 20;
/// Time limit for counting the whole store.
const COUNTING_MAX: Duration = Duration::from_secs(600);

/// A server whose calls are repeated.
#[derive(Debug, Clone)]
pub(crate) struct RepeatingServer {
    pub server: Arc<dyn Server>,
    pub runtime: Arc<dyn Runtime>,
    /// Time limit for sending a call with all repetitions, and again for its answer. A call that makes progress goes on.
    pub timeout: Duration,
}

impl RepeatingServer {
    /// Returns the answer to a call. All calls are safe to repeat.
    ///
    /// An answer says nothing about earlier sendings of the same call. If one of them may have taken effect, the call is
    /// unconfirmed, even if the last sending was refused.
    pub async fn ask(&self, call: Call) -> Result<Reply, StorageError> {
        self.go_on(call, self.runtime.since_boot(), false).await
    }

    /// Sends a call once, for an operation that began at this time. An error says that the call has no answer.
    pub async fn send(
        &self,
        call: Call,
        began: Duration,
    ) -> Result<Result<Reply, Failure>, StorageError> {
        let answer_within = match call {
            Call::Usage => COUNTING_MAX,
            _ => self.timeout + time_to_send(&call),
        };
        let passed = self.runtime.since_boot().saturating_sub(began);
        let send_within = self.timeout.saturating_sub(passed);
        let progress = Progress::default();
        let sent = self.server.run_watched(call, send_within, progress.clone());
        let time = send_within + answer_within;
        let answer = progress.within(&*self.runtime, time, answer_within, sent).await;
        answer.ok_or_else(|| unanswered(answer_within))
    }

    /// Like [`ask`](Self::ask), for an operation that began at this time. `may_be_done` is about its earlier sendings.
    pub async fn go_on(
        &self,
        call: Call,
        began: Duration,
        mut may_be_done: bool,
    ) -> Result<Reply, StorageError> {
        let mut pause = PAUSE.0;
        let mut previous = None;
        loop {
            let answer = self.send(call.clone(), began).await?;
            let failure = match answer {
                // A missing version may still arrive, or a key in the way may leave. An earlier sending can pass after that.
                Ok(Reply::Overtaken(_)) if may_be_done => {
                    let why = "an earlier sending of the commit has no answer".to_owned();
                    return Err(StorageError::Unconfirmed(why));
                }
                Ok(reply) => return Ok(reply),
                Err(failure) => failure,
            };
            may_be_done |= matches!(failure, Failure::Unknown(_));
            let may_pass = matches!(failure, Failure::NotDone(_) | Failure::Unknown(_));
            let passed = self.runtime.since_boot().saturating_sub(began);
            if !may_pass || passed + pause >= self.timeout {
                // The last sending has little time. Its failure may say only that, and hide the cause.
                let previous = previous.filter(|_| matches!(failure, Failure::NotDone(_)));
                return Err(error(previous.unwrap_or(failure), may_be_done));
            }
            previous = Some(failure);
            self.runtime.sleep(pause).await;
            pause = (pause * 2).min(PAUSE.1);
        }
    }
}

/// The additional time that a large call gets.
pub(crate) fn time_to_send(call: &Call) -> Duration {
    Duration::from_secs((call.bytes() / BYTES_PER_SECOND) as u64)
}

fn unanswered(within: Duration) -> StorageError {
    StorageError::Unconfirmed(format!("PostgreSQL did not answer within {within:?}"))
}

fn error(failure: Failure, may_be_done: bool) -> StorageError {
    let why = failure.text().to_owned();
    match failure {
        _ if may_be_done => StorageError::Unconfirmed(why),
        Failure::NotDone(_) | Failure::Refused(_) => StorageError::Refused(why),
        Failure::Unsuitable(_) => StorageError::Unsuitable(why),
        Failure::Late => StorageError::Forgotten(why),
        Failure::Unknown(_) => StorageError::Unconfirmed(why),
    }
}

/// The error for an answer to another call. The client mixed answers up, so nothing is known about this call.
pub(crate) fn mismatch() -> StorageError {
    StorageError::Unconfirmed("the answer of PostgreSQL belongs to another call".to_owned())
}
