//! Counts the replicas of the store, and says how many of them an operation needs.
//!
//! With *n* replicas, a write needs a majority, and a read needs enough replicas to overlap each majority. *n* never
//! shrinks, because a replica that routing no longer names may still serve other clients, or may return. The exception
//! is [`QuorumSetting::CountPerKey`].

use std::sync::Arc;
use std::time::Duration;

use super::addresses::Addrs;
use super::batch::Kind;
use super::op::PendingOperation;
use super::peers::Peers;
use crate::metadata::is_metadata;

/// How long a write that lacked its majority stays reported. A write that still waits renews the report with each try.
const SHORTFALL_LASTS: Duration = Duration::from_secs(5);
/// Time between two warnings about lost replicas.
const WARNING_PAUSE: Duration = Duration::from_secs(60);

/// The fewest replicas of which a majority is left when one is silent.
pub const REPLICAS_FOR_MAJORITY: usize = 3;

/// What the client's owner says about replicas.
#[derive(Debug, Clone)]
pub enum QuorumSetting {
    /// The store has as many replicas as routing has ever named for this key. The greatest number for any key would not
    /// do, because Anna may give a few hot keys more replicas than all others.
    CountAt(Arc<str>),
    /// From now on, operations need a quorum of at least this many replicas.
    Require {
        /// The number of replicas that the store is known to have had.
        replicas: usize,
    },
    /// Until the next [`Require`](Self::Require): if the store or the key has [`REPLICAS_FOR_MAJORITY`], operations need a quorum of
    /// the replicas that routing names for the key. So a key from which Anna's policy has taken replicas stays usable.
    CountPerKey {
        /// The number of replicas that the store is known to have had.
        replicas: usize,
    },
}

/// How many answers an operation needs at least.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Quorum {
    pub(super) needed: usize,
    /// Number of replicas that the key should have.
    pub(super) of: usize,
}

impl Quorum {
    /// Any one replica is enough.
    pub(super) const ONE: Self = Self { needed: 1, of: 1 };

    fn new(kind: Kind, replicas: usize) -> Self {
        let majority = replicas / 2 + 1;
        let needed = match kind {
            Kind::Put => majority,
            Kind::Get => replicas - majority + 1,
        };
        Self { needed, of: replicas }
    }
}

/// The latest write that had too few replicas to ask.
struct Shortfall {
    route: Addrs,
    needed: usize,
    at: Duration,
}

impl Shortfall {
    fn persists(&self, peers: &Peers) -> bool {
        let live = self.route.iter().filter(|addr| !peers.is_given_up_since(addr, peers.epoch()));
        live.count() < self.needed
    }
}

/// What the client knows about the number of replicas.
#[derive(Default)]
pub(super) struct Quorums {
    is_required: bool,
    counts_per_key: bool,
    counted_at: Option<Arc<str>>,
    /// Number of replicas of the store. 0 while it is unknown.
    replicas: usize,
    /// The greatest number of replicas of any key so far.
    replicas_max: usize,
    shortfall: Option<Shortfall>,
    warned_at: Option<Duration>,
}

impl Quorums {
    pub(super) fn set(&mut self, setting: QuorumSetting) {
        match setting {
            QuorumSetting::CountAt(key) => self.counted_at = Some(key),
            QuorumSetting::Require { replicas } => {
                self.is_required = true;
                self.counts_per_key = false;
                self.note_replicas(replicas);
            }
            QuorumSetting::CountPerKey { replicas } => {
                self.counts_per_key = true;
                self.note_replicas(replicas);
            }
        }
    }

    fn note_replicas(&mut self, replicas: usize) {
        self.replicas = self.replicas.max(replicas);
        self.replicas_max = self.replicas_max.max(replicas);
    }

    /// The number of replicas of which an operation needs a quorum. `None` if any one replica is enough.
    fn counted_for(&self, op: &PendingOperation) -> Option<usize> {
        let named = op.replicas.len();
        let most = self.replicas.max(op.quorum.of).max(named);
        if self.counts_per_key && most >= REPLICAS_FOR_MAJORITY {
            return Some(named);
        }
        self.is_required.then_some(most)
    }

    pub(super) fn replicas(&self) -> usize {
        self.replicas
    }

    pub(super) fn replicas_max(&self) -> usize {
        self.replicas_max
    }

    /// Takes note of an answer of the routing tier, and warns if the key has lost replicas.
    pub(super) fn note_route(&mut self, now: Duration, key: &Arc<str>, named: usize) {
        // Anna keeps its metadata on one replica, whatever other keys have.
        if is_metadata(key) {
            return;
        }
        if self.counted_at.as_ref() == Some(key) {
            self.replicas = self.replicas.max(named);
        }
        self.replicas_max = self.replicas_max.max(named);
        let may_warn = self.warned_at.is_none_or(|at| now >= at + WARNING_PAUSE);
        if named < self.replicas_max && may_warn {
            self.warned_at = Some(now);
            tracing::warn!(
                event = "anna.replicas_lost",
                "Anna's routing names fewer replicas for some keys than before, or than for other keys: {named} instead \
                 of {}. Bring back any storage node that has left, and turn off Anna's policies selective-rep and elasticity",
                self.replicas_max
            );
        }
    }

    /// The quorum for a try of an operation, whose route is up to date.
    pub(super) fn for_try(
        &mut self,
        now: Duration,
        op: &PendingOperation,
        peers: &Peers,
    ) -> Quorum {
        let applies = op.operation.needs_all_replicas() && !is_metadata(&op.key);
        let Some(replicas) = self.counted_for(op).filter(|_| applies) else { return Quorum::ONE };
        let quorum = Quorum::new(op.operation.kind(), replicas);
        if op.operation.kind() == Kind::Put {
            let write = Shortfall { route: op.replicas.clone(), needed: quorum.needed, at: now };
            // The only replica of a store is no majority to speak of: its silence is that of the store.
            if replicas > 1 && write.persists(peers) {
                self.shortfall = Some(write);
            }
        }
        quorum
    }

    /// Forgets a shortfall that no write has met for some time. Routing may name other replicas by now.
    pub(super) fn expire(&mut self, now: Duration) {
        self.shortfall.take_if(|shortfall| now >= shortfall.at + SHORTFALL_LASTS);
    }

    /// Whether a recent write had too few live replicas, and still would.
    pub(super) fn lacks_majority(&self, peers: &Peers) -> bool {
        self.shortfall.as_ref().is_some_and(|shortfall| shortfall.persists(peers))
    }
}
