//! The registered functions and DAGs. Functions are in the store, under Cloudburst's own keys.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use aft_api::v1::{Entry, Failure, Merge, TransactResponse, step};
use aft_calls::{CloudburstError, Function, Names};
use aft_core::abbreviated;
use aft_wire::anna::SetValue;
use bytes::Bytes;
use prost::Message;

use crate::dag::{Code, Dag};
use crate::errands::{Errand, Purpose, change, entries_of, first_entry};
use crate::scheduler::{Reply, RequestId, Scheduler};

const FUNCTIONS: &str = "funcs/";
/// The name under which the set with the keys of all functions is stored.
const INDEX: &str = "index-allfuncs";
/// A function is read from the store again after this time, since another scheduler may have registered it anew.
const CODE_KEPT: Duration = Duration::from_secs(5);
const DAGS_MAX: usize = 10_000;

/// A function that is called on its own.
struct Single {
    dag: Arc<Dag>,
    /// The timestamp of its registration.
    version: u64,
    until: Duration,
}

#[derive(Default)]
pub(crate) struct Registry {
    dags: BTreeMap<String, Arc<Dag>>,
    singles: BTreeMap<String, Single>,
}

impl Registry {
    pub(crate) fn dag(&self, name: &str) -> Option<Arc<Dag>> {
        self.dags.get(name).cloned()
    }

    pub(crate) fn single(&self, now: Duration, name: &str) -> Option<Arc<Dag>> {
        let single = self.singles.get(name).filter(|single| now < single.until);
        single.map(|single| single.dag.clone())
    }

    /// Keeps the code of a function. A read that has crossed a registration does not bring the older code back.
    pub(crate) fn keep(
        &mut self,
        now: Duration,
        name: &str,
        body: Bytes,
        version: u64,
    ) -> Arc<Dag> {
        let is_newer = |kept: &&Single| now < kept.until && kept.version > version;
        if let Some(newer) = self.singles.get(name).filter(is_newer) {
            return newer.dag.clone();
        }
        let dag = Arc::new(Dag::single(name, Code::new(body)));
        let single = Single { dag: dag.clone(), version, until: now + CODE_KEPT };
        self.singles.insert(name.to_owned(), single);
        dag
    }

    pub(crate) fn forget_old_code(&mut self, now: Duration) {
        self.singles.retain(|_, single| now < single.until);
    }

    fn check_room(&self, name: &str) -> Result<(), (CloudburstError, String)> {
        if self.dags.contains_key(name) {
            let why =
                format!("the DAG {:?} is registered already; delete it first", abbreviated(name));
            return Err((CloudburstError::DagAlreadyExists, why));
        }
        if self.dags.len() >= DAGS_MAX {
            let why = format!("a scheduler has at most {DAGS_MAX} DAGs");
            return Err((CloudburstError::NoResources, why));
        }
        Ok(())
    }
}

pub(crate) fn function_key(name: &str) -> String {
    [FUNCTIONS, name].concat()
}

/// The body in the entry of a function's key.
pub(crate) fn body_of(entry: &Entry) -> Option<Bytes> {
    entry.value.clone().filter(|_| entry.lattice == 0)
}

impl Scheduler {
    pub(crate) fn register(&mut self, request: RequestId, function: Function) {
        if function.name.is_empty() || function.name == INDEX {
            let why = format!("a function cannot have the name {:?}", function.name);
            return self.refuse(request, CloudburstError::Execution, why);
        }
        let written = change(function_key(&function.name), function.body.clone(), None);
        self.errands.submit(Errand::put(written, Purpose::StoreFunction(request, function)));
    }

    /// Lists a function once it is stored, so that each listed function can be loaded.
    pub(crate) fn index_function(
        &mut self,
        request: RequestId,
        function: Function,
        stored: Result<TransactResponse, Failure>,
    ) {
        let Ok(response) = &stored else { return self.end_registration(request, stored) };
        self.registry.keep(self.now, &function.name, function.body, response.timestamp_ns);
        let members = vec![function_key(&function.name).into()];
        let merge = Merge { key: function_key(INDEX), members, ..Merge::default() };
        let purpose = Purpose::IndexFunction(request);
        self.errands.submit(Errand::step(step::Step::Merge(merge), purpose));
    }

    pub(crate) fn end_registration(
        &mut self,
        request: RequestId,
        stored: Result<TransactResponse, Failure>,
    ) {
        match stored {
            Ok(_) => self.acknowledge(request, String::new()),
            Err(failure) => {
                let why = format!("the store refuses the function: {:?}", failure.detail);
                self.refuse(request, CloudburstError::Execution, why);
            }
        }
    }

    pub(crate) fn list_functions(&mut self, request: RequestId, prefix: String) {
        let purpose = Purpose::ListFunctions(request, prefix);
        self.errands.submit(Errand::get(vec![function_key(INDEX)], purpose));
    }

    pub(crate) fn end_listing(
        &mut self,
        request: RequestId,
        prefix: &str,
        read: Result<TransactResponse, Failure>,
    ) {
        let set = first_entry(read).and_then(|entry| SetValue::decode(entry.value?).ok());
        let keys = set.unwrap_or_default().values;
        let names = keys.iter().filter_map(|key| str::from_utf8(key).ok()?.strip_prefix(FUNCTIONS));
        let names = names.filter(|name| name.starts_with(prefix)).map(str::to_owned).collect();
        self.reply(request, Reply::Names(Names { names }));
    }

    pub(crate) fn register_dag(&mut self, request: RequestId, registered: aft_calls::Dag) {
        let checked = self.registry.check_room(&registered.name).and_then(|()| {
            Dag::new(&registered).map_err(|why| {
                let why = format!("the DAG {:?} cannot run: {why}", abbreviated(&registered.name));
                (CloudburstError::Execution, why)
            })
        });
        match checked {
            Ok(dag) => {
                let keys = dag.steps[1..].iter().map(|step| function_key(&step.function)).collect();
                self.errands.submit(Errand::get(keys, Purpose::LoadDag(request, Box::new(dag))));
            }
            Err((error, why)) => self.refuse(request, error, why),
        }
    }

    /// A DAG keeps the code that its functions have now, so that no call mixes two registrations.
    pub(crate) fn end_dag_registration(
        &mut self,
        request: RequestId,
        mut dag: Dag,
        read: Result<TransactResponse, Failure>,
    ) {
        match load(&mut dag, read).and_then(|()| self.registry.check_room(&dag.name)) {
            Ok(()) => {
                self.registry.dags.insert(dag.name.clone(), Arc::new(dag));
                self.acknowledge(request, String::new());
            }
            Err((error, why)) => self.refuse(request, error, why),
        }
    }

    pub(crate) fn delete_dag(&mut self, request: RequestId, name: &str) {
        match self.registry.dags.remove(name) {
            Some(_) => self.acknowledge(request, String::new()),
            None => self.refuse_unknown_dag(request, name),
        }
    }

    pub(crate) fn refuse_unknown_dag(&mut self, request: RequestId, name: &str) {
        let why = format!("the DAG {:?} is not registered", abbreviated(name));
        self.refuse(request, CloudburstError::NoSuchDag, why);
    }
}

fn load(
    dag: &mut Dag,
    read: Result<TransactResponse, Failure>,
) -> Result<(), (CloudburstError, String)> {
    let unreadable = |failure: Failure| {
        (CloudburstError::Execution, format!("the functions cannot be read: {:?}", failure.detail))
    };
    let mut entries = entries_of(read.map_err(unreadable)?);
    for step in &mut dag.steps[1..] {
        let Some(body) = entries.next().as_ref().and_then(body_of) else {
            let why = format!("the function {:?} is not registered", abbreviated(&step.function));
            return Err((CloudburstError::FunctionNotFound, why));
        };
        step.code = Code::new(body);
    }
    Ok(())
}
