//! Judges what calls leave behind: one attempt takes effect as a whole, and the answers say the truth about it.

use std::collections::BTreeSet;

use super::{Call, Judge, Operation};
use crate::door::calls::record::{Answer, DEADLINE, mark_of, numbers_in};
use crate::door::calls::works::{CLAIMED, COUNTERS};

const ONCE: &str = "a call takes effect once";
const WHOLE: &str = "a call takes effect as a whole";
const TRUE_RESULT: &str = "a result is that of the attempt that took effect";
const NO_EFFECT: &str = "an ordinary error means no effect";
const TRUE_ERROR: &str = "a duplicate does not make a call fail";
const EXACT: &str = "counters are exact";

impl Judge<'_> {
    /// The runs whose marks are in the store. `None` without an audit.
    pub(super) fn marked_runs(&self) -> Option<BTreeSet<usize>> {
        let all = &self.record.calls;
        let values = &all.audit.as_ref()?.values;
        Some((0..all.runs.len()).filter(|run| values.contains_key(&mark_of(run))).collect())
    }

    /// Whether the store may have forgotten the outcome of a `client_id` while its calls were at work.
    pub(super) fn may_forget(&self, operation: &Operation<'_>) -> bool {
        let around = self.circumstances;
        // The record of a call keeps it from running again, however long ago it has ended.
        if let [call] = &operation.calls[..]
            && self.has_record(call)
        {
            return false;
        }
        let runs = self.record.calls.runs.iter().filter(|run| operation.has_work(run.work));
        let last_run = runs.map(|run| run.began).max().unwrap_or_default();
        operation.has_id
            && (around.had_wild_clock || last_run > operation.began() + around.retry_window)
    }

    pub(super) fn effect_of_operation(&mut self, operation: &Operation<'_>) {
        operation.calls.iter().for_each(|call| self.result_is_own(call));
        let Some(mut marked) = self.marked_runs() else { return };
        if self.may_lose(operation) || self.may_forget(operation) {
            return;
        }
        let all = &self.record.calls;
        marked.retain(|run| operation.has_work(all.runs[*run].work));
        let numbers: Vec<_> = operation.calls.iter().map(|call| call.number).collect();
        let what = format!("the calls {numbers:?} have left the marks {marked:?}");
        let functions: BTreeSet<_> = marked.iter().map(|run| all.runs[*run].function).collect();
        if functions.len() < marked.len() {
            return self.broken(ONCE, what);
        }
        if marked.last().is_some_and(|run| !self.is_whole(&marked, *run)) {
            return self.broken(WHOLE, what);
        }
        let results = operation.calls.iter().filter_map(Call::result);
        let results: BTreeSet<_> = results.map(|result| result.value).collect();
        if results.len() > 1 || results.iter().any(|run| !self.is_whole(&marked, *run)) {
            return self.broken(TRUE_RESULT, format!("{what}, and have returned {results:?}"));
        }
        if marked.iter().any(|run| !self.may_have_committed(operation, *run)) {
            self.broken(NO_EFFECT, what);
        }
        operation.calls.iter().for_each(|call| self.error_is_own(call));
    }

    /// A result comes from the last function of the call's own work.
    fn result_is_own(&mut self, call: &Call<'_>) {
        let all = &self.record.calls;
        let Some(result) = call.result() else { return };
        let last = all.works[call.work].shape.functions() - 1;
        let run = all.runs.get(result.value);
        if !run.is_some_and(|run| run.work == call.work && run.function == last && run.has_returned)
        {
            self.broken(TRUE_RESULT, format!("call {} got the result of {run:?}", call.number));
        }
    }

    /// Whether these are the marks of one attempt, which includes a run.
    pub(super) fn is_whole(&self, marked: &BTreeSet<usize>, run: usize) -> bool {
        let all = &self.record.calls;
        let Some(work) = all.runs.get(run).map(|run| run.work) else { return false };
        let functions = 0..all.works[work].shape.functions();
        let writers = functions.filter(|function| all.works[work].writes_in(*function)).count();
        let mut needed = marked.iter().chain([&run]).flat_map(|run| all.writers_behind(*run));
        marked.len() == writers
            && marked.iter().all(|run| all.runs[*run].work == work && all.runs[*run].has_returned)
            && needed.all(|run| marked.contains(&run))
    }

    /// Whether some call may have committed a run. The last commit of a call with a future writes that, too.
    fn may_have_committed(&self, operation: &Operation<'_>, run: usize) -> bool {
        let run = &self.record.calls.runs[run];
        let is_continued = self.record.calls.works[run.work].next.is_some();
        let may_have = |call: &Call<'_>| match &call.answer {
            Some(answer) => !matches!(answer.value, Answer::Error(_)),
            None => call.asked.future().is_none() || is_continued,
        };
        let earlier = operation.calls.iter().filter(|call| call.asked.sent <= run.began);
        earlier.filter(|call| call.work == run.work).any(may_have)
    }

    /// A function that has met the write of its own operation has raised in vain. That error stands only if the store has not told
    /// the scheduler the outcome until the deadline.
    fn error_is_own(&mut self, call: &Call<'_>) {
        let Some(answer) = &call.answer else { return };
        let is_claimed = matches!(&answer.value, Answer::Error(text) if text.contains(CLAIMED));
        let is_early = answer.at < call.asked.sent + DEADLINE;
        if is_claimed && is_early && !self.circumstances.is_unreadable {
            self.broken(TRUE_ERROR, format!("call {} got {:?}", call.number, answer.value));
        }
    }

    /// A failover takes increments away together with their marks, so it is no excuse unless only one master has lost data.
    pub(super) fn counters_of_calls(&mut self) {
        let all = &self.record.calls;
        let audit = all.audit.as_ref().filter(|audit| audit.has_levels);
        let Some((audit, marked)) = audit.zip(self.marked_runs()) else { return };
        if self.circumstances.has_lost_parts {
            return;
        }
        for counter in COUNTERS {
            let mut counted = numbers_in(audit.values.get(counter).map(|value| &value[..]));
            counted.sort_unstable();
            let increments = |run: &usize| self.increments(*run, counter);
            let expected: Vec<_> = marked.iter().copied().filter(increments).collect();
            if counted != expected {
                self.broken(EXACT, format!("{counter} has {counted:?} instead of {expected:?}"));
            }
        }
    }

    pub(super) fn increments(&self, run: usize, counter: &str) -> bool {
        let all = &self.record.calls;
        all.works[all.runs[run].work].increments_in(all.runs[run].function, counter)
    }
}
