//! Events: what the driver passes to the state machine.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::peer::{Address, PeerMessage, Precedence, SessionToken};
use aft_core::{AttemptId, Commit, Key, Outcome, Timestamp, TransactionId, Write};
use aft_storage::horizon::Horizon;
use aft_storage::{
    ClockReading, KeyPage, LatticeType, OlderVersion, PlainValue, StorageError, Swept,
};

/// The time at which an event is handled. The node has no clock of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// The wall clock, in nanoseconds since the Unix epoch. May jump ahead or back.
    pub wall_ns: u64,
    /// Time since a fixed moment. Never goes back. The node measures all durations with this clock.
    pub elapsed: Duration,
}

/// Identifies a client's request until the request is answered. Each request is answered exactly once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RequestId(pub u64);

/// A client's request that may need several steps, in the store or on other nodes, before its answer.
#[derive(Debug, Clone, Copy)]
pub(super) struct PendingRequest {
    pub(super) request_id: RequestId,
    /// When the request arrived at this node, as [`Now::elapsed`]. The deadline of the request counts from this time.
    pub(super) at: Duration,
}

/// Identifies a request to the store until its result arrives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct OpId(pub u64);

/// What a commit guarantees beyond read atomicity. ALGORITHM.md defines the levels. Each level includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Isolation {
    /// Nothing more.
    #[default]
    ReadAtomic,
    /// No lost updates of the keys that the transaction has read and written.
    UpdateAtomic,
    /// The level of a transaction that names none. If it writes [the user's data](Key::is_users), the same holds for all of that
    /// data that it has read or listed. A key that it has polled counts with the value that it has found.
    SerializableIfWriting,
    /// The same for all keys that the transaction has read, and for the ranges that it has listed.
    Serializable,
}

/// What a transaction has asked for. Demands only grow, and travel with the transaction to other nodes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Demands {
    /// The highest level that a request has named, or that its steps need.
    pub isolation: Isolation,
    /// A request has named a level, so the default does not apply.
    pub names_level: bool,
    /// Keys that the transaction has read, and that its commit guards at every level.
    pub guarded: BTreeSet<Key>,
    /// The reads must see all commits that were acknowledged before the transaction began.
    pub reads_fresh: bool,
    /// The least time for which the stored result must stay.
    pub remember: Duration,
}

/// A value that a client writes to a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewValue {
    /// The value. Empty if the write deletes the key.
    pub value: Bytes,
    /// How long the key keeps the value.
    pub lifetime: Lifetime,
}

impl From<Bytes> for NewValue {
    /// A value that stays until it is replaced.
    fn from(value: Bytes) -> Self {
        Self { value, lifetime: Lifetime::Unlimited }
    }
}

impl NewValue {
    /// The write that deletes a key.
    pub const DELETION: Self = Self { value: Bytes::new(), lifetime: Lifetime::Ended };

    /// The same write with the time at which the key loses the value. `wall_ns` is the time of the write, in nanoseconds
    /// since the Unix epoch.
    pub fn written_at(self, wall_ns: u64) -> Write {
        let expires = match self.lifetime {
            Lifetime::Unlimited => Timestamp::NEVER,
            Lifetime::For(time) => Timestamp(wall_ns.saturating_add(nanos(time))),
            Lifetime::Until(time) => time,
            Lifetime::Ended => Timestamp(0),
        };
        Write { value: self.value, expires }
    }
}

/// How long a key keeps a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lifetime {
    /// Until the value is replaced.
    Unlimited,
    /// For this time after the arrival of the write.
    For(Duration),
    /// Until this time.
    Until(Timestamp),
    /// Not at all: the write deletes the key.
    Ended,
}

/// An event that the node handles.
#[derive(Debug)]
pub enum Event {
    /// A client begins a transaction, or begins a new attempt of a transaction id that it names.
    Start {
        /// Id of this request.
        request_id: RequestId,
        /// The transaction id that the client names. `None`: the node generates one.
        id: Option<TransactionId>,
        /// Session tokens of commits that the transaction must be able to read.
        after: Vec<SessionToken>,
    },
    /// A client reads keys, all of them as of one moment.
    Get {
        /// Id of this request.
        request_id: RequestId,
        /// The running attempt. `None` for a read outside of a transaction.
        txn: Option<AttemptId>,
        /// The keys. The values are returned in the same order.
        keys: Vec<Key>,
    },
    /// A client lists the keys of a range that have a value, with their values. The keys are read like those of a get.
    Scan {
        /// Id of this request.
        request_id: RequestId,
        /// The running attempt. `None` for a listing outside of a transaction.
        txn: Option<AttemptId>,
        /// The keys of interest, and their order.
        range: crate::ScanRange,
        /// Most keys that the store lists for this request, at least 1.
        keys_max: usize,
        /// Whether the client wants the values, too.
        with_values: bool,
    },
    /// A client writes keys.
    Put {
        /// Id of this request.
        request_id: RequestId,
        /// The running attempt. `None` for an autocommit.
        txn: Option<AttemptId>,
        /// The writes. The results are returned in the same order.
        writes: Vec<(Key, NewValue)>,
    },
    /// A client commits a running attempt, or asks for the outcome of an attempt.
    Commit {
        /// Id of this request.
        request_id: RequestId,
        /// The attempt to commit.
        txn: AttemptId,
        /// Nodes whose branches of the transaction must be merged before the commit.
        addresses: Vec<Address>,
        /// What the commit guarantees beyond read atomicity.
        isolation: Isolation,
    },
    /// A client asks for the outcome of a transaction id. The reply has the form of the reply to a commit.
    Outcome {
        /// Id of this request.
        request_id: RequestId,
        /// The transaction id.
        id: TransactionId,
        /// Whether an id without an outcome stays open. Otherwise it becomes aborted, unless a node still works on it.
        keep_open: bool,
    },
    /// The door asks for precedence for an attempt whose work has lost several conflicts.
    Favour {
        /// Id of this request.
        request_id: RequestId,
        /// The attempt, and what it needs.
        precedence: Precedence,
    },
    /// A client aborts a running attempt.
    Abort {
        /// Id of this request.
        request_id: RequestId,
        /// The attempt to abort.
        txn: AttemptId,
    },
    /// A client continues a transaction on this node that ran on another node before.
    Continue {
        /// Id of this request.
        request_id: RequestId,
        /// The attempt to continue.
        txn: AttemptId,
        /// Address of the node where the attempt ran before, as that node names itself.
        upstream: Address,
    },
    /// The door asks for something that a transaction in a token needs.
    Token {
        /// Id of this request.
        request_id: RequestId,
        /// The request.
        asked: crate::TokenRequest,
    },
    /// A client merges values of other lattices than last-writer-wins, outside of any transaction.
    Merge {
        /// Id of this request.
        request_id: RequestId,
        /// Key, lattice type and serialized lattice of each value. The results are returned in the same order.
        values: Vec<(Key, LatticeType, Bytes)>,
    },
    /// The door asks the store something that needs no transaction.
    Errand {
        /// Id of this request.
        request_id: RequestId,
        /// The question.
        errand: crate::Errand,
        /// The door only polls, and expects no read to follow.
        is_idle: bool,
    },
    /// The driver found these commits of other processes in the store's log.
    CommitsInLog(Vec<Arc<Commit>>),
    /// The present reading of the store's clock.
    StoreClock(ClockReading),
    /// The store's horizon. The driver has read it after the last page of a log scan, or after a check-in.
    StoreHorizon(Horizon),
    /// The [history](aft_storage::Storage::history) of the store. The driver tells it at the start, and after each
    /// [`StoreFailedOver`](Self::StoreFailedOver).
    StoreHistory(u64),
    /// The driver could not read an entry of the store's log. The keys that the entry's commit wrote are not known.
    LogDamaged,
    /// The store's server was restarted or replaced, and may have lost commits. The node drops what it has cached, and aborts
    /// its transactions. The driver must then read the log again, with the commits of this process.
    StoreFailedOver,
    /// Follows [`StoreFailedOver`](Self::StoreFailedOver) if the driver reads the log of the new history only from its end. The
    /// node then looks up each key that it needs. Only for a node that collects garbage.
    LogSkipped,
    /// The driver starts to read the store's log for commits of other processes.
    LogScanStarted,
    /// The driver has reached the end of the store's log and has passed on all commits that it found.
    LogScanFinished,
    /// The new list of all nodes in the cluster. It may contain this node, and it replaces the previous list.
    Members(Vec<Address>),
    /// The new list of processes that receive all commits but are not nodes, such as managers. It replaces the previous
    /// list.
    Listeners(Vec<Address>),
    /// A message from another node or from a manager.
    Peer(PeerMessage),
    /// A further part of a large reply has arrived from this node. So the node lives, although requests have no reply yet.
    ReplyArriving(Address),
    /// The result of a request to the store, which was ordered by [`Effect::Store`](super::Effect::Store).
    Stored {
        /// Id of the request to the store.
        op: OpId,
        /// The result.
        result: StoreResult,
    },
    /// Time has passed. The node handles the timers that are due.
    Tick,
    /// The node begins no new transactions from now on. Running transactions may end.
    Drain,
}

/// The result of a request to the store.
#[derive(Debug)]
pub enum StoreResult {
    /// Result of [`StoreRequest::Commit`](super::StoreRequest::Commit) and
    /// [`StoreRequest::SettleAborted`](super::StoreRequest::SettleAborted): the final outcome of the id.
    Decided(Result<Outcome, StorageError>),
    /// Result of [`StoreRequest::Outcome`](super::StoreRequest::Outcome). `None` if the id has no outcome.
    Outcome(Result<Option<Outcome>, StorageError>),
    /// Result of [`StoreRequest::Versions`](super::StoreRequest::Versions): the values of the first versions, in order.
    /// `None` if the store does not have the version.
    Versions(Result<Vec<Option<Bytes>>, StorageError>),
    /// Result of [`StoreRequest::Keys`](super::StoreRequest::Keys) and of `LastKeys`.
    Keys(Result<KeyPage, StorageError>),
    /// Result of [`StoreRequest::ReadPage`](super::StoreRequest::ReadPage).
    Page(Result<aft_storage::LatestPage, StorageError>),
    /// Result of [`StoreRequest::Plain`](super::StoreRequest::Plain): one value for each key, in order. `None` if the
    /// key has no plain value.
    Plain(Result<Vec<Option<PlainValue>>, StorageError>),
    /// Result of [`StoreRequest::Initial`](super::StoreRequest::Initial): one answer for each key, in order.
    Initial(Result<Vec<aft_storage::InitialValue>, StorageError>),
    /// Result of [`StoreRequest::Merge`](super::StoreRequest::Merge): one result for each value, in order.
    Merged(Vec<Result<(), StorageError>>),
    /// Result of [`StoreRequest::LatestVersions`](super::StoreRequest::LatestVersions): one commit for each key, in
    /// order. `None` if the store knows no committed version of the key.
    LatestVersions(Result<Vec<Option<Arc<Commit>>>, StorageError>),
    /// Result of [`StoreRequest::ReadLatest`](super::StoreRequest::ReadLatest), in the same way.
    Latest(Result<Vec<Option<aft_storage::LatestVersion>>, StorageError>),
    /// Result of [`StoreRequest::OlderVersions`](super::StoreRequest::OlderVersions): one answer for each key, in order.
    OlderVersions(Result<Vec<OlderVersion>, StorageError>),
    /// Result of [`StoreRequest::Clarify`](super::StoreRequest::Clarify).
    Clarified(Result<aft_storage::excerpts::Answer, StorageError>),
    /// Result of [`StoreRequest::SetLatestVersions`](super::StoreRequest::SetLatestVersions) and
    /// [`StoreRequest::Collect`](super::StoreRequest::Collect).
    Done(Result<(), StorageError>),
    /// Result of [`StoreRequest::Sweep`](super::StoreRequest::Sweep) and of `FollowLog`.
    Swept(Result<Swept, StorageError>),
    /// Result of [`StoreRequest::Publish`](super::StoreRequest::Publish).
    Published(Result<(), StorageError>),
    /// Result of [`StoreRequest::Errand`](super::StoreRequest::Errand).
    Errand(Result<crate::Report, StorageError>),
}

impl StoreResult {
    /// The store's error, if the request failed as a whole.
    pub fn error(&self) -> Option<&StorageError> {
        match self {
            Self::Decided(result) => result.as_ref().err(),
            Self::Outcome(result) => result.as_ref().err(),
            Self::Versions(result) => result.as_ref().err(),
            Self::Keys(result) => result.as_ref().err(),
            Self::Page(result) => result.as_ref().err(),
            Self::Plain(result) => result.as_ref().err(),
            Self::Initial(result) => result.as_ref().err(),
            Self::LatestVersions(result) => result.as_ref().err(),
            Self::Latest(result) => result.as_ref().err(),
            Self::OlderVersions(result) => result.as_ref().err(),
            Self::Clarified(result) => result.as_ref().err(),
            Self::Done(result) | Self::Published(result) => result.as_ref().err(),
            Self::Swept(result) => result.as_ref().err(),
            Self::Errand(result) => result.as_ref().err(),
            Self::Merged(_) => None,
        }
    }
}

pub(crate) fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}
