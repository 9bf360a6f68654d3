//! Leads one run from its order to its end.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::time::Duration;

use aft_api::ErrorCode;
use aft_api::v1::{Failure, Isolation, Mark, Retry, State, TransactRequest, TransactResponse};
use aft_calls::done::Ending;
use aft_calls::executor_reply::Reply;
use aft_calls::{
    Commit, Conclusion, Done, Finished, LINK_BYTES_MAX, Premise, Report, Task, key_digest, report,
    to_scheduler,
};
use prost::Message;

use crate::accesses::AccessId;
use crate::agent::{Agent, Asker, OrderId};
use crate::executor::Current;
use crate::premises;
use crate::sequence::{Sequence, micros_of};
use crate::transaction::{Reads, Transaction, Writes, abort_of, steps_of};

/// How long an attempt waits for the order to commit. Until then, it keeps a question for its outcome from being answered.
const HOLD_MAX: Duration = Duration::from_secs(5);
/// The result travels to the scheduler, and back in the future. So the attempt waits a second longer for each of this many bytes.
const HELD_BYTES_PER_S: usize = 2 << 20;
/// Each thread or child of a function has one access at a time.
const WAITING_MAX: usize = 1_024;
pub(crate) const RUN_IS_OVER: &str = "this run of the function is over";

/// Something for which a run needs the door.
enum Operation {
    /// Joins the tokens, before the executor gets this task.
    Join(Task),
    Access {
        id: AccessId,
        writes: Writes,
        reads: Reads,
    },
    /// Reads a polled key outside of the transaction.
    Look(String),
    /// Begins the attempt of a conclusion, or keeps that of a long function from expiring.
    Renew,
    /// Takes the last writes of a function whose successor is in the same run.
    Pass(Writes),
    /// `finished` has what the executor has reported.
    Finish {
        writes: Writes,
        finished: Finished,
    },
    /// Precedes the commit of a stored call.
    Verify(Premise),
    Commit(Option<Commit>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The function has not returned, or the door has not finished it.
    Working,
    /// The attempt waits for the scheduler, for at most this time.
    Held(Duration),
    Committing,
}

pub(crate) struct Run {
    executor: u64,
    pub(crate) sequence: Sequence,
    transaction: Transaction,
    phase: Phase,
    /// The door has the first of these. One at a time, because the first response names the attempt.
    operations: VecDeque<Operation>,
    /// When the run began, or had its last response.
    active_at: Duration,
    has_side_effects: bool,
    /// For how long the executor has had the last task. Zero until it has reported.
    took: Duration,
}

impl Run {
    fn new(ordered: aft_calls::Run, sequence: Sequence, now: Duration) -> Self {
        Self {
            executor: ordered.executor,
            sequence,
            transaction: Transaction::new(ordered),
            phase: Phase::Working,
            operations: VecDeque::new(),
            active_at: now,
            has_side_effects: false,
            took: Duration::ZERO,
        }
    }

    /// The request for the first operation. `None` if that needs none.
    fn request(&mut self) -> Option<TransactRequest> {
        let transaction = &mut self.transaction;
        match self.operations.front_mut()? {
            Operation::Join(_) | Operation::Renew => {
                Some(transaction.access(Writes::default(), Reads::default()))
            }
            Operation::Access { writes, reads, .. } => {
                Some(transaction.access(std::mem::take(writes), std::mem::take(reads)))
            }
            Operation::Look(key) => {
                let reads = Reads { keys: vec![key.clone()], ..Reads::default() };
                Some(TransactRequest {
                    steps: steps_of(Writes::default(), reads),
                    ..Default::default()
                })
            }
            Operation::Pass(writes) => (!writes.is_empty())
                .then(|| transaction.access(std::mem::take(writes), Reads::default())),
            Operation::Finish { writes, .. } => transaction.finish(std::mem::take(writes)),
            Operation::Verify(premise) => Some(premises::request_for(premise)),
            Operation::Commit(order) => Some(transaction.commit(order.take()?)),
        }
    }

    fn done(&self, ending: Ending) -> Done {
        Done {
            read: self.transaction.read.iter().copied().collect(),
            written: self.transaction.written.iter().copied().collect(),
            added: self.transaction.added.iter().copied().collect(),
            has_side_effects: self.has_side_effects,
            passed_us: self.sequence.passed_us(),
            took_us: micros_of(self.took),
            ending: Some(ending),
        }
    }
}

impl<R> Agent<R> {
    pub(crate) fn take_run(&mut self, order: OrderId, mut ordered: aft_calls::Run) {
        if self.runs.contains_key(&order) {
            return;
        }
        let (sequence, task) = Sequence::of(std::mem::take(&mut ordered.tasks));
        let executor = ordered.executor;
        let run = Run::new(ordered, sequence, self.now);
        let is_join = run.transaction.is_join();
        self.runs.insert(order, run);
        self.check_soon();
        // The arguments of a join come from several branches, which may have read versions that do not fit together.
        if is_join {
            self.operate(order, Operation::Join(task));
        } else {
            self.enqueue(executor, order, task);
        }
    }

    pub(crate) fn access_in_run(
        &mut self,
        order: OrderId,
        id: AccessId,
        writes: Writes,
        reads: Reads,
    ) {
        let Some(run) = self.runs.get_mut(&order) else { return };
        if run.operations.len() >= WAITING_MAX {
            let why = format!("at most {WAITING_MAX} accesses of one function can wait at once");
            return self.answer(id, Reply::Refusal(why));
        }
        if let Some(key) = run.transaction.polling.key_to_look_for(self.now, &reads.keys) {
            self.operate(order, Operation::Look(key));
        }
        self.operate(order, Operation::Access { id, writes, reads });
    }

    pub(crate) fn note_side_effect(&mut self, order: Option<OrderId>) {
        if let Some(run) = order.and_then(|order| self.runs.get_mut(&order)) {
            run.has_side_effects = true;
        }
    }

    /// Starts the next function of a run with the results in a report. Gives the report back if the run ends with it.
    pub(crate) fn pass_on(
        &mut self,
        order: OrderId,
        mut report: Report,
        took: Duration,
    ) -> Option<Report> {
        let run = self.runs.get_mut(&order)?;
        let Some(report::Ending::Returned(results)) = &mut report.ending else {
            return Some(report);
        };
        let Some(task) = run.sequence.pass(results, took) else { return Some(report) };
        let executor = run.executor;
        self.begin_task(executor, order, task);
        // The accesses of the next function queue behind these writes.
        let writes = Writes { changes: report.changes, merges: report.merges };
        self.operate(order, Operation::Pass(writes));
        None
    }

    pub(crate) fn take_report(&mut self, order: OrderId, report: Report, took: Duration) {
        let Some(run) = self.runs.get_mut(&order) else { return };
        run.took = took;
        if run.sequence.has_tasks_ahead() {
            run.transaction.end_early();
        }
        let Report { changes, merges, has_merged_output, ending } = report;
        let finished = match finished_or_ending(ending) {
            ControlFlow::Continue(finished) => Finished { has_merged_output, ..finished },
            ControlFlow::Break(ending) => return self.end_run(order, ending),
        };
        run.transaction.fingerprint = finished.fingerprint.clone();
        self.operate(order, Operation::Finish { writes: Writes { changes, merges }, finished });
    }

    pub(crate) fn take_commit(&mut self, order: OrderId, commit: Commit) {
        match self.runs.get_mut(&order).filter(|run| matches!(run.phase, Phase::Held(_))) {
            Some(_) if self.schedulers.is_reserved(self.now, order.scheduler, &commit) => {
                let why =
                    "an older call of another scheduler has reserved a key that this call writes";
                self.refuse_commit(order, retryable(ErrorCode::Conflict, "reserved", why));
            }
            Some(_) => self.begin_commit(order, commit),
            // The agent keeps nothing of a run that is over, so it cannot say that this one has not committed.
            None => {
                let why = "the sidecar no longer holds the attempt";
                let failure = Failure::new(ErrorCode::OutcomeUnknown, "not_held", why);
                self.send(order, to_scheduler::Message::Response(failure.into()));
            }
        }
    }

    /// Takes a commit that follows no function.
    pub(crate) fn take_conclusion(&mut self, order: OrderId, conclusion: Conclusion) {
        if self.runs.contains_key(&order) {
            return;
        }
        let ordered = aft_calls::Run {
            id: conclusion.id,
            is_generated: true,
            isolation: Some(Isolation::ReadAtomic.into()),
            ..aft_calls::Run::default()
        };
        self.runs.insert(order, Run::new(ordered, Sequence::default(), self.now));
        self.operate(order, Operation::Renew);
        self.begin_commit(order, conclusion.commit.unwrap_or_default());
    }

    fn begin_commit(&mut self, order: OrderId, mut commit: Commit) {
        let Some(run) = self.runs.get_mut(&order) else { return };
        run.phase = Phase::Committing;
        if let Some(premise) = commit.premise.take() {
            self.operate(order, Operation::Verify(premise));
        }
        self.operate(order, Operation::Commit(Some(commit)));
    }

    fn refuse_commit(&mut self, order: OrderId, failure: Failure) {
        let response = TransactResponse { state: State::Aborted.into(), ..failure.into() };
        self.end_commit(order, response);
    }

    fn end_commit(&mut self, order: OrderId, mut response: TransactResponse) {
        response.results.clear();
        self.send(order, to_scheduler::Message::Response(response));
        self.drop_run(order, "");
    }

    fn operate(&mut self, order: OrderId, operation: Operation) {
        let Some(run) = self.runs.get_mut(&order) else { return };
        run.operations.push_back(operation);
        if run.operations.len() == 1 {
            self.ask_door(order);
        }
    }

    /// Begins the first operation of a run, if it has one.
    fn ask_door(&mut self, order: OrderId) {
        let Some(run) = self.runs.get_mut(&order).filter(|run| !run.operations.is_empty()) else {
            return;
        };
        match run.request() {
            Some(request) => self.transact(Some(Asker::Run(order)), request),
            None => self.complete(order, TransactResponse::default()),
        }
    }

    pub(crate) fn continue_run(&mut self, order: OrderId, response: TransactResponse) {
        let Some(run) = self.runs.get_mut(&order) else {
            // The run has ended while the door began its attempt.
            if response.state() == State::Running && !response.attempt.is_empty() {
                self.transact(None, abort_of(response.attempt));
            }
            return;
        };
        // These reads are no parts of the attempt.
        if matches!(run.operations.front(), Some(Operation::Look(_) | Operation::Verify(_))) {
            return self.complete(order, response);
        }
        run.transaction.note(&response);
        if response.error.is_none() && !response.replayed {
            self.complete(order, response);
        } else if run.phase == Phase::Committing {
            self.end_commit(order, response);
        } else {
            // The function may catch the exception of a failed get, but its attempt is over all the same.
            self.end_run(order, Ending::Stopped(response));
        }
    }

    /// Ends the first operation of a run, and begins the next one.
    fn complete(&mut self, order: OrderId, mut response: TransactResponse) {
        let Some(run) = self.runs.get_mut(&order) else { return };
        run.active_at = self.now;
        let executor = run.executor;
        match run.operations.pop_front() {
            Some(Operation::Join(task)) => self.enqueue(executor, order, task),
            Some(Operation::Access { id, .. }) => {
                let read = response.results.pop().unwrap_or_default();
                // The commit that brought the key has also written one that the call had read. Only a new attempt can see both.
                if run.transaction.note_entries(&read.entries) {
                    let why =
                        "the function waits for a key whose value is newer than its earlier reads";
                    let failure = retryable(ErrorCode::Conflict, "hidden_key", why);
                    self.end_run(order, Ending::Stopped(failure.into()));
                    return self.answer(id, Reply::Ended(why.into()));
                }
                self.answer(id, Reply::Read(read));
            }
            // After a failure, the next look serves as well.
            Some(Operation::Look(key)) => {
                let mut entries = response.results.iter().flat_map(|result| &result.entries);
                let is_found = entries.any(|entry| entry.value.is_some());
                run.transaction.polling.found_outside = is_found.then(|| key_digest(&key));
            }
            Some(Operation::Pass(_)) => run.transaction.polling.begin_function(),
            Some(Operation::Finish { finished, .. }) => {
                self.finish(order, Finished { token: response.next_token, ..finished })
            }
            Some(Operation::Verify(premise)) => {
                if let Err(failure) = premises::check(&premise, response) {
                    self.refuse_commit(order, failure);
                }
            }
            Some(Operation::Commit(_)) => self.end_commit(order, response),
            Some(Operation::Renew) | None => {}
        }
        self.ask_door(order);
    }

    /// Reports a function that has returned.
    fn finish(&mut self, order: OrderId, finished: Finished) {
        let Some(run) = self.runs.get_mut(&order) else { return };
        let is_held = run.transaction.has_attempt();
        let held_id = if is_held { run.transaction.id.clone() } else { String::new() };
        let has_waited = run.transaction.polling.has_waited;
        let done = run.done(Ending::Finished(Finished { held_id, has_waited, ..finished }));
        let bytes = done.encoded_len();
        if bytes > LINK_BYTES_MAX {
            let why = format!("the result has more than {LINK_BYTES_MAX} bytes");
            let failure = Failure::new(ErrorCode::TooLarge, "result_too_large", why);
            return self.end_run(order, Ending::Stopped(failure.into()));
        }
        run.phase = Phase::Held(HOLD_MAX + Duration::from_secs((bytes / HELD_BYTES_PER_S) as u64));
        self.send(order, to_scheduler::Message::Done(done));
        if !is_held {
            self.drop_run(order, "");
        }
    }

    /// Reports a run that has not finished, and forgets it.
    pub(crate) fn end_run(&mut self, order: OrderId, ending: Ending) {
        let Some(run) = self.runs.get(&order) else { return };
        let why = match &ending {
            Ending::Stopped(TransactResponse { error: Some(failure), .. }) => {
                failure.detail.clone()
            }
            _ => RUN_IS_OVER.to_owned(),
        };
        self.send(order, to_scheduler::Message::Done(run.done(ending)));
        self.drop_run(order, &why);
    }

    /// Ends the run of a task whose process has died.
    pub(crate) fn crash(&mut self, task: &Current) {
        // The story of a call leaves out the functions that have taken no time.
        if let Some(run) = self.runs.get_mut(&task.order) {
            run.took = self.now.saturating_sub(task.since);
        }
        self.end_run(task.order, Ending::Crashed(Mark {}));
    }

    /// Forgets a run, and ends its attempt. A function that waits for the door learns why.
    pub(crate) fn drop_run(&mut self, order: OrderId, why: &str) {
        let Some(run) = self.runs.remove(&order) else { return };
        if let Some(executor) = self.executors.get_mut(&run.executor) {
            executor.withdraw(order);
        }
        for operation in run.operations {
            if let Operation::Access { id, .. } = operation {
                self.answer(id, Reply::Ended(why.to_owned()));
            }
        }
        if let Some(abort) = run.transaction.abort() {
            self.transact(None, abort);
        }
    }

    pub(crate) fn check_runs(&mut self) {
        let renew_after = self.config.idle_max / 3;
        let is_due = |run: &Run| {
            let idle = self.now.saturating_sub(run.active_at);
            match run.phase {
                _ if !run.operations.is_empty() => false,
                // An attempt also keeps the versions that the tokens of earlier functions need.
                Phase::Working => idle >= renew_after && run.transaction.has_begun(),
                Phase::Held(longest) => idle >= longest,
                Phase::Committing => false,
            }
        };
        let due = self.runs.iter().filter(|(_, run)| is_due(run));
        for (order, phase) in due.map(|(order, run)| (*order, run.phase)).collect::<Vec<_>>() {
            match phase {
                Phase::Working => self.operate(order, Operation::Renew),
                Phase::Held(_) | Phase::Committing => self.drop_run(order, ""),
            }
        }
    }
}

/// What a report says of a function that has returned, or else the ending that its run has at once.
fn finished_or_ending(reported: Option<report::Ending>) -> ControlFlow<Ending, Finished> {
    ControlFlow::Break(match reported {
        Some(report::Ending::Returned(results)) => {
            return ControlFlow::Continue(Finished {
                results: results.values,
                ..Finished::default()
            });
        }
        Some(report::Ending::Fingerprint(fingerprint)) => {
            return ControlFlow::Continue(Finished { fingerprint, ..Finished::default() });
        }
        Some(report::Ending::Raised(raised)) => Ending::Raised(raised),
        Some(report::Ending::LacksCode(mark)) => Ending::LacksCode(mark),
        Some(report::Ending::Missing(keys)) => Ending::Missing(keys),
        Some(report::Ending::Invalid(mark)) => Ending::Invalid(mark),
        Some(report::Ending::Batch(batch)) => Ending::Batch(batch),
        Some(report::Ending::NeedsStore(mark)) => Ending::NeedsStore(mark),
        None => {
            let why = "the executor's report has not reached its sidecar";
            Ending::Stopped(retryable(ErrorCode::Aborted, "lost_report", why).into())
        }
    })
}

/// A failure after which the scheduler runs the call again.
pub(crate) fn retryable(code: ErrorCode, reason: &'static str, why: &str) -> Failure {
    Failure { retry: Some(Retry::default()), ..Failure::new(code, reason, why) }
}
