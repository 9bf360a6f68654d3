//! Work on Anna without a sidecar: requests of Anna's client, and commits of the store in this process.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use serde::Serialize;
use tokio::runtime::Handle;

use aft_anna::client::{Acks, Client, ClientConfig, parse_routing};
use aft_storage::{CommitBatch, Storage, StorageError};
use aft_store_anna::{AnnaOptions, AnnaStore, Connection, KeyValue};
use aft_wire::lattice::Lattice;

use super::Bench;
use crate::batches::{Batches, Shape};
use crate::measure::{COMMIT, Stopwatch, Timings, Work};
use crate::{BenchError, cannot};

/// The set in which sidecars find the names of all nodes.
const NODES: &str = "aft~nodes";
/// Longer than the pauses that Anna makes after some millions of requests.
const OPERATION_MAX: Duration = Duration::from_secs(30);
/// Number of GETs that take longer than one look-up of an address.
const GETS_PER_LOOKUP: usize = 3;

/// The operations that are timed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Operation {
    FirstPut,
    FoundPut,
    ReadPut,
    KnownPut,
    Get,
    Commit,
    ExpectedCommit,
}

impl Operation {
    pub(super) const ALL: [Self; 7] = [
        Self::FirstPut,
        Self::FoundPut,
        Self::ReadPut,
        Self::KnownPut,
        Self::Get,
        Self::Commit,
        Self::ExpectedCommit,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::FirstPut => "PUT of a new key",
            Self::FoundPut => "PUT of a new key, address known",
            Self::ReadPut => "PUT of a new key, after a GET",
            Self::KnownPut => "PUT of a known key",
            Self::Get => "GET of a known key",
            Self::Commit => "commit, addresses not prefetched",
            Self::ExpectedCommit => "commit",
        }
    }
}

/// A client of Anna, and a store that uses this client.
pub(super) struct Direct {
    runtime: Handle,
    node: String,
    pub(super) client: Client,
    pub(super) store: AnnaStore,
}

impl Direct {
    /// Opens the store as `node`. The store sees only the logs of earlier incarnations of the same node.
    pub(super) fn open(bench: &Bench<'_>, node: &str) -> Result<Self, BenchError> {
        let routing = parse_routing(&bench.anna.routing);
        let client = Client::open_for_command(ClientConfig {
            ip: bench.anna.ip,
            routing: routing.map_err(cannot("read the routing tier's address"))?,
            operation_timeout: OPERATION_MAX,
            ..ClientConfig::default()
        });
        let client = client.map_err(cannot("open a client of Anna"))?;
        let connection = Connection::new(client.clone(), Acks::Any);
        let unlisted = Unlisted { connection, nodes: format!("{NODES}~{node}") };
        let options = AnnaOptions {
            node: node.to_owned(),
            host: bench.anna.ip.to_string(),
            incarnation: format!("{:016x}", fastrand::u64(..)),
            ..AnnaOptions::default()
        };
        let store = bench.runtime.block_on(AnnaStore::open(Arc::new(unlisted), options));
        let store = store.map_err(cannot("open the store"))?;
        Ok(Self { runtime: bench.runtime.clone(), node: node.to_owned(), client, store })
    }

    /// An operation as the work of one client. The preparation of the operation is not timed.
    pub(super) fn timed(&self, operation: Operation, shape: &Shape) -> Work<'_> {
        let (mut batches, value) = (Batches::new(shape.clone()), shape.value.clone());
        Box::new(move || match operation {
            Operation::Commit | Operation::ExpectedCommit => {
                let prefetches = operation == Operation::ExpectedCommit;
                self.runtime.block_on(self.timed_commit(batches.make()?, prefetches))
            }
            _ => self.runtime.block_on(self.timed_request(operation, &value)),
        })
    }

    /// Commits and publishes as a sidecar does.
    pub(super) fn commit(&self, batch: CommitBatch) -> Result<(), BenchError> {
        self.store.prefetch(&batch.commit.version.writer.transaction_id());
        self.runtime.block_on(self.timed_commit(batch, false)).map(drop)
    }

    /// Writes the key with this number.
    pub(super) fn write(&self, number: u64, value: &Bytes) -> Result<(), BenchError> {
        self.runtime.block_on(self.put(&self.key(number), value))
    }

    fn key(&self, number: u64) -> String {
        format!("{}-{number}", self.node)
    }

    async fn timed_request(&self, kind: Operation, value: &Bytes) -> Result<Timings, BenchError> {
        let is_known = matches!(kind, Operation::KnownPut | Operation::Get);
        let key = self.key(if is_known { 0 } else { fastrand::u64(1..) });
        match kind {
            Operation::FoundPut => {
                self.client.prefetch(&key);
                self.wait_for_lookups().await?;
            }
            Operation::ReadPut => self.get(&key).await?,
            _ if is_known => self.put(&key, value).await?,
            _ => {}
        }
        let watch = Stopwatch::start();
        match kind {
            Operation::Get => self.get(&key).await?,
            _ => self.put(&key, value).await?,
        }
        Ok(watch.stop(COMMIT))
    }

    async fn timed_commit(
        &self,
        batch: CommitBatch,
        prefetches: bool,
    ) -> Result<Timings, BenchError> {
        let version = &batch.commit.version;
        if prefetches {
            self.store.prefetch(&version.writer.transaction_id());
            self.wait_for_lookups().await?;
        }
        let watch = Stopwatch::start();
        self.store.commit(batch.clone()).await.map_err(cannot("commit"))?;
        let timings = watch.stop(COMMIT);
        self.store.publish_commit(&batch).await.map_err(cannot("publish a value"))?;
        Ok(timings)
    }

    /// Keeps the thread awake, because a thread that has slept is slower.
    async fn wait_for_lookups(&self) -> Result<(), BenchError> {
        for _ in 0..GETS_PER_LOOKUP {
            self.get(&self.key(0)).await?;
        }
        Ok(())
    }

    async fn get(&self, key: &str) -> Result<(), BenchError> {
        self.client.get(key).await.map(drop).map_err(cannot("read from Anna"))
    }

    async fn put(&self, key: &str, value: &Bytes) -> Result<(), BenchError> {
        let value = Lattice::Lww { timestamp: 1, value: value.clone() };
        self.client.put(key, value, Acks::Any).await.map_err(cannot("write to Anna"))
    }
}

/// A connection with a set of nodes of its own. Otherwise sidecars would follow the measured logs, and a start would read
/// the logs of the sidecars.
pub(super) struct Unlisted {
    connection: Connection,
    nodes: String,
}

impl Unlisted {
    fn name<'a>(&'a self, key: &'a str) -> &'a str {
        if key == NODES { &self.nodes } else { key }
    }
}

#[async_trait]
impl KeyValue for Unlisted {
    async fn get(&self, key: &str) -> Result<Option<Lattice>, StorageError> {
        self.connection.get(self.name(key)).await
    }

    async fn get_newest(&self, key: &str) -> Result<Option<Lattice>, StorageError> {
        self.connection.get_newest(self.name(key)).await
    }

    async fn put(&self, key: &str, value: Lattice) -> Result<(), StorageError> {
        self.connection.put(self.name(key), value).await
    }

    async fn put_everywhere(&self, key: &str, value: Lattice) -> Result<(), StorageError> {
        self.connection.put_everywhere(self.name(key), value).await
    }

    fn warm_up(&self, key: &str) {
        self.connection.warm_up(key);
    }
}
