//! Orders the commit of a call, and finds out how it has ended.

use std::time::Duration;

use aft_api::ErrorCode;
use aft_api::v1::transact_request::End;
use aft_api::v1::{
    Change, Failure, Once, Outcome, ResultFormat, State, StoredResult, TransactRequest,
    TransactResponse,
};
use aft_calls::{BROKEN_PREMISE, Commit, FaultKind, Finished, Value, to_sidecar};
use bytes::Bytes;
use prost::Message;

use crate::answering::Answer;
use crate::call::{Call, CallNumber, CallState, OrderedCommit};
use crate::continuations::next_stage;
use crate::errands::{Errand, Purpose, change, publication_of, put_step};
use crate::line::Use;
use crate::names::result_key;
use crate::orders::{OrderId, Work};
use crate::scheduler::Scheduler;
use crate::views::CallError;

/// The largest result that the door stores with the outcome of an id. A larger one gets a key.
const RESULT_BYTES_MAX: usize = 1 << 20;
/// The lifetime of that key. It is the sidecar's default for `--id-lifetime`.
const RESULT_LIFETIME: Duration = Duration::from_secs(24 * 3_600);

impl Scheduler {
    /// Ends an attempt whose last function has returned.
    pub(crate) fn commit(&mut self, number: CallNumber, order: OrderId, finished: Finished) {
        let Some(call) = self.calls.get_mut(number) else { return };
        let dag = call.dag.clone();
        let output = call.output_digest().filter(|_| call.writes_future());
        let Some(attempt) = call.attempt() else { return };
        // An epilogue has no result of its own.
        let own = finished.results.into_iter().next();
        let result = own.or_else(|| attempt.result(&dag)).unwrap_or_default();
        // The sidecar holds the attempt if there is anything to commit.
        if finished.held_id.is_empty() {
            let next = next_stage(call, &result, &self.directory, &self.config);
            return self.answer(number, Answer::Committed { result, next, version_ns: 0 });
        }
        let has_merged_output = attempt.has_merged_output || finished.has_merged_output;
        attempt
            .keys
            .add(output.as_slice(), if has_merged_output { Use::Adds } else { Use::Writes });
        if !self.line.may_commit(number, &attempt.keys) {
            call.note_setback("an older call needs one of its keys", "");
            self.release(order);
            self.join_line(number);
            return self.wait_for_turn(number);
        }
        let keys = std::mem::take(&mut attempt.keys);
        self.line.begin_commit(&keys);
        let next = next_stage(call, &result, &self.directory, &self.config);
        let mut commit = commit_of(call, &result, has_merged_output);
        if call.record.is_some() {
            commit.steps.push(put_step(call.record_changes(next.as_deref())));
            commit.premise = call.premise_of_commit(self.session.own_tokens(self.now));
        }
        if self.config.publishes && keys.has_writes() {
            let future = if call.writes_future() { call.id.as_str() } else { "" };
            commit.steps.push(put_step(vec![publication_of(future)]));
        }
        let losses = call.retries.losses_of(dag.last);
        if self.has_peers {
            let arrived_at = call.arrived_at;
            commit.arrived_ms = self.unix_ms(arrived_at);
            commit.written = keys.written().collect();
        }
        let message = to_sidecar::Message::Commit(commit);
        let ordered = OrderedCommit { id: finished.held_id, result, next, keys };
        self.stop(number, CallState::Committing(Box::new(ordered)));
        self.order(order, Work::Commit(number), losses, message);
    }

    /// Takes the reply to a commit, or the news that it is lost.
    pub(crate) fn end_commit(
        &mut self,
        number: CallNumber,
        sidecar: u64,
        response: TransactResponse,
    ) {
        self.note_replay(number, &response);
        match response.error {
            None if response.replayed => self.replay(number, response.result.unwrap_or_default()),
            None => {
                self.cluster.note_commit(self.now, sidecar);
                self.answer_with_own_result(number, response.timestamp_ns)
            }
            Some(failure) if failure.reason == BROKEN_PREMISE => self.reload(number),
            // These codes say that nothing took effect.
            Some(failure) if failure.error_code().is_retryable() => {
                self.fail_attempt(number, sidecar, &failure)
            }
            // The call must neither run again nor fail while this commit may still take effect.
            Some(failure) => self.settle(number, sidecar, failure),
        }
    }

    /// The door can find that an id has committed, and then fail to read its result. No later error may deny that commit.
    pub(crate) fn note_replay(&mut self, number: CallNumber, response: &TransactResponse) {
        let code = response.error.as_ref().map(Failure::error_code);
        let is_own_id = response.replayed && code != Some(ErrorCode::IdReused);
        // What has committed under the id of a stage may be an error.
        if let Some(call) =
            self.calls.get_mut(number).filter(|call| is_own_id && call.once.is_some())
        {
            call.retries.has_committed = true;
        }
    }

    fn answer_with_own_result(&mut self, number: CallNumber, version_ns: u64) {
        if let Some(CallState::Committing(commit)) = self.calls.get(number).map(|call| &call.state)
        {
            let (result, next) = (commit.result.clone(), commit.next.clone());
            self.answer(number, Answer::Committed { result, next, version_ns });
        }
    }

    /// Asks for the outcome of a commit's id, which aborts the id unless it has committed.
    fn settle(&mut self, number: CallNumber, sidecar: u64, failure: Failure) {
        let Some(call) = self.calls.get_mut(number) else { return };
        let CallState::Committing(commit) = &call.state else { return };
        call.retries.count_loss(call.dag.last);
        let request = outcome_request(commit.id.clone(), false);
        // The error of a future would need the store, too.
        let until = call.is_direct().then(|| self.now + self.config.deadline);
        let purpose = Purpose::Settle { call: number, sidecar, failure };
        self.errands.submit(Errand::new(request, purpose).until(until));
    }

    /// Takes the outcome of a commit. `failure` is what its sidecar had said instead.
    pub(crate) fn end_settling(
        &mut self,
        number: CallNumber,
        (sidecar, failure): (u64, Failure),
        outcome: Result<TransactResponse, Failure>,
    ) {
        let Some(call) = self.calls.get(number) else { return };
        let in_doubt = |why| Answer::Failed(FaultKind::InDoubt, why);
        match outcome.map(|response| response.state()) {
            // The commit may be that of a duplicate, and only a replay has its result.
            Ok(State::Committed) if call.once.is_some() => self.fetch_replay(number),
            Ok(State::Aborted) => self.fail_attempt(number, sidecar, &failure),
            // Other schedulers use the same id, and the record tells even if the store has forgotten the outcome.
            _ if call.record.is_some() => self.reload(number),
            Ok(State::Committed) => self.answer_with_own_result(number, 0),
            Ok(_) => self.answer(number, in_doubt(failure.detail)),
            Err(why) => self.answer(number, in_doubt(why.detail)),
        }
    }

    /// Runs the prologue of a call whose id has committed.
    pub(crate) fn fetch_replay(&mut self, number: CallNumber) {
        let Some(call) = self.calls.get_mut(number) else { return };
        call.retries.has_committed = true;
        self.stop(number, CallState::Pausing);
        self.give_up_keys(number);
        self.wait_for_turn(number);
    }

    /// Fails a call whose function has raised, unless the writes of a committed duplicate may be the cause.
    pub(crate) fn confirm_error(&mut self, number: CallNumber, error: Box<CallError>) {
        let Some(call) = self.calls.get(number) else { return };
        // The error of a stored call is preceded by the same question.
        let must_ask = !call.retries.has_committed && call.record.is_none();
        let Some(once) = call.once.as_ref().filter(|_| must_ask) else {
            return self.answer(number, Answer::Raised(error));
        };
        let request = outcome_request(once.id.clone(), true);
        let until = self.now + self.config.deadline;
        self.stop(number, CallState::Answering);
        self.give_up_keys(number);
        let errand = Errand::new(request, Purpose::Confirm { call: number, error });
        self.errands.submit(errand.until(Some(until)));
    }

    pub(crate) fn end_confirming(
        &mut self,
        number: CallNumber,
        error: Box<CallError>,
        outcome: Result<TransactResponse, Failure>,
    ) {
        if outcome.is_ok_and(|response| response.state() == State::Committed) {
            self.fetch_replay(number);
        } else {
            self.answer(number, Answer::Raised(error));
        }
    }

    /// Answers a call with what an earlier one has stored under its id.
    pub(crate) fn replay(&mut self, number: CallNumber, stored: StoredResult) {
        let Some(call) = self.calls.get(number) else { return };
        match (stored.format(), &call.once) {
            (_, None) if call.record.is_some() => self.reload(number),
            (ResultFormat::NotStored, Some(once)) => {
                let purpose = Purpose::FetchResult(number);
                let errand = Errand::get(vec![result_key(&once.id)], purpose).with_reserved_keys();
                self.stop(number, CallState::Answering);
                self.give_up_keys(number);
                self.errands.submit(errand);
            }
            (ResultFormat::Bytes, _) => self.end_replay(number, Some(stored.value)),
            _ => self.end_replay(number, None),
        }
    }

    pub(crate) fn end_replay(&mut self, number: CallNumber, stored: Option<Bytes>) {
        let answer = match stored.map(Value::decode) {
            Some(Ok(result)) => Answer::Replayed(result),
            _ => Answer::Failed(FaultKind::ResultLost, "its result has expired".to_owned()),
        };
        self.answer(number, answer);
    }
}

/// What a commit stores beside the writes of the functions.
fn commit_of(call: &Call, result: &Value, has_merged_output: bool) -> Commit {
    if !call.stores_result() {
        return Commit::default();
    }
    let value = Bytes::from(result.encode_to_vec());
    let mut changes: Vec<Change> = Vec::new();
    if call.writes_future() {
        changes.push(change(call.id.clone(), value.clone(), call.lifetime()));
        if !call.output_key().is_empty() && !has_merged_output {
            changes.push(change(call.output_key().to_owned(), value.clone(), None));
        }
    }
    let result = call.once.as_ref().map(|once| {
        if value.len() <= RESULT_BYTES_MAX {
            return StoredResult { format: ResultFormat::Bytes.into(), value, is_optional: false };
        }
        changes.push(change(result_key(&once.id), value, Some(RESULT_LIFETIME)));
        StoredResult { format: ResultFormat::NotStored.into(), ..StoredResult::default() }
    });
    let steps = if changes.is_empty() { Vec::new() } else { vec![put_step(changes)] };
    Commit { steps, once: call.once.as_deref().cloned(), result, ..Commit::default() }
}

pub(crate) fn outcome_request(id: String, keep_open: bool) -> TransactRequest {
    TransactRequest {
        once: Some(Once { id, ..Once::default() }),
        end: Some(End::Outcome(Outcome { keep_open })),
        ..TransactRequest::default()
    }
}
