//! Implements [`KeyValue`] with a client of a real Anna.

use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;

use super::durability::{Durability, DurabilityChoice};
use super::format::check_format;
use super::kv::KeyValue;
use super::names;
use super::objects::{read_max, write_max};
use aft_anna::TEST_SERVER_MARK;
use aft_anna::client::{Acks, Client, ClientError, REPLICAS_FOR_MAJORITY, is_deletion};
use aft_storage::{StorageError, StoreMetric};
use aft_wire::lattice::Lattice;

/// Number of tries of a read that repairs. A storage node that returns is busy.
const REPAIR_TRIES: usize = 3;
const ONE_REPLICA: &str = "Anna keeps only one replica of each key, so a restart of a storage node would lose acknowledged \
    commits. Nothing was changed. Run three storage nodes, and set \"memory: 3\" and \"minimum: 3\" under \"replication\" in \
    Anna's configuration. To use this Anna in spite of the risk, pass --anna-durability any";

/// A client of Anna that serves as a store of objects.
pub struct Connection {
    client: Client,
    choice: DurabilityChoice,
    has_levels: AtomicBool,
    /// Whether the log has said that the durability is too weak.
    has_warned: AtomicBool,
    /// Whether a read of the newest value waits until all replicas have that value.
    is_repairing: bool,
}

impl Connection {
    /// Creates a connection. `choice` says which replicas must acknowledge a write before it is complete.
    pub fn new(client: Client, choice: impl Into<DurabilityChoice>) -> Self {
        // Each process reads this name first, and too seldom for Anna to take it for a hot one.
        client.count_replicas_at(names::FORMAT);
        Self {
            client,
            choice: choice.into(),
            has_levels: AtomicBool::new(false),
            has_warned: AtomicBool::new(false),
            is_repairing: false,
        }
    }

    /// Creates a connection for [`read_all_names`](super::read_all_names). Each read needs the answers of all replicas.
    pub fn repairing(client: Client) -> Self {
        Self { is_repairing: true, ..Self::new(client, Acks::All) }
    }

    /// Refuses an Anna that keeps only one replica of each key. `aft anna-server` passes, because it is made for tests, and
    /// can keep its data on disk.
    ///
    /// # Errors
    /// [`StorageError::Unsuitable`] for such an Anna, and otherwise as for [`check_format`].
    pub async fn require_replicas(&self) -> Result<(), StorageError> {
        // Routing names the replicas for this read.
        check_format(self).await?;
        if self.client.counters().replicas_max > 1 {
            return Ok(());
        }
        match self.client.get(TEST_SERVER_MARK).await.map_err(read_failed)? {
            Some(_) => Ok(()),
            None => Err(StorageError::Unsuitable(ONE_REPLICA.into())),
        }
    }

    fn has_levels(&self) -> bool {
        self.has_levels.load(Ordering::Relaxed)
    }

    fn durability(&self) -> Durability {
        match self.choice.without_levels {
            _ if self.has_levels() => self.choice.with_levels,
            Some(asked) => asked,
            None if self.client.counters().replicas_max >= self.choice.majority_from => {
                Durability::Majority
            }
            None => Durability::Any,
        }
    }

    /// Any key counts, because Anna's policy may have taken replicas from the old ones, while the outcome of a new id has all.
    fn can_spare_a_replica(&self) -> bool {
        self.client.counters().replicas_max >= REPLICAS_FOR_MAJORITY as u64
    }

    /// Routing may name fewer replicas now than it named to earlier processes.
    async fn recorded_replicas(&self) -> Result<usize, StorageError> {
        let recorded = read_max(self, names::REPLICAS).await?;
        Ok(usize::try_from(recorded).unwrap_or(usize::MAX))
    }

    /// Whether one replica may have missed an acknowledged write, so that its value alone proves nothing.
    fn reads_several(&self) -> bool {
        self.durability() == Durability::Majority && self.can_spare_a_replica()
    }

    fn warn_if_weak(&self) {
        let replicas = self.client.counters().replicas_max;
        let is_weak = self.has_levels() && self.durability() == Durability::Living;
        if !is_weak || replicas < 2 || self.has_warned.swap(true, Ordering::Relaxed) {
            return;
        }
        tracing::warn!(
            event = "anna.durability_weak",
            "the store has isolation levels and {replicas} replicas, but --anna-durability is any or living: if replicas \
             pause in turn, a counter can go back, and a lock or an id can be granted twice. Use majority"
        );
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
        match self.durability().acks() {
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
        if self.reads_several() {
            return self.client.get_merged(key).await.map_err(read_failed);
        }
        // Replicas forward values to each other with a delay, so another replica may have a value that the first one
        // lacks.
        self.client.get_until_found(key).await.map_err(read_failed)
    }

    async fn get_or_deletion(&self, key: &str) -> Result<Option<Lattice>, StorageError> {
        if self.reads_several() {
            return self.client.get_merged_or_deletion(key).await.map_err(read_failed);
        }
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
        let acks = if self.durability() == Durability::All { Acks::All } else { Acks::Living };
        self.client.put(key, value, acks).await.map_err(write_failed)
    }

    fn put_detached(&self, key: &str, value: Lattice) {
        self.client.put_detached(key, &value);
    }

    async fn choose_durability(&self, has_levels: bool) -> Result<(), StorageError> {
        self.has_levels.store(has_levels, Ordering::Relaxed);
        let needs_both = self.durability() == Durability::Majority && !self.can_spare_a_replica();
        if !has_levels && self.choice.without_levels.is_none() && !needs_both {
            // The name may be new to Anna, and a store with two replicas must open for reads while one of them is dead.
            self.client.count_quorum_per_key(self.recorded_replicas().await.unwrap_or_default());
        } else if self.durability() == Durability::Majority {
            let recorded = self.recorded_replicas().await?;
            self.client.require_quorum(recorded);
            // Claims must be exact, but other keys had better stay writable after Anna's policy has taken replicas from them.
            if !has_levels {
                self.client.count_quorum_per_key(recorded);
            }
        }
        Ok(())
    }

    async fn record_replicas(&self) -> Result<(), StorageError> {
        self.warn_if_weak();
        let replicas = self.client.counters().replicas;
        if self.durability() == Durability::Majority && replicas > 1 {
            write_max(self, names::REPLICAS, replicas).await?;
        }
        Ok(())
    }

    fn needs_write_back(&self) -> bool {
        let has_quorum = match self.durability() {
            Durability::Any | Durability::Living => false,
            Durability::Majority => true,
            // Without isolation levels, `all` lets sidecars start and read beside a dead replica instead.
            Durability::All => self.has_levels(),
        };
        has_quorum && self.client.counters().replicas_max > 1
    }

    fn lacks_majority(&self) -> bool {
        self.client.counters().lacks_majority
    }

    fn is_read_only(&self) -> bool {
        self.lacks_majority() || self.durability() == Durability::All && self.silent_threads() > 0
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
            (
                "pause_nanoseconds",
                "Longest time in the last 30 to 60 seconds for which a storage thread of Anna owed a response and sent none",
                u64::try_from(c.pause.as_nanos()).unwrap_or(u64::MAX),
            ),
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
