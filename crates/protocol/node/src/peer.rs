//! The messages that nodes send to each other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::event::{Demands, Isolation};
use aft_core::{AttemptId, Commit, Key, KeyRange, Pinned, Timestamp, Version, Write};

/// Address of a node: `IP` or `IP:OFFSET`. In a `reply_to` field, it may also be an endpoint such as `tcp://IP:PORT`.
pub type Address = Arc<str>;

/// One incarnation of one node.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Origin {
    /// Address of the node.
    pub node: Address,
    /// Distinguishes the incarnations of the node.
    pub incarnation: Arc<str>,
}

/// A message from one node to another. Each message may be lost, delayed or delivered twice.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerMessage {
    /// Announces commits of the sender.
    Commits(GossipBatch),
    /// Requests commits of the receiver that did not arrive.
    ResendRequest(ResendRequest),
    /// Announces commits that a manager found in the store.
    RecoveredCommits(RecoveredCommits),
    /// Asks the receiver to reply when it no longer needs the versions that are superseded now.
    GraceRequest(GraceRequest),
    /// Reply to [`GraceRequest`]: the sender no longer needs these versions.
    GraceReply(GraceReply),
    /// Asks the receiver to keep commits back that would make an attempt of the sender lose again.
    Precedence(Precedence),
    /// Requests the state of a transaction that continues on the sender's node.
    MigrationRequest(MigrationRequest),
    /// Reply to [`MigrationRequest`].
    MigrationReply(MigrationReply),
    /// Requests a value that a running transaction wrote on the receiver's node.
    BufferedReadRequest(BufferedReadRequest),
    /// Reply to [`BufferedReadRequest`].
    BufferedReadReply(BufferedReadReply),
    /// Requests all values that a transaction wrote on the receiver's node, because the sender is about to commit it.
    GatherRequest(GatherRequest),
    /// Reply to [`GatherRequest`].
    GatherReply(GatherReply),
    /// Announces that a transaction has ended.
    Finished(Finished),
    /// Passes a commit request on to a node where the transaction has continued.
    ForwardRequest(ForwardRequest),
    /// Reply to [`ForwardRequest`].
    ForwardReply(ForwardReply),
    /// Asks whether another attempt of a transaction id runs, because the id is about to be settled as ABORTED.
    ProbeRequest(ProbeRequest),
    /// Reply to [`ProbeRequest`].
    ProbeReply(ProbeReply),
    /// Asks a node for its load. A load balancer sends this message.
    LoadRequest(LoadRequest),
    /// Reply to [`LoadRequest`].
    LoadReply(LoadReply),
}

/// Commits of one origin. Each origin numbers its commits, starting at 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GossipBatch {
    /// The node that made the commits.
    pub origin: Origin,
    /// Number of the first commit that this batch covers.
    pub first: u64,
    /// Number of the last commit that this batch covers. One less than `first` if there are no new commits.
    pub last: u64,
    /// Wall clock of the origin, in nanoseconds since the Unix epoch; 0 if the origin does not send it.
    pub wall_ns: u64,
    /// The commits. A number without a commit belongs to a commit whose keys were all overwritten by later ones.
    pub commits: Vec<Arc<Commit>>,
    /// Small values of these commits, for a receiver whose clients wait for them.
    pub values: Vec<AnnouncedValue>,
}

/// A value that comes with the announcement of its commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnnouncedValue {
    /// Position of the commit in its batch.
    pub commit: usize,
    /// Position of the key in the commit's write set.
    pub position: usize,
    /// The value.
    pub value: bytes::Bytes,
}

/// Requests commits that did not arrive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResendRequest {
    /// The node that sends the request.
    pub asker: Address,
    /// Incarnation of the receiver that made the commits.
    pub incarnation: Arc<str>,
    /// Number of the first missing commit.
    pub first: u64,
    /// Number of the last missing commit.
    pub last: u64,
}

/// Commits that a manager found in the store's log and that no node had announced to it in time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveredCommits {
    /// Address of the manager.
    pub manager: Address,
    /// The commits, of any origin.
    pub commits: Vec<Arc<Commit>>,
}

/// Asks a node to reply when two conditions are met: it knows all commits that the sender knows now, and all
/// transactions that began there before have ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GraceRequest {
    /// The node that sends the request.
    pub asker: Origin,
    /// Number of the request. Later requests of the same node have greater numbers.
    pub number: u64,
}

/// Reply to [`GraceRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GraceReply {
    /// The node that replies.
    pub node: Address,
    /// Incarnation of the requesting node when it sent the request.
    pub incarnation: Arc<str>,
    /// Number of the request.
    pub number: u64,
}

/// The right of an attempt to go before younger commits of the keys on which it relies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Precedence {
    /// The node on which the attempt runs.
    pub node: Address,
    /// The favoured attempt.
    pub attempt: AttemptId,
    /// When the work first lost, in nanoseconds since the Unix epoch. The oldest work goes first.
    pub since_ns: u64,
    /// How long the precedence lasts at most. Zero ends it.
    pub lasts: Duration,
    /// What the work relied on in its last attempt.
    pub reliance: Reliance,
}

/// What must not change before a transaction commits.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reliance {
    /// The guarded keys, in order.
    pub keys: Vec<Key>,
    /// The guarded ranges.
    pub ranges: Vec<KeyRange>,
}

/// What a transaction has done so far on all its nodes, as one of them knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionView {
    /// The versions that the transaction has read. Each commit comes with its whole write set, so that the next node
    /// can respect the commit even if it did not know it.
    pub reads: Vec<(Key, Pinned)>,
    /// Further reads, of large commits that the receiver probably knows: key, version, and the number of the commit's keys.
    pub abridged_reads: Vec<(Key, Version, usize)>,
    /// Keys that the transaction found to have no value.
    pub missing: Vec<Key>,
    /// Keys of `reads` that the transaction had found without a value before.
    pub appeared: Vec<Key>,
    /// Keys of `writes` whose value the transaction has read from its own writes.
    pub own_reads: Vec<Key>,
    /// A key for which one branch has overwritten the update of another one.
    pub lost_update: Option<Key>,
    /// Ranges that the transaction has listed.
    pub listed: Vec<KeyRange>,
    /// Keys that the transaction has written, each with the node that holds the value.
    pub writes: Vec<(Key, Holder)>,
    /// The values of some small `writes`, so that the next node need not ask for them.
    pub carried: BTreeMap<Key, Write>,
    /// What the transaction did on each node that it visited.
    pub visited: Vec<Hop>,
    /// Number of nodes on the longest path that the transaction took to the sender.
    pub depth: u32,
    /// Whether the sender hands over the right to use the fast ballot. The sender then no longer has this right.
    pub fast_ballot_right: bool,
    /// Upper bound of the time since the transaction began.
    pub age: Duration,
    /// Commits that the transaction must be able to read on every node.
    pub required: Vec<RequiredCommit>,
    /// The time at which the transaction judges whether values have expired; 0 if the sender does not tell it.
    pub as_of: Timestamp,
    /// What the transaction has asked for so far.
    pub demands: Demands,
}

/// A commit that a client named with a session token when it started a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequiredCommit {
    /// The session token.
    pub token: SessionToken,
    /// The commit, if the sender knows its write set.
    pub commit: Option<Arc<Commit>>,
}

/// The node that holds a value that a running transaction has written.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder {
    /// Number of nodes that the transaction had come through when it wrote the value.
    pub depth: u32,
    /// The node that holds the value.
    pub origin: Origin,
    /// The value of [`Hop::puts`] on that node after the write; 0 if the sender does not tell it.
    pub put: u64,
}

/// What a transaction did on one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hop {
    /// The node.
    pub origin: Origin,
    /// Number of read and write requests of the transaction on this node.
    pub steps: u64,
    /// Number of write requests of the transaction on this node.
    pub puts: u64,
}

/// Requests the [`TransactionView`] of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MigrationRequest {
    /// Address for the reply.
    pub reply_to: Address,
    /// The node that sends the request; none if it runs the original AFT.
    pub asker: Option<Origin>,
    /// Number of the request. Later requests of the same node have greater numbers.
    pub number: u64,
    /// The requested transaction.
    pub attempt: AttemptId,
    /// Whether the view may have [abridged reads](TransactionView::abridged_reads).
    pub may_abridge: bool,
}

/// Reply to [`MigrationRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MigrationReply {
    /// The node that replies.
    pub from: Origin,
    /// Number of the request; 0 if the replying node runs the original AFT.
    pub number: u64,
    /// The requested transaction.
    pub attempt: AttemptId,
    /// The transaction's state, or the reason why it cannot continue.
    pub view: Result<Box<TransactionView>, MigrationRefusal>,
}

/// Why a transaction cannot continue on another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MigrationRefusal {
    /// The transaction's id has taken effect.
    Committed,
    /// Any other cause, in words.
    Other(String),
}

/// Requests a value that a running transaction wrote on the receiver's node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BufferedReadRequest {
    /// Address for the reply.
    pub reply_to: Address,
    /// Number of the request.
    pub number: u64,
    /// Expected incarnation of the receiver; empty if any incarnation may reply.
    pub incarnation: Arc<str>,
    /// Number of write requests of the transaction on the receiver's node that the sender knows of. Later writes belong
    /// to a branch that the sender has not merged.
    pub puts: u64,
    /// Whether the request is for the foreign value that the transaction has read there, and not for its own write.
    pub is_foreign: bool,
    /// The transaction that wrote the value.
    pub attempt: AttemptId,
    /// The requested key.
    pub key: Key,
}

/// Reply to [`BufferedReadRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BufferedReadReply {
    /// Number of the request.
    pub number: u64,
    /// The requested key.
    pub key: Key,
    /// The transaction that wrote the value.
    pub attempt: AttemptId,
    /// The write; none if the replying node does not have it.
    pub value: Option<Write>,
    /// The node that has the value instead, if the replying node knows one.
    pub pointer: Option<Address>,
}

/// Requests all values that a transaction wrote on the receiver's node. From then on, the transaction cannot write
/// there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatherRequest {
    /// Address for the reply.
    pub reply_to: Address,
    /// The node that is about to commit the transaction.
    pub coordinator: Origin,
    /// Number of the request.
    pub number: u64,
    /// The transaction that is about to commit.
    pub attempt: AttemptId,
    /// What the coordinator knows of the transaction on the receiver's node. If the transaction wrote more there, it
    /// must not commit.
    pub hop: Hop,
    /// The keys whose values the coordinator needs.
    pub keys: Vec<Key>,
    /// Whether the client named the receiver in its commit request. If so, everything that the transaction did there
    /// must be merged, even if it wrote nothing.
    pub is_named: bool,
}

/// Reply to [`GatherRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatherReply {
    /// Number of the request.
    pub number: u64,
    /// The values in the order of the requested keys, or the reason why the transaction must not commit.
    pub values: Result<Vec<Write>, String>,
}

/// Announces how a transaction ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finished {
    /// The node that sends the message.
    pub from: Address,
    /// The transaction that ended.
    pub attempt: AttemptId,
    /// The end: `None` if the transaction took no effect, `Some(None)` if it committed without writes, otherwise its
    /// commit.
    pub end: Option<Option<Arc<Commit>>>,
}

/// Asks a node where a transaction has continued to commit the transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardRequest {
    /// Address for the reply.
    pub reply_to: Address,
    /// Number of the request.
    pub number: u64,
    /// The transaction to commit.
    pub attempt: AttemptId,
    /// Nodes whose branches must be merged before the commit.
    pub addresses: Vec<Address>,
    /// Number of nodes that have passed this request on.
    pub hops: u32,
    /// What the commit must guarantee.
    pub isolation: Isolation,
}

/// Reply to [`ForwardRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardReply {
    /// Number of the request.
    pub number: u64,
    /// Whether the transaction committed; none if the outcome is not known.
    pub committed: Option<bool>,
    /// The reason if the transaction did not commit, or if the outcome is not known.
    pub why: Option<String>,
    /// Session token of the commit, if there is one.
    pub token: Option<SessionToken>,
}

/// Names a commit to another node, which may not know the commit yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionToken {
    /// The attempt that committed.
    pub attempt: AttemptId,
    /// Timestamp of the commit. Zero if the creator of the token did not name it, and [`Self::NOTHING`] if the commit
    /// wrote nothing.
    pub at: Timestamp,
    /// The node that made the commit, and the number of the commit on that node; none if the creator of the token did
    /// not know them.
    pub place: Option<(Origin, u64)>,
}

impl SessionToken {
    /// Timestamp in the token of a commit that wrote nothing. It is older than every commit that a transaction may have
    /// to see.
    pub const NOTHING: Timestamp = Timestamp(1);
}

/// Asks whether another attempt of the same transaction id runs on the receiver's node, or is about to begin there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeRequest {
    /// Address for the reply.
    pub reply_to: Address,
    /// Number of the request.
    pub number: u64,
    /// The attempt whose transaction id is about to be settled.
    pub attempt: AttemptId,
}

/// Reply to [`ProbeRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeReply {
    /// Number of the request.
    pub number: u64,
    /// Whether another attempt of the id runs on the replying node, or is about to begin there.
    pub is_tried: bool,
}

/// Asks a node for its load, and may change whether load balancers send clients to the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadRequest {
    /// Address for the reply.
    pub reply_to: Address,
    /// Number of the request.
    pub number: u64,
    /// Whether the node is drained from now on; none if this does not change.
    pub drain: Option<bool>,
}

/// Reply to [`LoadRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadReply {
    /// The node that replies.
    pub node: Address,
    /// Number of the request.
    pub number: u64,
    /// Number of running attempts on the node.
    pub transactions: u64,
    /// Whether load balancers must send no clients to the node.
    pub is_drained: bool,
    /// Whether the node is shutting down.
    pub is_ending: bool,
}
