//! Reads a release from the store, also in the form that 0.9.0 gave a version.

use aft_api::v1::{Failure, TransactResponse};
use aft_calls::DeployedDag;
use prost::Message;

use crate::errands::{Errand, Purpose, entries_of};
use crate::registry::{function_keys, registrations_in};
use crate::release::{dag_in_manifest, has_manifest, key_of, name_in_version};
use crate::scheduler::{RequestId, Scheduler};

const LOST: &str = "the store lacks its code; deploy or register it again";

/// Who needs a release.
#[derive(Clone, Copy)]
pub(crate) enum Reader {
    /// The release is current.
    Directory,
    Rollback(RequestId),
    StoredCalls,
}

pub(crate) struct Fetch {
    id: String,
    reader: Reader,
    /// Of a version of 0.9.0, once its manifest has been read.
    dag: Option<aft_calls::Dag>,
}

impl Scheduler {
    pub(crate) fn fetch_release(&mut self, id: String, reader: Reader) {
        self.fetch(vec![key_of(&id)], Fetch { id, reader, dag: None });
    }

    fn fetch(&mut self, keys: Vec<String>, fetch: Fetch) {
        // A stored call waits for the store for as long as it takes.
        let has_deadline = !matches!(fetch.reader, Reader::StoredCalls);
        let errand = Errand::get(keys, Purpose::FetchRelease(Box::new(fetch)));
        self.errands.submit(errand.until(has_deadline.then(|| self.now + self.config.deadline)));
    }

    pub(crate) fn continue_fetch(
        &mut self,
        mut fetch: Fetch,
        read: Result<TransactResponse, Failure>,
    ) {
        let response = match read {
            Ok(response) => response,
            Err(failure) => {
                let why = format!("its code cannot be read from the store: {}", failure.detail);
                return self.end_fetch(fetch, Err(why));
            }
        };
        let message = match fetch.dag.take() {
            Some(dag) => release_of_version(dag, response),
            None => {
                let stored = entries_of(response).next().and_then(|entry| entry.value);
                let manifest = stored.as_deref().filter(|_| has_manifest(&fetch.id));
                if let Some(dag) = manifest.and_then(dag_in_manifest) {
                    return self.fetch_functions(fetch, dag);
                }
                stored.and_then(|stored| aft_calls::Release::decode(stored).ok())
            }
        };
        self.end_fetch(fetch, message.ok_or_else(|| LOST.to_owned()));
    }

    fn fetch_functions(&mut self, fetch: Fetch, dag: aft_calls::Dag) {
        let names = dag.functions.iter().map(|function| name_in_version(&function.name, &fetch.id));
        let keys = names.flat_map(|name| function_keys(&name)).collect();
        self.fetch(keys, Fetch { dag: Some(dag), ..fetch });
    }

    fn end_fetch(&mut self, fetch: Fetch, message: Result<aft_calls::Release, String>) {
        let release = message.and_then(|message| self.directory.keep(fetch.id.clone(), &message));
        match fetch.reader {
            Reader::Directory => self.end_current_fetch(fetch.id, release),
            Reader::Rollback(request) => self.roll_back_to(request, release),
            Reader::StoredCalls => self.end_release_load(fetch.id, &release),
        }
    }
}

fn release_of_version(dag: aft_calls::Dag, read: TransactResponse) -> Option<aft_calls::Release> {
    let bodies = registrations_in(read).into_iter().map(|found| Some(found?.body));
    let functions = bodies.collect::<Option<_>>()?;
    Some(aft_calls::Release {
        application: dag.name.clone(),
        dags: vec![DeployedDag { dag: Some(dag), functions, ..DeployedDag::default() }],
        ..aft_calls::Release::default()
    })
}
