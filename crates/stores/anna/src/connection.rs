//! Implements [`KeyValue`] with a client of a real Anna.

use async_trait::async_trait;

use super::kv::KeyValue;
use aft_anna::client::{Acks, Client, ClientError, is_deletion};
use aft_storage::{StorageError, StoreMetric};
use aft_wire::lattice::Lattice;

/// Number of tries of a read that repairs. A storage node that returns is busy.
const REPAIR_TRIES: usize = 3;

/// A client of Anna that serves as a store of objects.
pub struct Connection {
    client: Client,
    acks: Acks,
    /// Whether a read of the newest value waits until all replicas have that value.
    is_repairing: bool,
}

impl Connection {
    /// Creates a connection. `acks` says which replicas must acknowledge a write before it is complete.
    pub fn new(client: Client, acks: Acks) -> Self {
        Self { client, acks, is_repairing: false }
    }

    /// Creates a connection for [`read_all_names`](super::read_all_names). Each read needs the answers of all replicas.
    pub fn repairing(client: Client) -> Self {
        Self { client, acks: Acks::All, is_repairing: true }
    }

    async fn repair(&self, key: &str) -> Result<Option<Lattice>, StorageError> {
        let mut found = self.client.get_and_repair(key).await;
        for _ in 1..REPAIR_TRIES {
            if matches!(found, Err(ClientError::TimedOut { .. })) {
                found = self.client.get_and_repair(key).await;
            }
        }
        found.map_err(read_failed)
    }

    /// Which replicas must acknowledge the write of this value.
    fn acks(&self, value: &Lattice) -> Acks {
        match self.acks {
            // Anna's replicas forward values to each other, but not empty values. So every live replica must receive a
            // deletion from the client.
            Acks::Any if is_deletion(value) => Acks::Living,
            acks => acks,
        }
    }
}

#[async_trait]
impl KeyValue for Connection {
    async fn get(&self, key: &str) -> Result<Option<Lattice>, StorageError> {
        if self.is_repairing {
            return self.repair(key).await;
        }
        // Replicas forward values to each other with a delay, so another replica may have a value that the first one
        // lacks.
        self.client.get_until_found(key).await.map_err(read_failed)
    }

    async fn get_or_deletion(&self, key: &str) -> Result<Option<Lattice>, StorageError> {
        self.client.get_or_deletion(key).await.map_err(read_failed)
    }

    async fn get_newest(&self, key: &str) -> Result<Option<Lattice>, StorageError> {
        if self.is_repairing {
            return self.repair(key).await;
        }
        // This reads all replicas even if every acknowledged write is on all replicas. Another reader may already have
        // seen an unacknowledged write on a single replica.
        self.client.get_merged(key).await.map_err(read_failed)
    }

    async fn get_from_all(&self, key: &str) -> Result<Option<Lattice>, StorageError> {
        self.client.get_and_repair(key).await.map_err(read_failed)
    }

    async fn put(&self, key: &str, value: Lattice) -> Result<(), StorageError> {
        let acks = self.acks(&value);
        self.client.put(key, value, acks).await.map_err(write_failed)
    }

    async fn put_everywhere(&self, key: &str, value: Lattice) -> Result<(), StorageError> {
        let acks = if self.acks == Acks::Any { Acks::Living } else { self.acks };
        self.client.put(key, value, acks).await.map_err(write_failed)
    }

    fn put_detached(&self, key: &str, value: Lattice) {
        self.client.put_detached(key, &value);
    }

    fn is_read_only(&self) -> bool {
        self.acks == Acks::All && self.silent_threads() > 0
    }

    fn silent_threads(&self) -> u64 {
        self.client.counters().replicas_given_up
    }

    fn empty_routings(&self) -> u64 {
        self.client.counters().empty_routings
    }

    fn warm_up(&self, key: &str) {
        self.client.warm_up(key);
    }

    fn look_up(&self, key: &str) {
        self.client.prefetch(key);
    }

    fn take_updates(&self) {
        self.client.take_updates();
    }

    fn metrics(&self) -> Vec<StoreMetric> {
        let c = self.client.counters();
        let counters = [
            ("requests", "Number of requests to storage threads of Anna, no probes", c.requests),
            ("keys", "Number of keys in requests to Anna's storage threads", c.tuples),
            ("lookups", "Number of requests to Anna's routing threads", c.lookups),
            ("retries", "Number of repeated tries of operations on Anna", c.retries),
            ("timeouts", "Number of tries that Anna did not answer completely in time", c.timeouts),
            (
                "wrong_threads",
                "Number of answers of threads that do not keep the key",
                c.wrong_threads,
            ),
            ("late_answers", "Number of answers that no operation was waiting for", c.late),
            ("malformed_answers", "Number of messages of Anna that are not readable", c.malformed),
            (
                "connections_reset",
                "Number of connections replaced because no answer came",
                c.resets,
            ),
            ("probes", "Number of checks whether a silent storage thread answers again", c.probes),
            (
                "replica_repairs",
                "Number of values written again because a replica lacked them",
                c.repairs,
            ),
        ];
        let gauges = [
            (
                "replicas_given_up",
                "Number of silent storage threads that reads skip",
                c.replicas_given_up,
            ),
            (
                "replica_lag_percent",
                "Percentage of its last 100 reads in which the replica that is furthest behind lacked a value",
                c.lag_percent,
            ),
            ("addresses_cached", "Number of keys with known storage threads", c.addresses_cached),
            ("operations_open", "Number of operations on Anna that run now", c.operations_open),
        ];
        let counters = counters.map(|(name, help, n)| StoreMetric::counter(name, help, n));
        let gauges = gauges.map(|(name, help, n)| StoreMetric::gauge(name, help, n));
        counters.into_iter().chain(gauges).collect()
    }
}

fn read_failed(error: ClientError) -> StorageError {
    match error {
        ClientError::Damaged(damage) => StorageError::Damaged(damage.to_string()),
        ClientError::BadKey(why) => StorageError::Refused(why.to_string()),
        other => StorageError::Unconfirmed(other.to_string()),
    }
}

fn write_failed(error: ClientError) -> StorageError {
    match error {
        ClientError::TimedOut { sent: true, .. }
        | ClientError::Damaged(_)
        | ClientError::PartlyStored { .. }
        | ClientError::Closed => StorageError::Unconfirmed(error.to_string()),
        // The request never left this process, or the store replied that it did not accept the value.
        ClientError::TimedOut { sent: false, .. }
        | ClientError::NoServers(_)
        | ClientError::Overloaded => StorageError::Refused(error.to_string()),
        ClientError::NotStored { .. } | ClientError::BadKey(_) | ClientError::TooLarge { .. } => {
            StorageError::Unsuitable(error.to_string())
        }
    }
}
