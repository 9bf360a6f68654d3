//! Judges the calls that a scheduler has stored: each one ends and leaves the store, and its continuation and its cancellation hold.

use std::collections::BTreeSet;
use std::time::Duration;

use aft_scheduler::{Cancellation, Reply, Request};

use super::{CANCELLED, Call, Judge, Operation};
use crate::door::calls::record::{Answer, Asked, mark_of, record_of};

const NEVER_LOST: &str = "an accepted call is never lost";
const LEAVES: &str = "the record of a call leaves the store";
const CONTINUES: &str = "a continuation runs after its DAG has committed";
const STAYS_CANCELLED: &str = "a confirmed cancellation stays in force";

impl Judge<'_> {
    pub(super) fn stored_calls(&mut self, operations: &[Operation<'_>]) {
        let Some(marked) = self.marked_runs() else { return };
        for operation in operations {
            if self.may_lose(operation) {
                continue;
            }
            for call in &operation.calls {
                self.is_never_lost(operation, call);
                self.stays_cancelled(call);
            }
            if !self.may_forget(operation) {
                self.continues(operation, &marked);
            }
        }
    }

    pub(super) fn has_record(&self, call: &Call<'_>) -> bool {
        self.record.calls.are_stored && call.asked.future().is_some()
    }

    fn is_never_lost(&mut self, operation: &Operation<'_>, call: &Call<'_>) {
        let all = &self.record.calls;
        let Some((future, audit)) = call.asked.future().zip(all.audit.as_ref()) else { return };
        // An earlier failover may have lost the name of the journal, without which nobody finds the record.
        let may_be_hidden = self.may_be_lost(Duration::ZERO, operation.ended());
        if !all.are_stored || !all.expects_answers || may_be_hidden {
            return;
        }
        if !audit.values.contains_key(future) {
            self.broken(NEVER_LOST, format!("the future of call {} has no value", call.number));
        } else if audit.values.contains_key(&record_of(future)) {
            self.broken(LEAVES, format!("call {} has ended, and has a record", call.number));
        }
    }

    fn stays_cancelled(&mut self, call: &Call<'_>) {
        let all = &self.record.calls;
        let confirms = |asked: &Asked| {
            matches!(&asked.request, Request::Cancel(name) if Some(&**name) == call.asked.future())
                && asked.reply().is_some_and(|reply| {
                    matches!(reply.value, Reply::Cancelled(Cancellation::Cancelled(_)))
                })
        };
        let Some(answer) = all.answers_to(call.number).pop() else { return };
        let cancelled = Answer::Error(CANCELLED.to_owned());
        let says_so = [Answer::OfContinuation(Box::new(cancelled.clone())), cancelled];
        if all.requests.iter().any(confirms) && !says_so.contains(&answer.value) {
            self.broken(STAYS_CANCELLED, format!("call {} got {:?}", call.number, answer.value));
        }
    }

    /// Each run of a continuation gets the result of the attempt that took effect, and sees its writes.
    fn continues(&mut self, operation: &Operation<'_>, marked: &BTreeSet<usize>) {
        let all = &self.record.calls;
        let mut own = marked.clone();
        own.retain(|run| operation.has_work(all.runs[*run].work));
        let follows =
            |work| operation.calls.iter().any(|call| all.works[call.work].next == Some(work));
        let around = self.circumstances;
        let keeps_commits = !around.is_damaged && !around.had_wild_clock;
        for (number, run) in all.runs.iter().enumerate().filter(|(_, run)| follows(run.work)) {
            let Some(carried) = run.carried.filter(|carried| self.is_whole(&own, *carried)) else {
                return self.broken(CONTINUES, format!("run {number} follows {:?}", run.carried));
            };
            let misses_it = run.reads.contains(&(mark_of(&carried), None));
            if misses_it && all.runs[carried].has_written && keeps_commits {
                self.broken(CONTINUES, format!("run {number} misses the write of run {carried}"));
            }
        }
    }
}
