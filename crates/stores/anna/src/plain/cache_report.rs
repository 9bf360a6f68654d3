//! The report of the keys that are cached on this machine. Cloudburst's scheduler sends a call to the machine that has the most of
//! its references, and Anna sends the updates of these keys to the machine.
//!
//! The node knows only the committed values in its cache. The report adds the large foreign values that were read lately, because
//! the executors that have read them keep them.

use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message;

use crate::names::RESERVED;
use crate::{AnnaStore, plain};
use aft_core::Key;
use aft_storage::StorageError;
use aft_wire::anna::StringSet;
use aft_wire::lattice::Lattice;

/// Maximum number of keys in a report.
const KEYS_MAX: usize = 50_000;
/// An executor keeps a reference from this size on.
pub(crate) const FOREIGN_BYTES_MIN: usize = 64 << 10;
/// Maximum number of foreign values in a report.
pub(crate) const FOREIGN_KEYS_MAX: usize = 4_096;
/// How long a foreign value stays in the report after its last read. Each call asks the sidecar about its references, even if the
/// executor has their values, so a value that is in use stays.
pub(crate) const FOREIGN_LISTED_FOR: Duration = Duration::from_secs(60);
/// A timestamp from this one on counts nanoseconds, as those of releases before 0.8.0 do.
const NANOSECONDS_FROM: u64 = 100_000_000_000_000_000;

/// What this incarnation has reported, and what it adds to the next report.
#[derive(Default)]
pub(crate) struct CacheReport {
    /// The keys of large foreign values, each with the time of the first report after its last read. `None` before that report.
    foreign: BTreeMap<Key, Option<u64>>,
    /// The keys of the last report, if Anna has confirmed it.
    confirmed: Option<Vec<Key>>,
    /// The timestamp of the last report that was sent.
    sent: Option<u64>,
}

impl CacheReport {
    /// Takes note that a foreign value of this size was read.
    pub(crate) fn note_foreign(&mut self, key: &Key, bytes: usize) {
        if bytes < FOREIGN_BYTES_MIN {
            self.foreign.remove(key);
            return;
        }
        if self.foreign.len() >= FOREIGN_KEYS_MAX && !self.foreign.contains_key(key) {
            self.drop_least_recently_read();
        }
        self.foreign.insert(key.clone(), None);
    }

    fn drop_least_recently_read(&mut self) {
        let oldest = self.foreign.iter().min_by_key(|(_, since_ns)| since_ns.unwrap_or(u64::MAX));
        if let Some(key) = oldest.map(|(key, _)| key.clone()) {
            self.foreign.remove(&key);
        }
    }

    /// The keys of a report at this time. Foreign values come first, so that many small commits cannot displace them.
    fn keys(&mut self, committed: Vec<Key>, wall_ns: u64) -> Vec<Key> {
        self.foreign.retain(|_, since_ns| {
            let unread_ns = wall_ns.saturating_sub(*since_ns.get_or_insert(wall_ns));
            Duration::from_nanos(unread_ns) < FOREIGN_LISTED_FOR
        });
        let committed = committed.into_iter().filter(|key| !self.foreign.contains_key(key));
        let keys = self.foreign.keys().cloned().chain(committed);
        keys.filter(plain::may_be_written).take(KEYS_MAX).collect()
    }
}

impl AnnaStore {
    /// Reports the node's cached keys and the foreign ones, unless Anna has the same report already.
    pub(crate) async fn report_cache(
        &self,
        committed: Vec<Key>,
        wall_ns: u64,
    ) -> Result<(), StorageError> {
        let keys = self.cache_report.lock().keys(committed, wall_ns);
        if self.cache_report.lock().confirmed.as_ref() == Some(&keys) {
            return Ok(());
        }
        let sent = self.cache_report.lock().sent;
        let last = match sent {
            Some(sent) => sent,
            None => self.timestamp_of_stored_report().await?,
        };
        self.write_cache_report(keys, timestamp_after(last, wall_ns)).await
    }

    /// Replaces the report by an empty one, so that Anna sends no more updates to this machine.
    pub(crate) async fn withdraw_cache_report(&self) -> Result<(), StorageError> {
        let Some(sent) = self.cache_report.lock().sent else { return Ok(()) };
        self.write_cache_report(Vec::new(), sent.saturating_add(1)).await
    }

    async fn timestamp_of_stored_report(&self) -> Result<u64, StorageError> {
        match self.kv.get(&name(&self.options.host)).await? {
            Some(Lattice::Lww { timestamp, .. }) => Ok(timestamp),
            _ => Ok(0),
        }
    }

    async fn write_cache_report(&self, keys: Vec<Key>, timestamp: u64) -> Result<(), StorageError> {
        self.kv.take_updates();
        {
            let mut report = self.cache_report.lock();
            report.sent = report.sent.max(Some(timestamp));
            // A write that fails may still replace the last report.
            report.confirmed = None;
        }
        self.kv.put(&name(&self.options.host), encode(&keys, timestamp)).await?;
        self.cache_report.lock().confirmed = Some(keys);
        Ok(())
    }
}

/// The name under which Cloudburst's scheduler looks up the keys that are cached on a machine.
pub(crate) fn name(host: &str) -> String {
    format!("{}|cache_ip|{host}", plain::ANNAS_OWN)
}

/// The timestamp of a report that replaces the one with the timestamp `last`.
///
/// Cloudburst's own cache writes ten times its milliseconds. With the same unit, it can replace our report when it runs on this
/// machine again; otherwise Anna would never send it an update.
fn timestamp_after(last: u64, wall_ns: u64) -> u64 {
    let now = if last < NANOSECONDS_FROM { wall_ns / 1_000_000 * 10 } else { wall_ns };
    now.max(last.saturating_add(1))
}

fn encode(keys: &[Key], timestamp: u64) -> Lattice {
    let mut set = StringSet { keys: keys.iter().map(|key| key.as_str().to_owned()).collect() };
    if set.keys.is_empty() {
        // Anna would take an empty report for none, and keep the last one. Nothing writes this name.
        set.keys.push(RESERVED.to_owned());
    }
    Lattice::Lww { timestamp, value: set.encode_to_vec().into() }
}
