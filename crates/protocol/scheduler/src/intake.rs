//! Checks the request of a call, and accepts it.

use std::sync::Arc;
use std::time::Duration;

use aft_api::v1::{Failure, Once, TransactResponse};
use aft_calls::{CloudburstError, DagCall, FunctionCall};
use aft_core::abbreviated;
use prost::Message;

use crate::answering::Answer;
use crate::backlog::End;
use crate::call::{Call, CallState, Caller};
use crate::dag::{Code, Dag};
use crate::errands::{Errand, Purpose, entries_of};
use crate::names::{new_call_id, transaction_id};
use crate::objects::check_writable;
use crate::registry::{body_of, function_key};
use crate::retries::Retries;
use crate::scheduler::{RequestId, Scheduler};

/// The future of a call with an `output_key` expires, so that a job with a fixed key leaves nothing behind.
const SPARE_FUTURE_LIFETIME: Duration = Duration::from_secs(24 * 3_600);
const ADDRESS_BYTES_MAX: usize = 256;

impl Scheduler {
    pub(crate) fn call_dag(&mut self, request: RequestId, call: DagCall) {
        let Some(dag) = self.registry.dag(&call.name) else {
            return self.refuse_unknown_dag(request, &call.name);
        };
        match check_destination(&call) {
            Ok(()) => self.accept(request, call, dag, None),
            Err(why) => self.refuse(request, CloudburstError::Execution, why),
        }
    }

    pub(crate) fn call_function(&mut self, request: RequestId, call: FunctionCall) {
        match self.registry.single(self.now, &call.name) {
            Some(dag) => self.accept_single(request, call, Ok(dag)),
            None => {
                let keys = vec![function_key(&call.name)];
                self.errands.submit(Errand::get(keys, Purpose::LoadFunction(request, call)));
            }
        }
    }

    /// Accepts the call of a function whose code the scheduler has had to read.
    pub(crate) fn call_loaded(
        &mut self,
        request: RequestId,
        call: FunctionCall,
        read: Result<TransactResponse, Failure>,
    ) {
        let dag = read.map_err(|failure| failure.detail).and_then(|response| {
            let entry = entries_of(response).next().unwrap_or_default();
            let unknown =
                || format!("the function {:?} is not registered", abbreviated(&call.name));
            let body = body_of(&entry).ok_or_else(unknown)?;
            Ok(self.registry.keep(self.now, &call.name, body, entry.timestamp_ns))
        });
        self.accept_single(request, call, dag);
    }

    /// Cloudburst's client takes any reply to such a call for a future, so that future gets the error.
    fn accept_single(
        &mut self,
        request: RequestId,
        single: FunctionCall,
        dag: Result<Arc<Dag>, String>,
    ) {
        let call = DagCall {
            arguments: [(single.name.clone(), single.arguments.unwrap_or_default())].into(),
            name: single.name,
            consistency: single.consistency,
            output_key: single.response_key,
            ..DagCall::default()
        };
        match check_destination(&call).and(dag) {
            Ok(dag) => self.accept(request, call, dag, None),
            Err(why) => {
                let dag = Arc::new(Dag::single(&call.name, Code::default()));
                self.accept(request, call, dag, Some(why));
            }
        }
    }

    /// Takes a call in. With an `error`, it ends at once.
    fn accept(&mut self, request: RequestId, call: DagCall, dag: Arc<Dag>, error: Option<String>) {
        let error = error.or_else(|| unsupported_feature_of(&call));
        let call = self.new_call(request, call, dag);
        if !call.is_direct() {
            self.acknowledge(request, call.id.clone());
        }
        let number = self.calls.insert(call);
        match error {
            Some(why) => self.answer(number, Answer::Error(why)),
            None => self.enter_backlog(number, End::Back),
        }
    }

    fn new_call(&mut self, request: RequestId, call: DagCall, dag: Arc<Dag>) -> Call {
        let bytes = call.encoded_len();
        let has_id = self.config.deduplicates && !call.client_id.is_empty();
        let once = has_id
            .then(|| Once { id: transaction_id(&call.name, &call.client_id), ..Once::default() });
        let (id, caller) = if call.response_address.is_empty() {
            let spare = (!call.output_key.is_empty()).then_some(SPARE_FUTURE_LIFETIME);
            let lifetime = self.config.future_lifetime.or(spare);
            let caller =
                Caller::Future { output_key: call.output_key, lifetime, waiters: Vec::new() };
            (new_call_id(&mut self.random, lifetime), caller)
        } else {
            let caller = Caller::Direct { request, address: call.response_address };
            (new_call_id(&mut self.random, None), caller)
        };
        Call {
            id,
            dag,
            arguments: call.arguments,
            caller,
            once: once.map(Box::new),
            bytes,
            arrived_at: self.now,
            retries: Retries::default(),
            state: CallState::Backlog,
        }
    }
}

/// Checks where the result of a call goes. As in Cloudburst, a direct response takes the place of the output key.
fn check_destination(call: &DagCall) -> Result<(), String> {
    let address = &call.response_address;
    let checked = if !address.is_empty() {
        let is_usable = address.starts_with("tcp://") && address.len() <= ADDRESS_BYTES_MAX;
        if is_usable { Ok(()) } else { Err("its response address is no tcp:// endpoint".into()) }
    } else if !call.output_key.is_empty() {
        check_writable(&call.output_key).map_err(|why| format!("its output key is invalid: {why}"))
    } else {
        Ok(())
    };
    checked.map_err(|why| format!("the call has not run, because {why}"))
}

fn unsupported_feature_of(call: &DagCall) -> Option<String> {
    if call.consistency != 0 {
        return Some("transactions replace causal consistency; use NORMAL".to_owned());
    }
    call.continuation.as_ref().map(|_| "this scheduler runs no continuations".to_owned())
}
