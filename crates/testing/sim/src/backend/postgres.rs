//! The simulated PostgreSQL: the store's own model of its tables, under the real backend.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;

use aft_core::{Commit, Outcome, TransactionId};
use aft_storage::ready::ListName;
use aft_storage::{codec, remains};
use aft_store_postgres::call::{Call, Decision, Failure, NewCommit, NewValue, Reply, Server};
use aft_store_postgres::names::{self, StoredVersion};
use aft_store_postgres::{PostgresOptions, PostgresStore};
use aft_wire::TransactionRecord;

use super::wire::{Request, Wire, WireFault};
use super::{Incarnation, News, Opening, Restore, SimulatedStore};
use crate::fault_profile::StoreFault;
use crate::{Flaw, Options};
use servers::Servers;

mod servers;

/// Time limit for a statement, as it is configured.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The writer of the commits from SQL. No process has this number.
const SQL_WRITER: i64 = -1;

pub(super) struct Postgres {
    servers: Arc<Mutex<Servers>>,
    flaw: Option<Flaw>,
}

impl Postgres {
    pub(super) fn new(options: &Options, seed: u64) -> Self {
        Self { servers: Arc::new(Mutex::new(Servers::new(options.flaw, seed))), flaw: options.flaw }
    }
}

impl SimulatedStore for Postgres {
    fn name(&self) -> &'static str {
        "postgres"
    }

    fn open(&self, Incarnation { name, wire, runtime, .. }: Incarnation) -> Opening {
        let connection = Connection { wire, servers: self.servers.clone(), flaw: self.flaw };
        let instance = name.parse().unwrap_or_default();
        let options = PostgresOptions { timeout: TIMEOUT, instance };
        let store = PostgresStore::new(Arc::new(connection), runtime, &options);
        Box::pin(std::future::ready(Ok(Arc::new(store) as _)))
    }

    fn outcome(&self, id: &TransactionId) -> Option<Outcome> {
        let stored = self.servers.lock().durable().outcome(id)?;
        codec::decode_outcome(id, stored).ok()
    }

    fn further_faults(&self) -> &'static [StoreFault] {
        &[StoreFault::Hangs, StoreFault::Repeats]
    }

    fn values(&self, commit: &Commit) -> Vec<Option<Bytes>> {
        let servers = self.servers.lock();
        let versions =
            commit.keys.iter().map(|written| StoredVersion::of(&written.key, &commit.version));
        versions.map(|version| servers.durable().value(&version)).collect()
    }

    fn has_ready_lists(&self) -> bool {
        true
    }

    fn lose_entry(&self, _: &ListName, id: &str) -> bool {
        self.servers.lock().lose_entry(id)
    }

    fn commit_from_sql(&self, commit: &Commit, values: Vec<Bytes>) -> bool {
        let call = Call::Decide(Arc::new(decision_of_sql(commit, values)));
        let mut servers = self.servers.lock();
        let generation = servers.generation();
        servers.run(&call, generation, commit.version.timestamp.0) == Ok(Reply::Outcome(None))
    }

    fn snapshot(&self) -> Option<Restore> {
        let (servers, standby) =
            (self.servers.clone(), self.servers.lock().asynchronous_standby()?);
        Some(Box::new(move || servers.lock().promote(standby)))
    }

    fn take_news(&self) -> News {
        self.servers.lock().take_news()
    }

    fn end_faults(&self) {
        self.servers.lock().end_faults();
    }
}

/// The rows that `jobs.sql` writes for the messages of a transaction.
fn decision_of_sql(commit: &Commit, values: Vec<Bytes>) -> Decision {
    let TransactionRecord { write_set, fresh, .. } = codec::record_of(commit);
    let write_set = TransactionRecord { write_set, fresh, ..TransactionRecord::default() };
    let values = commit.keys.iter().zip(values).map(|(written, value)| NewValue {
        key: names::key(&written.key),
        long_key: None,
        value,
        expires: None,
    });
    let new = NewCommit {
        timestamp: commit.version.timestamp.0.cast_signed(),
        attempt: commit.version.writer.clone(),
        writer: SQL_WRITER,
        write_set: write_set.encode_to_vec().into(),
        values: values.collect(),
        guards: None,
        is_latest: false,
    };
    Decision {
        id: commit.version.writer.transaction_id(),
        record: codec::encode_commit(&remains::of_commit(commit)).into(),
        commit: Some(new),
    }
}

/// The connection of one incarnation of the backend.
struct Connection {
    wire: Wire,
    servers: Arc<Mutex<Servers>>,
    flaw: Option<Flaw>,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").finish_non_exhaustive()
    }
}

#[async_trait]
impl Server for Connection {
    async fn run(&self, mut call: Call, _: Duration) -> Result<Reply, Failure> {
        if self.flaw == Some(Flaw::Sequential)
            && let Call::Log { after, .. } = &mut call
        {
            after.open.clear();
        }
        let request = described(&call);
        let (servers, wire) = (self.servers.clone(), self.wire.clone());
        let generation = servers.lock().generation();
        let execute = move || servers.lock().run(&call, generation, wire.service_time_ns());
        match self.wire.call(request, execute).await {
            Ok(answer) => answer,
            Err(WireFault::Refused | WireFault::Throttled) => {
                Err(Failure::NotDone("simulated".to_owned()))
            }
            Err(WireFault::Unknown) => Err(Failure::Unknown("simulated".to_owned())),
        }
    }
}

fn described(call: &Call) -> Request {
    let read = |kind| Request::Read { kind, target: String::new() };
    let write = |kind| Request::Write { kind, target: String::new(), may_decide: Vec::new() };
    match call {
        Call::Decide(decision) => Request::Write {
            kind: "decide",
            target: decision.id.to_string(),
            may_decide: vec![decision.id.clone()],
        },
        Call::DecideGroup(group) => {
            let ids: Vec<_> = group.iter().map(|decision| decision.id.clone()).collect();
            Request::Write { kind: "decide group", target: listed(&ids), may_decide: ids }
        }
        Call::Outcomes(ids) => Request::Read { kind: "outcome", target: listed(ids) },
        Call::Versions(..) => read("versions"),
        Call::LatestVersions(_) | Call::ReadLatest(..) => read("latest versions"),
        Call::OlderVersions(_) => read("older versions"),
        Call::Survey(_) => read("survey"),
        Call::Keys { .. } | Call::Page(_) => read("keys"),
        Call::Log { .. } => read("log"),
        Call::CollectorState => read("collector"),
        Call::ReplaceCollectorState { .. } => write("collector"),
        Call::Superseded { .. } | Call::SupersededOf { .. } => read("superseded"),
        Call::Horizon => read("horizon"),
        Call::ReplaceHorizon { .. } => write("horizon"),
        Call::Identity => read("identity"),
        Call::ReplaceIdentity(_) => write("identity"),
        Call::Pick(_) => write("pick"),
        Call::Usage => read("usage"),
        Call::Status => read("status"),
        Call::Confirm => write("confirm"),
        Call::EnableGuards => write("enable guards"),
        Call::Collect(..) => write("collect"),
        Call::ForgetKeys { .. } | Call::ForgetKeysOf { .. } => write("forget keys"),
        Call::Forget { .. } => write("forget"),
        Call::ForgetMarks => write("forget marks"),
        Call::ForgetFloors { .. } => write("forget floors"),
    }
}

fn listed(ids: &[TransactionId]) -> String {
    ids.iter().map(TransactionId::as_str).collect::<Vec<_>>().join(" ")
}
