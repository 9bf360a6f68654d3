//! The record of a stored call, and the commits that end it without a function.
//!
//! Any number of schedulers may work on one record, because each stage ends with one commit that replaces or deletes it.

use std::time::Duration;

use aft_api::v1::{Change, Entry, Failure, State, TransactResponse};
use aft_calls::{Fault, FaultKind, Premise, StoredCall};
use bytes::Bytes;
use prost::Message;

use crate::answering::{Answer, Ending};
use crate::call::{Call, CallNumber, CallState};
use crate::committing::outcome_request;
use crate::errands::{Errand, Purpose, change, deletion, entries_of};
use crate::journal::JournalName;
use crate::names::{record_key, shared_stop_key, stage_id, stop_key};
use crate::retries::backoff;
use crate::scheduler::Scheduler;

/// The error deletes the stop key. It expires if a commit has been faster than that.
const STOP_LIFETIME: Duration = Duration::from_secs(24 * 3_600);

/// What a scheduler knows of the record of a call.
pub(crate) struct Record {
    pub(crate) journal: JournalName,
    /// The place of the call in that journal.
    pub(crate) number: u64,
    version_ns: u64,
    /// The version of the stage's stop key. 0 if it has no value.
    stop_ns: u64,
    reloads: u32,
    /// This scheduler has written that version, so its session has the commit.
    is_own: bool,
}

impl Record {
    pub(crate) fn new(journal: JournalName, number: u64, version_ns: u64) -> Self {
        Self { journal, number, version_ns, stop_ns: 0, reloads: 0, is_own: false }
    }

    /// Notes that a new stage has been stored.
    pub(crate) fn replace(&mut self, version_ns: u64) {
        let new = Self::new(self.journal.clone(), self.number, version_ns);
        *self = Self { is_own: self.reloads == 0, ..new };
    }
}

impl Call {
    /// What the commit that ends the stage does with the record.
    pub(crate) fn record_changes(&self, next: Option<&StoredCall>) -> Vec<Change> {
        let key = record_key(&self.id);
        let mut changes = vec![match next {
            Some(next) => change(key, next.encode_to_vec().into(), None),
            None => deletion(key),
        }];
        if self.record.as_ref().is_some_and(|record| record.stop_ns > 0) {
            changes.push(deletion(stop_key(&self.id, self.stage)));
        }
        changes
    }

    /// The store forgets outcomes, so the id alone does not keep a scheduler from committing after a long pause.
    fn premise(&self, stop_ns: Option<u64>) -> Option<Premise> {
        let mut premise = Premise {
            keys: vec![record_key(&self.id)],
            versions: vec![self.record.as_ref()?.version_ns],
            fresh: true,
            ..Premise::default()
        };
        premise.keys.extend(stop_ns.map(|_| stop_key(&self.id, self.stage)));
        premise.versions.extend(stop_ns);
        Some(premise)
    }

    fn shared_stop_key(&self) -> Option<String> {
        (!self.submission.is_empty()).then(|| shared_stop_key(&self.submission, self.stage))
    }

    /// An error commits under the id of the stage, so only the stop key tells an attempt under a `client_id` of it.
    pub(crate) fn premise_of_commit(&self, session: Option<Vec<Bytes>>) -> Option<Premise> {
        if self.once.is_some() {
            let mut premise = self.premise(Some(0))?;
            premise.keys.extend(self.shared_stop_key());
            premise.versions.resize(premise.keys.len(), 0);
            return Some(premise);
        }
        // A commit of another scheduler is known to the node long before the store forgets its outcome.
        let premise = self.premise(None)?;
        let session = session.filter(|_| self.record.as_ref().is_some_and(|record| record.is_own));
        Some(Premise { fresh: session.is_none(), after: session.unwrap_or_default(), ..premise })
    }
}

impl Scheduler {
    /// Stores an ending that no commit has written. The caller hears of it only afterwards.
    pub(crate) fn conclude(&mut self, number: CallNumber, ending: Ending, changes: Vec<Change>) {
        let Some(call) = self.calls.get(number) else { return };
        match ending {
            // An id that has committed needs no fence.
            Ending::Fault(fault)
                if call.once.is_some()
                    && !call.retries.has_committed
                    && fault.kind() != FaultKind::IdReused =>
            {
                let why = Bytes::from(fault.encode_to_vec());
                let own = change(stop_key(&call.id, call.stage), why.clone(), Some(STOP_LIFETIME));
                // An earlier copy may wait for any time, so its stop key never expires.
                let shared = call.shared_stop_key().filter(|_| call.is_repeated);
                let stops = shared.map(|key| change(key, why, None)).into_iter().chain([own]);
                let errand = Errand::put(stops.collect(), Purpose::Stop(number, Box::new(fault)));
                self.errands.submit(errand.with_reserved_keys());
            }
            ending => self.send_conclusion(number, ending, changes, None),
        }
    }

    pub(crate) fn end_stop(
        &mut self,
        number: CallNumber,
        fault: Fault,
        written: Result<TransactResponse, Failure>,
    ) {
        match written {
            Ok(response) => self.fence(number, fault, response.timestamp_ns),
            Err(_) => self.reload(number),
        }
    }

    /// Aborts the id of a `client_id`. That ends the attempts which have begun, and each later one finds the stop key.
    fn fence(&mut self, number: CallNumber, fault: Fault, stop_ns: u64) {
        let Some(Call { once: Some(once), record: Some(record), .. }) = self.calls.get_mut(number)
        else {
            return;
        };
        record.stop_ns = stop_ns;
        let request = outcome_request(once.id.clone(), false);
        self.errands.submit(Errand::new(request, Purpose::Fence(number, Box::new(fault))));
    }

    pub(crate) fn end_fence(
        &mut self,
        number: CallNumber,
        fault: Fault,
        outcome: Result<TransactResponse, Failure>,
    ) {
        let Some(call) = self.calls.get(number) else { return };
        let stop_ns = call.record.as_ref().map(|record| record.stop_ns);
        match outcome.map(|response| response.state()) {
            // The id has committed, so the call has a result after all. A second time, that result cannot be fetched.
            Ok(State::Committed) if !call.retries.has_committed => {
                self.note_for_cancellation(number, None);
                self.fetch_replay(number);
            }
            Ok(State::Committed) => self.answer(number, Answer::Error(fault.text)),
            Ok(State::Aborted) => {
                self.send_conclusion(number, Ending::Fault(fault), Vec::new(), stop_ns)
            }
            _ => self.reload(number),
        }
    }

    fn send_conclusion(
        &mut self,
        number: CallNumber,
        ending: Ending,
        mut changes: Vec<Change>,
        stop_ns: Option<u64>,
    ) {
        let Some(call) = self.calls.get(number) else { return };
        let Some(premise) = call.premise(stop_ns) else { return };
        let future = ending.result().map(|result| result.encode_to_vec().into());
        changes.extend(future.map(|value| change(call.id.clone(), value, call.lifetime())));
        changes.extend(call.record_changes(match &ending {
            Ending::Continuation(next) => Some(next),
            _ => None,
        }));
        let id = stage_id(&call.id, call.stage);
        let purpose = Purpose::Conclude(number, Box::new(ending));
        self.errands.submit(Errand::conclusion(id, premise, changes, purpose));
    }

    pub(crate) fn end_conclusion(
        &mut self,
        number: CallNumber,
        ending: Ending,
        written: Result<TransactResponse, Failure>,
    ) {
        match written {
            Ok(response) if !response.replayed => {
                self.end_stage(number, ending, response.timestamp_ns)
            }
            _ => self.reload(number),
        }
    }

    /// Reads what the store has of a call, because another scheduler or a commit without a reply may have moved it on.
    pub(crate) fn reload(&mut self, number: CallNumber) {
        self.stop(number, CallState::Answering);
        self.give_up_keys(number);
        let Some(call) = self.calls.get_mut(number) else { return };
        let mut keys = vec![record_key(&call.id), stop_key(&call.id, call.stage), call.id.clone()];
        keys.extend(call.shared_stop_key());
        let Some(record) = &mut call.record else { return };
        let pause = if record.reloads == 0 {
            Duration::ZERO
        } else {
            backoff(&mut self.random, record.reloads)
        };
        record.reloads = record.reloads.saturating_add(1);
        self.submit_later(pause, Errand::get(keys, Purpose::Reload(number)).with_reserved_keys());
    }

    pub(crate) fn end_reload(
        &mut self,
        number: CallNumber,
        read: Result<TransactResponse, Failure>,
    ) {
        let mut entries = read.into_iter().flat_map(entries_of);
        let [Some(record), Some(stop), Some(future), shared] =
            std::array::from_fn(|_| entries.next())
        else {
            return self.reload(number);
        };
        if let Some(value) = future.value {
            self.end_wait_for_key(number, true);
            return self.end_stage(number, Ending::in_future(value), 0);
        }
        match record.value.map(StoredCall::decode) {
            Some(Ok(stored)) => {
                self.follow_record(number, stored, record.timestamp_ns, stop, shared)
            }
            _ => {
                self.close_record(number);
                let why = "the store has neither the call nor its result".to_owned();
                self.answer(number, Answer::Failed(FaultKind::InDoubt, why));
            }
        }
    }

    fn follow_record(
        &mut self,
        number: CallNumber,
        stored: StoredCall,
        version: u64,
        stop: Entry,
        shared_stop: Option<Entry>,
    ) {
        self.acknowledge_call(number);
        let Some(call) = self.calls.get_mut(number) else { return };
        if stored.stage != call.stage {
            self.end_wait_for_key(number, true);
            return self.end_stage(number, Ending::Continuation(Box::new(stored)), version);
        }
        if let Some(record) = &mut call.record {
            record.version_ns = version;
            record.is_own = false;
            record.stop_ns = 0;
        }
        let fault_in = |value: Option<Bytes>| Fault::decode(value?).ok();
        match (fault_in(stop.value), shared_stop.and_then(|shared| fault_in(shared.value))) {
            (Some(fault), _) if call.once.is_some() => self.fence(number, fault, stop.timestamp_ns),
            // The caller has got this error from a later copy of the call.
            (_, Some(fault)) if call.once.is_some() => {
                self.conclude(number, Ending::Fault(fault), Vec::new())
            }
            // The call may have been cancelled, or have failed, before it had its DAG.
            _ if call.retries.attempts == 0 => self.enter_stage(number, stored),
            _ if self.end_if_cancelled(number) => {}
            _ => self.back_off(number, "its commit has not reached the store"),
        }
    }
}
