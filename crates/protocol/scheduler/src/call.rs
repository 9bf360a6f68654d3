//! The calls that have not ended, and their states.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aft_api::v1::Once;
use aft_calls::{Arguments, StoredCall, Value, key_digest};
use aft_core::Map;
use bytes::Bytes;

use crate::attempt::Attempt;
use crate::backlog::Lane;
use crate::dag::{Dag, Plan};
use crate::line::Keys;
use crate::names::stage_id;
use crate::record::Record;
use crate::retries::Retries;
use crate::scheduler::RequestId;
use crate::views::AttemptStory;
use crate::waiting::Waiter;

/// Numbers the calls in the order of their arrival, so the older of two calls has the lower number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct CallNumber(pub(crate) u64);

/// How a call is answered.
pub(crate) enum Caller {
    Direct {
        /// Is acknowledged after the response.
        request: RequestId,
        /// `None` if the result is the reply to the request.
        address: Option<String>,
    },
    Future {
        /// A further key that the commit gives the result. Empty for none.
        output_key: String,
        lifetime: Option<Duration>,
        /// The request of the call, until the store has its record or its future.
        unacknowledged: Option<RequestId>,
        waiters: Vec<Waiter>,
    },
}

/// A commit that the scheduler has ordered.
pub(crate) struct OrderedCommit {
    /// The transaction id in use.
    pub(crate) id: String,
    pub(crate) result: Value,
    /// The continuation, which the commit stores if the call is stored.
    pub(crate) next: Option<Box<StoredCall>>,
    pub(crate) keys: Keys,
}

/// ALGORITHM.md has the diagram.
pub(crate) enum CallState {
    /// Waits for its DAG to be read from the store.
    Loading,
    Backlog,
    /// Waits for the end of its backoff, or for a reference.
    Pausing,
    /// Waits for older calls in the line.
    Waiting,
    Running(Box<Attempt>),
    /// Waits for the reply to its commit, or settles the id.
    Committing(Box<OrderedCommit>),
    /// Waits for an errand, and has no commit in progress.
    Answering,
}

impl CallState {
    pub(crate) fn is_active(&self) -> bool {
        matches!(self, Self::Running(_) | Self::Committing(_))
    }
}

pub(crate) struct Call {
    /// Also the key of the future.
    pub(crate) id: String,
    pub(crate) dag: Arc<Dag>,
    /// Changes only while the call neither runs nor commits.
    pub(crate) lane: Lane,
    /// Of a deployed DAG.
    pub(crate) version: Option<u32>,
    pub(crate) arguments: BTreeMap<String, Arguments>,
    pub(crate) caller: Caller,
    /// Only with a `client_id`. The fingerprint comes from the prologue.
    pub(crate) once: Option<Box<Once>>,
    /// As the caller has given it.
    pub(crate) client_id: String,
    /// The name that all copies of the request have. Empty if the client sends only one.
    pub(crate) submission: Bytes,
    /// An earlier copy may be stored.
    pub(crate) is_repeated: bool,
    /// The call that follows this DAG, serialized.
    pub(crate) continuation: Option<Bytes>,
    /// The result of the DAG before, while the continuation waits for its own DAG.
    pub(crate) carried: Option<Box<Value>>,
    /// 0 for the DAG that was called, and one more for each continuation.
    pub(crate) stage: u32,
    /// `None` unless the call is stored.
    pub(crate) record: Option<Box<Record>>,
    /// An operator has cancelled the call, which ends it unless a commit is faster.
    pub(crate) is_cancelled: bool,
    /// The call has ended, and only its future remains to be written.
    pub(crate) is_answered: bool,
    /// The latest ones.
    pub(crate) attempts: Vec<AttemptStory>,
    /// The size of the request.
    pub(crate) bytes: usize,
    pub(crate) arrived_at: Duration,
    pub(crate) retries: Retries,
    /// Only [`Calls::set_state`] replaces it.
    pub(crate) state: CallState,
}

impl Call {
    /// A call that has yet to enter its stage.
    pub(crate) fn new(id: String, caller: Caller, dag: Arc<Dag>, now: Duration) -> Self {
        Self {
            id,
            dag,
            lane: Lane::Anywhere,
            version: None,
            arguments: BTreeMap::new(),
            caller,
            once: None,
            client_id: String::new(),
            submission: Bytes::new(),
            is_repeated: false,
            continuation: None,
            carried: None,
            stage: 0,
            record: None,
            is_cancelled: false,
            is_answered: false,
            attempts: Vec::new(),
            bytes: 0,
            arrived_at: now,
            retries: Retries::default(),
            state: CallState::Answering,
        }
    }

    pub(crate) fn is_direct(&self) -> bool {
        matches!(self.caller, Caller::Direct { .. })
    }

    /// The key under which duplicates wait for each other in the line.
    pub(crate) fn id_digest(&self) -> Option<u64> {
        self.once.as_ref().map(|once| key_digest(&once.id))
    }

    /// Empty for none.
    pub(crate) fn output_key(&self) -> &str {
        match &self.caller {
            Caller::Future { output_key, .. } => output_key,
            Caller::Direct { .. } => "",
        }
    }

    pub(crate) fn output_digest(&self) -> Option<u64> {
        Some(self.output_key()).filter(|key| !key.is_empty()).map(key_digest)
    }

    /// The lifetime of the future. `None` for no limit.
    pub(crate) fn lifetime(&self) -> Option<Duration> {
        match self.caller {
            Caller::Future { lifetime, .. } => lifetime,
            Caller::Direct { .. } => None,
        }
    }

    /// The id under which the functions run. `None` if the last sidecar makes one.
    pub(crate) fn transaction_id(&self) -> Option<String> {
        let of_stage = || self.record.as_ref().map(|_| stage_id(&self.id, self.stage));
        self.once.as_ref().map(|once| once.id.clone()).or_else(of_stage)
    }

    /// Whether the commit of this DAG writes the future, and the output key.
    pub(crate) fn writes_future(&self) -> bool {
        !self.is_direct() && self.continuation.is_none()
    }

    /// The step of a run after a number of its tasks have passed their results on.
    pub(crate) fn step_after(&self, first: usize, passed: usize) -> usize {
        self.dag.sequence_from(self.plan(), first).take(passed + 1).last().unwrap_or(first)
    }

    pub(crate) fn plan(&self) -> &Plan {
        self.dag.plan(self.retries.is_sequential)
    }

    /// The caller's arguments of a step.
    pub(crate) fn given_to(&self, step: usize) -> &[Value] {
        let function = &*self.dag.steps[step].function;
        let given = self.arguments.get(function).filter(|_| !function.is_empty());
        given.map_or(&[], |given| &given.values)
    }

    /// Whether the call needs a commit even if no function writes.
    pub(crate) fn stores_result(&self) -> bool {
        self.writes_future() || self.once.is_some() || self.record.is_some()
    }

    pub(crate) fn attempt(&mut self) -> Option<&mut Attempt> {
        match &mut self.state {
            CallState::Running(attempt) => Some(attempt),
            _ => None,
        }
    }
}

#[derive(Default)]
pub(crate) struct Calls {
    by_number: Map<CallNumber, Box<Call>>,
    by_future: Map<String, CallNumber>,
    /// The calls with an output key, behind its digest.
    by_output: BTreeSet<(u64, CallNumber)>,
    direct: BTreeSet<CallNumber>,
    last_number: u64,
    bytes: usize,
    /// The number of calls that run or commit, for each lane.
    active: [usize; 2],
}

impl Calls {
    pub(crate) fn insert(&mut self, call: Call) -> CallNumber {
        self.last_number += 1;
        let number = CallNumber(self.last_number);
        if call.is_direct() {
            self.direct.insert(number);
        } else {
            self.by_future.insert(call.id.clone(), number);
        }
        self.by_output.extend(call.output_digest().map(|digest| (digest, number)));
        self.bytes += call.bytes;
        self.by_number.insert(number, Box::new(call));
        number
    }

    pub(crate) fn remove(&mut self, number: CallNumber) -> Option<Box<Call>> {
        let call = self.by_number.remove(&number)?;
        if !self.direct.remove(&number) {
            self.by_future.remove(&call.id);
        }
        if let Some(digest) = call.output_digest() {
            self.by_output.remove(&(digest, number));
        }
        self.bytes -= call.bytes;
        self.active[call.lane as usize] -= usize::from(call.state.is_active());
        Some(call)
    }

    /// Returns the old state.
    pub(crate) fn set_state(&mut self, number: CallNumber, state: CallState) -> Option<CallState> {
        let call = self.by_number.get_mut(&number)?;
        let active = &mut self.active[call.lane as usize];
        *active += usize::from(state.is_active());
        *active -= usize::from(call.state.is_active());
        Some(std::mem::replace(&mut call.state, state))
    }

    pub(crate) fn get(&self, number: CallNumber) -> Option<&Call> {
        self.by_number.get(&number).map(Box::as_ref)
    }

    pub(crate) fn get_mut(&mut self, number: CallNumber) -> Option<&mut Call> {
        self.by_number.get_mut(&number).map(Box::as_mut)
    }

    pub(crate) fn with_future(&self, key: &str) -> Option<CallNumber> {
        self.by_future.get(key).copied()
    }

    /// A call whose result goes to this key.
    pub(crate) fn producer_of(&self, key: &str) -> Option<CallNumber> {
        let digest = key_digest(key);
        let first = self.by_output.range((digest, CallNumber(0))..).next();
        let by_output = first.filter(|(other, _)| *other == digest).map(|(_, call)| *call);
        self.with_future(key).or(by_output)
    }

    /// The calls with a direct response, oldest first.
    pub(crate) fn direct(&self) -> impl Iterator<Item = (CallNumber, &Call)> {
        self.direct.iter().filter_map(|number| Some((*number, self.get(*number)?)))
    }

    /// In any order.
    pub(crate) fn all(&self) -> impl Iterator<Item = (CallNumber, &Call)> {
        self.by_number.iter().map(|(number, call)| (*number, call.as_ref()))
    }

    /// In any order.
    pub(crate) fn unfinished(&self) -> impl Iterator<Item = (CallNumber, &Call)> {
        self.all().filter(|(_, call)| !call.is_answered)
    }

    pub(crate) fn len(&self) -> usize {
        self.by_number.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn active(&self, lane: Lane) -> usize {
        self.active[lane as usize]
    }
}
