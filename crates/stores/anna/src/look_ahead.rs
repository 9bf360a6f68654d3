//! Makes Anna serve the names of later commits ahead of their use.
//!
//! The first request for a name takes two more trips, and gets no answer while the node with the name's replication factor is
//! dead. So a commit to old keys must meet no new name: not for its bucket, its watermark or its tombstone. Nor must
//! a reader of the log.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures_util::future::{join, join3};
use parking_lot::Mutex;

use super::names::LogName;
use crate::log::own_log::Incarnation;
use crate::{AnnaStore, garbage::tombstones, names, together};
use aft_storage::StorageError;

/// The watermarks of the next period are looked up this long before that period begins.
const NEXT_PERIOD_NS: u64 = 24 * 3_600 * 1_000_000_000;
/// Most names of each other log that one maintenance run looks up.
const OTHERS_NAMES_PER_RUN: u64 = 256;
const UNSERVED_LOG: &str = "Anna does not answer for the names of a new commit log; if one of its storage nodes is dead, start that \
                            node again, or another one at its address";
const UNREGISTERED_LOG: &str = "commits wait until Anna confirms the registration of this sidecar's commit log; if one of its storage \
                                nodes is dead, start that node again, or another one at its address";

/// How far this incarnation has looked ahead.
#[derive(Default)]
pub(super) struct LookAhead {
    /// The latest period whose watermarks were looked up.
    period: AtomicU64,
    /// Whether Anna has left the last look-ahead unanswered.
    is_stalled: AtomicBool,
    /// Whether the registration of the log waits for names that Anna has left unanswered.
    delays_registration: AtomicBool,
    /// For each other log, the index up to which the names of its buckets were looked up.
    others: Mutex<BTreeMap<LogName, u64>>,
}

/// The names beside the buckets that scans and searches read.
fn names_around(log: &LogName) -> [String; 4] {
    [log.first(), log.seal(), log.first_tombstones(), log.tombstones().rings()]
}

impl AnnaStore {
    /// Looks up the names of the first commits. A failure only costs these commits time.
    pub(super) async fn prepare_first_commits(&self) {
        let period = names::period(self.options.started_ns);
        self.look_ahead.period.store(period, Ordering::Relaxed);
        let wanted: Vec<_> = names::watermarks(period).collect();
        let reads = together(wanted.iter().map(|name| self.kv.get_newest(name)));
        let _ = join(reads, self.log().chain.store_new_rings(&*self.kv)).await;
        if let Some(isolation) = &self.isolation {
            let _ = isolation.prepare(&*self.kv).await;
        }
    }

    /// Reads each name that a reader of this log needs. A registered log with one unanswered name would stop the scans of all nodes.
    pub(super) async fn serve_names_of_log(&self, own: &Incarnation) -> Result<(), StorageError> {
        let kv = &*self.kv;
        let around = names_around(&own.log.name);
        let (around, tombstones, log) = join3(
            together(around.iter().map(|name| kv.get_newest(name))),
            own.tombstones.chain.serve_first_ring(kv),
            own.log.chain.serve_first_ring(kv),
        )
        .await;
        let served = around.and(tombstones).and(log);
        self.look_ahead.delays_registration.store(served.is_err(), Ordering::Relaxed);
        served
    }

    /// Why this incarnation cannot commit, if its log is not registered yet. A process that only reads registers none.
    pub(super) fn unregistered_log(&self) -> Option<String> {
        let lacks_names = self.look_ahead.delays_registration.load(Ordering::Relaxed);
        let why = if lacks_names { UNSERVED_LOG } else { UNREGISTERED_LOG };
        (self.duties.is_some() && !self.is_registered()).then(|| why.to_owned())
    }

    /// Looks up the addresses of the names that other logs will take. Beside a dead node, the client has no room for such look-ups.
    pub(super) fn look_ahead_for_others(&self) {
        let mut chains = self.proposer.catalog.chains();
        let own = self.log();
        chains.retain(|chain| chain.name.log != own.name);
        let others = &mut *self.look_ahead.others.lock();
        others.retain(|log, _| chains.iter().any(|chain| chain.name.log == *log));
        let mut wanted = Vec::new();
        for chain in &chains {
            let log = &chain.name.log;
            if !others.contains_key(log) {
                wanted.extend(names_around(log));
                wanted.extend(
                    (0..tombstones::FIRST_RING).map(|index| log.tombstones().bucket(index)),
                );
            }
            let next = others.entry(log.clone()).or_default();
            let ring = chain.indexes_of_last_ring();
            let start = ring.start.max(*next);
            *next = ring.end.min(start.saturating_add(OTHERS_NAMES_PER_RUN));
            wanted.extend((start..*next).map(|index| chain.name.bucket(index)));
        }
        wanted.iter().for_each(|name| self.kv.look_up(name));
    }

    /// Looks up the watermarks of a period that begins soon.
    pub(super) fn prepare_watermarks(&self, wall_ns: u64) {
        let period = names::period(wall_ns.saturating_add(NEXT_PERIOD_NS));
        if self.look_ahead.period.swap(period, Ordering::Relaxed) != period {
            names::watermarks(period).for_each(|name| self.kv.warm_up(&name));
        }
    }

    /// Looks ahead after a commit, because a busy log fills its ring between two maintenance runs.
    pub(super) async fn look_ahead_unless_stalled(&self) {
        if !self.look_ahead.is_stalled.load(Ordering::Relaxed) {
            self.look_ahead().await;
        }
    }

    /// Looks up the names of the rings of the log and of the tombstones, and begins larger rings if they are due.
    pub(super) async fn look_ahead(&self) {
        let kv = &*self.kv;
        let own = self.incarnation();
        let lacks_names = own.log.chain.lacks_names() || own.tombstones.chain.lacks_names();
        if !lacks_names || !self.is_registered() {
            return;
        }
        let Ok(_turn) = self.looking_ahead.try_lock() else { return };
        let (log, tombstones) =
            join(own.log.chain.look_ahead(kv), own.tombstones.chain.look_ahead(kv)).await;
        own.log.close_if_full();
        let failure = log.and(tombstones).err();
        let was_stalled = self.look_ahead.is_stalled.swap(failure.is_some(), Ordering::Relaxed);
        if let Some(why) = failure.filter(|_| !was_stalled) {
            tracing::warn!(
                event = "anna.names_unanswered",
                "Anna serves no new names for the commit log, so its parts grow and commits get slower: {why}"
            );
        }
    }
}
