//! Makes Anna serve the names of later commits ahead of their use.
//!
//! The first request for a name takes two more trips, and gets no answer while the node with the name's replication factor is
//! dead. So a commit to old keys must meet no new name: not for its bucket, its watermark or its tombstone.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use futures_util::future::join;

use super::kv::KeyValue;
use super::log::READ_AHEAD;
use super::{AnnaStore, names, together};

/// The watermarks of the next period are looked up this long before that period begins.
const NEXT_PERIOD_NS: u64 = 24 * 3_600 * 1_000_000_000;

/// How far this incarnation has looked ahead.
#[derive(Default)]
pub(super) struct LookAhead {
    /// The latest period whose watermarks were looked up.
    period: AtomicU64,
    /// Whether Anna has left the last look-ahead unanswered.
    is_stalled: AtomicBool,
}

impl<K: KeyValue> AnnaStore<K> {
    /// Looks up the names of the first commits. A failure only costs these commits time.
    pub(super) async fn prepare_first_commits(&self) {
        let period = names::period(self.options.started_ns);
        self.look_ahead.period.store(period, Ordering::Relaxed);
        let chain = self.log.chain.view();
        let mut wanted: Vec<_> = (0..READ_AHEAD).map(|number| chain.object_name(number)).collect();
        wanted.extend(names::watermarks(period));
        wanted.push(self.log.name.seal());
        let reads = together(wanted.iter().map(|name| self.kv.get_newest(name)));
        let _ = join(reads, self.log.chain.store_new_rings(&*self.kv)).await;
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
        if !self.log.chain.lacks_names() && !self.tombstones.chain.lacks_names() {
            return;
        }
        let Ok(_turn) = self.looking_ahead.try_lock() else { return };
        let (log, tombstones) =
            join(self.log.chain.look_ahead(kv), self.tombstones.chain.look_ahead(kv)).await;
        self.log.close_if_full();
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
