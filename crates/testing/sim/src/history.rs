//! The history of a run, as the judge needs it: what clients did and saw, and what the store holds.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use aft_core::{AttemptId, Commit, Key, TransactionId, Version};
use aft_node::Isolation;

/// A written value. Every write of a run has a different number as its value, also a write that deletes its key.
pub type Value = u64;

/// This bit marks the numbers of writes that delete their keys.
const DELETION: Value = 1 << 63;
/// The value of a key that the reading transaction itself has deleted. The answer does not tell which write that was.
pub const OWN_DELETION: Value = DELETION;

/// The number of a write that deletes its key.
pub fn deletion(number: Value) -> Value {
    number | DELETION
}

/// Whether a write with this number deleted its key.
pub fn is_deletion(value: Value) -> bool {
    value & DELETION != 0
}

/// A position in the order of everything that clients did and saw.
pub type LogicalTime = u64;

/// One attempt, as its clients saw it.
#[derive(Debug, Clone)]
pub struct Attempt {
    /// The attempt id. `None` for a request without a transaction.
    pub id: Option<AttemptId>,
    /// The node where the attempt began.
    pub site: usize,
    /// The oldest versions that the attempt may read, on every node that it visits.
    pub floor: Floor,
    /// The commits that nodes had reported when the attempt began. The attempt must see each commit on the
    /// node that reported it, unless its reads on other nodes forbid that.
    pub reported_commits: Vec<ReportedCommit>,
    /// The operations of the attempt, in the order in which they were noted.
    pub operations: Vec<Operation>,
    /// The verdicts that clients received about the outcome, in order.
    pub verdicts: Vec<ReportedVerdict>,
}

/// Versions below which reads must not fall.
#[derive(Debug, Clone)]
pub struct Floor {
    /// The promise that a read below the floor breaks.
    pub promise: &'static str,
    /// The oldest allowed version of each key.
    pub versions: BTreeMap<Key, Version>,
}

/// A commit that a node reported to a client.
#[derive(Debug, Clone)]
pub struct ReportedCommit {
    /// The node that reported the commit.
    pub site: usize,
    /// The version that the commit wrote.
    pub version: Version,
}

/// An operation of an attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// The node that the request was sent to.
    pub site: usize,
    /// The run of a DAG's function that made the request. `None` for other clients.
    pub function: Option<usize>,
    /// Time of the request.
    pub asked: LogicalTime,
    /// Time of the answer. `None` if the operation was not carried out, or no answer came.
    pub done: Option<LogicalTime>,
    /// Whether the client gave up the function that made this request. The operation's effect may count or not.
    pub is_abandoned: bool,
    /// The kind of the operation, with its data.
    pub what: OperationKind,
}

/// The kinds of operations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OperationKind {
    /// A request that read keys.
    Read {
        /// Each key with its value. The value is `None` if the key was missing, or if no answer came.
        seen: Vec<(Key, Option<Value>)>,
        /// What the answer showed of each key, except of the keys that the attempt itself had written.
        observations: Vec<Observation>,
        /// Time of the answer.
        at: Duration,
        /// Whether the request listed keys. Then the attempt also read what is stored under its own writes.
        is_listing: bool,
    },
    /// A request that wrote keys.
    Write {
        /// Each key with its value.
        writes: Vec<(Key, Value)>,
    },
    /// The attempt migrated to this node from another.
    Continue {
        /// The node that the attempt came from.
        upstream: usize,
    },
    /// A request to commit the attempt.
    Commit {
        /// The nodes whose branches are to be merged first.
        named: Vec<usize>,
        /// What the commit must guarantee.
        isolation: Isolation,
    },
}

/// What a get or a scan showed of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observation {
    /// The key.
    pub key: Key,
    /// The value in the answer. `None` if the key was missing, deleted or expired, or if a scan passed over the key.
    pub value: Option<Value>,
}

impl fmt::Display for Observation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.value {
            Some(value) => write!(f, "{} as {value}", self.key),
            None => write!(f, "{} as missing", self.key),
        }
    }
}

/// A verdict that a client received, with the time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportedVerdict {
    /// The verdict.
    pub verdict: Verdict,
    /// Time at which the client received the verdict.
    pub at: Duration,
}

/// An answer to a client about the outcome of an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The attempt took effect.
    Committed,
    /// The attempt did not take effect, and its transaction id is settled as aborted.
    SettledAborted,
    /// This attempt did not take effect. The answer says nothing about its transaction id.
    Aborted,
}

/// A commit, with the time at which it became durable.
#[derive(Debug, Clone)]
pub struct DurableCommit {
    /// The commit.
    pub commit: Arc<Commit>,
    /// When its record became durable.
    pub at: Duration,
    /// The stored values, in the order of the write set. `None` where the store has no value.
    pub values: Vec<Option<Value>>,
}

impl DurableCommit {
    /// A commit that became durable at the time `at`, with its stored values.
    pub fn with(at: Duration, commit: Arc<Commit>, values: Vec<Option<Value>>) -> Self {
        Self { commit, at, values }
    }

    /// The written keys with their values.
    pub fn written_values(&self) -> impl Iterator<Item = (&Key, Value)> {
        let values = self.commit.keys.iter().zip(&self.values);
        values.filter_map(|(written, value)| Some((&written.key, (*value)?)))
    }

    /// The value that the commit wrote to a key.
    pub fn value_of(&self, key: &Key) -> Option<Value> {
        let mut values = self.commit.keys.iter().zip(&self.values);
        values.find_map(|(written, value)| value.filter(|_| written.key == *key))
    }
}

/// The history of a whole run.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// All attempts.
    pub attempts: Vec<Attempt>,
    /// The pages that clients have listed.
    pub(crate) pages: Vec<crate::judge::pages::Page>,
    /// The commits in the store's log.
    pub landed: Vec<DurableCommit>,
    /// The commits that the store lost in failovers.
    pub lost: Vec<DurableCommit>,
    /// When the store lost each of these commits.
    pub lost_at: BTreeMap<Version, LogicalTime>,
    /// Whether a failover has taken the last writes of one of several masters, and has left later commits on the others.
    pub has_lost_parts: bool,
    /// Time of the last failover. 0 if there was none.
    pub failed_over: LogicalTime,
    /// The time span whose changes each failover has lost.
    pub(crate) lost_spans: Vec<LostSpan>,
    /// The transaction ids of committed attempts without writes. Such a commit is the one outcome of its id, too.
    pub without_effect: BTreeMap<TransactionId, WithoutEffect>,
    /// The committed attempts without writes.
    pub empty: BTreeSet<AttemptId>,
    /// When a client first asked for the commit of each attempt.
    pub commit_asked: BTreeMap<AttemptId, Duration>,
    /// The outcomes that were reported as the answer to a start.
    pub id_verdicts: Vec<(TransactionId, ReportedVerdict)>,
    /// The time for which the store keeps outcomes.
    pub retry_window: Duration,
    /// Values that were written past the sidecar, with their keys.
    pub foreign: BTreeMap<Value, Key>,
    /// The keys that had a plain value before the run. The store never forgets such a key.
    pub always_there: BTreeSet<Key>,
    /// The plain values at the end of the run: key, value, and whether the sidecar published the value.
    pub plain: Vec<(Key, Value, bool)>,
    /// Reads that ended their transaction because no version could be read.
    pub refused: Vec<Refused>,
    /// The garbage that nodes deleted from the store, in order.
    pub deleted: Vec<Deleted>,
    /// Whether every node could always announce in time which versions it needs.
    pub is_fair: bool,
}

/// The time span whose changes the store has lost in a failover.
#[derive(Debug, Clone)]
pub(crate) struct LostSpan {
    /// The span in the order of the clients' operations. It ends with the failover.
    pub(crate) moments: Range<LogicalTime>,
    /// Its beginning on the virtual clock.
    pub(crate) began: Duration,
}

/// The first commit of a transaction id by an attempt without writes.
#[derive(Debug, Clone, Copy)]
pub struct WithoutEffect {
    /// Time of the commit.
    pub at: Duration,
    /// See [`History::protects_from`].
    pub protects_from: Duration,
    /// Whether the store has the commit as the outcome of the id.
    pub is_stored: bool,
}

/// A version that a node deleted from the store.
#[derive(Debug, Clone)]
pub struct Deleted {
    /// The key of the deleted version.
    pub key: Key,
    /// The deleted version.
    pub version: Version,
    /// Time of the deletion in the order of the clients' operations.
    pub moment: LogicalTime,
    /// Time of the deletion on the virtual clock.
    pub at: Duration,
}

/// A refused read. Its transaction has to be retried.
#[derive(Debug, Clone)]
pub struct Refused {
    /// Index of the attempt in the history.
    pub attempt: usize,
    /// Index of the read among the attempt's operations.
    pub operation: usize,
    /// The key without a readable version.
    pub key: Key,
    /// Whether the node had evicted keys by then. Of an evicted key, a node knows only the latest version.
    pub forgot: bool,
    /// Time of the answer.
    pub at: Duration,
}

impl History {
    /// Notes that an attempt without writes has committed.
    pub(super) fn note_empty(&mut self, attempt: &AttemptId, at: Duration, is_stored: bool) {
        self.empty.insert(attempt.clone());
        let first = WithoutEffect { at, protects_from: self.protects_from(attempt, at), is_stored };
        self.without_effect.entry(attempt.transaction_id()).or_insert(first).is_stored |= is_stored;
    }

    /// The time from which the retry window of a commit counts, if the commit became durable at the time `at`. The promise counts
    /// from the client's try, so a request that is on its way for long does not extend the window.
    pub fn protects_from(&self, attempt: &AttemptId, at: Duration) -> Duration {
        self.commit_asked.get(attempt).map_or(at, |asked| at.min(*asked))
    }

    /// Whether an outcome that protects its id from the time `since` on may be forgotten at the time `at`. An outcome
    /// is forgotten only after the retry window, and only if the id does not say when it was made.
    pub fn may_be_forgotten(&self, id: &TransactionId, since: Duration, at: Duration) -> bool {
        id.created_ns().is_none() && at > since + self.retry_window
    }

    /// The transaction ids that a client was told to have committed with writes.
    pub(super) fn told_committed(&self) -> BTreeSet<TransactionId> {
        let was_told = |told: &ReportedVerdict| told.verdict == Verdict::Committed;
        let told = self.attempts.iter().filter(|a| a.verdicts.iter().any(was_told));
        let ids = told.filter_map(|attempt| Some(attempt.id.as_ref()?.transaction_id()));
        // For these ids, the client may have received the outcome of an attempt without writes.
        ids.filter(|id| !self.without_effect.contains_key(id)).collect()
    }

    /// Number of keys that were read and answered.
    pub fn reads(&self) -> usize {
        let operations = self.attempts.iter().flat_map(|attempt| &attempt.operations);
        let reads = operations.map(|operation| match &operation.what {
            OperationKind::Read { seen, .. } if operation.done.is_some() => seen.len(),
            _ => 0,
        });
        reads.sum()
    }

    /// Number of committed attempts that ran on more than one node.
    pub fn spread_commits(&self) -> usize {
        let committed: BTreeSet<_> =
            self.landed.iter().map(|landed| &landed.commit.version.writer).collect();
        let is_spread = |attempt: &&Attempt| {
            attempt.id.as_ref().is_some_and(|id| committed.contains(id))
                && attempt.operations.iter().any(|operation| {
                    matches!(operation.what, OperationKind::Continue { .. })
                        && operation.done.is_some()
                })
        };
        self.attempts.iter().filter(is_spread).count()
    }
}
