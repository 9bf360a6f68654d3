//! Lets a call enter a stage: its own DAG or a continuation, after its code has been read from the store if need be.

use std::collections::BTreeMap;
use std::sync::Arc;

use aft_api::v1::{Failure, Once, TransactResponse};
use aft_calls::StoredCall;
use aft_core::abbreviated;

use crate::answering::Answer;
use crate::backlog::End;
use crate::call::{Call, CallNumber, CallState};
use crate::dag::Dag;
use crate::directory::{Found, Parked};
use crate::errands::{Errand, Purpose};
use crate::fetching::Reader;
use crate::intake::unsupported_feature_of;
use crate::registry::function_keys;
use crate::release::Release;
use crate::retries::Retries;
use crate::scheduler::Scheduler;

/// Where the DAG of a stage is.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Origin {
    Release(String),
    /// The registration of a single function.
    Function(String),
    /// The release that the catalog names for this DAG.
    Catalog(String),
}

/// The calls that wait for their DAGs, each with its stage.
pub(crate) type Loading = BTreeMap<Origin, Vec<(CallNumber, u32)>>;

impl Call {
    /// Takes all of a stage but its DAG.
    pub(crate) fn take_stage(&mut self, stage: StoredCall) {
        let call = stage.call.unwrap_or_default();
        let id = stage.transaction_id;
        self.once = (!id.is_empty()).then(|| Box::new(Once { id, ..Once::default() }));
        self.stage = stage.stage;
        self.version = (stage.version > 0).then_some(stage.version);
        self.carried = stage.carried.map(Box::new);
        self.arguments = call.arguments;
        self.client_id = call.client_id;
        self.submission = call.submission;
        self.is_repeated = call.is_repeated;
        self.continuation = call.continuation;
        self.retries = Retries::default();
        self.attempts.clear();
    }
}

impl Scheduler {
    /// Lets a call that neither runs nor commits go on with a stage.
    pub(crate) fn enter_stage(&mut self, number: CallNumber, stage: StoredCall) {
        let Some(call) = self.calls.get_mut(number) else { return };
        let name = stage.call.as_ref().map(|call| call.name.clone()).unwrap_or_default();
        let origin = match stage.release.clone() {
            _ if stage.is_function => Origin::Function(name.clone()),
            release if release.is_empty() => Origin::Catalog(name.clone()),
            release => Origin::Release(release),
        };
        let error = stage.call.as_ref().and_then(unsupported_feature_of);
        call.dag = Arc::new(Dag::named(&name, stage.is_function));
        call.take_stage(stage);
        let waiter = (number, call.stage);
        if let Some(why) = error {
            return self.answer(number, Answer::Error(why));
        }
        if let Some(dag) = self.dag_in_memory(&origin, &name) {
            return self.begin_stage(number, dag);
        }
        self.calls.set_state(number, CallState::Loading);
        let waiters = self.loading.entry(origin.clone()).or_default();
        waiters.push(waiter);
        if waiters.len() == 1 {
            self.load(origin);
        }
    }

    fn dag_in_memory(&self, origin: &Origin, name: &str) -> Option<Arc<Dag>> {
        match origin {
            Origin::Release(id) => self.directory.release(id)?.dag(name).cloned(),
            Origin::Function(name) => self.registry.single(self.now, name),
            Origin::Catalog(_) => None,
        }
    }

    fn load(&mut self, origin: Origin) {
        match origin {
            Origin::Release(id) => self.fetch_release(id, Reader::StoredCalls),
            Origin::Function(name) => {
                let keys = function_keys(&name).into();
                self.errands.submit(Errand::get(keys, Purpose::LoadFunctionOfCalls(name)));
            }
            // Another scheduler may just have stored the DAG.
            Origin::Catalog(name) => self.park(Parked::Continuations(name)),
        }
    }

    pub(crate) fn end_release_load(&mut self, id: String, release: &Result<Release, String>) {
        self.end_load_of(&Origin::Release(id), |call| {
            let found = release.as_ref()?.dag(&call.dag.subject.name).cloned();
            found.ok_or_else(|| "its release lacks the DAG".to_owned())
        });
    }

    pub(crate) fn end_function_load(
        &mut self,
        name: String,
        read: Result<TransactResponse, Failure>,
    ) {
        let dag = self.keep_function(&name, read);
        self.end_load_of(&Origin::Function(name), |_| dag.clone());
    }

    pub(crate) fn end_dag_search(&mut self, name: String) {
        let found = self.directory.find(&name);
        let shown = abbreviated(&name);
        self.end_load_of(&Origin::Catalog(name), |call| {
            let Found { dag, version } = found.as_ref().ok_or_else(|| {
                format!(
                    "the call has taken effect, but its continuation {shown:?} is no registered DAG"
                )
            })?;
            call.version = *version;
            Ok(dag.clone())
        });
    }

    fn end_load_of(
        &mut self,
        origin: &Origin,
        dag_of: impl Fn(&mut Call) -> Result<Arc<Dag>, String>,
    ) {
        for (number, stage) in self.loading.remove(origin).unwrap_or_default() {
            // The call may have been cancelled meanwhile.
            let still_waits =
                |call: &&mut Call| call.stage == stage && matches!(call.state, CallState::Loading);
            match self.calls.get_mut(number).filter(still_waits).map(&dag_of) {
                Some(Ok(dag)) => self.begin_stage(number, dag),
                Some(Err(why)) => self.answer(number, Answer::Error(why)),
                None => {}
            }
        }
    }

    pub(crate) fn begin_stage(&mut self, number: CallNumber, dag: Arc<Dag>) {
        let lane = self.lane_of(&dag);
        let Some(call) = self.calls.get_mut(number) else { return };
        if let Some(result) = call.carried.take() {
            for source in dag.functions().filter(|step| step.inputs.is_empty()) {
                let arguments = call.arguments.entry(source.function.to_string()).or_default();
                arguments.values.push(*result.clone());
            }
        }
        call.dag = dag;
        call.lane = lane;
        let end = if call.stage == 0 { End::Back } else { End::Front };
        if !self.end_if_cancelled(number) {
            self.enter_backlog(number, end);
        }
    }
}
