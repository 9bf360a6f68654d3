//! Leads one run of a function from its order to its end.

use std::collections::VecDeque;
use std::time::Duration;

use aft_api::ErrorCode;
use aft_api::v1::{Change, Failure, Retry, State, StepResult, TransactRequest, TransactResponse};
use aft_calls::done::Ending;
use aft_calls::executor_reply::Reply;
use aft_calls::{
    Access, Commit, Done, Finished, LINK_BYTES_MAX, Report, Task, Value, report, to_scheduler,
};
use prost::Message;

use crate::agent::{Agent, Asker, OrderId};
use crate::transaction::{Transaction, abort_of};

/// How long an attempt waits for the order to commit. Until then, it keeps a question for its outcome from being answered.
const HOLD_MAX: Duration = Duration::from_secs(5);
/// The result travels to the scheduler, and back in the future. So the attempt waits a second longer for each of this many bytes.
const HELD_BYTES_PER_S: usize = 2 << 20;
/// An executor sends one request at a time, so only a faulty one reaches this limit.
const WAITING_MAX: usize = 64;

/// Something for which a run needs the door.
enum Operation<R> {
    /// Joins the tokens, before the executor gets this task.
    Join(Task),
    Access {
        route: R,
        changes: Vec<Change>,
        keys: Vec<String>,
    },
    /// Keeps the attempt of a long function from expiring.
    Renew,
    Finish {
        changes: Vec<Change>,
        results: Vec<Value>,
    },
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

pub(crate) struct Run<R> {
    executor: u64,
    transaction: Transaction,
    phase: Phase,
    /// The door has the first of these. One at a time, because the first response names the attempt.
    operations: VecDeque<Operation<R>>,
    /// When the run began, or had its last response.
    active_at: Duration,
    /// The number of the latest access, and its result once the door has responded.
    last_access: u64,
    last_read: Option<StepResult>,
}

impl<R> Run<R> {
    /// The request for the first operation. `None` if that needs none.
    fn request(&mut self) -> Option<TransactRequest> {
        let transaction = &mut self.transaction;
        match self.operations.front_mut()? {
            Operation::Join(_) | Operation::Renew => {
                Some(transaction.access(Vec::new(), Vec::new()))
            }
            Operation::Access { changes, keys, .. } => {
                Some(transaction.access(std::mem::take(changes), std::mem::take(keys)))
            }
            Operation::Finish { changes, .. } => transaction.finish(std::mem::take(changes)),
            Operation::Commit(order) => Some(transaction.commit(order.take()?)),
        }
    }

    fn done(&self, ending: Ending) -> Done {
        Done {
            read: self.transaction.read.iter().copied().collect(),
            written: self.transaction.written.iter().copied().collect(),
            ending: Some(ending),
        }
    }
}

impl<R> Agent<R> {
    pub(crate) fn take_run(&mut self, order: OrderId, mut ordered: aft_calls::Run) {
        if self.runs.contains_key(&order) {
            return;
        }
        let task = ordered.task.take().unwrap_or_default();
        let executor = ordered.executor;
        let run = Run {
            executor,
            transaction: Transaction::new(ordered),
            phase: Phase::Working,
            operations: VecDeque::new(),
            active_at: self.now,
            last_access: 0,
            last_read: None,
        };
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

    pub(crate) fn take_access(&mut self, executor: u64, route: R, access: Access) {
        let Access { task, changes, keys, number } = access;
        let order = self.executors.get(&executor).and_then(|executor| executor.order_of(task));
        match order.and_then(|order| Some((order, self.runs.get_mut(&order)?))) {
            // A second read of a missing key may find a value, and the transaction would then rest on what the function has not
            // seen. So a repetition gets the result of the first copy, or leaves the reply to that copy.
            Some((_, run)) if number != 0 && number == run.last_access => {
                if let Some(read) = run.last_read.clone() {
                    self.reply(route, Reply::Read(read));
                }
            }
            Some((_, run)) if run.operations.len() >= WAITING_MAX => {}
            Some((order, run)) => {
                run.last_access = number;
                run.last_read = None;
                self.operate(order, Operation::Access { route, changes, keys });
            }
            None => self.reply(route, Reply::Ended("this run of the function is over".into())),
        }
    }

    pub(crate) fn take_report(&mut self, order: OrderId, report: Report) {
        let Some(run) = self.runs.get_mut(&order) else { return };
        let Report { changes, ending } = report;
        let results = match ending {
            Some(report::Ending::Returned(results)) => results.values,
            Some(report::Ending::Fingerprint(fingerprint)) => {
                run.transaction.fingerprint = fingerprint;
                Vec::new()
            }
            Some(report::Ending::Raised(raised)) => {
                return self.end_run(order, Ending::Raised(raised));
            }
            Some(report::Ending::LacksCode(mark)) => {
                return self.end_run(order, Ending::LacksCode(mark));
            }
            Some(report::Ending::Missing(keys)) => {
                return self.end_run(order, Ending::Missing(keys));
            }
            None => return self.end_run(order, Ending::Stopped(lost_report().into())),
        };
        self.operate(order, Operation::Finish { changes, results });
    }

    pub(crate) fn take_commit(&mut self, order: OrderId, commit: Commit) {
        match self.runs.get_mut(&order).filter(|run| matches!(run.phase, Phase::Held(_))) {
            Some(run) => {
                run.phase = Phase::Committing;
                self.operate(order, Operation::Commit(Some(commit)));
            }
            // The agent keeps nothing of a run that is over, so it cannot say that this one has not committed.
            None => {
                let why = "the sidecar no longer holds the attempt";
                let failure = Failure::new(ErrorCode::OutcomeUnknown, "not_held", why);
                self.send(order, to_scheduler::Message::Response(failure.into()));
            }
        }
    }

    fn operate(&mut self, order: OrderId, operation: Operation<R>) {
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
        run.transaction.note(&response);
        let is_stopped = response.error.is_some() || response.replayed;
        // The function may catch the exception of a failed get, but its attempt is over all the same.
        if is_stopped && run.phase != Phase::Committing {
            return self.end_run(order, Ending::Stopped(response));
        }
        self.complete(order, response);
    }

    /// Ends the first operation of a run, and begins the next one.
    fn complete(&mut self, order: OrderId, mut response: TransactResponse) {
        let Some(run) = self.runs.get_mut(&order) else { return };
        run.active_at = self.now;
        let executor = run.executor;
        match run.operations.pop_front() {
            Some(Operation::Join(task)) => self.enqueue(executor, order, task),
            Some(Operation::Access { route, .. }) => {
                let read = response.results.pop().unwrap_or_default();
                run.last_read = Some(read.clone());
                self.reply(route, Reply::Read(read));
            }
            Some(Operation::Finish { results, .. }) => {
                self.finish(order, results, response.next_token)
            }
            Some(Operation::Commit(_)) => {
                response.results.clear();
                self.send(order, to_scheduler::Message::Response(response));
                self.drop_run(order, "");
            }
            Some(Operation::Renew) | None => {}
        }
        self.ask_door(order);
    }

    /// Reports a function that has returned.
    fn finish(&mut self, order: OrderId, results: Vec<Value>, token: String) {
        let Some(run) = self.runs.get_mut(&order) else { return };
        let is_held = run.transaction.has_attempt();
        let done = run.done(Ending::Finished(Finished {
            results,
            fingerprint: run.transaction.fingerprint.clone(),
            token,
            held_id: if is_held { run.transaction.id.clone() } else { String::new() },
        }));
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
            _ => "this run of the function is over".to_owned(),
        };
        self.send(order, to_scheduler::Message::Done(run.done(ending)));
        self.drop_run(order, &why);
    }

    /// Forgets a run, and ends its attempt. A function that waits for the door learns why.
    pub(crate) fn drop_run(&mut self, order: OrderId, why: &str) {
        let Some(run) = self.runs.remove(&order) else { return };
        if let Some(executor) = self.executors.get_mut(&run.executor) {
            executor.withdraw(order);
        }
        for operation in run.operations {
            if let Operation::Access { route, .. } = operation {
                self.reply(route, Reply::Ended(why.to_owned()));
            }
        }
        if let Some(abort) = run.transaction.abort() {
            self.transact(None, abort);
        }
    }

    pub(crate) fn check_runs(&mut self) {
        let renew_after = self.config.idle_max / 3;
        let is_due = |run: &Run<R>| {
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

fn lost_report() -> Failure {
    let why = "the executor's report has not reached its sidecar";
    Failure {
        retry: Some(Retry::default()),
        ..Failure::new(ErrorCode::Aborted, "lost_report", why)
    }
}
