//! The simulated Redis, under the real backend. The store's own Lua scripts run in it.
//!
//! [`Server`] is a model of one Redis server. A test compares it with a real server: `tests/stores/redis/model.rs`.

mod cluster;
mod connection;
mod cursor;
mod hashes;
mod keyspace;
mod restriction;
mod scripts;
mod server;
mod sorted_sets;
mod strings;

use std::sync::Arc;
use std::time::Duration;

use aft_core::{Commit, Outcome, TransactionId};
use aft_storage::ready::ListName;
use aft_storage::{StorageError, Usage};
use aft_store_redis::{Command, RedisOptions, RedisStore, Reply, StoredData};
use bytes::Bytes;
use fastrand::Rng;
use parking_lot::Mutex;

use super::{Incarnation, Live, News, Opening, Restore, SimulatedStore};
use crate::fault_profile::StoreFault;
use crate::{Flaw, Options, StoreKind};
use connection::Address;
use restriction::{Condition, Restriction};
pub use server::{Server, Settings};

const PREFIX: &str = "aft:";

/// The server of a run.
pub(super) struct Redis {
    service: Arc<Mutex<Service>>,
    stored: StoredData,
    is_cluster: bool,
    /// Whether the store in a cluster has isolation levels.
    has_claims: bool,
    whole_bytes_max: usize,
}

struct Service {
    server: Server,
    condition: Condition,
    /// Draws how commands of several connections interleave, and which restrictions requests meet.
    rng: Rng,
    /// The restrictions that requests have met since the last report.
    met: Vec<&'static str>,
    /// Has one more owner for each replica of the cluster that lags behind.
    lags: Arc<()>,
}

impl Service {
    /// Executes commands in order at this time, possibly under a further restriction.
    fn execute(
        &mut self,
        commands: &[Command],
        now_ns: u64,
        further: Option<Restriction>,
    ) -> Vec<Reply> {
        self.server.settings().wall_ns = now_ns;
        let healthy = self.server.settings().clone();
        let lasting = self.condition.at(now_ns, &mut self.rng);
        let mut replies = None;
        for restriction in lasting.into_iter().chain(further) {
            self.met.push(restriction.label());
            if restriction == Restriction::Scriptless {
                self.server.flush_scripts();
            }
            restriction.apply(self.server.settings());
            replies = replies.or_else(|| restriction.replies(commands));
        }
        let replies = replies.unwrap_or_else(|| {
            let is_lagging = Arc::strong_count(&self.lags) > 1;
            let execute = |command: &Command| match healthy.is_in_cluster {
                true if is_lagging && cluster::deletes(command) => cluster::busy(),
                true => cluster::execute(&mut self.server, command),
                false => self.server.execute(command.words()),
            };
            commands.iter().map(execute).collect()
        });
        *self.server.settings() = healthy;
        replies
    }
}

impl Redis {
    pub(super) fn new(options: &Options, seed: u64) -> Self {
        let mut server = Server::default();
        server.settings().hides_refusals = options.flaw == Some(Flaw::Unwritten);
        let is_cluster = options.store == StoreKind::RedisCluster;
        if is_cluster {
            cluster::found(&mut server, PREFIX);
        }
        let (condition, rng) = (Condition::default(), Rng::with_seed(seed));
        let service = Service { server, condition, rng, met: Vec::new(), lags: Arc::default() };
        Self {
            service: Arc::new(Mutex::new(service)),
            stored: StoredData::new(PREFIX, if is_cluster { cluster::PARTITIONS } else { 1 }),
            is_cluster,
            whole_bytes_max: super::whole_bytes_max(seed),
            has_claims: is_cluster && Rng::with_seed(seed).bool(),
        }
    }

    /// Reads a string, or a field of a hash.
    fn read(&self, words: [&str; 3]) -> Option<Bytes> {
        let words = words.iter().map(|word| word.as_bytes());
        let Reply::List(found) = self.service.lock().server.execute(words) else { return None };
        match found.into_iter().next() {
            Some(Reply::Bytes(found)) => Some(found),
            _ => None,
        }
    }
}

impl SimulatedStore for Redis {
    fn name(&self) -> &'static str {
        "redis"
    }

    fn open(&self, incarnation: Incarnation) -> Opening {
        let Incarnation { name, wire, runtime, is_ephemeral, .. } = incarnation;
        let options = RedisOptions {
            servers: Arc::new(Address { wire, service: self.service.clone() }),
            prefix: PREFIX.to_owned(),
            timeout: Duration::from_secs(3),
            wait: Some(0),
            wait_within: Duration::ZERO,
            replica_reads: false,
            original: false,
            isolation: Some(self.has_claims),
            accept_risk: false,
            refuses_volatile: false,
            check_interval: Duration::from_secs(1),
            instance: name.parse().unwrap_or_default(),
            runtime,
        };
        let whole_bytes_max = self.whole_bytes_max;
        Box::pin(async move {
            let store = match is_ephemeral {
                true => RedisStore::open_ephemeral(options, false).await,
                false => RedisStore::open(options).await,
            };
            let mut store = store.map_err(|why| StorageError::Refused(why.to_string()))?;
            store.omit_write_sets_above(whole_bytes_max);
            Ok(Arc::new(store) as _)
        })
    }

    fn outcome(&self, id: &TransactionId) -> Option<Outcome> {
        self.stored.outcome(id, |hash, field| self.read(["HMGET", hash, field]))
    }

    fn values(&self, commit: &Commit) -> Vec<Option<Bytes>> {
        self.stored.values(commit, |name| self.read(["MGET", name, name]))
    }

    fn further_faults(&self) -> &'static [StoreFault] {
        &[StoreFault::Hangs]
    }

    fn has_ready_lists(&self) -> bool {
        !self.is_cluster
    }

    fn lose_entry(&self, list: &ListName, id: &str) -> bool {
        let name = format!(":{}/{}", list.topic, list.group);
        self.service.lock().server.remove_members(&name, id);
        true
    }

    fn take_news(&self) -> News {
        let events = std::mem::take(&mut self.service.lock().met);
        News { events, ..News::default() }
    }

    fn end_faults(&self) {
        self.service.lock().condition.end();
    }

    /// The values of a commit are written before its outcome. If the commit fails, they stay until they are old enough to be
    /// deleted.
    fn is_clean(&self, usage: &Usage, live: &Live) -> bool {
        let versions = usage.versions - usage.uncommitted;
        live.is_all(&Usage { versions, uncommitted: 0, ..*usage })
    }

    /// A replica that lacks the last writes takes over.
    fn snapshot(&self) -> Option<Restore> {
        let (service, is_cluster) = (self.service.clone(), self.is_cluster);
        let keys = self.service.lock().server.backup();
        let lag = is_cluster.then(|| cluster::Lag::begin(&service));
        Some(Box::new(move || {
            let server = &mut service.lock().server;
            let keys = match &lag {
                Some(lag) => lag.after_failover(server.backup(), keys),
                None => keys,
            };
            server.restore(keys);
        }))
    }

    fn has_several_masters(&self) -> bool {
        self.is_cluster
    }
}
