//! Repairs damaged segments of the log. Their commits are also stored in the outcomes, so this module appends them to
//! the log again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::segment;
use crate::Engine;
use crate::client::together;
use crate::lanes::{Lane, Work};
use crate::names::{self, OUTCOMES};
use aft_core::TransactionId;
use aft_storage::{Share, StorageError};

/// First pause before the outcomes are read again. Each further pause is [`GROWTH`] times as long.
pub(crate) const FIRST_PAUSE: Duration = Duration::from_secs(15);
const GROWTH: u32 = 8;
/// Longest time between the moment that counts as the time of a write, and the moment when the write lands. Services reject
/// requests that were signed more than 15 minutes ago. The rest is for clocks that differ.
const LANDING_MAX_NS: u64 = 3600 * 1_000_000_000;

/// The damaged segments that this process has found.
#[derive(Debug, Default)]
pub(crate) struct DamagedSegments {
    /// For each segment name, how its commits were appended again. `None`: not yet.
    met: Mutex<BTreeMap<String, Option<Restoration>>>,
    /// Lock for appending commits again.
    turn: tokio::sync::Mutex<()>,
}

/// A damaged segment whose commits were appended again.
#[derive(Debug, Clone, Copy)]
struct Restoration {
    /// Time since boot at which the outcomes are to be read again.
    due: Duration,
    /// The pause that ends then.
    pause: Duration,
    /// Time of the latest write to an outcome, when all outcomes were last listed. In nanoseconds since the Unix epoch.
    newest_ns: u64,
}

impl DamagedSegments {
    pub fn note(&self, segment: &str) {
        self.met.lock().entry(segment.to_owned()).or_default();
    }

    /// The segments whose commits are in a readable log again.
    pub fn restored_names(&self) -> BTreeSet<String> {
        self.names(Option::is_some)
    }

    pub fn has_others_than(&self, names: &BTreeSet<String>) -> bool {
        self.met.lock().keys().any(|name| !names.contains(name))
    }

    fn names(&self, which: impl Fn(&Option<Restoration>) -> bool) -> BTreeSet<String> {
        let met = self.met.lock();
        met.iter().filter(|(_, restored)| which(restored)).map(|(name, _)| name.clone()).collect()
    }

    /// The segments for which the outcomes are to be read again now. Sets the time for the next look.
    fn take_due(&self, now: Duration) -> BTreeMap<String, Restoration> {
        let mut due = BTreeMap::new();
        for (name, restored) in self.met.lock().iter_mut() {
            if let Some(restored) = restored.as_mut().filter(|restored| restored.due <= now) {
                due.insert(name.clone(), *restored);
                restored.pause *= GROWTH;
                restored.due = now + restored.pause;
            }
        }
        due
    }

    fn restored(&self, names: &BTreeSet<String>, newest_ns: u64, now: Duration) {
        let met = &mut *self.met.lock();
        let first = Restoration { due: now + FIRST_PAUSE, pause: FIRST_PAUSE, newest_ns };
        for name in names {
            met.entry(name.clone()).or_default().get_or_insert(first).newest_ns = newest_ns;
        }
    }

    fn forget(&self, names: &BTreeSet<String>) {
        self.met.lock().retain(|name, _| !names.contains(name));
    }
}

impl Engine {
    /// Appends the commits of damaged segments again, for the first time. Any of these commits may have written the latest
    /// version of a key. So this must be done before the store returns latest versions.
    pub async fn restore(&self) -> Result<(), StorageError> {
        while !self.damaged_segments.names(Option::is_none).is_empty() {
            let _turn = self.damaged_segments.turn.lock().await;
            self.restore_from(&self.damaged_segments.names(Option::is_none), 0).await?;
        }
        Ok(())
    }

    /// Starts to look again for commits of damaged segments, if it is time.
    ///
    /// An outcome that names such a segment may land after the last look, and its commit is then in no readable log. So
    /// the store looks again after growing pauses, until a sweep deletes the segment.
    pub fn restore_late(self: &Arc<Self>) {
        let due = self.damaged_segments.take_due(self.runtime.since_boot());
        if due.is_empty() {
            return;
        }
        let engine = self.clone();
        let look = async move {
            if let Err(error) = engine.restore_again(due).await {
                tracing::debug!(
                    "late commits of damaged log segments were not looked for: {error}"
                );
            }
        };
        let work = Work { lane: Lane::Background, deadline: None };
        self.runtime.spawn(Box::pin(work.run(look)));
    }

    async fn restore_again(&self, due: BTreeMap<String, Restoration>) -> Result<(), StorageError> {
        let _turn = self.damaged_segments.turn.lock().await;
        let (mut damaged, mut repaired) = (BTreeSet::new(), BTreeSet::new());
        for name in due.keys() {
            let found = self.objects.skip_damaged(segment::read(&self.objects, name).await)?;
            // Another process may have repaired the segment.
            let is_damaged = found.is_none_or(|found| found.is_some_and(|found| found.is_damaged));
            let kind = if is_damaged { &mut damaged } else { &mut repaired };
            kind.insert(name.clone());
        }
        self.damaged_segments.forget(&repaired);
        let listed_ns = due.values().map(|restored| restored.newest_ns).min().unwrap_or_default();
        self.restore_from(&damaged, listed_ns.saturating_sub(LANDING_MAX_NS)).await
    }

    /// Appends the commits of all damaged segments again. Then deletes the damaged segments that were written before
    /// `before_ns`: no outcome that names such a segment can still be on its way.
    pub async fn restore_and_delete(&self, before_ns: u64) -> Result<(), StorageError> {
        let _turn = self.damaged_segments.turn.lock().await;
        let damaged = self.damaged_segments.names(|_| true);
        self.restore_from(&damaged, 0).await?;
        let mut gone = BTreeSet::new();
        for name in &damaged {
            let listed = self.objects.list_all(name, None).await?;
            if listed.first().is_some_and(|listed| listed.written_ns >= before_ns) {
                continue;
            }
            match segment::drop_unread(&self.objects, name).await {
                Err(StorageError::Damaged(_)) => {
                    self.objects.delete_all(std::slice::from_ref(name)).await?
                }
                dropped => dropped?,
            }
            gone.insert(name.clone());
        }
        self.damaged_segments.forget(&gone);
        Ok(())
    }

    /// Reads the outcomes that were written at `since_ns` or later, and appends the commits of damaged segments again.
    async fn restore_from(
        &self,
        damaged: &BTreeSet<String>,
        since_ns: u64,
    ) -> Result<(), StorageError> {
        let (mut after, mut end, mut newest_ns) = (None, damaged.is_empty(), 0);
        while !end {
            let page = self.objects.list(OUTCOMES, after, Share::ALL).await?;
            newest_ns = page.objects.iter().map(|o| o.written_ns).fold(newest_ns, u64::max);
            let recent = page.objects.iter().filter(|listed| listed.written_ns >= since_ns);
            let ids = recent.filter_map(|listed| names::outcome_id(&listed.name));
            together(ids.map(|id| self.restore_one(id, damaged))).await?;
            after = page.next;
            end = after.is_none();
        }
        if !damaged.is_empty() {
            // Another process may have just appended some of the commits again.
            self.catch_up().await?;
        }
        self.damaged_segments.restored(damaged, newest_ns, self.runtime.since_boot());
        Ok(())
    }

    async fn restore_one(
        &self,
        id: TransactionId,
        damaged: &BTreeSet<String>,
    ) -> Result<(), StorageError> {
        let found = self.objects.skip_damaged(self.find_outcome(&id).await)?;
        let Some((found, tag)) = found.flatten() else { return Ok(()) };
        let (Some(place), Some(commit)) = (found.entry_ref(), found.commit()) else {
            return Ok(());
        };
        // Any other commit may be in no log, because its writer died. Reads must not find such a commit: a sweep could
        // forget a later deletion of its keys, and leave the older values.
        if damaged.iter().any(|name| segment::covers(name, &place)) {
            self.latest_versions.note_commit(commit);
            self.append_again(&found, tag).await?;
        }
        Ok(())
    }
}
