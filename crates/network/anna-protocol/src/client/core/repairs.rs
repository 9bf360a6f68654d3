//! Read repair: writes a value again to the replicas that a read has found without it.
//!
//! Anna sends a storage node that returns only its first 50 names, again and again. So that node stays almost empty unless
//! clients write to it. A repair sends what Anna's gossip would send, and is as harmless if it arrives late.

use std::collections::{BTreeMap, HashSet};
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::FixedState;

use super::addresses::{Addr, Addrs};
use super::answer::ReplyOutcome;
use super::op::{Operation, PendingOperation, ReadPolicy};
use super::{Core, Effect, OpId, merge};
use crate::client::Acks;
use crate::metadata::is_metadata;
use aft_wire::lattice::Lattice;

/// The repairs that no caller waits for have ids from this one on, below those that vet keys.
const FIRST_ID: OpId = 1 << 62;
/// Most repairs that run without a caller, and their greatest size in bytes. A later read repairs what is left out.
const RUNNING_MAX: usize = 256;
const RUNNING_BYTES_MAX: usize = 64 << 20;
/// Number of stored names after which the client begins to forget the oldest ones.
const STORED_MAX: usize = 32 * 1024;
/// The lag of a thread is a count among this many of its latest answers.
const LAG_ANSWERS: u32 = 100;
/// Time between two warnings about one thread.
const WARNING_PAUSE: Duration = Duration::from_secs(60);

/// Stands for Anna's gossip among the threads. It has the names that this client has written to one replica only.
const GOSSIP: &str = "";

/// A write that leaves with the next [`Core::flush`].
struct Repair {
    id: OpId,
    key: Arc<str>,
    value: Lattice,
    /// The replicas that need no write.
    current: Addrs,
}

/// What reads have shown about one storage thread.
#[derive(Default)]
struct Replica {
    /// One bit for each of the latest reads of a name with a value: whether the thread lacked the name.
    recent: u128,
    /// Number of names that the thread has lacked.
    lacked: u64,
    /// Whether the thread has lacked a name that it had before, since the last warning.
    has_forgotten: bool,
    warned_at: Option<Duration>,
}

/// The repairs, and what the replicas lack.
#[derive(Default)]
pub(super) struct Repairs {
    is_enabled: bool,
    due: Vec<Repair>,
    /// The size of each repair without a caller, in bytes.
    running: BTreeMap<OpId, usize>,
    replicas: BTreeMap<Addr, Replica>,
    /// Hashes of thread and key for the names that threads are known to store: the latest ones, and the ones before.
    stored: [HashSet<u64, FixedState>; 2],
}

impl Repairs {
    pub(super) fn new(is_enabled: bool) -> Self {
        Self { is_enabled, ..Self::default() }
    }

    /// Takes note of a thread's reply to an operation.
    pub(super) fn note_reply(
        &mut self,
        thread: &Addr,
        op: &mut PendingOperation,
        reply: &ReplyOutcome,
    ) {
        match reply {
            ReplyOutcome::Found(object) | ReplyOutcome::Missing(Some(object)) => {
                op.note_answer(thread, Some(object.clone()));
                self.note_stored(thread, &op.key);
            }
            ReplyOutcome::Missing(None) => op.note_answer(thread, None),
            ReplyOutcome::Stored => {
                self.note_stored(thread, &op.key);
                if !op.operation.is_broadcast() {
                    self.note_stored(GOSSIP, &op.key);
                }
            }
            ReplyOutcome::Failed(_) | ReplyOutcome::Retry { .. } => {}
        }
    }

    /// Notes that a thread has an object under a name. Anna never forgets a name while it runs.
    fn note_stored(&mut self, thread: &str, key: &str) {
        let [latest, before] = &mut self.stored;
        if latest.len() >= STORED_MAX {
            *before = std::mem::take(latest);
        }
        latest.insert(hash(thread, key));
    }

    /// Whether a thread is known to store a name. A read asks this at its start, because a write may run beside the read.
    pub(super) fn has_stored(&self, thread: &str, key: &str) -> bool {
        let hash = hash(thread, key);
        self.stored.iter().any(|stored| stored.contains(&hash))
    }

    /// Whether Anna's gossip will bring a name to a thread. That is not certain if the thread has lost data.
    fn is_on_its_way(&self, thread: &str, key: &str) -> bool {
        let has_lost_data = |one: &Replica| one.has_forgotten || one.warned_at.is_some();
        self.has_stored(GOSSIP, key) && !self.replicas.get(thread).is_some_and(has_lost_data)
    }

    /// Ends a repair without a caller. Returns `false` for all other operations.
    pub(super) fn end(&mut self, id: OpId) -> bool {
        self.running.remove(&id).is_some()
    }

    /// The percentage of its latest answers in which the thread that is furthest behind has lacked a name.
    pub(super) fn lag_percent(&self) -> u64 {
        let lags = self.replicas.values().map(|replica| replica.recent.count_ones());
        lags.max().unwrap_or_default().into()
    }

    fn note_answer(&mut self, thread: &Addr, lacks: bool, has_forgotten: bool) {
        let replica = self.replicas.entry(thread.clone()).or_default();
        replica.recent = (replica.recent << 1 | u128::from(lacks)) & ((1 << LAG_ANSWERS) - 1);
        replica.lacked += u64::from(lacks);
        replica.has_forgotten |= has_forgotten;
    }

    fn has_room(&self, bytes: usize) -> bool {
        let running_bytes: usize = self.running.values().sum();
        self.running.len() < RUNNING_MAX && running_bytes + bytes <= RUNNING_BYTES_MAX
    }

    fn warn(&mut self, now: Duration) {
        for (thread, replica) in self.replicas.iter_mut().filter(|(_, one)| one.has_forgotten) {
            replica.has_forgotten = false;
            if replica.warned_at.is_none_or(|at| now >= at + WARNING_PAUSE) {
                replica.warned_at = Some(now);
                tracing::warn!(
                    event = "anna.replica_behind",
                    "the replica at {thread} has lost its data, as after a restart; reads have missed {} names there so \
                     far. Run `aft anna-fill` before another storage node restarts",
                    replica.lacked
                );
            }
        }
    }
}

impl Core {
    /// Compares the answers of a read that has ended. Returns whether the operation goes on as a write.
    pub(super) fn compare_replicas(&mut self, id: OpId, read: &PendingOperation) -> bool {
        let is_thorough = matches!(read.operation, Operation::Get { policy: ReadPolicy::Repair });
        self.counters.thorough_reads += u64::from(is_thorough);
        let is_unreplicated = read.replicas.len() < 2 && !is_metadata(&read.key);
        self.counters.unreplicated_reads += u64::from(is_thorough && is_unreplicated);
        let values = read.answers.iter().filter_map(|(_, value)| value.clone());
        let Some(value) = values.reduce(merge::merged) else { return false };
        let mut current = Addrs::new();
        for (thread, held) in &read.answers {
            let has_forgotten = held.is_none() && read.stored_before.contains(thread);
            let lacks = has_forgotten
                || lacks(held.as_ref(), &value) && !self.repairs.is_on_its_way(thread, &read.key);
            self.repairs.note_answer(thread, lacks, has_forgotten);
            self.counters.names_lacking += u64::from(lacks);
            // As a rule, an older value only shows that a write or Anna's gossip is under way.
            let is_outdated = is_thorough && is_older(held.as_ref(), &value);
            if !lacks && !is_outdated {
                current.push(thread.clone());
            }
        }
        if current.len() == read.answers.len() || !self.repairs.is_enabled {
            return false;
        }
        let repair = Repair { id, key: read.key.clone(), value, current };
        match is_thorough {
            true => self.repairs.due.push(repair),
            false => self.repair_in_background(repair),
        }
        is_thorough
    }

    fn repair_in_background(&mut self, repair: Repair) {
        let bytes = repair.value.to_payload().len();
        if self.repairs.has_room(bytes) {
            let id = FIRST_ID + self.next_number();
            self.repairs.running.insert(id, bytes);
            self.repairs.due.push(Repair { id, ..repair });
        }
    }

    /// Starts the repairs that reads have asked for.
    pub(super) fn start_repairs(&mut self, now: Duration, effects: &mut Vec<Effect>) {
        self.repairs.warn(now);
        for Repair { id, key, value, current } in std::mem::take(&mut self.repairs.due) {
            let has_caller = !self.repairs.running.contains_key(&id);
            let acks = if has_caller { Acks::All } else { Acks::Living };
            let write = Operation::Put { kind: value.kind(), payload: value.to_payload(), acks };
            let write = self.admit(now, id, key, write);
            write.responded = current;
            write.found = Some(value);
            self.counters.repairs += 1;
            self.begin(now, id, effects);
        }
    }
}

/// Whether a replica has no object, or only a part of a set.
fn lacks(held: Option<&Lattice>, merged: &Lattice) -> bool {
    held.is_none_or(|held| merge::is_part(held, merged))
}

fn is_older(held: Option<&Lattice>, merged: &Lattice) -> bool {
    match (held, merged) {
        (Some(Lattice::Lww { timestamp, .. }), Lattice::Lww { timestamp: newest, .. }) => {
            timestamp < newest
        }
        _ => false,
    }
}

fn hash(thread: &str, key: &str) -> u64 {
    FixedState::default().hash_one((thread, key))
}
