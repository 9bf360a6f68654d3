//! The facts about calls, executors and versions, in the form of their JSON. Times are seconds, and moments count from the
//! Unix epoch.

use std::collections::BTreeMap;
use std::time::Duration;

use aft_scheduler::{
    AttemptStory, Availability, CallError, ExecutorView, Fate, Outcome, RunStory, Story, Subject,
    SubjectView, VersionView,
};
use serde::Serialize;

use super::history::Totals;

/// Relates the scheduler's clock to the wall clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clocks {
    /// The present time on the scheduler's clock.
    pub(crate) now: Duration,
    /// The Unix time at which that clock has started.
    pub(crate) epoch: Duration,
}

impl Clocks {
    fn moment(self, at: Duration) -> f64 {
        seconds(self.epoch + at)
    }

    /// What has not ended lasts until now.
    fn between(self, began_at: Duration, ended_at: Option<Duration>) -> f64 {
        seconds(ended_at.unwrap_or(self.now).saturating_sub(began_at))
    }
}

/// All that the command `calls` shows without a name.
#[derive(Serialize)]
pub(crate) struct Overview {
    pub(super) scheduler: String,
    pub(super) dags: Vec<SubjectFacts>,
    pub(super) executors: Vec<ExecutorFacts>,
    pub(super) oldest: Vec<CallFacts>,
    pub(super) failed: Vec<CallFacts>,
}

/// The calls with one name.
#[derive(Serialize)]
pub(crate) struct Found {
    /// This also counts the calls that the list leaves out.
    pub(crate) matches: usize,
    pub(crate) calls: Vec<CallFacts>,
}

/// Names a DAG or a single function.
#[derive(Serialize)]
pub(super) struct Name {
    pub(super) kind: &'static str,
    pub(super) name: String,
}

impl Name {
    pub(super) const DAG: &str = "dag";

    fn new(subject: &Subject) -> Self {
        let kind = if subject.is_function { "function" } else { Self::DAG };
        Self { kind, name: subject.name.to_string() }
    }
}

/// All calls of one DAG or single function.
#[derive(Serialize)]
pub(crate) struct SubjectFacts {
    #[serde(flatten)]
    pub(super) name: Name,
    pub(super) version: Option<u32>,
    pub(super) waiting: usize,
    pub(super) running: usize,
    pub(super) oldest_seconds: f64,
    #[serde(flatten)]
    pub(super) totals: Totals,
}

impl SubjectFacts {
    pub(super) fn new(subject: &Subject, totals: Totals) -> Self {
        let name = Name::new(subject);
        Self { name, version: None, waiting: 0, running: 0, oldest_seconds: 0.0, totals }
    }

    pub(super) fn add_unfinished(&mut self, view: &SubjectView, clocks: Clocks) {
        self.version = view.version;
        self.waiting += view.waiting;
        self.running += view.running;
        self.oldest_seconds = view.oldest_at.map_or(0.0, |at| clocks.between(at, None));
    }
}

#[derive(Serialize)]
pub(super) struct ExecutorFacts {
    pub(super) executor: String,
    pub(super) state: &'static str,
    pub(super) calls: usize,
    pub(super) runs: Option<CurrentRun>,
}

#[derive(Serialize)]
pub(super) struct CurrentRun {
    pub(super) function: String,
    pub(super) call: String,
    pub(super) seconds: f64,
}

impl ExecutorFacts {
    pub(super) fn new(view: &ExecutorView) -> Self {
        let state = match view.state {
            Availability::Ready => "ready",
            Availability::Busy => "busy",
            Availability::Unready => "cannot serve",
            Availability::Silent => "dead",
            Availability::Draining | Availability::Drained => "draining",
        };
        let runs = view.running.as_ref().map(|(run, call)| CurrentRun {
            function: run.function.to_string(),
            call: call.clone(),
            seconds: seconds(run.took),
        });
        Self { executor: view.name.to_string(), state, calls: view.runs, runs }
    }
}

/// The story of one call.
#[derive(Serialize)]
pub(crate) struct CallFacts {
    pub(super) id: String,
    /// Grows with the arrival, and so tells apart the DAGs of a continuation, which have one id.
    number: u128,
    #[serde(flatten)]
    pub(super) name: Name,
    pub(super) version: Option<u32>,
    pub(super) client_id: Option<String>,
    pub(super) output_key: Option<String>,
    pub(super) is_continuation: bool,
    pub(super) arrived: f64,
    pub(super) state: &'static str,
    /// `None` until the call has ended.
    #[serde(skip)]
    pub(crate) outcome: Option<Outcome>,
    pub(super) seconds: f64,
    pub(super) ended: Option<f64>,
    pub(super) doing: Option<String>,
    may_commit: bool,
    pub(super) attempts: Vec<AttemptFacts>,
    pub(super) error: Option<ErrorFacts>,
}

impl CallFacts {
    pub(super) fn new(story: &Story, clocks: Clocks) -> Self {
        let attempts = story.attempts.iter().map(|attempt| AttemptFacts::new(attempt, clocks));
        let known = Self {
            id: story.id.clone(),
            number: story.arrived_at.as_micros(),
            name: Name::new(&story.subject),
            version: story.version,
            client_id: unless_empty(&story.client_id),
            output_key: unless_empty(&story.output_key),
            is_continuation: story.is_continuation,
            arrived: clocks.moment(story.arrived_at),
            state: "waiting",
            outcome: None,
            seconds: clocks.between(story.arrived_at, None),
            ended: None,
            doing: None,
            may_commit: false,
            attempts: attempts.collect(),
            error: None,
        };
        match &story.state {
            Fate::Unfinished { is_running, may_commit, doing } => Self {
                state: if *is_running { "running" } else { known.state },
                doing: Some(doing.clone()),
                may_commit: *may_commit,
                ..known
            },
            Fate::Ended { at, outcome, error } => Self {
                state: outcome_name(*outcome),
                outcome: Some(*outcome),
                seconds: clocks.between(story.arrived_at, Some(*at)),
                ended: Some(clocks.moment(*at)),
                error: error.as_deref().map(ErrorFacts::new),
                ..known
            },
        }
    }
}

#[derive(Serialize)]
pub(super) struct AttemptFacts {
    pub(super) number: u32,
    pub(super) began: f64,
    pub(super) seconds: f64,
    /// The executor of each function's last run.
    executors: BTreeMap<String, String>,
    pub(super) runs: Vec<RunFacts>,
    pub(super) failure: Option<String>,
    pub(super) conflict: Option<String>,
}

impl AttemptFacts {
    fn new(attempt: &AttemptStory, clocks: Clocks) -> Self {
        let place = |run: &RunStory| (run.function.to_string(), run.executor.to_string());
        let describe = |run: &RunStory| RunFacts {
            function: run.function.to_string(),
            executor: run.executor.to_string(),
            began: clocks.moment(run.began_at),
            seconds: seconds(run.took),
        };
        Self {
            number: attempt.number,
            began: clocks.moment(attempt.began_at),
            seconds: clocks.between(attempt.began_at, attempt.ended_at),
            executors: attempt.runs.iter().map(place).collect(),
            runs: attempt.runs.iter().map(describe).collect(),
            failure: unless_empty(&attempt.failure),
            conflict: unless_empty(&attempt.conflict),
        }
    }
}

#[derive(Serialize)]
pub(super) struct RunFacts {
    pub(super) function: String,
    pub(super) executor: String,
    began: f64,
    pub(super) seconds: f64,
}

#[derive(Serialize)]
pub(super) struct ErrorFacts {
    pub(super) text: String,
    pub(super) function: Option<String>,
    pub(super) class: Option<String>,
    pub(super) traceback: Option<String>,
}

impl ErrorFacts {
    fn new(error: &CallError) -> Self {
        Self {
            text: error.text.clone(),
            function: unless_empty(&error.function),
            class: unless_empty(&error.class_name),
            traceback: unless_empty(&error.traceback),
        }
    }
}

#[derive(Serialize)]
pub(crate) struct VersionFacts {
    pub(super) application: String,
    pub(super) version: u32,
    pub(super) is_current: bool,
    pub(super) dags: Vec<String>,
    pub(super) deployed: Option<f64>,
}

impl From<VersionView> for VersionFacts {
    fn from(view: VersionView) -> Self {
        Self {
            application: view.application,
            version: view.number,
            is_current: view.is_current,
            dags: view.dags,
            deployed: view.deployed_at.map(seconds),
        }
    }
}

pub(super) fn outcome_name(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Succeeded => "succeeded",
        Outcome::Failed => "failed",
        Outcome::Cancelled => "cancelled",
        Outcome::Unknown => "unknown",
    }
}

/// Many functions take less than a millisecond, so the precision is a microsecond.
fn seconds(time: Duration) -> f64 {
    time.as_micros() as f64 / 1e6
}

fn unless_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}
