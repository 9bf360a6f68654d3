//! Garbage collection: the node drops superseded versions from the version index and from the store, and evicts unused
//! keys from the index.
//!
//! A *cut* is the list of keys that have superseded versions at one moment. A [grace period](super::grace) begins with
//! each cut. After the grace period, no transaction can need the superseded versions. The node then drops these
//! versions from the index in bounded steps.
//!
//! One live node deletes the superseded versions of a commit from the store:
//! - the node that made the commit, because the commit record may be in the log of that node;
//! - if that node is not live, a node that is chosen by a hash of the commit's attempt id.
//!
//! Nodes may disagree about which nodes are live, and a node may die. The store's [collector](aft_storage::collector) or
//! a sweep finds the garbage that is missed for these reasons.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::FixedState;

use super::grace::GracePeriods;
use super::sweeps::Sweeps;
use crate::attempts::Epochs;
use crate::event::{OpId, StoreResult};
use crate::peer::Address;
use crate::replication::Replication;
use crate::store_ops::StoreOps;
use crate::timers::Timer;
use crate::{NodeConfig, Now, StoreRequest, Turn};
use aft_core::timers::TimerId;
use aft_core::{Commit, Key, Timestamp, Version};
use aft_storage::{Garbage, Share, StorageError, Superseded, Sweep, Swept};

/// Most keys whose superseded versions are dropped in one step. The bound keeps requests from waiting for long.
const KEYS_AT_ONCE: usize = 512;
/// Most versions that are dropped in one step.
const VERSIONS_AT_ONCE: usize = 1024;
/// Most keys that are evicted in one step. A step takes a round trip to the store, as a page of a scan does, so it must
/// outdo several pages.
const EVICTED_AT_ONCE: usize = 4_096;
/// Pause between two steps that drop parts of a cut. Also the shortest pause between two steps of a sweep.
pub(super) const PART_PAUSE: Duration = Duration::from_millis(1);
/// After this many failed deletions, the node leaves the garbage to a sweep.
const COLLECT_TRIES: u32 = 20;

type Cut = Vec<(Key, Arc<Commit>)>;

/// Collects the garbage of this node. See the [module documentation](self).
pub(crate) struct GarbageCollector {
    config: Arc<NodeConfig>,
    stage: Stage,
    pub(crate) grace_periods: GracePeriods,
    sweeps: Sweeps,
    collector: Option<Sweeps>,
    /// Progress for commits whose versions are dropped in several steps: the position of the first key that is still
    /// needed. The keys before this position need no second check.
    needed: BTreeMap<Version, usize>,
    pub(crate) store_ops: StoreOps<Upkeep>,
    is_running: bool,
    /// The timer for the next part of the keys that have ended.
    next_ended: Option<TimerId>,
    is_evicting: bool,
    /// Whether the node is shutting down. It then begins nothing new.
    is_draining: bool,
    counts: GarbageCounts,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Resting,
    /// The node waits until no transaction needs the superseded versions of the cut.
    GracePeriod(Cut),
    /// The node drops the rest of the cut, part by part.
    Dropping(Cut),
    /// The store deletes a part. The cut is the rest.
    Deleting(Cut),
}

/// What a request to the store is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Upkeep {
    /// Delete garbage.
    Collect,
    /// Run one step of a sweep.
    Sweep,
    /// Take one step of the collector.
    FollowLog,
    /// Record the latest versions of keys, and then evict the keys from the version index.
    Evict,
}

/// What this node has collected since it started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct GarbageCounts {
    /// Number of versions dropped from the version index.
    pub dropped: u64,
    /// Number of versions that this node asked the store to delete.
    pub deleted: u64,
    /// Number of commits whose records this node asked the store to delete.
    pub records: u64,
    /// Number of grace periods that ended.
    pub graces: u64,
    /// Number of keys evicted from the version index.
    pub evicted: u64,
    /// Number of deleted and expired keys dropped from the version index.
    #[serde(default)]
    pub ended: u64,
    /// Number of keys whose latest version this node looked up in the store.
    pub heads: u64,
    /// Number of transactions that were aborted because a version that they had to read was gone.
    pub gone: u64,
    /// What the sweeps of this node and its steps of the collector have examined and deleted.
    pub swept: Swept,
}

impl GarbageCollector {
    pub(crate) fn new(config: Arc<NodeConfig>, hasher: &FixedState) -> Self {
        Self {
            stage: Stage::default(),
            grace_periods: GracePeriods::new(config.clone()),
            sweeps: Sweeps::new(config.clone()),
            collector: Sweeps::of_collector(config.clone()),
            needed: BTreeMap::new(),
            store_ops: StoreOps::new(hasher),
            is_running: false,
            next_ended: None,
            is_evicting: false,
            is_draining: false,
            counts: GarbageCounts::default(),
            config,
        }
    }

    pub(crate) fn counts(&self) -> GarbageCounts {
        self.counts
    }

    /// Notes, before the start, how long ago the last sweep of the store has ended.
    pub(crate) fn note_last_sweep(&mut self, age: Duration) {
        self.sweeps.note_last(age);
    }

    /// Whether the node is ephemeral, and its collection waits for the store.
    pub(crate) fn has_ephemeral_step(&self) -> bool {
        self.config.is_ephemeral && self.store_ops.len() > 0
    }

    /// Begins no new grace period and no new sweep from now on.
    pub(crate) fn drain(&mut self) {
        self.is_draining = true;
    }

    /// Starts the timers of garbage collection, unless they run already.
    pub(crate) fn start(&mut self, turn: &mut Turn<'_>) {
        if !self.is_running && self.config.collects {
            self.is_running = true;
            // An ephemeral node may not live for long. On a shared store, its first check-in starts the collector.
            let is_hurried = self.config.is_ephemeral && !self.config.shares_store;
            let pause = if is_hurried { PART_PAUSE } else { self.config.collect_each };
            turn.timers.set(turn.now.elapsed + pause, Timer::Collect);
            if self.config.mode().lives_long() {
                self.sweeps.start(turn.now.elapsed);
            }
            self.collector.iter_mut().for_each(|steps| steps.start(turn.now.elapsed));
        }
    }

    /// Handles `Timer::Collect`: continues the collection of garbage, and the sweep if a step is due.
    pub(crate) fn look_for_garbage(
        &mut self,
        turn: &mut Turn<'_>,
        replication: &mut Replication,
        epochs: &mut Epochs,
    ) {
        let is_more = match std::mem::take(&mut self.stage) {
            // The node cannot wait for the transactions of others, so it leaves all garbage to the collector.
            Stage::Resting if !self.config.mode().lives_long() => false,
            Stage::Resting => self.begin_cut(turn, replication, epochs),
            Stage::GracePeriod(cut) => {
                let has_ended = self.try_end_grace(turn, replication, epochs, cut);
                if !has_ended {
                    self.grace_periods.ask_others(turn);
                }
                has_ended
            }
            Stage::Dropping(cut) => self.drop_part(turn, replication, cut),
            deleting @ Stage::Deleting(_) => {
                self.stage = deleting;
                false
            }
        };
        self.drop_ended(turn, replication);
        self.sweep(turn, replication);
        self.follow_log(turn, replication);
        let pause = if is_more { PART_PAUSE } else { self.config.collect_each };
        turn.timers.set(turn.now.elapsed + pause, Timer::Collect);
    }

    /// Starts a grace period if there are superseded versions. Returns whether they can be dropped at once.
    fn begin_cut(
        &mut self,
        turn: &mut Turn<'_>,
        replication: &mut Replication,
        epochs: &mut Epochs,
    ) -> bool {
        self.needed.clear();
        if self.is_draining || !replication.knows_whom_to_ask(turn.now) {
            return false;
        }
        let cut = replication.take_superseded();
        if cut.is_empty() {
            return false;
        }
        self.grace_periods.begin(turn, replication, epochs);
        self.try_end_grace(turn, replication, epochs, cut)
    }

    /// Returns whether the grace period has ended, so that the versions of the cut can be dropped.
    fn try_end_grace(
        &mut self,
        turn: &Turn<'_>,
        replication: &Replication,
        epochs: &Epochs,
        cut: Cut,
    ) -> bool {
        let has_ended = self.grace_periods.try_end(turn.now.elapsed, replication, epochs);
        self.counts.graces += u64::from(has_ended);
        self.stage = if has_ended { Stage::Dropping(cut) } else { Stage::GracePeriod(cut) };
        has_ended
    }

    /// Drops a part of the superseded versions from the index, and asks the store to delete this node's share of them.
    /// Returns whether the next part can be dropped at once.
    fn drop_part(
        &mut self,
        turn: &mut Turn<'_>,
        replication: &mut Replication,
        mut cut: Cut,
    ) -> bool {
        let keys_left = cut.len().saturating_sub(KEYS_AT_ONCE);
        let mut versions_left = VERSIONS_AT_ONCE;
        let mut dropped: BTreeMap<Version, (Arc<Commit>, Vec<Key>)> = BTreeMap::new();
        let mut newest = BTreeMap::new();
        while versions_left > 0
            && cut.len() > keys_left
            && let Some((key, by)) = cut.pop()
        {
            let older = replication.drop_superseded(&key, &by, versions_left);
            versions_left -= older.len();
            for old in older {
                self.counts.dropped += 1;
                let entry = dropped.entry(old.version.clone());
                entry.or_insert_with(|| (old, Vec::new())).1.push(key.clone());
                newest.insert(key.clone(), by.clone());
            }
            if versions_left == 0 {
                // The key may have more superseded versions.
                cut.push((key, by));
            }
        }
        let live = replication.live(turn.now.elapsed);
        let share = self.share(&live);
        let is_mine = |commit: &Commit| match live.contains(&commit.replica) {
            true => commit.replica == self.config.address,
            false => share.has(commit.version.writer.as_str()),
        };
        // An excerpt does not tell when its record may go. The collector deletes its versions.
        let superseded =
            dropped.into_values().filter(|(commit, _)| commit.is_whole() && is_mine(commit));
        let superseded: Vec<_> = superseded.collect();
        let superseded = superseded.into_iter().map(|(commit, keys)| {
            let deletes_record = self.is_over(replication, &commit);
            Superseded { commit, keys, deletes_record }
        });
        let superseded: Vec<_> = superseded.collect();
        if superseded.is_empty() {
            let is_more = !cut.is_empty();
            self.stage = if is_more { Stage::Dropping(cut) } else { Stage::Resting };
            return is_more;
        }
        let meant: BTreeSet<_> = superseded.iter().flat_map(|gone| &gone.keys).collect();
        newest.retain(|key, _| meant.contains(key));
        for gone in &superseded {
            self.counts.deleted += gone.keys.len() as u64;
            self.counts.records += u64::from(gone.deletes_record);
        }
        let garbage = Garbage { superseded, newest: newest.into_iter().collect() };
        self.stage = Stage::Deleting(cut);
        let request = StoreRequest::Collect(Arc::new(garbage));
        self.store_ops.send(turn, request, Upkeep::Collect, None);
        false
    }

    /// Whether no transaction needs any version that this commit wrote. If so, the commit record can be deleted, too.
    fn is_over(&mut self, replication: &Replication, commit: &Commit) -> bool {
        let from = self.needed.remove(&commit.version).unwrap_or_default();
        let needed = replication.index().first_needed(commit, from);
        if let Some(place) = needed {
            self.needed.insert(commit.version.clone(), place);
        }
        needed.is_none()
    }

    /// Continues with the rest of a cut, after the store has deleted a part or the node has given up on that part.
    fn deleted(&mut self, turn: &mut Turn<'_>) {
        if let Stage::Deleting(cut) = std::mem::take(&mut self.stage) {
            self.stage = if cut.is_empty() {
                Stage::Resting
            } else {
                turn.timers.set(turn.now.elapsed + PART_PAUSE, Timer::CollectPart);
                Stage::Dropping(cut)
            };
        }
    }

    /// Handles `Timer::CollectPart`: drops the next part of a cut, and starts the next step of the sweep if it is due.
    pub(crate) fn collect_more(&mut self, turn: &mut Turn<'_>, replication: &mut Replication) {
        match std::mem::take(&mut self.stage) {
            Stage::Dropping(cut) => {
                if self.drop_part(turn, replication, cut) {
                    turn.timers.set(turn.now.elapsed + PART_PAUSE, Timer::CollectPart);
                }
            }
            other => self.stage = other,
        }
        self.sweep(turn, replication);
        self.follow_log(turn, replication);
    }

    /// Drops deleted and expired keys from the index when no transaction can need them. The next sweep deletes them from
    /// the store. If other programs use the store, only single-use keys go: any other key may have an older foreign value,
    /// which counts as deleted, too.
    ///
    /// Keys may end as fast as they are written. So the next part follows soon if this one was large.
    pub(crate) fn drop_ended(&mut self, turn: &mut Turn<'_>, replication: &mut Replication) {
        self.next_ended.take().into_iter().for_each(|timer| turn.timers.cancel(timer));
        if self.config.mode().looks_up_each_read() {
            return;
        }
        let dropped = match self.config.plain_keys {
            true => replication.drop_single_use(turn.now, KEYS_AT_ONCE),
            false => replication.drop_ended(turn.now, KEYS_AT_ONCE),
        };
        self.counts.ended += dropped;
        if dropped >= KEYS_AT_ONCE as u64 / 2 {
            self.next_ended =
                Some(turn.timers.set(turn.now.elapsed + PART_PAUSE, Timer::DropEnded));
        }
    }

    /// This node's share of the sweep. The same share says which garbage of dead nodes this node deletes.
    fn share(&self, live: &BTreeSet<Address>) -> Share {
        let part = live.iter().position(|node| *node == self.config.address).unwrap_or_default();
        let small = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        Share { part: small(part), of: small(live.len()) }
    }

    /// Makes the next step of the sweep due now, because the wall clock was set back. The store uses the time of the
    /// last sweep to refuse late commits.
    pub(crate) fn sweep_soon(&mut self, now: Duration) {
        self.sweeps.hurry(now);
        self.collector.iter_mut().for_each(|steps| steps.hurry(now));
    }

    /// Starts the next step of the sweep if it is due.
    fn sweep(&mut self, turn: &mut Turn<'_>, replication: &mut Replication) {
        let now = turn.now;
        if !self.sweeps.is_due(now.elapsed) || self.is_draining {
            return;
        }
        if replication.clock_off(now).is_some() || !replication.knows_whom_to_ask(now) {
            return self.swept(turn, replication, Upkeep::Sweep, None);
        }
        let share = self.share(&replication.live(now.elapsed));
        let sweep = limits(&self.config, now, replication, share);
        self.sweeps.step_started(now.elapsed, sweep.outcomes_before);
        self.store_ops.send(turn, StoreRequest::Sweep(sweep), Upkeep::Sweep, None);
    }

    /// Starts the next step of the collector if it is due. Its distance from the end of the log needs no word of other nodes.
    pub(crate) fn follow_log(&mut self, turn: &mut Turn<'_>, replication: &mut Replication) {
        let now = turn.now;
        let is_due = |steps: &&mut Sweeps| steps.is_due(now.elapsed) && !self.is_draining;
        let Some(steps) = self.collector.as_mut().filter(is_due) else { return };
        // The node may have been frozen, and must compare its clock first. The end of the check-in starts the step.
        if replication.lacks_check_in(now) {
            if !steps.may_rest(now.elapsed) {
                replication.renew_check_in(now);
            }
            return;
        }
        if replication.clock_off(now).is_some() {
            return self.swept(turn, replication, Upkeep::FollowLog, None);
        }
        let sweep = limits(&self.config, now, replication, Share::ALL);
        steps.step_started(now.elapsed, sweep.outcomes_before);
        let request = StoreRequest::FollowLog(sweep, Timestamp(now.wall_ns));
        self.store_ops.send(turn, request, Upkeep::FollowLog, None);
    }

    /// Handles a new horizon. A node that follows no log may be frozen soon, so it collects what has become due at once.
    pub(crate) fn horizon_found(&mut self, turn: &mut Turn<'_>, replication: &mut Replication) {
        if self.config.mode().may_be_frozen() {
            self.collector.iter_mut().for_each(|steps| steps.hurry(turn.now.elapsed));
            self.follow_log(turn, replication);
        }
    }

    /// Handles the end of a step of the sweep or of the collector. `swept` is none if the step failed or could not start.
    fn swept(
        &mut self,
        turn: &mut Turn<'_>,
        replication: &mut Replication,
        of: Upkeep,
        swept: Option<Swept>,
    ) {
        let steps = match &mut self.collector {
            Some(steps) if of == Upkeep::FollowLog => steps,
            _ => &mut self.sweeps,
        };
        if let Some(before) = steps.may_have_deleted(swept) {
            replication.note_outcomes_deleted(before);
        }
        self.counts.swept += swept.unwrap_or_default();
        if let Some(next) = steps.step_ended(turn.now.elapsed, swept) {
            turn.timers.set(next, Timer::CollectPart);
        }
    }

    /// Starts to evict keys if the version index exceeds its limits.
    pub(crate) fn make_room(&mut self, turn: &mut Turn<'_>, replication: &mut Replication) {
        if self.is_evicting {
            return;
        }
        let found = replication.select_for_eviction(EVICTED_AT_ONCE);
        if !found.is_empty() {
            self.is_evicting = true;
            let request = StoreRequest::SetLatestVersions(found);
            self.store_ops.send(turn, request, Upkeep::Evict, None);
        }
    }

    /// Evicts keys from the version index, after the store has recorded their latest versions.
    pub(crate) fn evict(
        &mut self,
        replication: &mut Replication,
        latest_versions: &[(Key, Arc<Commit>)],
    ) {
        self.is_evicting = false;
        self.counts.evicted += replication.evict(latest_versions);
    }

    /// Handles the result of a request to the store.
    pub(crate) fn stored(
        &mut self,
        turn: &mut Turn<'_>,
        replication: &mut Replication,
        id: OpId,
        result: StoreResult,
    ) {
        if let Some(error) = result.error() {
            return self.store_failed(turn, replication, id, error.clone());
        }
        let Some(op) = self.store_ops.close(turn, id) else { return };
        match (op.request, result) {
            (StoreRequest::Collect(_), _) => self.deleted(turn),
            (StoreRequest::SetLatestVersions(evicted), _) => self.evict(replication, &evicted),
            (_, StoreResult::Swept(Ok(swept))) => {
                self.swept(turn, replication, op.continuation, Some(swept))
            }
            _ => {}
        }
    }

    fn store_failed(
        &mut self,
        turn: &mut Turn<'_>,
        replication: &mut Replication,
        id: OpId,
        error: StorageError,
    ) {
        let Some(op) = self.store_ops.get(id) else { return };
        let is_hopeless = matches!(error, StorageError::Forgotten(_) | StorageError::Unsuitable(_));
        match op.continuation {
            // Not repeated: the sweep schedules its next step itself.
            step @ (Upkeep::Sweep | Upkeep::FollowLog) => {
                self.store_ops.close(turn, id);
                self.swept(turn, replication, step, None);
            }
            // A sweep will delete this garbage.
            Upkeep::Collect if is_hopeless || op.failures + 1 >= COLLECT_TRIES => {
                self.store_ops.close(turn, id);
                self.deleted(turn);
            }
            Upkeep::Collect | Upkeep::Evict => self.store_ops.failed(turn, id, Some(error)),
        }
    }
}

/// What a step of the sweep or of the collector may delete now.
fn limits(config: &NodeConfig, now: Now, replication: &mut Replication, share: Share) -> Sweep {
    let ended_before = replication.keys_forgotten_before(now);
    config.sweep(now.wall_ns, replication.age_by(now), ended_before, share, replication.horizon())
}
