//! What the door's clients sent and received, as the judge needs it.
//!
//! Each try of a work leaves marks that clients can tell from those of all other tries: a key of its own, a decimal place of a
//! counter, and its number as value, payload and result.

use std::time::Duration;

use aft_api::ErrorCode;
use aft_api::v1::step::Step;
use aft_api::v1::transact_request::End;
use aft_api::v1::{
    Entry, Once, ResultFormat, State, StepResult, StoredResult, TransactRequest, TransactResponse,
};

/// The number that works add to.
pub(crate) const COUNTER: &str = "counter";
/// The key that works replace under a check of its version.
pub(crate) const REGISTER: &str = "register";
/// The topic of the works' messages.
pub(crate) const TOPIC: &str = "orders";
/// The topic of the messages that a group has failed to handle.
pub(crate) const DEAD_LETTERS: &str = "dead.letters";
/// After this number of deliveries, a message is a dead letter.
pub(crate) const DELIVERIES_MAX: u32 = 2;

/// Everything that clients saw in a run.
#[derive(Debug, Default)]
pub(crate) struct Record {
    pub(crate) works: Vec<Work>,
    pub(crate) tries: Vec<Try>,
    pub(crate) holds: Vec<super::holders::Hold>,
    /// The last request of the last client, if that client did not get the lock.
    pub(crate) denied: Option<Exchange>,
    pub(crate) watching: super::watch::Watching,
    pub(crate) chains: super::chains::record::Chains,
    pub(crate) queue: super::queue::record::Queue,
    pub(crate) sets: super::sets::Sets,
    pub(crate) calls: super::calls::record::Calls,
    /// The entries in the replies to reads without a transaction.
    pub(crate) reads: Vec<Entry>,
    /// The reads of the counter that were promised to be up to date.
    pub(crate) current_reads: Vec<CurrentRead>,
    /// The entries of the reads at the end of the run. A key is missing here if it could not be read.
    pub(crate) last_reads: Vec<Entry>,
    /// How often an attempt has taken several steps at the same time.
    pub(crate) concurrent_steps: usize,
    /// The tickets whose commits were acknowledged.
    pub(crate) tickets: Vec<usize>,
    pub(crate) groups: Vec<Group>,
    /// The messages and acknowledgements that are stored in the end. `None` if they could not be listed.
    pub(crate) queue_left: Option<Vec<Entry>>,
    /// Whether a group was refused in the end because neither the store nor the node can list keys.
    pub(crate) is_unlisted: bool,
}

/// A read that must show each commit that was acknowledged before `since`.
#[derive(Debug)]
pub(crate) struct CurrentRead {
    pub(crate) since: Duration,
    /// Why the read must be up to date. The text also counts such reads.
    pub(crate) kind: &'static str,
    pub(crate) entry: Entry,
}

/// What is to take effect once: one id in one scope.
#[derive(Debug)]
pub(crate) struct Work {
    /// The id is empty until the sidecar has made one.
    pub(crate) once: Once,
    pub(crate) began: Duration,
    /// The requests for the outcome.
    pub(crate) questions: Vec<Exchange>,
    /// Whether the outcome was known before the last reads.
    pub(crate) is_settled: bool,
}

/// One content of a work: an attempt, or a request that begins and commits with all its repetitions.
#[derive(Debug)]
pub(crate) struct Try {
    pub(crate) work: usize,
    pub(crate) once: Once,
    pub(crate) change: Change,
    /// Whether one request is the whole try.
    pub(crate) is_whole: bool,
    /// The format of the result in the commit.
    pub(crate) format: ResultFormat,
    pub(crate) exchanges: Vec<Exchange>,
    /// Whether a late result was sent.
    pub(crate) has_late_result: bool,
}

/// What a try does. All but a bare `Add` also write the try's [own key](own_key).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    /// Writes the try's [second key](second_key).
    Put,
    /// Adds 1 to a decimal place of the counter.
    Add {
        place: usize,
        is_bare: bool,
    },
    /// Writes the register if it has this version, or no value.
    Swap {
        expected: Option<u64>,
    },
    Emit,
}

/// A group that consumes a topic.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) kind: GroupKind,
    /// The first reply which said that the group exists.
    pub(crate) exists_since: Option<Duration>,
    pub(crate) receives: Vec<Exchange>,
    /// Whether a reply said in the end that the group has no message left, or was removed.
    pub(crate) is_done: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GroupKind {
    Declared,
    /// Exists because it receives.
    Undeclared,
    /// Has a limit of deliveries, and never acknowledges some messages.
    Failing,
    /// Consumes the dead letters.
    Burying,
    /// Is removed before it has handled all messages.
    Leaving,
}

/// A request with its reply.
#[derive(Debug, Clone)]
pub(crate) struct Exchange {
    pub(crate) site: usize,
    pub(crate) sent: Duration,
    pub(crate) request: TransactRequest,
    /// `None` if the client gave up waiting.
    pub(crate) reply: Option<Reply>,
}

#[derive(Debug, Clone)]
pub(crate) struct Reply {
    pub(crate) at: Duration,
    pub(crate) response: TransactResponse,
}

pub(crate) fn own_key(number: usize) -> String {
    format!("try/{number}")
}

pub(crate) fn second_key(number: usize) -> String {
    format!("second/{number}")
}

/// The number of a try in a value.
pub(crate) fn number_in(value: &[u8]) -> Option<usize> {
    std::str::from_utf8(value).ok()?.parse().ok()
}

/// The result that a try commits in this format.
pub(crate) fn result_of(number: usize, format: ResultFormat) -> StoredResult {
    let has_value = !matches!(format, ResultFormat::None | ResultFormat::Pending);
    let value = if has_value { format!("\"result {number}\"") } else { String::new() };
    StoredResult { format: format.into(), value: value.into(), is_optional: false }
}

/// Whether the failing group never acknowledges the message of this try.
pub(crate) fn is_poison(number: usize) -> bool {
    number.is_multiple_of(2)
}

impl Record {
    pub(crate) fn tries_of(&self, work: usize) -> impl Iterator<Item = (usize, &Try)> {
        self.tries.iter().enumerate().filter(move |(_, one)| one.work == work)
    }

    /// Whether a work has sent a commit, and no reply has said that the work has taken effect.
    pub(crate) fn is_in_doubt(&self, work: usize) -> bool {
        let exchanges = || self.tries_of(work).flat_map(|(_, one)| &one.exchanges);
        let mut all = exchanges().chain(&self.works[work].questions);
        exchanges().any(Exchange::commits) && !all.any(|one| one.state() == State::Committed)
    }
}

impl Exchange {
    pub(crate) fn response(&self) -> Option<&TransactResponse> {
        self.reply.as_ref().map(|reply| &reply.response)
    }

    /// The response, if the request has succeeded.
    pub(crate) fn success(&self) -> Option<&TransactResponse> {
        self.response().filter(|response| response.error.is_none())
    }

    /// The result of the first step, if the request has succeeded.
    pub(crate) fn result(&self) -> Option<&StepResult> {
        self.success()?.results.first()
    }

    pub(crate) fn code(&self) -> Option<ErrorCode> {
        Some(self.response()?.error.as_ref()?.error_code())
    }

    /// The reason of the failure. Empty without one.
    pub(crate) fn reason(&self) -> &str {
        self.response().and_then(|reply| reply.error.as_ref()).map_or("", |failure| &failure.reason)
    }

    /// When the reply came. Without one, the request may be served at any later time.
    pub(crate) fn ended(&self) -> Duration {
        self.reply.as_ref().map_or(Duration::MAX, |reply| reply.at)
    }

    pub(crate) fn value_of(&self, key: &str) -> Option<&[u8]> {
        self.entries().find(|entry| entry.key == key)?.value.as_deref()
    }

    /// Without a reply, the state is unknown.
    pub(crate) fn state(&self) -> State {
        self.response().map_or(State::Unknown, TransactResponse::state)
    }

    pub(crate) fn is_replay(&self) -> bool {
        self.success().is_some_and(|response| response.replayed)
    }

    pub(crate) fn commits(&self) -> bool {
        matches!(self.request.end, Some(End::Commit(_)))
    }

    /// Whether the reply says that only an attempt that begins later can take effect.
    pub(crate) fn settles(&self) -> bool {
        matches!(self.request.end, Some(End::Outcome(asked)) if !asked.keep_open)
            && self.success().is_some_and(|response| response.state() == State::Aborted)
    }

    /// The entries of all results.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.success().into_iter().flat_map(|one| &one.results).flat_map(|result| &result.entries)
    }

    pub(crate) fn steps(&self) -> impl Iterator<Item = &Step> {
        self.request.steps.iter().filter_map(|step| step.step.as_ref())
    }
}
