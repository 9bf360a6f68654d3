//! Checks the request of a call, and accepts it.

use std::sync::Arc;
use std::time::Duration;

use aft_api::v1::{Failure, TransactResponse};
use aft_calls::{CloudburstError, DagCall, FunctionCall, StoredCall};
use prost::Message;

use crate::answering::Answer;
use crate::call::{Call, Caller};
use crate::changes::unknown_dag;
use crate::continuations;
use crate::dag::Dag;
use crate::directory::{Found, Parked};
use crate::errands::{Errand, Purpose, milliseconds};
use crate::names::{new_call_id, transaction_id};
use crate::objects::check_writable;
use crate::registry::function_keys;
use crate::scheduler::{RequestId, Scheduler};

/// The future of a call with an `output_key` expires, so that a job with a fixed key leaves nothing behind.
const SPARE_FUTURE_LIFETIME: Duration = Duration::from_secs(24 * 3_600);
const ADDRESS_BYTES_MAX: usize = 256;

/// The request of a call.
#[derive(Clone, Copy)]
pub(crate) struct Requester {
    pub(crate) request: RequestId,
    /// The call is direct, and its result is the reply.
    pub(crate) takes_result: bool,
}

impl Scheduler {
    pub(crate) fn call_dag(&mut self, requester: Requester, mut call: DagCall) {
        if let Err(why) = continuations::prepare(&mut call).and_then(|()| check_destination(&call))
        {
            return self.refuse(requester.request, CloudburstError::Execution, not_run(&why));
        }
        match self.directory.find(&call.name) {
            Some(found) => self.accept(requester, call, found, None),
            // Another scheduler may just have stored the DAG.
            None => self.park(Parked::Call(requester, call)),
        }
    }

    /// Continues a call after a read of the catalog, which may have failed.
    pub(crate) fn call_found_dag(
        &mut self,
        requester: Requester,
        call: DagCall,
        failure: Option<&str>,
    ) {
        if let Some(found) = self.directory.find(&call.name) {
            return self.accept(requester, call, found, None);
        }
        let (error, why) =
            match failure.map(str::to_owned).or_else(|| self.directory.fault_of(&call.name)) {
                Some(why) => (CloudburstError::NoResources, not_run(&why)),
                None => unknown_dag(&call.name),
            };
        self.refuse(requester.request, error, why);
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
        let dag = self.keep_function(&call.name, read);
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
        let requester = Requester { request, takes_result: false };
        match check_destination(&call).map_err(|why| not_run(&why)).and(dag) {
            Ok(dag) => self.accept(requester, call, Found { dag, version: None }, None),
            Err(why) => {
                let dag = Arc::new(Dag::named(&call.name, true));
                self.accept(requester, call, Found { dag, version: None }, Some(why));
            }
        }
    }

    /// Takes a call in. With an `error`, it ends at once.
    fn accept(
        &mut self,
        requester: Requester,
        request: DagCall,
        found: Found,
        error: Option<String>,
    ) {
        let error = error.or_else(|| unsupported_feature_of(&request));
        let caller = self.caller_of(requester, &request);
        let mut call = Call::new(String::new(), caller, found.dag.clone(), self.now);
        let is_stored = self.config.stores_calls && !call.is_direct();
        if self.is_closed_to(is_stored) {
            let why = not_run("the scheduler is stopping");
            return self.refuse(requester.request, CloudburstError::NoResources, why);
        }
        call.bytes = request.encoded_len();
        let stage = self.first_stage(request, &found, call.lifetime());
        if is_stored && error.is_none() {
            return self.store_call(call, stage);
        }
        call.id = new_call_id(&mut self.random, call.lifetime());
        call.take_stage(stage);
        let number = self.calls.insert(call);
        // An error has no record, so its future is acknowledged when that is in the store.
        if !is_stored {
            self.acknowledge_call(number);
        }
        match error {
            Some(why) => self.answer(number, Answer::Error(why)),
            None => self.begin_stage(number, found.dag),
        }
    }

    fn caller_of(&self, requester: Requester, call: &DagCall) -> Caller {
        let Requester { request, takes_result } = requester;
        if takes_result || !call.response_address.is_empty() {
            let address = (!takes_result).then(|| call.response_address.clone());
            return Caller::Direct { request, address };
        }
        let spare = (!call.output_key.is_empty()).then_some(SPARE_FUTURE_LIFETIME);
        Caller::Future {
            output_key: call.output_key.clone(),
            lifetime: self.config.future_lifetime.or(spare),
            unacknowledged: Some(request),
            waiters: Vec::new(),
        }
    }

    /// Without the id of the call.
    fn first_stage(&self, call: DagCall, found: &Found, lifetime: Option<Duration>) -> StoredCall {
        let is_function = found.dag.subject.is_function;
        let has_id = self.config.deduplicates && !call.client_id.is_empty();
        let release = if is_function { "" } else { self.directory.release_of(&call.name) };
        StoredCall {
            release: release.to_owned(),
            version: found.version.unwrap_or_default(),
            is_function,
            transaction_id: match has_id {
                true => transaction_id(&call.name, &call.client_id),
                false => String::new(),
            },
            lifetime_ms: lifetime.map_or(0, milliseconds),
            call: Some(call),
            ..StoredCall::default()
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

pub(crate) fn not_run(why: &str) -> String {
    format!("the call has not run, because {why}")
}

pub(crate) fn unsupported_feature_of(call: &DagCall) -> Option<String> {
    (call.consistency != 0)
        .then(|| "transactions replace causal consistency; use NORMAL".to_owned())
}
