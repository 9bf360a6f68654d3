//! State of one operation on one key.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;

use super::addresses::{Addr, Addrs};
use super::batch::Kind;
use super::merge::merged;
use super::peers::Peers;
use super::quorum::Quorum;
use crate::client::{Acks, ClientError, NoServers, Unresponsive};
use aft_core::timers::TimerId;
use aft_wire::anna::LatticeType;
use aft_wire::lattice::Lattice;

/// Which replicas a read asks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadPolicy {
    /// One replica.
    Any,
    /// One replica after the other, until one has a last-writer-wins value. If none has, the result is the merge of all answers.
    UntilFound,
    /// All replicas at once.
    All,
    /// Like [`Self::All`], but the result for a deleted key is its empty value.
    AllWithDeletion,
    /// All replicas at once, also silent ones. The read ends after its repair, which also replaces older values.
    Repair,
}

/// What an operation does.
#[derive(Debug, Clone)]
pub enum Operation {
    /// Reads the key.
    Get {
        /// Which replicas the read asks.
        policy: ReadPolicy,
    },
    /// Merges a value into the key's value.
    Put {
        /// Lattice type of the value.
        kind: LatticeType,
        /// The encoded value.
        payload: Bytes,
        /// Replicas that must acknowledge the write.
        acks: Acks,
    },
}

impl Operation {
    /// Size of the written value, in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Get { .. } => 0,
            Self::Put { payload, .. } => payload.len(),
        }
    }

    /// Whether the operation asks all replicas at once.
    pub(super) fn is_broadcast(&self) -> bool {
        match self {
            Self::Get { policy } => !matches!(policy, ReadPolicy::Any | ReadPolicy::UntilFound),
            Self::Put { acks, .. } => *acks != Acks::Any,
        }
    }

    /// Whether the operation can end without an answer from the replicas that are given up.
    pub(super) fn tolerates_silence(&self) -> bool {
        !matches!(
            self,
            Self::Put { acks: Acks::All, .. } | Self::Get { policy: ReadPolicy::Repair }
        )
    }

    pub(super) fn kind(&self) -> Kind {
        match self {
            Self::Get { .. } => Kind::Get,
            Self::Put { .. } => Kind::Put,
        }
    }

    /// Whether the operation may need an answer from every replica. Such an operation asks no replica again that has
    /// answered.
    pub(super) fn needs_all_replicas(&self) -> bool {
        match self {
            Self::Get { policy } => *policy != ReadPolicy::Any,
            Self::Put { acks, .. } => *acks != Acks::Any,
        }
    }
}

/// Stage of a running operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// The operation waits for the key's addresses.
    ResolvingAddresses,
    /// The operation waits for answers of storage threads.
    AwaitingReplies,
    /// The operation pauses before its next try.
    BackingOff,
}

/// A running operation.
pub(super) struct PendingOperation {
    pub(super) key: Arc<str>,
    pub(super) operation: Operation,
    pub(super) began: Duration,
    pub(super) deadline: Duration,
    pub(super) stage: Stage,
    /// Ends the current stage, unless an event ends the stage earlier.
    pub(super) timer: TimerId,
    /// Number of the current try. It tells answers to the current try from answers to earlier ones.
    pub(super) round: u32,
    /// Number of tries that ended without all answers that the operation needed.
    pub(super) unanswered_tries: u32,
    /// Number of answers that told the operation to begin again.
    pub(super) redirects: u32,
    /// The key's replicas, as the last try knew them.
    pub(super) replicas: Addrs,
    /// The [epoch](Peers::epoch) in which the operation got `replicas`.
    pub(super) routed_in: u64,
    /// How many of `replicas` must answer, however long they stay silent.
    pub(super) quorum: Quorum,
    /// Replicas that have answered. Used only if the operation may need an answer from every replica.
    pub(super) responded: Addrs,
    /// Number of replicas that refused the value. `refusal` is the error of the last one.
    pub(super) refusals: usize,
    pub(super) refusal: Option<ClientError>,
    /// Merged value of all replicas that have answered.
    pub(super) found: Option<Lattice>,
    /// The object of each replica that has answered a read. Empty if the key has only one replica.
    pub(super) answers: Vec<(Addr, Option<Lattice>)>,
    /// Replicas that were known to store the key when the read began.
    pub(super) stored_before: Addrs,
    /// Replicas that left a request of this operation unanswered, the latest one last.
    pub(super) silent: Addrs,
    /// Numbers of the requests that may still be answered.
    pub(super) requests: SmallVec<u64, 2>,
    /// Whether a request of this operation was ever handed to the network.
    pub(super) sent: bool,
}

impl PendingOperation {
    /// Whether all needed replicas have answered. Replicas that are given up may be missing, unless the operation is a
    /// write to all replicas. A quorum must have answered.
    pub(super) fn has_all_replies(&self, peers: &Peers) -> bool {
        let has_responded = |addr: &Addr| self.responded.contains(addr);
        let is_over = |addr: &Addr| has_responded(addr) || self.tolerates_silence(peers, addr);
        self.votes() >= self.quorum.needed && self.replicas.iter().all(is_over)
    }

    /// Number of the key's present replicas that have answered.
    fn votes(&self) -> usize {
        self.replicas.iter().filter(|addr| self.responded.contains(addr)).count()
    }

    /// Takes note of a new look-up. A read that now does without a replica asks the others again: one that was empty after its
    /// restart may have been filled between its answer and the death of that replica.
    pub(super) fn note_route(&mut self, peers: &Peers, replicas: &Addrs) {
        let awaited = if self.responded.is_empty() { Addrs::new() } else { self.awaited(peers) };
        self.routed_in = peers.epoch();
        let is_left_out =
            |addr: &Addr| !replicas.contains(addr) || self.tolerates_silence(peers, addr);
        if self.operation.kind() == Kind::Get && awaited.iter().any(is_left_out) {
            self.responded.clear();
        }
    }

    fn tolerates_silence(&self, peers: &Peers, addr: &Addr) -> bool {
        self.operation.tolerates_silence() && peers.is_given_up_since(addr, self.routed_in)
    }

    /// Replicas that the operation still waits for. Replicas that are given up are among them only if the others are
    /// too few.
    pub(super) fn awaited(&self, peers: &Peers) -> Addrs {
        let open = self.replicas.iter().filter(|addr| !self.responded.contains(addr));
        let living: Addrs =
            open.clone().filter(|addr| !self.tolerates_silence(peers, addr)).cloned().collect();
        let are_enough = !living.is_empty() && self.votes() + living.len() >= self.quorum.needed;
        if are_enough { living } else { open.cloned().collect() }
    }

    pub(super) fn mark_responded(&mut self, addr: &Addr) {
        if !self.responded.contains(addr) {
            self.responded.push(addr.clone());
        }
    }

    /// Notes what a replica has answered to a read.
    pub(super) fn note_answer(&mut self, addr: &Addr, object: Option<Lattice>) {
        self.answers.retain(|(other, _)| other != addr);
        self.answers.push((addr.clone(), object));
    }

    /// Merges the value of one more replica into the result.
    pub(super) fn merge(&mut self, value: Lattice) {
        self.found = Some(match self.found.take() {
            Some(found) => merged(found, value),
            None => value,
        });
    }

    /// The error of an operation whose deadline has passed. `no_servers` is whether the routing tier last answered that
    /// it knows no storage servers. `lacks_factor` is whether the client waits for the key's replication factor.
    pub(super) fn time_out(
        &self,
        now: Duration,
        no_servers: bool,
        lacks_factor: bool,
    ) -> ClientError {
        let waited = now.saturating_sub(self.began);
        if no_servers && !self.sent {
            return ClientError::NoServers(NoServers { waited });
        }
        let lacks_quorum = self.quorum.needed > 1 && self.votes() < self.quorum.needed;
        let silent = match (self.stage, self.silent.last().or(self.replicas.first())) {
            (Stage::AwaitingReplies | Stage::BackingOff, _) if lacks_quorum => {
                Unresponsive::Quorum {
                    needed: self.quorum.needed,
                    of: self.quorum.of,
                    named: self.replicas.len(),
                    silent: self.silent.last().map(ToString::to_string),
                }
            }
            (Stage::AwaitingReplies | Stage::BackingOff, Some(addr)) => {
                Unresponsive::Storage(addr.to_string())
            }
            _ if lacks_factor => Unresponsive::Factor,
            _ => Unresponsive::Routing,
        };
        ClientError::TimedOut { key: self.key.to_string(), waited, sent: self.sent, silent }
    }
}
