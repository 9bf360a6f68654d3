//! The attempts that run on this node, and the fast-ballot right of each attempt.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use foldhash::fast::FixedState;
use smallvec::SmallVec;

use super::branch_clock::{BranchClock, NODES_MAX};
use super::epochs::Epochs;
use super::foreign_values::ForeignValues;
use super::inherited::Inherited;
use super::prepare::Prepare;
use super::put::TXN_KEYS_MAX;
use super::required_commits::{REQUIRED_COMMIT_BYTES, REQUIRED_COMMITS_MAX};
use super::updates::Updates;
use crate::effect::ClientReply;
use crate::event::{Demands, Isolation, RequestId};
use crate::peer::{Holder, Origin, RequiredCommit};
use crate::refusal::Refusal;
use crate::replication::EarlyLookUp;
use aft_core::timers::TimerId;
use aft_core::{
    AttemptId, Key, Map, ReadSet, Timestamp, TransactionId, Version, Write, WriteBuffer,
};
use aft_storage::StorageError;

/// A transaction whose read set is larger than this reads no more keys. If a transaction reads one key of a commit, all
/// keys of the commit count.
pub(crate) const READS_MAX: usize = 1 << 20;

/// Memory for all read sets, in bytes. Above this limit, a transaction may read on only if its own read set takes at
/// most an equal share of the memory.
pub(crate) const READ_BYTES_MAX: usize = 1 << 30;

/// Most entries in a read set that was joined from branches on several nodes. Each branch alone may reach
/// `READS_MAX`.
pub const JOINED_READS_MAX: usize = 2 * READS_MAX;

/// One running attempt.
#[derive(Debug)]
pub(crate) struct Attempt {
    pub(crate) reads: ReadSet,
    /// Memory of the read set and of the required commits, in bytes, as of the last call of [`RunningAttempts::note_reads`].
    pub(crate) read_bytes: usize,
    pub(crate) foreign_values: ForeignValues,
    pub(crate) writes: WriteBuffer,
    /// Start time of the attempt on its first node, as [`Now::elapsed`](super::Now::elapsed). For an attempt that came
    /// from another node, this is the earliest possible start time.
    pub(crate) begun: Duration,
    /// Time of the last request for this attempt, from its client or from another node.
    pub(crate) touched: Duration,
    pub(crate) phase: Phase,
    /// Bytes that count as buffered but are not in `writes`: values that were sent to the store, and values that were
    /// gathered from other nodes for the commit.
    pub(crate) held_bytes: usize,
    /// Whether this node may propose the commit of this attempt with the fast ballot.
    pub(crate) fast_ballot_right: FastBallotRight,
    /// The attempt's other nodes and branches, as far as this node knows them.
    pub(crate) branch_clock: BranchClock,
    pub(crate) updates: Updates,
    /// The epoch in which the attempt began on this node. See [`Epochs`].
    pub(crate) epoch: u64,
    /// Last error of the store while the outcome was being decided. `None` if there was no error.
    pub(crate) unconfirmed: Option<StorageError>,
    /// A value that expires at this time or earlier reads as missing. The transaction keeps this time on all nodes.
    pub(crate) as_of: Timestamp,
    /// What the commit must guarantee: the highest level that a request has asked for, on any node.
    pub(crate) isolation: Isolation,
    /// See [`Demands::names_level`].
    pub(crate) names_level: bool,
    /// See [`Demands::guarded`].
    pub(crate) guarded: BTreeSet<Key>,
    /// See [`Demands::reads_fresh`].
    pub(crate) reads_fresh: bool,
    /// The keys that were read without a value, and that the store may have forgotten since. `None` until the store has
    /// refused the commit for the lack of a version.
    pub(crate) presumed_forgotten: Option<BTreeSet<Key>>,
    /// See [`Demands::remember`].
    pub(crate) remember: Duration,
    /// The key whose chain the attempt has joined, and the commit in flight that it follows.
    pub(crate) chained: Option<(Key, Option<Version>)>,
    /// `None` unless the attempt goes on after tokens.
    pub(crate) inherited: Option<Box<Inherited>>,
    /// `None` unless the attempt has additions.
    pub(crate) sums: Option<Box<super::Sums>>,
    /// See [`Node::use_look_up`](crate::Node::use_look_up).
    pub(crate) early_look_up: Option<Box<EarlyLookUp>>,
    /// Commits that the attempt must be able to read on every node, by the transaction id of the commit.
    pub(crate) required: BTreeMap<TransactionId, RequiredCommit>,
}

impl Attempt {
    pub(crate) fn demands(&self) -> Demands {
        Demands {
            isolation: self.isolation,
            names_level: self.names_level,
            guarded: self.guarded.clone(),
            reads_fresh: self.reads_fresh,
            remember: self.remember,
        }
    }

    pub(crate) fn demand(&mut self, more: Demands) {
        self.isolation = self.isolation.max(more.isolation);
        self.names_level |= more.names_level;
        self.guarded.extend(more.guarded);
        self.reads_fresh |= more.reads_fresh;
        self.remember = self.remember.max(more.remember);
    }

    /// Whether the attempt has written something, on this node or, as far as this node knows, on another one.
    pub(crate) fn has_written(&self) -> bool {
        !self.writes.is_empty() || !self.branch_clock.held.is_empty()
    }

    /// Refuses an attempt whose branches together exceed a limit. Each view from another node is within the limits, but
    /// the sum of many views may not be.
    pub(crate) fn check_burden(&self) -> Result<(), Refusal> {
        let held = &self.branch_clock.held;
        let own = self.writes.keys().filter(|key| !held.contains_key(*key)).count();
        if own + held.len() > TXN_KEYS_MAX {
            return Err(Refusal::TooManyKeys { max: TXN_KEYS_MAX });
        }
        if self.reads.size() > JOINED_READS_MAX {
            return Err(Refusal::TooManyReads { max: JOINED_READS_MAX });
        }
        // `visited` does not contain this node, which counts as well.
        if self.branch_clock.visited.len() >= NODES_MAX {
            return Err(Refusal::TooManyNodes { max: NODES_MAX });
        }
        if self.required.len() > REQUIRED_COMMITS_MAX {
            return Err(Refusal::TooManyRequiredCommits { max: REQUIRED_COMMITS_MAX });
        }
        Ok(())
    }
}

/// The right to propose the commit of a transaction id with the fast ballot (see [`CommitBatch::fast_ballot`]). The
/// node that generates an id holds this right, for the first attempt. When the attempt migrates, the right moves with
/// the attempt to exactly one node. So two processes never hold the right of one id, and no process gets the right
/// twice.
///
/// [`CommitBatch::fast_ballot`]: aft_storage::CommitBatch::fast_ballot
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FastBallotRight {
    /// Another process holds the right, or the right was lost with a message.
    No,
    Here,
    /// The right was given to this node, with the reply to its migration request of this number. The node may repeat
    /// that request.
    Given(Origin, u64),
}

impl FastBallotRight {
    /// Whether the reply to this migration request carries the right. If it does, this node no longer holds the right.
    pub(crate) fn give(&mut self, asker: &Origin, number: u64) -> bool {
        if *self == Self::Here {
            *self = Self::Given(asker.clone(), number);
        }
        matches!(self, Self::Given(to, with) if to == asker && *with == number)
    }
}

/// How far an attempt has come.
#[derive(Debug)]
pub(crate) enum Phase {
    /// The attempt accepts reads and writes.
    Running {
        /// Next check whether the attempt was idle, or has run, for too long.
        timer: TimerId,
    },
    /// A commit was requested. This node gathers what the attempt did on other nodes.
    Preparing(Box<Prepare>),
    /// This node has sent the attempt's values to the node that commits the attempt.
    HandedOut {
        /// The node that commits the attempt.
        coordinator: Origin,
        /// Next check whether this node has waited for the end of the attempt for too long.
        timer: TimerId,
    },
    /// The store decides the outcome: the commit is being sent, or the id is being settled as aborted. This node must
    /// not abort the attempt any more.
    Committing {
        /// Requests that are answered with the outcome.
        waiters: VecDeque<Waiter>,
    },
}

impl Phase {
    /// Requests that wait for the outcome, oldest first. `None` in a phase in which no outcome is being decided.
    pub(crate) fn waiters(&mut self) -> Option<&mut VecDeque<Waiter>> {
        match self {
            Self::Preparing(prepare) => Some(&mut prepare.waiters),
            Self::Committing { waiters } => Some(waiters),
            Self::Running { .. } | Self::HandedOut { .. } => None,
        }
    }
}

/// A request that waits for the outcome of an attempt.
#[derive(Debug)]
pub(crate) struct Waiter {
    pub(crate) request_id: RequestId,
    pub(crate) wants: Wants,
    pub(crate) timer: TimerId,
}

/// What a waiting request asked for. This determines the form of the answer.
#[derive(Debug, Clone)]
pub(crate) enum Wants {
    /// A commit or an abort asked for the outcome of this attempt.
    Outcome(AttemptId),
    /// A start asked for a new attempt of this transaction id. The attempt can begin if the id is still open.
    Start(TransactionId),
    /// A put without a transaction. The results of its writes are the answer if the put commits.
    Put(Vec<Result<(), Refusal>>),
}

impl Wants {
    /// The answer if the outcome is not known yet, or if the id stays open.
    pub(super) fn undecided(self, why: Refusal) -> ClientReply {
        match self {
            Self::Outcome(asked) => ClientReply::Undecided { id: asked.to_string(), why },
            Self::Start(_) => ClientReply::Undecided { id: String::new(), why },
            Self::Put(_) => ClientReply::Refused(why),
        }
    }
}

/// All attempts that run on this node, with the totals of their memory.
#[derive(Debug)]
pub(crate) struct RunningAttempts {
    running: Map<AttemptId, Attempt>,
    /// The running attempts of each id. An attempt that begins on this node fences all others of its id, but more
    /// attempts may come from other nodes.
    of_id: Map<TransactionId, SmallVec<AttemptId, 1>>,
    /// Ids for which an attempt is about to begin, each with the number of open look-ups of its outcome.
    opening: Map<TransactionId, usize>,
    buffered_bytes: usize,
    read_bytes: usize,
    pub(crate) epochs: Epochs,
}

impl RunningAttempts {
    pub(crate) fn new(hasher: &FixedState) -> Self {
        Self {
            running: Map::with_hasher(hasher.clone()),
            of_id: Map::with_hasher(hasher.clone()),
            opening: Map::with_hasher(hasher.clone()),
            buffered_bytes: 0,
            read_bytes: 0,
            epochs: Epochs::default(),
        }
    }

    pub(crate) fn insert(&mut self, id: AttemptId, mut attempt: Attempt) {
        attempt.epoch = self.epochs.enter();
        self.buffered_bytes += attempt.writes.bytes();
        self.of_id.entry(id.transaction_id()).or_default().push(id.clone());
        self.running.insert(id, attempt);
    }

    pub(crate) fn get(&self, id: &AttemptId) -> Option<&Attempt> {
        self.running.get(id)
    }

    pub(crate) fn get_mut(&mut self, id: &AttemptId) -> Option<&mut Attempt> {
        self.running.get_mut(id)
    }

    pub(crate) fn of_id(&self, base: &TransactionId) -> &[AttemptId] {
        self.of_id.get(base).map_or(&[], |running| running)
    }

    /// Notes that an attempt of `base` is about to begin. The attempt begins unless a look-up finds an outcome of the
    /// id.
    pub(crate) fn begin_opening(&mut self, base: &TransactionId) {
        *self.opening.entry(base.clone()).or_default() += 1;
    }

    /// Notes that a look-up has ended that was announced with [`begin_opening`](Self::begin_opening).
    pub(crate) fn end_opening(&mut self, base: &TransactionId) {
        if let Some(count) = self.opening.get_mut(base) {
            *count -= 1;
            if *count == 0 {
                self.opening.remove(base);
            }
        }
    }

    /// Whether an attempt of `base` is about to begin.
    pub(crate) fn is_opening(&self, base: &TransactionId) -> bool {
        self.opening.contains_key(base)
    }

    /// Changes the write buffer of an attempt and updates the total of buffered bytes.
    pub(super) fn write<R>(
        &mut self,
        id: &AttemptId,
        change: impl FnOnce(&mut WriteBuffer) -> R,
    ) -> Option<R> {
        let attempt = self.running.get_mut(id)?;
        let before = attempt.writes.bytes();
        let result = change(&mut attempt.writes);
        self.buffered_bytes = self.buffered_bytes - before + attempt.writes.bytes();
        Some(result)
    }

    /// Updates the memory count for an attempt's read set and required commits.
    pub(crate) fn note_reads(&mut self, id: &AttemptId) {
        if let Some(attempt) = self.running.get_mut(id) {
            let required = attempt.required.len() * REQUIRED_COMMIT_BYTES;
            let bytes = attempt.reads.bytes() + attempt.updates.bytes() + required;
            let before = std::mem::replace(&mut attempt.read_bytes, bytes);
            self.read_bytes = self.read_bytes - before + attempt.read_bytes;
        }
    }

    /// Memory of all read sets and required commits, in bytes.
    pub(crate) fn read_bytes(&self) -> usize {
        self.read_bytes
    }

    /// Counts `bytes` that were written on other nodes as buffered by this attempt, until the attempt ends.
    pub(crate) fn hold(&mut self, id: &AttemptId, bytes: usize) {
        if let Some(attempt) = self.running.get_mut(id) {
            attempt.held_bytes += bytes;
            self.buffered_bytes += bytes;
        }
    }

    /// Keeps a copy of a value on another node. Its `bytes` count as buffered until the attempt ends.
    pub(crate) fn carry(&mut self, id: &AttemptId, copy: (&Key, &Holder, &Write), bytes: usize) {
        let (Some(attempt), (key, holder, write)) = (self.running.get_mut(id), copy) else {
            return;
        };
        attempt.branch_clock.copies.insert(key.clone(), (holder.clone(), write.clone()));
        attempt.branch_clock.carried_bytes += bytes;
        self.buffered_bytes += bytes;
    }

    /// Stops counting bytes that were counted by [`hold`](Self::hold).
    pub(crate) fn let_go(&mut self, id: &AttemptId, bytes: usize) {
        if let Some(attempt) = self.running.get_mut(id) {
            attempt.held_bytes -= bytes;
            self.buffered_bytes -= bytes;
        }
    }

    /// Takes the writes out of an attempt, to send them to the store. The writes count as buffered until the attempt
    /// ends.
    pub(crate) fn take_writes(&mut self, id: &AttemptId) -> WriteBuffer {
        let Some(attempt) = self.running.get_mut(id) else {
            return WriteBuffer::default();
        };
        attempt.held_bytes += attempt.writes.bytes();
        std::mem::take(&mut attempt.writes)
    }

    pub(crate) fn remove(&mut self, id: &AttemptId) -> Option<Attempt> {
        let attempt = self.running.remove(id)?;
        self.epochs.leave(attempt.epoch);
        self.buffered_bytes -= attempt.writes.bytes() + attempt.held_bytes;
        self.buffered_bytes -= attempt.branch_clock.carried_bytes;
        self.read_bytes -= attempt.read_bytes;
        let base = id.transaction_id();
        if let Some(running) = self.of_id.get_mut(&base) {
            running.retain(|one| one != id);
            if running.is_empty() {
                self.of_id.remove(&base);
            }
        }
        Some(attempt)
    }

    /// Age of the oldest running attempt, in milliseconds; 0 if no attempt runs.
    pub(crate) fn oldest_ms(&self, now: Duration) -> u64 {
        let oldest = self.running.values().map(|attempt| attempt.begun).min();
        let age = oldest.map_or(Duration::ZERO, |begun| now.saturating_sub(begun));
        u64::try_from(age.as_millis()).unwrap_or(u64::MAX)
    }

    /// All running attempts, in any order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&AttemptId, &Attempt)> {
        self.running.iter()
    }

    pub(crate) fn len(&self) -> usize {
        self.running.len()
    }

    /// Number of entries in the tables that have transaction ids as keys; 0 when no attempt runs or begins.
    pub(crate) fn ids(&self) -> usize {
        self.of_id.len() + self.opening.len()
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        self.buffered_bytes
    }
}
