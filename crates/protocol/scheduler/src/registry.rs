//! The registered functions, which are in the store under Cloudburst's own keys, and the DAGs that are made of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use aft_api::v1::{Entry, Failure, Merge, TransactResponse, step};
use aft_calls::{CloudburstError, DeployedDag, Function, Names, RELEASE_BYTES_MAX};
use aft_core::abbreviated;
use bytes::Bytes;
use prost::Message;

use crate::changes::{Change, Edit};
use crate::code::{Code, digest_of};
use crate::dag::Dag;
use crate::deploying::NO_GPU;
use crate::errands::{Errand, Purpose, change, entries_of, members_of};
use crate::release::id_of;
use crate::scheduler::{Reply, RequestId, Scheduler};

/// The scheduler writes the first one. Cloudburst's branch aft-support has stored functions under the second one.
const PREFIXES: [&str; 2] = ["funcs/", "funcs:"];
/// The name under which the set with the keys of all functions is stored.
const INDEX: &str = "index-allfuncs";
/// A function is read from the store again after this time, since another scheduler may have registered it anew.
const CODE_KEPT: Duration = Duration::from_secs(5);

/// What the store has of a function.
pub(crate) struct Registration {
    pub(crate) body: Bytes,
    pub(crate) timestamp_ns: u64,
}

/// A function that is called on its own.
struct Single {
    dag: Arc<Dag>,
    timestamp_ns: u64,
    until: Duration,
}

#[derive(Default)]
pub(crate) struct Registry {
    singles: BTreeMap<String, Single>,
}

impl Registry {
    pub(crate) fn single(&self, now: Duration, name: &str) -> Option<Arc<Dag>> {
        let single = self.singles.get(name).filter(|single| now < single.until);
        single.map(|single| single.dag.clone())
    }

    /// Keeps the code of a function. A read that has crossed a registration does not bring the older code back.
    pub(crate) fn keep(&mut self, now: Duration, name: &str, found: Registration) -> Arc<Dag> {
        let Registration { body, timestamp_ns } = found;
        let is_newer = |kept: &&Single| now < kept.until && kept.timestamp_ns > timestamp_ns;
        if let Some(newer) = self.singles.get(name).filter(is_newer) {
            return newer.dag.clone();
        }
        let dag = Arc::new(Dag::single(name, Code::registered(name, timestamp_ns, body)));
        let single = Single { dag: dag.clone(), timestamp_ns, until: now + CODE_KEPT };
        self.singles.insert(name.to_owned(), single);
        dag
    }

    pub(crate) fn forget_old_code(&mut self, now: Duration) {
        self.singles.retain(|_, single| now < single.until);
    }
}

pub(crate) fn function_keys(name: &str) -> [String; 2] {
    PREFIXES.map(|prefix| [prefix, name].concat())
}

/// One element for each function whose [`function_keys`] were read.
pub(crate) fn registrations_in(response: TransactResponse) -> Vec<Option<Registration>> {
    let registration = |entry: &Entry| {
        let body = entry.value.clone().filter(|_| entry.lattice == 0)?;
        Some(Registration { body, timestamp_ns: entry.timestamp_ns })
    };
    let entries: Vec<_> = entries_of(response).collect();
    entries.chunks(PREFIXES.len()).map(|keys| keys.iter().find_map(registration)).collect()
}

fn unknown_function(name: &str) -> String {
    format!("the function {:?} is not registered", abbreviated(name))
}

impl Scheduler {
    pub(crate) fn register(&mut self, request: RequestId, function: Function) {
        if function.name.is_empty() || function.name == INDEX {
            let why = format!("a function cannot have the name {:?}", function.name);
            return self.refuse(request, CloudburstError::Execution, why);
        }
        let [key, _] = function_keys(&function.name);
        let written = vec![change(key, function.body.clone(), None)];
        self.submit_with_deadline(Errand::put(written, Purpose::StoreFunction(request, function)));
    }

    /// Lists a function once it is stored, so that each listed function can be loaded.
    pub(crate) fn index_function(
        &mut self,
        request: RequestId,
        function: Function,
        stored: Result<TransactResponse, Failure>,
    ) {
        let Ok(response) = &stored else { return self.end_registration(request, stored) };
        let found = Registration { body: function.body, timestamp_ns: response.timestamp_ns };
        self.registry.keep(self.now, &function.name, found);
        let [member, _] = function_keys(&function.name);
        let [key, _] = function_keys(INDEX);
        let merge = Merge { key, members: vec![member.into()], ..Merge::default() };
        let purpose = Purpose::IndexFunction(request);
        self.submit_with_deadline(Errand::step(step::Step::Merge(merge), purpose));
    }

    pub(crate) fn end_registration(
        &mut self,
        request: RequestId,
        stored: Result<TransactResponse, Failure>,
    ) {
        match stored {
            Ok(_) => self.acknowledge(request, String::new()),
            Err(failure) => {
                let why = format!(
                    "the function may not be registered, so try again: {:?}",
                    failure.detail
                );
                self.refuse(request, CloudburstError::Execution, why);
            }
        }
    }

    /// Takes the read of a function's [`function_keys`].
    pub(crate) fn keep_function(
        &mut self,
        name: &str,
        read: Result<TransactResponse, Failure>,
    ) -> Result<Arc<Dag>, String> {
        let found = registrations_in(read.map_err(|failure| failure.detail)?).pop().flatten();
        let found = found.ok_or_else(|| unknown_function(name))?;
        Ok(self.registry.keep(self.now, name, found))
    }

    pub(crate) fn list_functions(&mut self, request: RequestId, prefix: String) {
        let purpose = Purpose::ListFunctions(request, prefix);
        self.errands.submit(Errand::get(function_keys(INDEX).into(), purpose));
    }

    pub(crate) fn end_listing(
        &mut self,
        request: RequestId,
        prefix: &str,
        read: Result<TransactResponse, Failure>,
    ) {
        let keys: Vec<_> = read.into_iter().flat_map(entries_of).flat_map(members_of).collect();
        let names = keys.iter().filter_map(|key| {
            let key = str::from_utf8(key).ok()?;
            PREFIXES.iter().find_map(|folder| key.strip_prefix(folder))
        });
        let names: BTreeSet<_> = names.filter(|name| name.starts_with(prefix)).collect();
        let names = names.into_iter().map(str::to_owned).collect();
        self.reply(request, Reply::Names(Names { names }));
    }

    pub(crate) fn register_dag(&mut self, request: RequestId, dag: aft_calls::Dag) {
        let faulty = |why: &str| format!("the DAG {:?} cannot run: {why}", abbreviated(&dag.name));
        if let Err(why) = Dag::new(&dag) {
            return self.refuse(request, CloudburstError::Execution, faulty(&why));
        }
        if dag.functions.iter().any(|function| function.needs_gpu) && self.cluster.lacks_gpu() {
            return self.refuse(request, CloudburstError::NoResources, faulty(NO_GPU));
        }
        let keys =
            dag.functions.iter().flat_map(|function| function_keys(&function.name)).collect();
        self.submit_with_deadline(Errand::get(keys, Purpose::LoadDag(request, Box::new(dag))));
    }

    /// A DAG keeps the code that its functions have now, so that no call mixes two registrations.
    pub(crate) fn store_dag(
        &mut self,
        request: RequestId,
        dag: aft_calls::Dag,
        read: Result<TransactResponse, Failure>,
    ) {
        let change = release_of(dag, read).and_then(|message| {
            let kept = self.directory.keep(id_of(&message), &message);
            let release = kept.map_err(|why| (CloudburstError::Execution, why))?;
            let encoded = Some(message.encode_to_vec().into());
            Ok(Change { request, edit: Edit::Register(release), encoded })
        });
        match change {
            Ok(change) => self.queue_change(change),
            Err((error, why)) => self.refuse(request, error, why),
        }
    }
}

fn release_of(
    dag: aft_calls::Dag,
    read: Result<TransactResponse, Failure>,
) -> Result<aft_calls::Release, (CloudburstError, String)> {
    let unreadable = |failure: Failure| {
        (CloudburstError::Execution, format!("the functions cannot be read: {:?}", failure.detail))
    };
    let mut deployed = DeployedDag::default();
    for (function, found) in dag.functions.iter().zip(registrations_in(read.map_err(unreadable)?)) {
        let found = found
            .ok_or_else(|| (CloudburstError::FunctionNotFound, unknown_function(&function.name)))?;
        deployed.functions.push(found.body);
        deployed.registrations.push(found.timestamp_ns);
    }
    if deployed.encoded_len() > RELEASE_BYTES_MAX {
        let why = format!(
            "the functions of a DAG may have {RELEASE_BYTES_MAX} bytes together; pass large data by reference"
        );
        return Err((CloudburstError::Execution, why));
    }
    let shape = dag.encode_to_vec();
    let parts: Vec<&[u8]> = deployed.functions.iter().map(Bytes::as_ref).chain([&*shape]).collect();
    Ok(aft_calls::Release {
        application: dag.name.clone(),
        digest: digest_of(&parts),
        dags: vec![DeployedDag { dag: Some(dag), ..deployed }],
        ..aft_calls::Release::default()
    })
}
