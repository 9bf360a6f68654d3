//! Effects: what the state machine orders its driver to do, and the answers that it gives to clients.

use std::sync::Arc;

use bytes::Bytes;

use super::event::{OpId, RequestId};
use super::peer::{Address, PeerMessage, SessionToken};
use super::refusal::Refusal;
use aft_core::{AttemptId, Commit, Key, KeyRange, Timestamp, TransactionId, Version};
use aft_storage::{CommitBatch, Garbage, LatticeType, PageRequest, Sweep};

/// An order to the driver. The driver must carry out effects in the order given.
#[derive(Debug)]
pub enum Effect {
    /// Answer a request of a client.
    Reply {
        /// The request that is answered.
        request_id: RequestId,
        /// The answer.
        answer: ClientReply,
    },
    /// Send a request to the store, and pass the result to the node as [`Event::Stored`](super::Event::Stored).
    Store {
        /// Id of the request. The event with the result must carry the same id.
        op: OpId,
        /// The request.
        request: StoreRequest,
    },
    /// Send a message to another node. The message may be lost.
    Send {
        /// Address of the node that receives the message.
        to: Address,
        /// The message.
        message: PeerMessage,
    },
    /// An attempt of this transaction id has begun to write. The store may prepare for the commit; the driver may
    /// ignore this effect.
    Expect(TransactionId),
    /// An attempt has ended. This effect is for counters and histories; the driver may ignore it.
    Ended {
        /// The attempt that has ended.
        attempt: AttemptId,
        /// How the attempt ended.
        end: AttemptEnd,
    },
}

/// A request to the store: a call of [`Storage`](aft_storage::Storage), as data. Each request may be repeated
/// unchanged.
#[derive(Debug, Clone)]
pub enum StoreRequest {
    /// Make the writes and the commit record of a transaction durable.
    Commit(CommitBatch, Overwrites),
    /// Settle a transaction id as aborted, unless the id has an outcome.
    SettleAborted(TransactionId),
    /// Look up the outcome of a transaction id.
    Outcome(TransactionId),
    /// Read the values of the first committed versions, as many as fit into this number of bytes.
    Versions(Vec<(Key, Version)>, usize),
    /// List the first keys of a range, at most this number.
    Keys(KeyRange, usize),
    /// List the greatest keys of a range that are less than the given key, at most this number, in descending order.
    LastKeys(KeyRange, Option<Key>, usize),
    /// List keys in either direction, with the latest versions of the first ones.
    ReadPage(PageRequest),
    /// Look up the values of plain keys.
    Plain(Vec<Key>),
    /// Look up what keys held before their first commit.
    Initial(Vec<Key>),
    /// Merge values of other lattices than last-writer-wins into plain keys.
    Merge(Vec<(Key, LatticeType, Bytes)>),
    /// Look up the latest versions of keys.
    LatestVersions(Vec<Key>),
    /// The same, with values of at most this number of bytes in all.
    ReadLatest(Vec<Key>, usize),
    /// Look up the newest version of each key before its bound.
    OlderVersions(Vec<(Key, Timestamp)>),
    /// Learn more of commits that are known only as excerpts.
    Clarify(Box<aft_storage::excerpts::Question>),
    /// Make sure that later look-ups find these commits, or newer ones, as the latest versions.
    SetLatestVersions(Vec<(Key, Arc<Commit>)>),
    /// Delete superseded versions that no transaction needs.
    Collect(Arc<Garbage>),
    /// Run one step of a sweep, which deletes old garbage in a part of the store.
    Sweep(Sweep),
    /// Take one step of the collector, at this time.
    FollowLog(Sweep, Timestamp),
    /// Publish the values of a commit under their plain keys.
    Publish(CommitBatch),
    /// Answer a question of the door.
    Errand(crate::Errand),
}

/// Who makes sure that a commit is above the versions that it overwrites.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Overwrites {
    /// The node has done so.
    Known,
    /// The store [must do so](aft_storage::Storage::commit_as_latest).
    Unknown,
}

/// How an attempt ended on this node.
#[derive(Debug, Clone)]
pub enum AttemptEnd {
    /// The attempt committed, and its writes took effect.
    Committed(Arc<Commit>),
    /// The attempt committed without writes.
    ReadOnly,
    /// The attempt is over on this node. It was decided elsewhere, or this node does not know its outcome.
    Elsewhere,
    /// The attempt has no effect, for this reason.
    Aborted(Refusal),
}

/// The answer to a client's request.
#[derive(Debug, Clone)]
pub enum ClientReply {
    /// Answer to a start: the new attempt. The client names this attempt in its further requests.
    Started(AttemptId),
    /// Answer to a commit or an abort, or to a start that names a transaction id: the outcome is known.
    Decided {
        /// The attempt that the request named. In the answer to a start, the transaction id.
        id: String,
        /// Whether the transaction took effect.
        committed: bool,
        /// Why the transaction did not take effect. `None` if it took effect, or if no reason is known.
        why: Option<Refusal>,
        /// Session token of the commit, which the client can show to other nodes. `None` if there is no token to show.
        token: Option<SessionToken>,
    },
    /// Answer to a start, commit or abort: this node cannot tell an outcome. The transaction may still commit or abort.
    Undecided {
        /// The attempt that the request named. Empty in the answer to a start.
        id: String,
        /// Why no outcome can be told.
        why: Refusal,
    },
    /// Answer to a get: one entry for each key, in the order of the request.
    Values(Vec<ReadValue>),
    /// Answer to a scan.
    Listed {
        /// The keys that the node has read, in the order of the scan. Those without a value were deleted, or have expired. If the client did
        /// not ask for values, all values are empty.
        keys: Vec<(Key, ReadValue)>,
        /// The key behind which the next page continues. `None`: this is the last page.
        next: Option<Key>,
    },
    /// Answer to a put or merge: one result for each write, in the order of the request.
    Written(Vec<Result<(), Refusal>>),
    /// Answer to a put without a transaction that has committed.
    Autocommitted {
        /// One result for each write, in the order of the request.
        results: Vec<Result<(), Refusal>>,
        /// Session token of the commit. `None` if there is no token to show.
        token: Option<SessionToken>,
    },
    /// Answer to a continue, and to a request for precedence: the attempt may go on on this node.
    Continued,
    /// Answer to [`TokenRequest::Pack`](crate::TokenRequest::Pack): the attempt has ended, and this is what it has done.
    Packed(Box<crate::Packed>),
    /// Answer to an errand.
    Report(Box<crate::Reported>),
    /// Answer to a get, scan, put, merge or continue: the request was not carried out, for this reason.
    Refused(Refusal),
}

/// The entry for one key in the answer to a get.
#[derive(Debug, Clone)]
pub struct ReadValue {
    /// The value. `None` if the key has no value: it never had one, it was deleted, or the value has expired.
    pub value: Option<Bytes>,
    /// Where the value comes from.
    pub source: ValueSource,
    /// When the key loses the value. [`Timestamp::NEVER`] if the key keeps the value, or has none.
    pub expires: Timestamp,
}

impl ReadValue {
    /// The entry for a value without a lifetime, or for a key without a value.
    pub fn new(value: Option<Bytes>, source: ValueSource) -> Self {
        Self { value, source, expires: Timestamp::NEVER }
    }
}

/// Where the value in the answer to a get comes from.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ValueSource {
    /// The transaction itself wrote this value, or deleted the key.
    OwnWrite,
    /// This committed version was read. It has no value if its commit deleted the key, or if its value has expired.
    Committed(Version),
    /// Another program wrote the value directly to the store. The number is the value's last-writer-wins timestamp.
    Foreign(u64),
    /// The value is a serialized lattice of this type, which is not last-writer-wins.
    Lattice(LatticeType),
    /// The key has no version.
    Nothing,
}
