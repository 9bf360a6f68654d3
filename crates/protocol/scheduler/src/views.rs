//! What operators see of a scheduler. Times are those of the driver's clock, and texts of users are shortened.

use std::sync::Arc;
use std::time::Duration;

/// Names a DAG, or a function that is called on its own.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Subject {
    /// The user's name.
    pub name: Arc<str>,
    /// Whether this is a function without a DAG.
    pub is_function: bool,
}

/// All that is known of one call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Story {
    /// The id, which is also the key of the future.
    pub id: String,
    /// What was called.
    pub subject: Subject,
    /// The version of a deployed DAG.
    pub version: Option<u32>,
    /// Empty for none.
    pub client_id: String,
    /// Empty for none.
    pub output_key: String,
    /// Whether the call has followed another DAG, which has committed. That one has a story of its own, under the same id.
    pub is_continuation: bool,
    /// When the scheduler has accepted the call.
    pub arrived_at: Duration,
    /// How many attempts have begun.
    pub attempt_count: u32,
    /// The latest attempts, oldest first.
    pub attempts: Vec<AttemptStory>,
    /// Where the call is, or how it has ended.
    pub state: Fate,
}

/// Where a call is, or how it has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fate {
    /// The call has not ended.
    Unfinished {
        /// Whether it runs or commits. Otherwise it waits in the scheduler.
        is_running: bool,
        /// Whether a commit is in progress or in doubt.
        may_commit: bool,
        /// What it does, such as `export has been running for 48 s on 10.0.0.21:0`.
        doing: String,
    },
    /// The call has its answer.
    Ended {
        /// When that was decided.
        at: Duration,
        /// How it has ended.
        outcome: Outcome,
        /// What the caller has got in place of a result.
        error: Option<Box<CallError>>,
    },
}

/// How a call has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The caller has a result.
    Succeeded,
    /// The caller has an error, and the call has had no effect.
    Failed,
    /// The same, because of an operator.
    Cancelled,
    /// The caller has an error, but the call has or may have taken effect.
    Unknown,
}

/// The error of a call.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CallError {
    /// As the caller has got it, without `ERROR: `.
    pub text: String,
    /// The function that has raised. Like the next two, this is empty for any other error.
    pub function: String,
    /// The class of the exception.
    pub class_name: String,
    /// Its traceback.
    pub traceback: String,
}

/// One attempt of a call.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AttemptStory {
    /// Counts from 1.
    pub number: u32,
    /// When the attempt began.
    pub began_at: Duration,
    /// `None` while it is in progress.
    pub ended_at: Option<Duration>,
    /// Its first runs, in the order of their ends. Those in progress come last.
    pub runs: Vec<RunStory>,
    /// The key of its conflict. Empty for none.
    pub conflict: String,
    /// Why it needed a further attempt. Empty if it did not.
    pub failure: String,
}

/// One run of a function.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunStory {
    /// The name of the function.
    pub function: Arc<str>,
    /// `IP:THREAD`.
    pub executor: Arc<str>,
    /// When the scheduler sent the run.
    pub began_at: Duration,
    /// For how long the executor had the function, or has had it so far.
    pub took: Duration,
}

/// The calls of one DAG or function that have not ended.
#[derive(Debug, Clone)]
pub struct SubjectView {
    /// What is called.
    pub subject: Subject,
    /// The current version of a deployed DAG.
    pub version: Option<u32>,
    /// The number of calls that wait in the scheduler.
    pub waiting: usize,
    /// The number of calls that run or commit.
    pub running: usize,
    /// When the oldest of these arrived.
    pub oldest_at: Option<Duration>,
}

/// Whether an executor gets work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Availability {
    /// It takes calls.
    Ready,
    /// It is in a long function, or paused.
    Busy,
    /// Its sidecar cannot reach the store, or is about to stop.
    Unready,
    /// Its sidecar has stopped reporting.
    Silent,
    /// It gets no further work, and still has some.
    Draining,
    /// It gets no further work, and has none.
    Drained,
}

/// One executor.
#[derive(Debug, Clone)]
pub struct ExecutorView {
    /// `IP:THREAD`.
    pub name: Arc<str>,
    /// Whether it gets work.
    pub state: Availability,
    /// The number of runs that it has from this scheduler.
    pub runs: usize,
    /// The oldest of them, with the id of its call.
    pub running: Option<(RunStory, String)>,
}

/// One version of an application.
#[derive(Debug, Clone)]
pub struct VersionView {
    /// The name of the application.
    pub application: String,
    /// Counts from 1.
    pub number: u32,
    /// Whether new calls run it.
    pub is_current: bool,
    /// The names of its DAGs.
    pub dags: Vec<String>,
    /// When it last became current, since the Unix epoch. `None` for a deployment of 0.9.0.
    pub deployed_at: Option<Duration>,
}

/// What has come of an order to cancel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cancellation {
    /// No unfinished call has the name.
    NotFound,
    /// The name belongs to this many different unfinished calls, and none was cancelled.
    Ambiguous(usize),
    /// The call and its duplicates will never commit. Their stories are among the outputs, too.
    Cancelled(Vec<Story>),
    /// A commit is in progress, and the call is cancelled if that fails. Or the call has ended in another way.
    MayCommit(Vec<Story>),
}
