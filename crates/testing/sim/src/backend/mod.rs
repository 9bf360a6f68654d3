//! Real backends over simulated services.
//!
//! A backend is the code of a store in this project, such as `aft_store_anna`. In a run, this code works as in the daemon,
//! but its service is simulated, and its time is virtual:
//!
//! ```text
//! node ── StoreRequest ──> backend ── one call ──> Wire ──> simulated service
//!                           (real)   <─ one answer ─      (a file in this folder)
//! ```
//!
//! # How to add a service
//!
//! One file does it. [`anna`] is the example.
//!
//! 1. The backend sees its service through a small trait, the *seam*: one call, one classified answer. The backend uses
//!    no client library above the seam, and has its time, pauses and tasks from `aft_storage::runtime::Runtime`.
//! 2. Write the service as a plain data structure behind an `Arc<Mutex<…>>`. Its functions take a request and return the
//!    answer at once. They must be deterministic: no clock, no random numbers without a seed, no order of a hash table.
//!    A service that has a clock reads [`Wire::service_time_ns`](wire::Wire::service_time_ns).
//! 3. Implement the seam for a connection that holds a [`Wire`](wire::Wire) and the service. Each method is one
//!    [`Wire::call`](wire::Wire::call). Turn each [`WireFault`](wire::WireFault) into the answer that the real client would give in this
//!    case.
//! 4. Implement [`SimulatedStore`], and add the store to [`StoreKind`] and [`service`].
//! 5. If a [`Flaw`](crate::Flaw) is to show that the judge finds faults of this store, let the service misbehave when
//!    `Options::flaw` has that flaw.
//!
//! The network's faults come from the run's fault profile (`fault_profile.rs`). All services have the faults that
//! [`StoreFault`] lists first. A service opts into further ones with [`SimulatedStore::further_faults`], into damaged data
//! with [`SimulatedStore::damage`], and into failovers with [`SimulatedStore::snapshot`].

mod anna;
mod driver;
mod embedded;
mod objects;
mod outage;
mod postgres;
mod process;
pub(crate) mod redis;
mod tasks;
mod wire;

use std::pin::Pin;
use std::sync::Arc;

use aft_core::{Commit, Key, Outcome, TransactionId};
use aft_storage::ready::ListName;
use aft_storage::runtime::Runtime;
use aft_storage::{Storage, StorageError, Usage};
use bytes::Bytes;
use fastrand::Rng;

use crate::fault_profile::StoreFault;
use crate::{Options, StoreKind};
pub(crate) use process::Process;
pub(crate) use wire::{Request, SentCall, ServiceClock, Wire, WireFault};

/// The simulated service of a run. `None`: the nodes use the store in memory, without a backend.
pub(crate) fn service(options: &Options, seed: u64) -> Option<Arc<dyn SimulatedStore>> {
    match options.store {
        StoreKind::Memory => None,
        StoreKind::Embedded => Some(Arc::new(embedded::Embedded::new(options, seed))),
        StoreKind::Anna | StoreKind::AnnaIsolation => {
            Some(Arc::new(anna::Anna::new(options, seed)))
        }
        StoreKind::Postgres => Some(Arc::new(postgres::Postgres::new(options, seed))),
        StoreKind::S3 | StoreKind::DynamoDb => Some(Arc::new(objects::Objects::new(options, seed))),
        StoreKind::Redis | StoreKind::RedisCluster => {
            Some(Arc::new(redis::Redis::new(options, seed)))
        }
    }
}

/// The future that opens a backend.
pub(crate) type Opening =
    Pin<Box<dyn Future<Output = Result<Arc<dyn Storage>, StorageError>> + Send>>;

/// Brings back the data that a service had at an earlier time.
pub(crate) type Restore = Box<dyn FnOnce()>;

/// Damage to the data of a service.
pub(crate) struct Damage {
    /// Name of this kind of damage in the counts of a report.
    pub(crate) event: &'static str,
    /// What was damaged, for traces.
    pub(crate) target: String,
    /// Whether the store can repair the damage. If `false`, some reads may fail until the end of the run.
    pub(crate) is_repairable: bool,
}

/// What a backend gets from the process that runs it.
#[derive(Clone)]
pub(crate) struct Incarnation {
    /// Address of the node.
    pub(crate) node: String,
    /// Name of this incarnation. No other incarnation of any node has this name.
    pub(crate) name: String,
    /// Whether the node is ephemeral. All such incarnations have one name.
    pub(crate) is_ephemeral: bool,
    /// The connection to the service.
    pub(crate) wire: Wire,
    /// The time, pauses and tasks of this incarnation.
    pub(crate) runtime: Arc<dyn Runtime>,
}

/// The size above which a run's store returns a write set as an excerpt. Real limits are far above the commits of a run.
fn whole_bytes_max(seed: u64) -> usize {
    [0, 12, usize::MAX][(seed % 3) as usize]
}

/// What happens in a service by itself.
#[derive(Default)]
pub(crate) struct News {
    /// Transaction ids whose outcome may have been decided.
    pub(crate) may_be_decided: Vec<TransactionId>,
    /// Events, by their names in the counts of a report.
    pub(crate) events: Vec<&'static str>,
    /// Whether the machine with the run's only node has stopped.
    pub(crate) stops_node: bool,
}

/// The live contents of a store at the end of a run: the latest version of each key.
pub(crate) struct Live {
    /// Number of keys that have a version.
    pub(crate) keys: usize,
    /// Number of commits that wrote these versions.
    pub(crate) commits: usize,
    /// Number of these commits that a client was told of.
    pub(crate) told: usize,
    /// Number of versions in commits whose outcome no client received.
    pub(crate) untold_versions: usize,
    /// Number of commits that a node began to store, and whose transaction id has no outcome.
    pub(crate) undecided: usize,
    /// Number of nodes in the run.
    pub(crate) nodes: usize,
}

impl Live {
    /// Whether a store holds exactly these commits and versions.
    pub(crate) fn is_all(&self, usage: &Usage) -> bool {
        let held = (usage.versions, usage.log_entries, usage.outcomes - usage.remains);
        let (keys, commits) = (self.keys as u64, self.commits as u64);
        held == (keys, commits, commits) && usage.uncommitted == 0
    }
}

/// A simulated service with its real backend. All nodes of a run share the service.
///
/// [`outcome`](Self::outcome) and [`values`](Self::values) look at the stored data directly. They make no calls and change
/// nothing, because the judge uses them at the moment when a commit takes effect.
pub(crate) trait SimulatedStore: Send + Sync + 'static {
    /// Name of the service in the counts of a report, such as `anna: fails before`.
    fn name(&self) -> &'static str;

    /// Opens the backend of a new incarnation of a node. May make calls and sleep. If the error may pass, the process tries
    /// again for some time, with the same incarnation.
    fn open(&self, incarnation: Incarnation) -> Opening;

    /// The decided outcome of a transaction id.
    fn outcome(&self, id: &TransactionId) -> Option<Outcome>;

    /// The stored values of a commit, in the order of its write set. `None` stands for a value that is missing or was
    /// collected.
    fn values(&self, commit: &Commit) -> Vec<Option<Bytes>>;

    /// Whether several nodes can use the store, as `Storage::is_shared` says. If `false`, the run has one node.
    fn is_shared(&self) -> bool {
        true
    }

    /// Whether other programs use the store, as `Profile::has_plain_keys` says. Such a store remembers deleted keys.
    fn has_plain_keys(&self) -> bool {
        false
    }

    /// Another program writes a value under a user's key, past the sidecar. Does nothing if the store has no plain keys.
    fn write_plain(&self, _key: &Key, _timestamp: u64, _value: Bytes) {}

    /// The value that a sidecar has published under a user's key, if the service still has that value.
    fn published(&self, _key: &Key) -> Option<Bytes> {
        None
    }

    /// Whether the store has ready lists for the queue.
    fn has_ready_lists(&self) -> bool {
        false
    }

    /// The ready list of a shared group loses the entry of a message. Returns `false` if the service keeps no lists.
    fn lose_entry(&self, _list: &ListName, _id: &str) -> bool {
        false
    }

    /// A transaction of SQL stores a commit at its timestamp, past all sidecars. Returns whether the service confirms that.
    fn commit_from_sql(&self, _commit: &Commit, _values: Vec<Bytes>) -> bool {
        false
    }

    /// Draws whether this run ends with a loss of data.
    fn ends_with_loss(&self) -> bool {
        false
    }

    /// Loses all that one storage node keeps, on all replicas.
    fn lose_data(&self) {}

    /// Damages some of the data that the backend must not rely on. Nodes must never take an older value for the newest one,
    /// and never report a commit as aborted that was acknowledged. `None`: nothing was damaged.
    fn damage(&self, _rng: &mut Rng) -> Option<Damage> {
        None
    }

    /// Prepares a failover to a server that lacks the latest confirmed writes. `None`: the service never loses a confirmed
    /// write.
    fn snapshot(&self) -> Option<Restore> {
        None
    }

    /// Whether a failover concerns only one of several masters, so that later commits stay while earlier ones are lost.
    fn has_several_masters(&self) -> bool {
        false
    }

    /// What has happened in the service since the last call of this function, other than by a backend's call.
    fn take_news(&self) -> News {
        News::default()
    }

    /// Whether the disk is full now. A store may then fail to open.
    fn is_full(&self) -> bool {
        false
    }

    /// Ends all faults that the service draws itself, because the run comes to its end.
    fn end_faults(&self) {}

    /// The faults of this service beside those that every service has.
    fn further_faults(&self) -> &'static [StoreFault] {
        &[]
    }

    /// Whether the log lists every commit within seconds, even if no client was told of the commit. If `true`, the
    /// judge expects every node to show all commits at the end of a run, and not only those that clients were told of.
    fn lists_all_commits(&self) -> bool {
        true
    }

    /// Whether the other nodes collect the garbage of a node that has died for ever as quickly as their own.
    fn collects_after_the_dead(&self) -> bool {
        true
    }

    /// Whether the store holds no more than it may hold after several complete sweeps, when all requests have ended.
    fn is_clean(&self, usage: &Usage, live: &Live) -> bool {
        live.is_all(usage)
    }
}
