//! Judges Cloudburst's calls by what clients and functions saw, and by what the store holds in the end.
//!
//! This file has the answers and the progress. `effects` has what a call leaves behind, `reads` what it may see, and `stored`
//! what a call with a future promises whichever scheduler dies.

mod effects;
mod reads;
mod stored;

use std::collections::BTreeMap;
use std::time::Duration;

use super::Judge;
use crate::Counts;
use crate::door::calls::record::{Answer, Asked, Calls, Timed};
use crate::door::calls::works::{COUNTERS, Shape};
use crate::door::record::Record;

const ONE_ANSWER: &str = "a call gets one answer";
const ENDS: &str = "each call ends";
const SUCCEEDS: &str = "without faults, a call succeeds";
const KEEPS_MOVING: &str = "a slow call on a hot key needs few attempts";

/// The text of the error.
const CANCELLED: &str = "the call was cancelled";

/// The first attempt has a conflict. A further one can lose to an older call, or to one that had begun before the line was there.
const SLOW_ATTEMPTS_MAX: usize = 4;

/// One call of a work. A request with a continuation is two of them.
struct Call<'a> {
    /// The number of its request.
    number: usize,
    asked: &'a Asked,
    work: usize,
    /// The first sight of its answer.
    answer: Option<Timed<Answer>>,
}

/// The calls that may take effect only once together: those with one `client_id`, or else a single one.
struct Operation<'a> {
    calls: Vec<Call<'a>>,
    has_id: bool,
}

impl Call<'_> {
    fn result(&self) -> Option<Timed<usize>> {
        match self.answer {
            Some(Timed { at, value: Answer::Result(run) }) => Some(Timed { at, value: run }),
            _ => None,
        }
    }
}

impl Operation<'_> {
    fn began(&self) -> Duration {
        self.calls.iter().map(|call| call.asked.sent).min().unwrap_or_default()
    }

    /// When the last call was answered. Without an answer, a call may be at work at any time.
    fn ended(&self) -> Duration {
        let ends = self.calls.iter().map(|call| call.answer.as_ref().map(|answer| answer.at));
        ends.map(|end| end.unwrap_or(Duration::MAX)).max().unwrap_or_default()
    }

    fn has_work(&self, work: usize) -> bool {
        self.calls.iter().any(|call| call.work == work)
    }
}

/// A call that was refused is in no operation, so its work must not even run.
fn operations(all: &Calls) -> Vec<Operation<'_>> {
    let mut operations = BTreeMap::new();
    for (number, asked) in all.requests.iter().enumerate() {
        let Some(work) = asked.work.filter(|_| !asked.is_refused()) else { continue };
        let id = &all.works[work].client_id;
        let has_id = !id.is_empty();
        let seen = all.answers_to(number).into_iter().next();
        for (stage, work) in [work].into_iter().chain(all.works[work].next).enumerate() {
            let answer = seen
                .clone()
                .map(|Timed { at, value }| Timed { at, value: answer_of_stage(all, work, value) });
            let operation = operations.entry((id, if has_id { stage } else { work }));
            let operation = operation.or_insert(Operation { calls: Vec::new(), has_id });
            operation.calls.push(Call { number, asked, work, answer });
        }
    }
    operations.into_values().collect()
}

/// What the one answer to a request says about one of its works.
fn answer_of_stage(all: &Calls, work: usize, answer: Answer) -> Answer {
    let is_continued = all.works[work].next.is_some();
    match answer {
        Answer::Result(run) if is_continued => {
            all.runs.get(run).and_then(|run| run.carried).map_or(Answer::Garbled, Answer::Result)
        }
        Answer::OfContinuation(_) if is_continued => Answer::ResultLost,
        Answer::OfContinuation(failure) if all.works[work].is_continuation => *failure,
        Answer::OfContinuation(_) => Answer::Garbled,
        answer => answer,
    }
}

impl Judge<'_> {
    pub(super) fn calls(&mut self) {
        let all = &self.record.calls;
        let operations = operations(all);
        all.requests.iter().enumerate().for_each(|(number, asked)| self.replies(number, asked));
        for operation in &operations {
            for call in &operation.calls {
                self.answer(operation, call);
                self.pace(operation, call);
            }
            self.effect_of_operation(operation);
        }
        self.stored_calls(&operations);
        self.counters_of_calls();
        self.reads_of_calls(&operations);
        if all.audit.is_none() && !self.circumstances.is_unreadable {
            self.broken("what is there can be read", "the door refused the audit".to_owned());
        }
    }

    /// Whether a failover may have lost a commit, an abort or a future of an operation.
    fn may_lose(&self, operation: &Operation<'_>) -> bool {
        self.may_be_lost(operation.began(), operation.ended())
    }

    fn replies(&mut self, number: usize, asked: &Asked) {
        let is_acknowledged = asked.is_direct() && asked.reply().is_some() && !asked.is_refused();
        let responses = asked.responses.len();
        if asked.replies.len() > 1 || responses > 1 || (is_acknowledged && responses == 0) {
            let what =
                format!("request {number} got {:?} and {:?}", asked.replies, asked.responses);
            self.broken(ONE_ANSWER, what);
        }
        if asked.replies.is_empty() && self.must_end(asked) {
            self.broken(ENDS, format!("request {number} got no reply"));
        }
    }

    /// A request may be lost with its scheduler, unless that has stored it.
    fn must_end(&self, asked: &Asked) -> bool {
        asked.has_living_scheduler && self.record.calls.expects_answers
    }

    fn answer(&mut self, operation: &Operation<'_>, call: &Call<'_>) {
        let all = &self.record.calls;
        let number = call.number;
        let answers = all.answers_to(number);
        if answers.iter().chain(&call.answer).any(|answer| answer.value == Answer::Garbled) {
            self.broken(ONE_ANSWER, format!("call {number} got neither a result nor an error"));
        }
        if self.may_lose(operation) {
            return;
        }
        if answers.windows(2).any(|pair| pair[0].value != pair[1].value) {
            self.broken(ONE_ANSWER, format!("the future of call {number} had {answers:?}"));
        }
        if answers.is_empty() && self.must_end(call.asked) && all.audit.is_some() {
            self.broken(ENDS, format!("call {number} got no answer"));
        }
    }

    /// The line protects a call only from the calls of its own scheduler.
    fn pace(&mut self, operation: &Operation<'_>, call: &Call<'_>) {
        let all = &self.record.calls;
        let work = &all.works[call.work];
        if !all.is_calm || all.schedulers > 1 {
            return;
        }
        let has_one_work = operation.calls.iter().all(|other| other.work == call.work);
        let own = call.asked.work.into_iter();
        let mut stages = own.flat_map(|first| [first].into_iter().chain(all.works[first].next));
        let may_fail = stages.any(|work| all.works[work].may_fail());
        // The first stage of a request has a result only if its continuation has one.
        if call.result().is_none() && has_one_work && !may_fail && !work.is_continuation {
            self.broken(SUCCEEDS, format!("call {} got {:?}", call.number, call.answer));
        }
        let attempts = all.runs.iter().filter(|run| run.work == call.work).count();
        if work.is_outpaced && attempts > SLOW_ATTEMPTS_MAX {
            self.broken(KEEPS_MOVING, format!("call {} took {attempts} attempts", call.number));
        }
    }
}

pub(super) fn count(record: &Record, counts: &mut Counts) {
    let all = &record.calls;
    for operation in operations(all) {
        let results = operation.calls.iter().filter(|call| call.result().is_some());
        let schedulers: Vec<_> = results.map(|call| call.asked.scheduler).collect();
        if schedulers.windows(2).any(|pair| pair[0] != pair[1]) {
            counts.note("client_id: has its result at two schedulers");
        }
        operation.calls.iter().for_each(|call| count_call(all, call, counts));
    }
    // The judge skips what the last client could not read, so tests set a floor on this count.
    if all.audit.is_some() {
        counts.note("audit: reads the effects of calls");
    }
}

fn count_call(all: &Calls, call: &Call<'_>, counts: &mut Counts) {
    let work = &all.works[call.work];
    counts.note(match call.answer.as_ref().map(|answer| &answer.value) {
        Some(Answer::Result(_)) if call.asked.is_direct() => "call: gets a direct result",
        Some(Answer::Result(_)) if work.is_continuation => {
            "call: gets the result of a continuation"
        }
        Some(Answer::Result(_)) => "call: gets a result in its future",
        Some(Answer::Error(text)) if text == CANCELLED => "call: is cancelled",
        Some(Answer::Error(text)) if text.contains("other arguments") => "call: reuses an id",
        Some(Answer::Error(text)) if text.starts_with("gave up") => "call: gives up",
        Some(Answer::Error(_)) => "call: gets an error",
        Some(Answer::ResultLost) if work.next.is_some() => "call: has a continuation that fails",
        Some(Answer::InDoubt | Answer::ResultLost) => "call: ends in doubt",
        Some(Answer::OfContinuation(_) | Answer::Garbled) | None => "call: gets no answer",
    });
    let updates_all =
        |key: &&str| (0..work.scripts.len()).all(|function| work.increments_in(function, key));
    let has_branches = matches!(work.shape, Shape::Diamond | Shape::Wide);
    if call.result().is_some() && has_branches && COUNTERS.iter().any(updates_all) {
        counts.note("call: commits branches that update one key");
    }
    let attempts = all.runs.iter().filter(|run| run.work == call.work).count();
    if work.is_outpaced && all.is_calm && all.schedulers == 1 && attempts > 1 {
        counts.note("call: is slow, and commits in its turn");
    }
}
