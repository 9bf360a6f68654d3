//! Checks the request of a call, and accepts it.

use std::sync::Arc;
use std::time::Duration;

use aft_api::v1::{Failure, Once, TransactResponse};
use aft_calls::{CloudburstError, DagCall, FunctionCall};
use prost::Message;

use crate::answering::Answer;
use crate::backlog::End;
use crate::call::{Call, CallState, Caller};
use crate::changes::unknown_dag;
use crate::code::Code;
use crate::continuations;
use crate::dag::Dag;
use crate::directory::{Found, Parked};
use crate::errands::{Errand, Purpose};
use crate::names::{new_call_id, transaction_id};
use crate::objects::check_writable;
use crate::registry::{function_keys, registrations_in, unknown_function};
use crate::retries::Retries;
use crate::scheduler::{RequestId, Scheduler};

/// The future of a call with an `output_key` expires, so that a job with a fixed key leaves nothing behind.
const SPARE_FUTURE_LIFETIME: Duration = Duration::from_secs(24 * 3_600);
const ADDRESS_BYTES_MAX: usize = 256;

impl Scheduler {
    pub(crate) fn call_dag(&mut self, request: RequestId, mut call: DagCall) {
        if let Err(why) = continuations::prepare(&mut call).and_then(|()| check_destination(&call))
        {
            return self.refuse(request, CloudburstError::Execution, not_run(&why));
        }
        match self.directory.find(&call.name) {
            Some(found) => self.accept(request, call, found, None),
            // Another scheduler may just have stored the DAG.
            None => self.park(Parked::Call(request, call)),
        }
    }

    /// Continues a call after a read of the catalog, which may have failed.
    pub(crate) fn call_found_dag(
        &mut self,
        request: RequestId,
        call: DagCall,
        failure: Option<&str>,
    ) {
        if let Some(found) = self.directory.find(&call.name) {
            return self.accept(request, call, found, None);
        }
        let (error, why) =
            match failure.map(str::to_owned).or_else(|| self.directory.fault_of(&call.name)) {
                Some(why) => (CloudburstError::NoResources, not_run(&why)),
                None => unknown_dag(&call.name),
            };
        self.refuse(request, error, why);
    }

    pub(crate) fn call_function(&mut self, request: RequestId, call: FunctionCall) {
        match self.registry.single(self.now, &call.name) {
            Some(dag) => self.accept_single(request, call, Ok(dag)),
            None => {
                let keys = function_keys(&call.name).into();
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
            let found = registrations_in(response).pop().flatten();
            let found = found.ok_or_else(|| unknown_function(&call.name))?;
            Ok(self.registry.keep(self.now, &call.name, found))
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
        match check_destination(&call).map_err(|why| not_run(&why)).and(dag) {
            Ok(dag) => self.accept(request, call, Found { dag, version: None }, None),
            Err(why) => {
                let dag = Arc::new(Dag::single(&call.name, Code::default()));
                self.accept(request, call, Found { dag, version: None }, Some(why));
            }
        }
    }

    /// Takes a call in. With an `error`, it ends at once.
    fn accept(&mut self, request: RequestId, call: DagCall, found: Found, error: Option<String>) {
        let error = error.or_else(|| unsupported_feature_of(&call));
        let call = self.new_call(request, call, found);
        if !call.is_direct() {
            self.acknowledge(request, call.id.clone());
        }
        let number = self.calls.insert(call);
        match error {
            Some(why) => self.answer(number, Answer::Error(why)),
            None => self.enter_backlog(number, End::Back),
        }
    }

    pub(crate) fn once_of(&self, call: &DagCall) -> Option<Box<Once>> {
        let has_id = self.config.deduplicates && !call.client_id.is_empty();
        has_id.then(|| {
            Box::new(Once { id: transaction_id(&call.name, &call.client_id), ..Once::default() })
        })
    }

    fn new_call(&mut self, request: RequestId, call: DagCall, found: Found) -> Call {
        let bytes = call.encoded_len();
        let once = self.once_of(&call);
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
            lane: self.lane_of(&found.dag),
            dag: found.dag,
            version: found.version,
            arguments: call.arguments,
            caller,
            once,
            client_id: call.client_id,
            continuation: call.continuation,
            carried: None,
            is_continuation: false,
            is_cancelled: false,
            is_answered: false,
            attempts: Vec::new(),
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
    if !address.is_empty() {
        let is_usable = address.starts_with("tcp://") && address.len() <= ADDRESS_BYTES_MAX;
        if is_usable { Ok(()) } else { Err("its response address is no tcp:// endpoint".into()) }
    } else if !call.output_key.is_empty() {
        check_writable(&call.output_key).map_err(|why| format!("its output key is invalid: {why}"))
    } else {
        Ok(())
    }
}

fn not_run(why: &str) -> String {
    format!("the call has not run, because {why}")
}

pub(crate) fn unsupported_feature_of(call: &DagCall) -> Option<String> {
    (call.consistency != 0)
        .then(|| "transactions replace causal consistency; use NORMAL".to_owned())
}
