//! The accesses that are transactions of their own, beside that of a call.

use std::time::Duration;

use aft_api::ErrorCode;
use aft_api::v1::{State, TransactRequest, TransactResponse};
use aft_calls::done::Ending;
use aft_calls::executor_reply::Reply;
use aft_calls::to_scheduler;

use crate::accesses::AccessId;
use crate::agent::{Agent, Asker, OrderId};
use crate::runs::retryable;
use crate::transaction::{Reads, Writes, steps_of};

/// After this time, a temporary failure is left to the scheduler, which can move the call to another sidecar.
const REPEATED_FOR: Duration = Duration::from_secs(3);
const OUTSIDE_MAX: usize = 4_096;

pub(crate) struct OutsideAccess {
    id: AccessId,
    /// `None` between two tasks.
    run: Option<OrderId>,
    request: TransactRequest,
    /// A repeated read or merge changes nothing, but a repeated put could undo a newer one.
    has_puts: bool,
    give_up_at: Duration,
    /// When the request is sent again. `None` while the door has it.
    repeat_at: Option<Duration>,
}

impl<R> Agent<R> {
    pub(crate) fn access_outside(
        &mut self,
        run: Option<OrderId>,
        id: AccessId,
        writes: Writes,
        reads: Reads,
    ) {
        if self.outside.len() >= OUTSIDE_MAX {
            let why = format!("at most {OUTSIDE_MAX} accesses outside of calls can wait at once");
            return self.answer(id, Reply::Refusal(why));
        }
        if !writes.is_empty() {
            self.note_side_effect(run);
        }
        let has_puts = !writes.changes.is_empty();
        // Also for a write, so that it is dated above all acknowledged commits, whatever this node's clock says.
        let request =
            TransactRequest { steps: steps_of(writes, reads), fresh: true, ..Default::default() };
        let give_up_at = self.now + REPEATED_FOR;
        self.last_outside += 1;
        self.transact(Some(Asker::Outside(self.last_outside)), request.clone());
        let access = OutsideAccess { id, run, request, has_puts, give_up_at, repeat_at: None };
        self.outside.insert(self.last_outside, access);
    }

    pub(crate) fn continue_outside(&mut self, number: u64, mut response: TransactResponse) {
        let Some(mut access) = self.outside.remove(&number) else { return };
        let is_unknown = response.state() == State::Unknown;
        let Some(failure) = response.error.take() else {
            return self.finish_outside(access.id, response);
        };
        if failure.retry.is_none() && !is_unknown {
            return self.answer(access.id, Reply::Refusal(failure.detail));
        }
        let pause_ms = failure.retry.as_ref().map_or(0, |retry| retry.pause_ms);
        let repeat_at = self.now + Duration::from_millis(pause_ms.into());
        if (is_unknown && access.has_puts) || repeat_at >= access.give_up_at {
            return self.give_up_outside(&access, failure.detail);
        }
        access.repeat_at = Some(repeat_at);
        access.request.tries += 1;
        self.outside.insert(number, access);
        self.check_soon();
    }

    fn finish_outside(&mut self, id: AccessId, mut response: TransactResponse) {
        // With the token, the later calls of each scheduler read the write on any node.
        if !response.token.is_empty()
            && let Some(executor) = self.executors.get(&id.executor)
        {
            for scheduler in executor.schedulers.clone() {
                self.tell(scheduler, to_scheduler::Message::Committed(response.token.clone()));
            }
        }
        self.answer(id, Reply::Read(response.results.pop().unwrap_or_default()));
    }

    /// Ends the run, so that its call is retried. Without a run, only the sender can try again.
    fn give_up_outside(&mut self, access: &OutsideAccess, why: String) {
        let Some(order) = access.run else { return self.answer(access.id, Reply::Ended(why)) };
        // The door's own code would speak of the call's transaction, whose outcome is not in doubt.
        let failure = retryable(ErrorCode::Aborted, "outside_failed", &why);
        self.end_run(order, Ending::Stopped(failure.into()));
        self.answer(access.id, Reply::Ended(why));
    }

    pub(crate) fn check_outside(&mut self) {
        let now = self.now;
        let due = self.outside.iter_mut().filter_map(|(number, access)| {
            access.repeat_at.take_if(|at| now >= *at)?;
            Some((*number, access.request.clone()))
        });
        for (number, request) in due.collect::<Vec<_>>() {
            self.transact(Some(Asker::Outside(number)), request);
        }
    }
}
