//! Refusals: why a request was not done, and what the client should do about it.

use std::sync::Arc;
use std::time::Duration;

use aft_core::{AttemptId, Key};
use aft_storage::{LatticeType, StorageError};

/// What a client should do about a [`Refusal`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Advice {
    /// The attempt has ended without effect. Start again, with the same transaction id if the client has chosen one.
    Retry,
    /// As for `Retry`: another transaction has committed first. The next attempt reads what that transaction wrote.
    RetryAfterConflict,
    /// The request is invalid and would fail again. Correct it.
    Correct,
    /// The store or the node cannot handle the request now. Send it again later.
    Later,
    /// The request took too long. It is safe to repeat the same request.
    Repeat,
    /// The outcome of the transaction is not known yet. Ask again with the transaction id.
    AskAgain,
}

/// The reason for a refusal. The message is shown to users.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The node does not know the attempt.
    #[error(
        "no such transaction runs on this node: it ended, timed out, or was lost in a restart; start it again"
    )]
    Unknown,
    /// The node does not know the attempt, and no write of the attempt takes effect. The attempt may have written
    /// nothing.
    #[error(
        "this node does not know the transaction: none of its writes has taken effect, or will; if it wrote something, start it again"
    )]
    NothingKnown,
    /// A newer attempt of the same transaction id has replaced this one.
    #[error(
        "a newer attempt of this transaction id has replaced this attempt, which has no effect"
    )]
    Fenced,
    /// The client aborted the transaction.
    #[error("the transaction was aborted by its client; start it again to go on")]
    AbortedByClient,
    /// The client did not use the transaction for this time.
    #[error("the transaction was idle for {0:?} and was aborted; start it again")]
    Idle(Duration),
    /// The transaction ran for this time, which is the longest lifetime.
    #[error(
        "the transaction ran for {0:?}, the longest time allowed, and was aborted; a retry has the same limit, so shorten or split the transaction, or raise --txn-lifetime"
    )]
    Lifetime(Duration),
    /// Each known version of the key would violate read atomicity together with the transaction's earlier reads.
    #[error(
        "no version of {key} is consistent with the earlier reads of this transaction; it was aborted, start it again", key = .0.abbreviated()
    )]
    NoConsistentVersion(Key),
    /// The store no longer has the version of the key that the transaction must read.
    #[error(
        "the version of {key} that this transaction must read is no longer stored; the transaction was aborted, start it again", key = .0.abbreviated()
    )]
    Collected(Key),
    /// The store has lost the latest value of the key.
    #[error(
        "the store has lost the value of {key}, so no retry can read it; write the key again", key = .0.abbreviated()
    )]
    ValueLost(Key),
    /// The store has begun a new history, or lacks a version that the transaction has read.
    #[error(
        "the store may have lost commits that this transaction has read, as in a failover; the transaction was aborted, start it again"
    )]
    FailedOver,
    /// A foreign value has changed between two reads of the same transaction.
    #[error(
        "{key} is written without the sidecar, and has changed since this transaction read it; the transaction was aborted, start it again", key = .0.abbreviated()
    )]
    ForeignChanged(Key),
    /// The store refused the commit.
    #[error("the commit could not be stored and the transaction was aborted: {0}")]
    NotStored(StorageError),
    /// Another transaction has committed a newer version of this key, which the transaction has read.
    #[error(
        "another transaction has committed a newer version of {key}, on which this transaction relied; it was not committed, start it again", key = .0.abbreviated()
    )]
    Conflict(Key),
    /// Parallel branches of a guarded transaction have read and written this key, and only one of the writes can count.
    #[error(
        "parallel functions of this transaction have read and written {key}, so an update would be lost; it was not committed, let these functions run one after the other", key = .0.abbreviated()
    )]
    LostUpdate(Key),
    /// As for `LostUpdate`, in a transaction that travels in tokens. Each try would fail in the same way.
    #[error(
        "parallel functions of this transaction have read and written {key}, so an update would be lost; it was not committed, and a retry cannot help: let these functions run one after the other", key = .0.abbreviated()
    )]
    ParallelWrites(Key),
    /// The attempt has ended, and its transaction goes on in a token.
    #[error(
        "the transaction has gone on in a token, so its attempt takes no more requests; go on from the token"
    )]
    Sealed,
    /// The attempt has gone on by its id, so no token can have all of it.
    #[error(
        "the transaction was handed over by its attempt id, so it cannot continue in a token; commit it, or hand it on without seal"
    )]
    OnNodes,
    /// The attempt has additions, which this way of committing or of going on would lose.
    #[error(
        "the transaction has additions that wait for its commit; let the client that has added commit it, or hand it on"
    )]
    HasAdditions,
    /// A key has changed since the door has added to it. Only the door gets this answer, and must commit again or abort.
    #[error("the commit is under way")]
    OutdatedSum,
    /// Other nodes have changed a key with an addition, and the commit has no time for a further round.
    #[error(
        "other transactions have changed {key} each time that this commit added to it; it was not committed, try again", key = .0.abbreviated()
    )]
    BusySum(Key),
    /// This node has restarted since the transaction was there, or may have forgotten that the transaction ended there.
    #[error(
        "node {0} has restarted since this transaction began, or has forgotten which transactions ended there; writes of this transaction may be lost, start it again"
    )]
    Restarted(Arc<str>),
    /// The node has lost a value that the transaction wrote there.
    #[error(
        "node {1} has lost the value that this transaction wrote to {key}; the transaction was aborted, start it again", key = .0.abbreviated()
    )]
    LostWrite(Key, Arc<str>),
    /// A node that holds a part of the transaction does not reply.
    #[error("node {0} holds a part of this transaction and does not answer; start it again")]
    NodeUnreachable(Arc<str>),
    /// Another node has refused the request, for the given reason.
    #[error("node {0} says: {1}")]
    Elsewhere(Arc<str>, String),
    /// Another node has refused the request, because the transaction's id has taken effect.
    #[error("node {0} says: {why}", why = Refusal::AlreadyCommitted)]
    CommittedElsewhere(Arc<str>),
    /// Another node has ended the transaction.
    #[error("node {0} has ended the transaction; start it again")]
    EndedElsewhere(Arc<str>),
    /// Two branches of the transaction have read versions that violate read atomicity together.
    #[error(
        "the branches of this transaction have read inconsistent versions of {key}, or of keys written with it; the transaction was aborted, start it again", key = .0.abbreviated()
    )]
    Fractured(Key),
    /// The transaction wrote on a node after it had continued on another node, and the commit does not know these
    /// writes.
    #[error(
        "this transaction wrote on node {0} after it had gone on from there; these writes would be missing in the commit, start it again"
    )]
    LatePut(Arc<str>),
    /// The clock of this node differs too much from the clocks of other machines.
    #[error(
        "this node commits nothing until the clocks agree: {0} (clock-bound); the transaction was aborted, set the wrong clock and start it again"
    )]
    ClockSkew(ClockSkew),
    /// The transaction read or overwrites a version whose timestamp is too far ahead of the clocks. A commit is
    /// possible after this time.
    #[error(
        "this transaction read or overwrites a version whose timestamp is too far in the future (clock-bound); the transaction was aborted, start it again in {0:?}"
    )]
    AheadOfTime(Duration),
    /// The transaction id has the final outcome ABORTED.
    #[error(
        "the outcome of this transaction id is ABORTED, which is final; start it again under its successor, as client libraries do"
    )]
    SettledAborted,

    /// Another write of the same request was refused.
    #[error("another write of this request was refused, so no write of this request was done")]
    Sibling,
    /// The store cannot check what the isolation level needs, for this reason.
    #[error("this sidecar supports read-atomic transactions only, because {0}")]
    NotGuarded(&'static str),
    /// The store checks single keys only, and the transaction has listed a range.
    #[error(
        "this store cannot check whether the keys of a scan have changed, so a transaction that scans cannot be serializable, as one that writes is by default; nothing was written. Read the keys by name, scan in a transaction of its own, or name the isolation level update-atomic, which checks only the keys that it writes"
    )]
    RangeNotGuarded,
    /// The transaction relies on too many keys.
    #[error(
        "the transaction relies on {found} keys, at most {max} can be checked; nothing was written. Read fewer keys, or name a lower isolation level: update-atomic checks only the keys that it reads and writes, and read-atomic checks none"
    )]
    TooManyGuards {
        /// Number of keys that the store would have to check.
        found: usize,
        /// Most keys that a store checks for one commit.
        max: usize,
    },
    /// The store cannot list its keys, and the version index lacks some of them.
    #[error(
        "this store cannot list its keys, and the sidecar has only a part of them in memory; start the sidecar with a greater index-keys-max"
    )]
    NotListed,
    /// The transaction id has taken effect, in this attempt or in another one. Clients recognize the beginning of the
    /// message: see `docs/api.md`.
    #[error(
        "the transaction has committed already; its id has taken effect, so do not run it again"
    )]
    AlreadyCommitted,
    /// The transaction is being committed.
    #[error("the transaction is being committed and takes no more reads or writes")]
    Committing,
    /// The value is larger than `value-bytes-max`.
    #[error("the value has {bytes} bytes, at most {max} are allowed (value-bytes-max)")]
    ValueTooLarge {
        /// Size of the value in bytes.
        bytes: usize,
        /// Largest allowed size in bytes.
        max: usize,
    },
    /// The buffered writes of the transaction would exceed `txn-bytes-max`.
    #[error(
        "the transaction would hold {bytes} bytes of writes, at most {max} are allowed (txn-bytes-max)"
    )]
    TransactionTooLarge {
        /// Size that the buffered writes would have, in bytes.
        bytes: usize,
        /// Largest allowed size in bytes.
        max: usize,
    },
    /// The transaction would write too many keys.
    #[error("the transaction has written {max} keys, no more are allowed")]
    TooManyKeys {
        /// Most keys that a transaction may write.
        max: usize,
    },
    /// The read set of the transaction is full.
    #[error(
        "the read set of the transaction is full: the commits that it has read wrote {max} keys in all; read fewer keys in one transaction"
    )]
    TooManyReads {
        /// Most keys in a read set. All keys of a commit count if one of them was read.
        max: usize,
    },
    /// The transaction has run on too many nodes.
    #[error("the transaction has run on {max} nodes, no more are allowed; use fewer nodes")]
    TooManyNodes {
        /// Most nodes on which a transaction may run.
        max: usize,
    },
    /// The transaction has too many session tokens.
    #[error(
        "the transaction has session tokens of {max} commits, no more are allowed; name fewer tokens"
    )]
    TooManyRequiredCommits {
        /// Most commits that a transaction may name with session tokens.
        max: usize,
    },
    /// The transaction id is older than the retry window, so its outcome may be forgotten.
    #[error(
        "the transaction id was made more than {0:?} ago; its outcome may be forgotten, so it cannot be retried safely"
    )]
    TooOld(Duration),
    /// This node does not know the node from which the transaction should continue.
    #[error(
        "node {0} is not a peer of this node, so the transaction cannot be continued from there"
    )]
    NoSuchPeer(Arc<str>),
    /// An ephemeral node hands no transaction over, and takes none over.
    #[error(
        "this sidecar is ephemeral and has no peers, so a transaction cannot be handed over to or from a node; hand it on in a token"
    )]
    Ephemeral,

    /// The buffered writes of all running transactions would exceed `buffer-bytes-max`.
    #[error(
        "the transactions that run here hold all {max} bytes of buffer (buffer-bytes-max); try again later"
    )]
    BuffersFull {
        /// Most bytes that all running transactions may buffer.
        max: usize,
    },
    /// The values of one get take too much memory.
    #[error(
        "the requested values have more than the {max} bytes that fit into one reply; request fewer keys at once"
    )]
    ReplyTooLarge {
        /// Most bytes of values that one get fetches.
        max: usize,
    },
    /// The read sets of all running transactions take too much memory.
    #[error(
        "what the transactions that run here have read takes {max} bytes of memory; try again later, or read fewer keys in each"
    )]
    ReadsFull {
        /// Most memory for all read sets, in bytes.
        max: usize,
    },
    /// Too many transactions run on this node.
    #[error("{max} transactions run here, no more are allowed (txn-max); try again later")]
    TooManyTransactions {
        /// Most transactions that may run on this node (`txn-max`).
        max: usize,
    },
    /// One client has too many running transactions.
    #[error(
        "this client has {max} transactions running, no more are allowed for one client; end some of them first"
    )]
    TooManyOfClient {
        /// Most transactions that one client may have running.
        max: usize,
    },
    /// One client has too many requests without an answer.
    #[error(
        "{max} requests of this client wait for their answers, no more are allowed; wait for some of them first"
    )]
    TooManyWaiting {
        /// Most requests of one client that may wait for an answer.
        max: usize,
    },
    /// Too many transactions wait to continue on this node.
    #[error("{max} transactions wait to be continued here, no more are allowed; try again later")]
    TooManyContinues {
        /// Most transactions that may wait to continue on this node.
        max: usize,
    },
    /// This node has too many open requests to other nodes.
    #[error(
        "{max} requests of this node to other nodes are open, no more are allowed; try again later"
    )]
    TooManyQuestions {
        /// Most requests to other nodes that may be open.
        max: usize,
    },
    /// The node is shutting down.
    #[error("this sidecar is shutting down and begins no new transactions")]
    Draining,
    /// The store returned an error.
    #[error("{0}; try again later")]
    Storage(StorageError),
    /// The store did not answer within this time.
    #[error("the store did not answer within {0:?}; ask again")]
    Deadline(Duration),

    /// The outcome of the transaction is not known yet.
    #[error("the outcome is not known yet; ask again with the same id")]
    Undecided,
    /// The outcome of the transaction is not known yet, because the store has not confirmed it.
    #[error(
        "the outcome is not known yet, because the store does not confirm it ({0}); ask again with the same id"
    )]
    Unconfirmed(StorageError),
    /// The key holds a value of a lattice type other than last-writer-wins.
    #[error(
        "{key} holds a value of lattice type {kind}, which can only be read outside of transactions", key = .0.abbreviated(),
        kind = .1.as_str_name()
    )]
    OtherLattice(Key, LatticeType),
    /// This node cannot read a commit yet that the transaction must see.
    #[error(
        "the transaction must see the commit {0}, which this node cannot read yet; try again later"
    )]
    NotReadable(AttemptId),
    /// Another attempt of the transaction id runs, so the id has no outcome yet.
    #[error(
        "another attempt of this transaction id runs, and this one has no effect; the outcome of the id is not known yet, ask again later"
    )]
    Superseded,
}

impl Refusal {
    /// The refusal of a request that the store did not serve: the store's error, or the missed deadline after `waited`.
    pub(super) fn not_served(error: Option<StorageError>, waited: Duration) -> Self {
        error.map_or(Self::Deadline(waited), Self::Storage)
    }

    /// What the client should do about this refusal.
    pub fn advice(&self) -> Advice {
        match self {
            Self::Unknown
            | Self::NothingKnown
            | Self::Fenced
            | Self::Sealed
            | Self::AbortedByClient
            | Self::Idle(_)
            | Self::Lifetime(_)
            | Self::NoConsistentVersion(_)
            | Self::Collected(_)
            | Self::FailedOver
            | Self::ForeignChanged(_)
            | Self::NotStored(_)
            | Self::Restarted(_)
            | Self::LostWrite(..)
            | Self::NodeUnreachable(_)
            | Self::Elsewhere(..)
            | Self::CommittedElsewhere(_)
            | Self::EndedElsewhere(_)
            | Self::Fractured(_)
            | Self::LatePut(_)
            | Self::ClockSkew(_)
            | Self::AheadOfTime(_)
            | Self::SettledAborted => Advice::Retry,
            Self::OnNodes | Self::HasAdditions => Advice::Correct,
            Self::OutdatedSum => Advice::AskAgain,
            Self::Conflict(_)
            | Self::BusySum(_)
            | Self::LostUpdate(_)
            | Self::ParallelWrites(_) => Advice::RetryAfterConflict,
            Self::Sibling
            | Self::NotGuarded(_)
            | Self::RangeNotGuarded
            | Self::TooManyGuards { .. }
            | Self::NotListed
            | Self::AlreadyCommitted
            | Self::Committing
            | Self::ValueTooLarge { .. }
            | Self::TransactionTooLarge { .. }
            | Self::TooManyKeys { .. }
            | Self::TooManyReads { .. }
            | Self::ReplyTooLarge { .. }
            | Self::TooManyNodes { .. }
            | Self::TooManyRequiredCommits { .. }
            | Self::TooOld(_)
            | Self::OtherLattice(..)
            | Self::ValueLost(_)
            | Self::Ephemeral
            | Self::NoSuchPeer(_) => Advice::Correct,
            Self::BuffersFull { .. }
            | Self::ReadsFull { .. }
            | Self::TooManyTransactions { .. }
            | Self::TooManyContinues { .. }
            | Self::TooManyQuestions { .. }
            | Self::TooManyOfClient { .. }
            | Self::TooManyWaiting { .. }
            | Self::Draining
            | Self::NotReadable(_)
            | Self::Storage(_) => Advice::Later,
            Self::Deadline(_) => Advice::Repeat,
            Self::Undecided | Self::Unconfirmed(_) | Self::Superseded => Advice::AskAgain,
        }
    }

    /// Memory of the texts that come from keys, other nodes and the store, in bytes.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Elsewhere(node, why) => node.len() + why.len(),
            Self::NotStored(error) | Self::Storage(error) => error.to_string().len(),
            Self::NoConsistentVersion(key)
            | Self::Collected(key)
            | Self::ValueLost(key)
            | Self::ForeignChanged(key)
            | Self::Conflict(key)
            | Self::BusySum(key)
            | Self::LostUpdate(key)
            | Self::ParallelWrites(key)
            | Self::Fractured(key)
            | Self::LostWrite(key, _) => key.as_str().len(),
            _ => 0,
        }
    }

    /// Short name of the refusal, used in metrics.
    pub fn label(&self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::NothingKnown => "nothing_known",
            Self::Fenced => "fenced",
            Self::Sealed => "sealed",
            Self::OnNodes => "on_nodes",
            Self::HasAdditions => "has_additions",
            Self::OutdatedSum => "outdated_sum",
            Self::BusySum(_) => "busy_sum",
            Self::ParallelWrites(_) => "parallel_writes",
            Self::AbortedByClient => "client",
            Self::Idle(_) => "idle",
            Self::Lifetime(_) => "lifetime",
            Self::NoConsistentVersion(_) => "no_fit",
            Self::Collected(_) => "collected",
            Self::ValueLost(_) => "value_lost",
            Self::FailedOver => "failed_over",
            Self::ForeignChanged(_) => "foreign_changed",
            Self::NotStored(_) => "not_stored",
            Self::Conflict(_) | Self::LostUpdate(_) => "conflict",
            Self::NotGuarded(_) | Self::RangeNotGuarded => "not_guarded",
            Self::TooManyGuards { .. } => "too_many_guards",
            Self::NotListed => "not_listed",
            Self::Restarted(_) => "restarted",
            Self::LostWrite(..) => "lost_write",
            Self::NodeUnreachable(_) => "silent",
            Self::Elsewhere(..) | Self::CommittedElsewhere(_) => "elsewhere",
            Self::EndedElsewhere(_) => "ended_elsewhere",
            Self::Fractured(_) => "fractured",
            Self::LatePut(_) => "late_put",
            Self::ClockSkew(_) => "clock_off",
            Self::AheadOfTime(_) => "ahead_of_time",
            Self::NotReadable(_) => "not_readable",
            Self::SettledAborted => "settled_aborted",
            Self::Sibling => "sibling",
            Self::AlreadyCommitted => "already_committed",
            Self::Committing => "committing",
            Self::ValueTooLarge { .. } => "value_too_large",
            Self::TransactionTooLarge { .. } => "transaction_too_large",
            Self::TooManyKeys { .. } => "too_many_keys",
            Self::TooOld(_) => "too_old",
            Self::NoSuchPeer(_) => "no_such_peer",
            Self::Ephemeral => "ephemeral",
            Self::BuffersFull { .. } => "buffers_full",
            Self::ReadsFull { .. } => "reads_full",
            Self::TooManyTransactions { .. } => "too_many_transactions",
            Self::TooManyOfClient { .. } => "too_many_of_client",
            Self::TooManyWaiting { .. } => "too_many_waiting",
            Self::TooManyContinues { .. } => "too_many_continues",
            Self::TooManyQuestions { .. } => "too_many_questions",
            Self::TooManyNodes { .. } => "too_many_nodes",
            Self::TooManyRequiredCommits { .. } => "too_many_shown",
            Self::TooManyReads { .. } => "too_many_reads",
            Self::ReplyTooLarge { .. } => "reply_too_large",
            Self::Draining => "draining",
            Self::Storage(_) => "storage",
            Self::Deadline(_) => "deadline",
            Self::Undecided | Self::Unconfirmed(_) => "undecided",
            Self::Superseded => "superseded",
            Self::OtherLattice(..) => "other_lattice",
        }
    }
}

/// The difference between this node's clock and most of the clocks that the node knows.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ClockSkew {
    /// Name of the other clock: the address of a node, or "the store". Empty if this node has just started and knows no
    /// other clock yet.
    pub from: String,
    /// Milliseconds by which this node's clock is ahead of the other clock; negative if it is behind.
    pub ahead_ms: i64,
}

impl std::fmt::Display for ClockSkew {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.from.is_empty() {
            return f
                .write_str("this node has just started and has no reading of another clock yet");
        }
        let by = Duration::from_millis(self.ahead_ms.unsigned_abs());
        let way = if self.ahead_ms < 0 { "behind" } else { "ahead of" };
        write!(
            f,
            "this machine's clock is {by:?} {way} that of {}, and either clock may be the wrong one",
            self.from
        )
    }
}
