//! The simulated Anna: the real backend with the real client, over several servers that replicate keys.
//!
//! ```text
//! AnnaStore ── Connection ── Client ── core ── messages ──> servers <── gossip ──> servers
//!                                      (client.rs)          (cluster.rs)
//! ```
//!
//! Everything is the daemon's code except the network, the clock and what happens to the servers (`outages.rs`).

mod client;
mod cluster;
mod durable;
mod outages;
mod stale_leases;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use fastrand::Rng;
use parking_lot::Mutex;

use aft_core::{Commit, Key, Outcome, TransactionId};
use aft_storage::{StorageError, Usage};
use aft_store_anna::{
    AnnaOptions, AnnaStore, Connection, Durability, DurabilityChoice, KeyValue, Publication,
    PublishedForm, RESERVED, published_value, stored_outcome, stored_values,
};
use aft_wire::lattice::Lattice;

use self::cluster::Cluster;
use self::stale_leases::{LeaseView, StaleLeases};
use super::{Incarnation, Live, News, Opening, SimulatedStore};
use crate::{Flaw, Options, StoreKind};

/// Time within which the writes of a dead process land, as the backend is configured. Some writes land later.
const LANDS_WITHIN: Duration = Duration::from_secs(6);
/// Entries in one part of a log. The number is small, so that parts are created and deleted often.
const BUCKET_ENTRIES: usize = 4;

pub(super) struct Anna {
    cluster: Arc<Mutex<Cluster>>,
    collects: bool,
    has_isolation: bool,
    flaw: Option<Flaw>,
    /// The forms in which the next two incarnations publish values. A third of the runs mixes the forms.
    forms: Mutex<[PublishedForm; 2]>,
    stale_leases: StaleLeases,
}

impl Anna {
    pub(super) fn new(options: &Options, seed: u64) -> Self {
        let has_isolation = options.store == StoreKind::AnnaIsolation;
        let cluster = Arc::new(Mutex::new(Cluster::new(seed, has_isolation)));
        let forms = Mutex::new(match seed % 3 {
            0 => [PublishedForm::Bytes; 2],
            1 => [PublishedForm::KeyValuePair; 2],
            _ => [PublishedForm::Bytes, PublishedForm::KeyValuePair],
        });
        let stale_leases = StaleLeases::new(options, seed);
        Self {
            cluster,
            has_isolation,
            collects: options.garbage,
            flaw: options.flaw,
            forms,
            stale_leases,
        }
    }

    fn next_form(&self) -> PublishedForm {
        let mut forms = self.forms.lock();
        forms.reverse();
        self.cluster.lock().news.events.push(match forms[0] {
            PublishedForm::Bytes => "anna: a process publishes bytes",
            PublishedForm::KeyValuePair => "anna: a process publishes pairs",
        });
        forms[0]
    }
}

impl SimulatedStore for Anna {
    fn name(&self) -> &'static str {
        "anna"
    }

    fn open(&self, incarnation: Incarnation) -> Opening {
        let client = client::open(self.cluster.clone(), &incarnation);
        let Incarnation { node, name, runtime, .. } = incarnation;
        // The operator gives no option for a majority, because it is the default with isolation levels.
        let asked =
            Some(self.cluster.lock().durability()).filter(|one| *one != Durability::Majority);
        let connection = Connection::new(client, DurabilityChoice::for_writer(asked));
        let leases = self.stale_leases.view_of(&node);
        let options = AnnaOptions {
            node: node.clone(),
            host: node,
            incarnation: name,
            publication: Publication { form: self.next_form(), ..Publication::default() },
            write_delay_max: LANDS_WITHIN,
            collects: self.collects,
            bucket_entries: BUCKET_ENTRIES,
            started_ns: crate::world::EPOCH_NS,
            isolation: self.has_isolation.then_some(runtime),
            ..AnnaOptions::default()
        };
        let rng = Mutex::new(Rng::with_seed(0));
        let kv = Flawed { connection, flaw: self.flaw, rng, leases };
        Box::pin(async move {
            let store = AnnaStore::open(Arc::new(kv), options).await?;
            Ok(Arc::new(store) as _)
        })
    }

    fn outcome(&self, id: &TransactionId) -> Option<Outcome> {
        let cluster = self.cluster.lock();
        stored_outcome(id, |name| cluster.durable.get(name))
    }

    fn values(&self, commit: &Commit) -> Vec<Option<Bytes>> {
        let cluster = self.cluster.lock();
        stored_values(commit, |name| cluster.durable.get(name))
    }

    fn has_plain_keys(&self) -> bool {
        true
    }

    fn write_plain(&self, key: &Key, timestamp: u64, value: Bytes) {
        let value = Lattice::Lww { timestamp, value };
        self.cluster.lock().write_everywhere(key.as_str(), &value);
    }

    fn published(&self, key: &Key) -> Option<Bytes> {
        let cluster = self.cluster.lock();
        let replicas = cluster.servers.iter().filter_map(|one| one.machine.stored(key.as_str()));
        published_value(key.as_str(), &replicas.reduce(Lattice::merge)?)
    }

    fn ends_with_loss(&self) -> bool {
        self.cluster.lock().ends_with_loss()
    }

    fn lose_data(&self) {
        self.cluster.lock().lose_data();
    }

    fn take_news(&self) -> News {
        std::mem::take(&mut self.cluster.lock().news)
    }

    fn end_faults(&self) {
        self.stale_leases.end();
        self.cluster.lock().end_faults();
    }

    /// A commit may be in no log if no client was told of it. Such a commit is found when a client asks for its outcome.
    fn lists_all_commits(&self) -> bool {
        false
    }

    /// Other nodes take over the logs of a dead node only after a long time.
    fn collects_after_the_dead(&self) -> bool {
        false
    }

    /// Each log may be half garbage and have some parts more. Some commits are in two logs.
    fn is_clean(&self, usage: &Usage, live: &Live) -> bool {
        let most = live.nodes * (2 * live.commits + 5 * BUCKET_ENTRIES);
        let logged = usize::try_from(usage.log_entries).unwrap_or_default();
        usage.superseded == 0 && (live.told..=most).contains(&logged)
    }
}

/// The connection of one incarnation of the backend. With a flaw, it does not do everything that it is asked for.
struct Flawed {
    connection: Connection,
    flaw: Option<Flaw>,
    /// Decides which writes are lost with [`Flaw::Forgetful`].
    rng: Mutex<Rng>,
    leases: LeaseView,
}

impl Flawed {
    fn hides(&self, key: &str) -> bool {
        match self.flaw {
            Some(Flaw::Trusting) => aft_store_anna::is_promise(key),
            Some(Flaw::MissesClaims) => aft_store_anna::is_claims(key),
            _ => false,
        }
    }

    /// The object that is written in place of `object`.
    fn written(&self, key: &str, object: Lattice) -> Lattice {
        if self.flaw == Some(Flaw::Unmarked)
            && let Lattice::Lww { timestamp, .. } = object
            && let Some(value) = published_value(key, &object)
        {
            return Lattice::Lww { timestamp, value };
        }
        if self.flaw == Some(Flaw::DeletesCopies) && aft_store_anna::is_initial_value(key) {
            return Lattice::Lww { timestamp: u64::MAX >> 1, value: Bytes::new() };
        }
        object
    }

    fn loses(&self, key: &str) -> bool {
        match self.flaw {
            Some(Flaw::Forgetful) => self.rng.lock().u32(0..20) == 0,
            Some(Flaw::Headless) => aft_store_anna::is_head(key),
            Some(Flaw::LosesCopies) => aft_store_anna::is_initial_value(key),
            _ => false,
        }
    }
}

#[async_trait]
impl KeyValue for Flawed {
    async fn get(&self, key: &str) -> Result<Option<Lattice>, StorageError> {
        if self.hides(key) { Ok(None) } else { self.connection.get(key).await }
    }

    async fn get_or_deletion(&self, key: &str) -> Result<Option<Lattice>, StorageError> {
        let found = self.connection.get_or_deletion(key).await?;
        let is_missed = |object: &Lattice| {
            self.flaw == Some(Flaw::MissesOverwritten) && published_value(key, object).is_some()
        };
        Ok(found.filter(|object| !is_missed(object)))
    }

    async fn get_newest(&self, key: &str) -> Result<Option<Lattice>, StorageError> {
        if let Some(lease) = self.leases.stale(key) {
            return Ok(Some(lease));
        }
        if self.flaw == Some(Flaw::TrustsWitnesses) && aft_store_anna::is_witness(key) {
            return Ok(Some(Lattice::Lww { timestamp: 2, value: "1".into() }));
        }
        // Only the search for lost data reads users' keys in this way. It would also find a lost latest version.
        let is_substitute = matches!(self.flaw, Some(Flaw::Headless | Flaw::IgnoresSurvivors))
            && !key.starts_with(RESERVED);
        if self.hides(key) || is_substitute {
            Ok(None)
        } else {
            self.connection.get_newest(key).await
        }
    }

    async fn get_from_all(&self, key: &str) -> Result<Option<Lattice>, StorageError> {
        if self.hides(key) { Ok(None) } else { self.connection.get_from_all(key).await }
    }

    async fn put(&self, key: &str, value: Lattice) -> Result<(), StorageError> {
        let value = self.written(key, value);
        if self.loses(key) { Ok(()) } else { self.connection.put(key, value).await }
    }

    async fn put_everywhere(&self, key: &str, value: Lattice) -> Result<(), StorageError> {
        let value = self.written(key, value);
        if self.loses(key) { Ok(()) } else { self.connection.put_everywhere(key, value).await }
    }

    async fn choose_durability(&self, has_levels: bool) -> Result<(), StorageError> {
        self.connection.choose_durability(has_levels).await
    }

    async fn record_replicas(&self) -> Result<(), StorageError> {
        self.connection.record_replicas().await
    }

    fn needs_write_back(&self) -> bool {
        self.connection.needs_write_back()
    }

    fn is_read_only(&self) -> bool {
        self.connection.is_read_only()
    }

    fn warm_up(&self, key: &str) {
        self.connection.warm_up(key);
    }
}
