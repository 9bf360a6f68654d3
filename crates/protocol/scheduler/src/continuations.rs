//! A continuation: a further DAG that gets the result of a call, in a transaction of its own, and answers in its place.

use aft_calls::{Continuation, DagCall, Value};
use aft_core::abbreviated;
use bytes::Bytes;
use prost::Message;

use crate::answering::Answer;
use crate::backlog::End;
use crate::call::CallNumber;
use crate::directory::{Found, Parked};
use crate::intake::unsupported_feature_of;
use crate::names::stem_of;
use crate::retries::Retries;
use crate::scheduler::Scheduler;

/// The most DAGs that may follow one call.
const CONTINUATIONS_MAX: usize = 1_000;

/// The call in the field `continuation`. `None` if that names no DAG.
fn decode(encoded: Option<&Bytes>) -> Result<Option<DagCall>, String> {
    let invalid = |why| format!("its continuation is invalid: {why}");
    let Continuation { name, call } =
        Continuation::decode(encoded.cloned().unwrap_or_default()).map_err(invalid)?;
    let call = DagCall::decode(call).map_err(invalid)?;
    Ok((!name.is_empty()).then_some(DagCall { name, ..call }))
}

/// Checks the continuations of a call. They all have one result, so the call gets the last output key that any of them names.
pub(crate) fn prepare(call: &mut DagCall) -> Result<(), String> {
    let mut next = decode(call.continuation.as_ref())?;
    call.continuation.take_if(|_| next.is_none());
    for _ in 0..=CONTINUATIONS_MAX {
        let Some(later) = next else { return Ok(()) };
        next = decode(later.continuation.as_ref())?;
        if !later.output_key.is_empty() {
            call.output_key = later.output_key;
        }
    }
    Err(format!("it has more than {CONTINUATIONS_MAX} continuations"))
}

impl Scheduler {
    /// Lets a call whose DAG has committed go on with its continuation.
    pub(crate) fn begin_continuation(&mut self, number: CallNumber, result: Value) {
        let Some(call) = self.calls.get_mut(number) else { return };
        let mut next = decode(call.continuation.take().as_ref()).ok().flatten().unwrap_or_default();
        // A replay begins the continuation again, and that must take effect once, too.
        if let Some(once) = call.once.take().filter(|_| next.client_id.is_empty()) {
            next.client_id = stem_of(&once.id).to_owned();
        }
        call.carried = Some(Box::new(result));
        call.retries = Retries::default();
        call.attempts.clear();
        call.arrived_at = self.now;
        call.is_continuation = true;
        match self.directory.find(&next.name) {
            Some(_) => self.continue_with_found_dag(number, next),
            None => self.park(Parked::Continuation(number, next)),
        }
    }

    /// Runs a continuation with the version that is current now.
    pub(crate) fn continue_with_found_dag(&mut self, number: CallNumber, mut next: DagCall) {
        let Some(Found { dag, version }) = self.directory.find(&next.name) else {
            let name = abbreviated(&next.name);
            let why = format!(
                "the call has taken effect, but its continuation {name:?} is no registered DAG"
            );
            return self.answer(number, Answer::Error(why));
        };
        let once = self.once_of(&next);
        let lane = self.lane_of(&dag);
        let Some(call) = self.calls.get_mut(number) else { return };
        let result = call.carried.take().unwrap_or_default();
        for source in dag.functions().filter(|step| step.inputs.is_empty()) {
            next.arguments
                .entry(source.function.to_string())
                .or_default()
                .values
                .push(*result.clone());
        }
        let error = unsupported_feature_of(&next);
        call.dag = dag;
        call.lane = lane;
        call.version = version;
        call.once = once;
        call.continuation =
            next.continuation.take_if(|later| matches!(decode(Some(later)), Ok(Some(_))));
        call.arguments = next.arguments;
        match error {
            Some(why) => self.answer(number, Answer::Error(why)),
            None if call.is_cancelled => self.answer(number, Answer::Cancelled),
            None => self.enter_backlog(number, End::Front),
        }
    }
}
