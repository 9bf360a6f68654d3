//! The registration of this incarnation's log, which leads other nodes to the log.
//!
//! Anna's servers can lose their data. So the node registers its log again at intervals, and at once if the store has lost
//! the node's lease.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use prost::Message;
use tokio::sync::Mutex;

use crate::log::lease::Lease;
use crate::log::own_log::Incarnation;
use crate::log::{FlushPoint, Log, READ_AHEAD};
use crate::names::{self, LogName};
use crate::objects::write_max;
use crate::{AnnaStore, format, log::read, log::retire, together};
use aft_storage::StorageError;
use aft_wire::NodeLogs;
use aft_wire::lattice::Lattice;

/// Number of maintenance runs after which the node registers its log again. Maintenance runs about once per second.
pub(crate) const REGISTERED_AGAIN_EACH: u64 = 10;

/// What this incarnation knows of its registration.
#[derive(Default)]
pub(crate) struct Registration {
    lease: Lease,
    /// Whether the store has confirmed the registration of this log.
    is_confirmed: AtomicBool,
    /// Whether the store has lost the registration of this log.
    is_lost: AtomicBool,
    /// Whether another sidecar with the same name has taken over this log, because it believed this sidecar dead. No
    /// reader finds new entries of the log any more.
    is_taken_over: AtomicBool,
    maintenance_runs: AtomicU64,
    /// Number of the current log bucket at the last maintenance run that succeeded. The store had lost no data by then.
    bucket_at_last_maintenance: AtomicU64,
    /// Held while a task updates the `NodeLogs` object of this node.
    reporting: Mutex<()>,
}

impl AnnaStore {
    /// Why this incarnation must not commit, if another one has taken over its log or has switched the claims on.
    pub(crate) fn exclusion(&self) -> Option<String> {
        if self.ignores_claims.load(Ordering::Relaxed) {
            return Some(format::NEEDS_CLAIMS.to_owned());
        }
        self.registration.is_taken_over.load(Ordering::Relaxed).then(|| {
            format!(
                "another sidecar uses the name {} on this store and has taken over the log of this \
                 sidecar; stop one of the two sidecars and restart the other one",
                self.options.node
            )
        })
    }

    /// Registers this incarnation's log, so that other nodes find the log. Also stores the number of the format.
    ///
    /// The registration uses sets, so that a late write of a predecessor cannot undo it. Every live replica must
    /// acknowledge the registration: otherwise the death of a single replica could make all later commits unreachable.
    pub(crate) async fn register(&self) -> Result<(), StorageError> {
        let own = self.incarnation();
        if !self.is_registered() {
            // First, so that no older sidecar starts on data that it cannot read.
            self.store_format().await?;
            self.prepare_registration(&own).await?;
        }
        self.announce(&own.log).await?;
        self.registration.is_confirmed.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Does what must precede the first registration of a log.
    pub(crate) async fn prepare_registration(&self, own: &Incarnation) -> Result<(), StorageError> {
        self.serve_names_of_log(own).await?;
        retire::permit(&*self.kv, &own.log.name).await
    }

    /// Writes the objects that lead to a log.
    pub(crate) async fn announce(&self, log: &Log) -> Result<(), StorageError> {
        log.chain.store_rings(&*self.kv).await?;
        let LogName { node, incarnation } = &log.name;
        let own = Lattice::Set(vec![incarnation.clone().into()]);
        self.kv.put_everywhere(&names::incarnations(node), own).await?;
        self.kv.put_everywhere(names::NODES, Lattice::Set(vec![node.clone().into()])).await?;
        // A switch raises the format, and then looks for new logs. In this order, one of the two sees the other.
        self.keep_format().await?;
        self.kv.record_replicas().await
    }

    /// Whether the store has confirmed the registration of this incarnation's log.
    pub(crate) fn is_registered(&self) -> bool {
        self.registration.is_confirmed.load(Ordering::Relaxed)
    }

    /// Registers this incarnation's log unless the store has confirmed the registration before.
    pub(crate) async fn ensure_registered(&self) -> Result<(), StorageError> {
        match self.is_registered() {
            true => Ok(()),
            false => self.register().await,
        }
    }

    /// Returns when the entry with this flush point is durable and the log is registered.
    pub(crate) async fn flush_log(
        &self,
        log: &Log,
        flush_point: FlushPoint,
    ) -> Result<(), StorageError> {
        self.ensure_registered().await?;
        log.flush(&*self.kv, flush_point).await
    }

    /// Renews the lease, and registers the log again if the store may have lost data.
    pub(crate) async fn keep_registered(&self) -> Result<(), StorageError> {
        let registration = &self.registration;
        let log = self.log();
        let current = log.current();
        let before = registration.maintenance_runs.fetch_add(1, Ordering::Relaxed);
        let is_thorough = before.is_multiple_of(REGISTERED_AGAIN_EACH);
        let renewed = registration.lease.renew(&*self.kv, &self.name).await;
        if is_thorough || registration.lease.is_undisputed(&self.name).is_err() {
            let (_, logs) = read::node_logs(&*self.kv, &self.name.node).await?;
            let is_gone = logs.gone.contains(&log.name.incarnation);
            registration.is_taken_over.fetch_or(is_gone, Ordering::Relaxed);
        }
        if !renewed? {
            self.losses.note_loss("the lease of this sidecar is gone");
            self.suspect_unheard_commits();
            registration.is_lost.store(true, Ordering::Relaxed);
        }
        if registration.is_lost.load(Ordering::Relaxed) {
            self.register_again().await?;
            registration.is_lost.store(false, Ordering::Relaxed);
        }
        self.ensure_registered().await?;
        if is_thorough {
            // A server that restarts empty may have lost these objects but not the lease.
            self.register().await?;
            let first = log.first();
            if first > 0 {
                write_max(&*self.kv, &log.name.first(), first).await?;
            }
            if self.exclusion().is_none() {
                self.watch_for_retirement().await?;
            }
        }
        registration.bucket_at_last_maintenance.store(current, Ordering::Relaxed);
        Ok(())
    }

    /// Checks that no other process uses the name of this node.
    pub(crate) async fn check_lease(&self) -> Result<(), StorageError> {
        self.keep_registered().await?;
        self.registration.lease.is_undisputed(&self.name)
    }

    /// Registers the log again after the store has lost data. Also records the first remaining bucket, so that readers
    /// find the commits that are written from now on.
    async fn register_again(&self) -> Result<(), StorageError> {
        self.register().await?;
        let Incarnation { log, tombstones } = self.incarnation();
        retire::permit(&*self.kv, &log.name).await?;
        tombstones.mend(&*self.kv).await?;
        let own = log.name.incarnation.clone();
        let first = self.first_kept(&log).await?;
        self.update_node_logs(|logs| {
            logs.firsts.insert(own, first);
        })
        .await
    }

    /// Returns the first bucket of this log that was written after the store lost its data.
    ///
    /// Readers take [`READ_AHEAD`] missing buckets for the end of a log, and the store may have lost more buckets than
    /// that. So this function searches from the end of the log backwards.
    async fn first_kept(&self, log: &Log) -> Result<u64, StorageError> {
        let mut first = log.current();
        // Write the pending entries first, so that the search does not take their buckets for lost.
        log.flush_all(&*self.kv).await?;
        let least = self.registration.bucket_at_last_maintenance.load(Ordering::Relaxed);
        let chain = log.chain.view();
        loop {
            let mut before = first.saturating_sub(READ_AHEAD).max(least)..first;
            let reads = before.clone().map(|number| read::bucket(&*self.kv, &chain, number));
            let mut found = together(reads).await?.into_iter();
            match before.find(|_| found.next().flatten().is_some()) {
                Some(number) => first = number,
                None => return Ok(first),
            }
        }
    }

    /// Updates the `NodeLogs` object of this node. If the update is lost, later incarnations have more logs to read.
    pub(crate) async fn update_node_logs(
        &self,
        change: impl FnOnce(&mut NodeLogs),
    ) -> Result<(), StorageError> {
        let _turn = self.registration.reporting.lock().await;
        let node = &self.name.node;
        let (timestamp, mut logs) = read::node_logs(&*self.kv, node).await?;
        change(&mut logs);
        let object = Lattice::Lww { timestamp: timestamp + 1, value: logs.encode_to_vec().into() };
        self.kv.put(&names::node_logs(node), object).await
    }
}
