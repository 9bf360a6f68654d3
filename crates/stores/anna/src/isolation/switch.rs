//! Gives claims to a store that had none.
//!
//! No sidecar without claims may commit afterwards, and the claims on each key must begin with its newest version. A sidecar with claims
//! registers its log only when both hold. So such a log shows that the switch is complete, and an interrupted switch begins again.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Isolation, is_always_claimed, registers};
use crate::kv::KeyValue;
use crate::names::{self, LogName};
use crate::objects::{read_max, string_set};
use crate::{AnnaStore, log::read, together};
use aft_core::{Key, Version};
use aft_storage::StorageError;
use aft_storage::claims::KeyClaims;
use aft_storage::runtime::Runtime;

/// Ends the name of each incarnation that claims its keys.
pub(crate) const CLAIMING_SUFFIX: &str = "-c";
/// Shortest time without a renewed lease after which a sidecar counts as stopped. A sidecar renews its lease each second.
const QUIET_MIN: Duration = Duration::from_secs(5);
const LEASE_POLL_PAUSE: Duration = Duration::from_millis(500);
/// The ballot of the first claims on a key. Each commit has a higher one, so a slow second switch changes nothing.
const FIRST_BALLOT: u64 = 1;

/// The logs of a store that is not switched yet.
#[derive(Default)]
struct OldLogs {
    logs: Vec<LogName>,
    /// The counter in the lease of each node that has not shut down cleanly.
    leases: BTreeMap<String, u64>,
}

impl OldLogs {
    /// Returns `None` if the switch is complete.
    async fn find(kv: &dyn KeyValue) -> Result<Option<Self>, StorageError> {
        let mut found = Self::default();
        for node in string_set(kv.get_newest(names::NODES).await?)? {
            // A sidecar with claims registers before it renews the lease. In this order, that renewal is never taken for an old one.
            let lease = read_max(kv, &names::lease(&node)).await?;
            let (logs, about) = read::logs_of(kv, &node).await?;
            if logs.iter().any(|log| log.incarnation.ends_with(CLAIMING_SUFFIX)) {
                return Ok(None);
            }
            if logs.iter().any(|log| !about.ended.contains(&log.incarnation)) {
                found.leases.insert(node, lease);
            }
            found.logs.extend(logs);
        }
        Ok(Some(found))
    }

    /// Watches the leases for the time `quiet`. Returns and fails as [`Self::is_switched_since`] does.
    async fn watch(
        &self,
        kv: &dyn KeyValue,
        runtime: &dyn Runtime,
        quiet: Duration,
    ) -> Result<bool, StorageError> {
        let quiet_at = runtime.since_boot() + quiet;
        while !self.leases.is_empty() && runtime.since_boot() < quiet_at {
            runtime.sleep(LEASE_POLL_PAUSE).await;
            if self.is_switched_since(kv).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether another sidecar has completed the switch. Fails if a sidecar without claims has shown that it runs.
    async fn is_switched_since(&self, kv: &dyn KeyValue) -> Result<bool, StorageError> {
        let Some(now) = Self::find(kv).await? else { return Ok(true) };
        let started = now.logs.iter().find(|log| !self.logs.contains(log)).map(|log| &log.node);
        let renewed =
            now.leases.keys().find(|node| now.leases.get(*node) != self.leases.get(*node));
        match started.or(renewed) {
            None => Ok(false),
            Some(node) => Err(StorageError::Unsuitable(format!(
                "the sidecar {node} runs without --anna-isolation, and would ignore the isolation levels; stop all sidecars, \
                 and then start them with that option"
            ))),
        }
    }
}

/// Fails if a running sidecar would stop the switch. Changes nothing.
pub(crate) async fn check_switch(
    kv: &dyn KeyValue,
    runtime: &dyn Runtime,
) -> Result<(), StorageError> {
    match OldLogs::find(kv).await? {
        Some(old) => old.watch(kv, runtime, QUIET_MIN).await.map(drop),
        None => Ok(()),
    }
}

impl AnnaStore {
    /// Switches the isolation levels on, unless the store has them.
    pub(crate) async fn switch_on(&self, isolation: &Isolation) -> Result<(), StorageError> {
        let kv = &*self.kv;
        let Some(old) = OldLogs::find(kv).await? else { return Ok(()) };
        if old.watch(kv, &*isolation.runtime, self.options.write_delay_max.max(QUIET_MIN)).await? {
            return Ok(());
        }
        self.store_format().await?;
        let newest = self.newest_versions(&old.logs).await?;
        // A sidecar may have started before the format was raised. And after a complete switch, entries move between logs.
        if old.is_switched_since(kv).await? {
            return Ok(());
        }
        let mut writes = Vec::new();
        for (key, version) in &newest {
            writes.push(self.begin_claims(key, version));
        }
        together(writes).await?;
        tracing::info!(
            event = "anna.isolation_enabled",
            keys = newest.len(),
            "the store has isolation levels from now on"
        );
        Ok(())
    }

    /// Seals the logs, decides their open entries, and returns the newest version of each key that needs claims.
    async fn newest_versions(
        &self,
        logs: &[LogName],
    ) -> Result<BTreeMap<Key, Version>, StorageError> {
        let mut newest = BTreeMap::new();
        for log in logs {
            for (commit, ..) in self.scan_dead_log(log).await?.live {
                for key in commit.keys.iter().map(|written| &written.key) {
                    if is_always_claimed(key) && newest.get(key) < Some(&commit.version) {
                        newest.insert(key.clone(), commit.version.clone());
                    }
                }
            }
        }
        Ok(newest)
    }

    async fn begin_claims(&self, key: &Key, version: &Version) -> Result<(), StorageError> {
        let mut claims = KeyClaims::default();
        claims.note_committed(version);
        self.kv.put_everywhere(&names::claims(key), registers::object(&claims, FIRST_BALLOT)).await
    }
}
