//! What the clients of the schedulers and the functions of their calls saw.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aft_calls::{CallResult, DirectResponse, Value};
use aft_scheduler::{Reply, Request, error_text_of};
use bytes::Bytes;
use prost::Message;

use super::works::Work;
use crate::door::line::Ticket;
use crate::door::record::number_in;

/// The `--deadline` of the schedulers. It is so short that some calls give up.
pub(crate) const DEADLINE: Duration = Duration::from_secs(10);
const MARKS: &str = "mark/";
const ADDRESSES: &str = "tcp://client-";

#[derive(Debug, Clone, Default)]
pub(crate) struct Calls {
    pub(crate) schedulers: usize,
    /// The schedulers store each call that has a future.
    pub(crate) are_stored: bool,
    /// Both schedulers claim one address, so each new process takes the calls of the other one.
    pub(crate) has_rivals: bool,
    /// The run has no faults, and no node has low limits in the end. Without faults, no node restarts.
    pub(crate) is_calm: bool,
    /// The store has taken commits after the faults, so each call could end.
    pub(crate) expects_answers: bool,
    pub(crate) works: Vec<Work>,
    pub(crate) requests: Vec<Asked>,
    pub(crate) runs: Vec<Run>,
    /// `None` if the last client could not read everything.
    pub(crate) audit: Option<Audited>,
}

#[derive(Debug, Clone)]
pub(crate) struct Timed<T> {
    pub(crate) at: Duration,
    pub(crate) value: T,
}

/// A request to a scheduler, with all that came back.
#[derive(Debug, Clone)]
pub(crate) struct Asked {
    pub(crate) scheduler: usize,
    pub(crate) request: Request,
    /// Only a call has one.
    pub(crate) work: Option<usize>,
    pub(crate) sent: Duration,
    /// The process that has taken the request has not been killed, so it owes an answer.
    pub(crate) has_living_scheduler: bool,
    pub(crate) replies: Vec<Timed<Reply>>,
    pub(crate) responses: Vec<Timed<DirectResponse>>,
    pub(super) ticket: Option<Ticket>,
}

/// One run of one function.
#[derive(Debug, Clone, Default)]
pub(crate) struct Run {
    pub(crate) work: usize,
    pub(crate) function: usize,
    /// The runs whose results were its arguments.
    pub(crate) inputs: Vec<usize>,
    /// In a continuation, the run whose result the DAG before it has passed on.
    pub(crate) carried: Option<usize>,
    pub(crate) began: Duration,
    pub(crate) reads: Vec<(String, Option<Bytes>)>,
    pub(crate) has_written: bool,
    pub(crate) has_returned: bool,
}

/// What the store holds in the end.
#[derive(Debug, Clone)]
pub(crate) struct Audited {
    pub(crate) began: Duration,
    /// The keys that have a value.
    pub(crate) values: BTreeMap<String, Bytes>,
    pub(crate) has_levels: bool,
}

/// How a call has ended for its client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Answer {
    /// The number of the run that has returned it.
    Result(usize),
    /// An error which says that the call has had no effect.
    Error(String),
    InDoubt,
    /// The `client_id` has taken effect, and its result is gone.
    ResultLost,
    /// The call's own DAG has committed, and its continuation has failed in this way.
    OfContinuation(Box<Self>),
    Garbled,
}

impl Answer {
    fn of(body: &[u8]) -> Self {
        match error_text_of(body) {
            Some(text) if text.contains("may have taken effect") => Self::InDoubt,
            Some(text) if text.contains("has taken effect, but") => Self::ResultLost,
            Some(text) => Self::Error(text.to_owned()),
            None => number_in(body).map_or(Self::Garbled, Self::Result),
        }
    }

    fn in_future(stored: &Bytes) -> Self {
        match CallResult::decode(stored.clone()) {
            Ok(CallResult { body, fault: Some(fault), .. }) if fault.is_continuation => {
                Self::OfContinuation(Box::new(Self::of(&body)))
            }
            Ok(result) => Self::of(&result.body),
            Err(_) => Self::Garbled,
        }
    }
}

impl Asked {
    pub(crate) fn reply(&self) -> Option<&Timed<Reply>> {
        self.replies.first()
    }

    pub(crate) fn is_direct(&self) -> bool {
        matches!(&self.request, Request::CallDag(call) if !call.response_address.is_empty())
    }

    pub(crate) fn is_refused(&self) -> bool {
        self.reply()
            .is_some_and(|seen| matches!(&seen.value, Reply::Generic(reply) if !reply.success))
    }

    /// The key of the call's future.
    pub(crate) fn future(&self) -> Option<&str> {
        let Reply::Generic(reply) = &self.reply()?.value else { return None };
        let has_future = reply.success && self.work.is_some() && !self.is_direct();
        has_future.then_some(&reply.response_id)
    }

    /// The key and the value of a get that has a reply.
    pub(crate) fn read(&self) -> Option<(&str, Option<&Bytes>)> {
        match (&self.request, &self.reply()?.value) {
            (Request::Get(key), Reply::Entry(entry)) => {
                Some((key, entry.as_ref().and_then(|entry| entry.value.as_ref())))
            }
            _ => None,
        }
    }
}

impl Calls {
    /// Notes that a scheduler has ended. If it `has_stopped` in order, it still owes an answer to each direct call that it has begun.
    pub(super) fn note_end_of(&mut self, scheduler: usize, has_stopped: bool) {
        for request in self.requests.iter_mut().filter(|request| request.scheduler == scheduler) {
            // A run cannot tell which duplicate it belongs to.
            let work = request.work.filter(|work| self.works[*work].client_id.is_empty());
            let has_begun = self.runs.iter().any(|run| Some(run.work) == work);
            request.has_living_scheduler &= has_stopped && has_begun && request.is_direct();
        }
    }

    /// Each sight of the answer to a call, the earliest first. A future may be read many times.
    pub(crate) fn answers_to(&self, request: usize) -> Vec<Timed<Answer>> {
        let call = &self.requests[request];
        let Some(future) = call.future() else {
            let answer =
                |it: &Timed<DirectResponse>| Timed { at: it.at, value: Answer::of(&it.value.body) };
            return call.responses.iter().map(answer).collect();
        };
        let polled = self.requests[request..].iter().filter_map(|get| {
            let (_, value) = get.read().filter(|(key, _)| *key == future)?;
            Some(Timed { at: get.reply()?.at, value: Answer::in_future(value?) })
        });
        let audited = self.audit.iter().filter_map(|audit| {
            Some(Timed { at: audit.began, value: Answer::in_future(audit.values.get(future)?) })
        });
        let mut answers: Vec<_> = polled.chain(audited).collect();
        answers.sort_by_key(|answer| answer.at);
        answers
    }

    /// A run, and all runs whose results have led to it.
    pub(crate) fn lineage(&self, run: usize) -> BTreeSet<usize> {
        let inputs = self.runs.get(run).into_iter().flat_map(|run| &run.inputs);
        inputs.flat_map(|input| self.lineage(*input)).chain([run]).collect()
    }

    /// The lineage of a run. The last sink also follows the other sinks of its attempt, although it does not get their results.
    pub(crate) fn runs_before(&self, run: usize) -> BTreeSet<usize> {
        let mut runs = self.lineage(run);
        let own = &self.runs[run];
        if own.function + 1 == self.works[own.work].shape.functions() {
            let continues = |other: &usize| {
                let inputs = &self.runs[*other].inputs;
                !inputs.is_empty() && inputs.iter().all(|input| runs.contains(input))
            };
            let sinks: Vec<_> = (0..run).filter(continues).collect();
            runs.extend(sinks);
        }
        runs
    }

    /// The runs in a lineage that have a mark.
    pub(crate) fn writers_behind(&self, run: usize) -> impl Iterator<Item = usize> {
        let has_written = |run: &usize| self.runs.get(*run).is_some_and(|run| run.has_written);
        self.lineage(run).into_iter().filter(has_written)
    }
}

/// The key that only this run writes. It shows whether the run has taken effect.
pub(crate) fn mark_of(run: &usize) -> String {
    format!("{MARKS}{run}")
}

/// The key under which the store has the call of a future, as docs/formats.md has it.
pub(crate) fn record_of(future: &str) -> String {
    format!("_aft.cloudburst/call/{future}")
}

pub(crate) fn run_marked_by(key: &str) -> Option<usize> {
    key.strip_prefix(MARKS)?.parse().ok()
}

pub(super) fn response_address_of(request: usize) -> String {
    format!("{ADDRESSES}{request}")
}

pub(super) fn request_at(address: &str) -> usize {
    address.strip_prefix(ADDRESSES).and_then(|number| number.parse().ok()).unwrap_or(usize::MAX)
}

pub(super) fn value_of(number: usize) -> Value {
    Value { body: text_of(&[number]), ..Value::default() }
}

pub(super) fn text_of(numbers: &[usize]) -> Bytes {
    numbers.iter().map(usize::to_string).collect::<Vec<_>>().join(",").into()
}

pub(crate) fn numbers_in(value: Option<&[u8]>) -> Vec<usize> {
    value.unwrap_or_default().split(|byte| *byte == b',').filter_map(number_in).collect()
}
