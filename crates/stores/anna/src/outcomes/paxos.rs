//! Decides one outcome per transaction id, whichever processes propose outcomes, and however late their writes arrive.
//!
//! Anna cannot create an object only if the object is absent. But of two last-writer-wins values, Anna keeps the one
//! with the greater timestamp. The order of the writes and repeated writes do not matter. Two such objects per id are
//! enough for Paxos over shared registers (Gafni and Lamport, *Disk Paxos*, 2003; here the store is the only disk):
//!
//! - `aft~o~<id>` contains the outcome that was accepted at the highest ballot. Its timestamp is this ballot plus 1.
//! - `aft~b~<id>` contains the highest promised ballot. Its timestamp is this ballot.
//!
//! A proposer with ballot *b* takes these steps:
//!
//! 1. It writes the promise of *b*.
//! 2. It reads the accepted outcome.
//! 3. It writes this outcome as accepted at *b*. If there is none, it writes its own proposal.
//! 4. It reads the highest promise.
//!
//! If the highest promise is not above *b*, the outcome is decided: every proposer with a higher ballot will read this
//! outcome and write it again. Otherwise the proposer was preempted and tries again with a ballot above the one that it
//! found.
//!
//! A process that knows the decided outcome may write this outcome, or its remains, at any ballot, because that changes
//! no decision. So the remains of a collected commit are written above all ballots that proposers use, and no late
//! proposal can restore the commit. When the store forgets the id, it empties the outcome object permanently. A
//! proposer that then does not find its own write knows that the id is forgotten.
//!
//! Ballot 0 is the fast ballot. It needs no promise, so it takes one write and one read. Only the proposer with
//! [`CommitBatch::fast_ballot`](crate::CommitBatch::fast_ballot) may use it. For most generated ids, a log holds that ballot
//! (`outcomes/held.rs`).

use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use foldhash::fast::FixedState;
use futures_util::future::try_join;

use crate::kv::KeyValue;
use crate::names::{self, LogName};
use crate::objects::{delete, lww, max_register, read_max};
use crate::outcomes::catalog::Catalog;
use aft_core::TransactionId;
use aft_storage::StorageError;
use aft_wire::lattice::Lattice;

/// Number of low bits of a ballot that contain a tag. The tag distinguishes the proposals of one round.
const TAG_BITS: u32 = 44;
/// Upper limit of ballots. Reduced outcomes that are already decided are written at this ballot or slightly above.
/// Their timestamps stay below the timestamp of deletions.
const BALLOT_END: u64 = 1 << 62;
/// Maximum number of ballots in one call. If all of them are preempted, the caller retries later.
const ROUNDS: usize = 4;

/// Proposes outcomes for one incarnation.
pub(crate) struct Proposer {
    pub(crate) kv: Arc<dyn KeyValue>,
    pub(crate) catalog: Arc<Catalog>,
    tags: FixedState,
    drawn: AtomicU64,
}

/// The accepted outcome of an id, and its ballot.
struct Accepted {
    ballot: u64,
    outcome: Bytes,
}

/// The state of the consensus for one transaction id.
pub(crate) enum ConsensusState {
    /// No proposal has arrived in the store.
    Open,
    /// An outcome was proposed and may be decided. Other proposers are active, or the proposal cannot be repeated now.
    Contested,
    /// The id's own object has this outcome.
    Decided(Bytes),
    /// A log or a tombstone holds this outcome.
    Held { outcome: Bytes, is_published: bool },
    /// A log still holds a proposal, but the store has forgotten the outcome.
    Forgotten,
}

/// The result of one ballot.
enum BallotResult {
    Decided(Bytes),
    /// A proposer with this higher ballot preempted this one.
    Preempted(u64),
    /// The store has forgotten the outcome of the id, so the id cannot be decided any more.
    Forgotten,
}

/// The proposer does not know a decided outcome.
#[derive(Debug)]
pub(crate) struct ProposeError {
    pub(crate) error: StorageError,
    /// Whether this proposer's own proposal may have been written, and so may become the outcome.
    pub(crate) was_sent: bool,
    /// Whether the id was used so long ago that the store has forgotten its outcome. The id cannot be decided any more.
    pub(crate) is_forgotten: bool,
}

impl Proposer {
    pub(crate) fn new(kv: Arc<dyn KeyValue>, log: &LogName) -> Self {
        let seed = FixedState::with_seed(0).hash_one(log);
        Self {
            kv,
            catalog: Arc::default(),
            tags: FixedState::with_seed(seed),
            drawn: AtomicU64::new(0),
        }
    }

    /// Returns the state of the consensus in the id's own objects.
    ///
    /// If an accepted outcome is not known to be decided, this function proposes it again, once. If other proposers are
    /// active, it does not disturb them further.
    pub(crate) async fn consensus_state(
        &self,
        id: &TransactionId,
    ) -> Result<ConsensusState, StorageError> {
        let Some(accepted) = self.accepted(id).await? else {
            return Ok(ConsensusState::Open);
        };
        let is_final = accepted.is_final();
        let Accepted { ballot, outcome } = accepted;
        if is_final {
            return Ok(ConsensusState::Decided(outcome));
        }
        // So far, a single replica may have this outcome. If that replica failed, a later proposer would not find it. So
        // the outcome is written again before the promises are read.
        match self.accept(ballot, id, &outcome).await {
            Err(StorageError::Unconfirmed(_)) if self.kv.is_read_only() => {
                // Only the living replicas have it now, and a later reader may not reach these.
                if self.kv.needs_write_back() {
                    return Ok(ConsensusState::Contested);
                }
            }
            written => written?,
        }
        let promised = self.promised(id).await?;
        if promised <= ballot {
            return Ok(ConsensusState::Decided(outcome));
        }
        match self.round(promised, id, &outcome, &|| (), &mut false).await {
            Ok(BallotResult::Decided(outcome)) => Ok(ConsensusState::Decided(outcome)),
            Ok(BallotResult::Preempted(_)) => Ok(ConsensusState::Contested),
            Ok(BallotResult::Forgotten) => Ok(ConsensusState::Open),
            // The other entries of a log stay readable.
            Err(StorageError::Unconfirmed(_)) if self.kv.is_read_only() => {
                Ok(ConsensusState::Contested)
            }
            Err(error) => Err(error),
        }
    }

    /// Proposes an outcome and returns the decided one. Calls `sending` before `own` is written, if it is written.
    pub(crate) async fn propose(
        &self,
        id: &TransactionId,
        own: &Bytes,
        sending: impl Fn(),
    ) -> Result<Bytes, ProposeError> {
        match id.is_generated() {
            true => self.propose_after_search(id, own, sending).await,
            false => self.propose_above(0, id, own, sending).await,
        }
    }

    /// Like [`Self::propose`], but starts with the fast ballot. Only one proposer per id may call this function, and
    /// only with one proposal.
    pub(crate) async fn propose_fast(
        &self,
        id: &TransactionId,
        own: &Bytes,
        sending: impl Fn(),
    ) -> Result<Bytes, ProposeError> {
        sending();
        self.accept(0, id, own).await.map_err(ProposeError::by_writing)?;
        match self.promised(id).await.map_err(ProposeError::after_sending)? {
            0 => Ok(own.clone()),
            promised => {
                let decided = self.propose_above(promised, id, own, || ()).await;
                decided.map_err(|undecided| ProposeError::after_sending(undecided.error))
            }
        }
    }

    pub(crate) async fn propose_above(
        &self,
        mut met: u64,
        id: &TransactionId,
        own: &Bytes,
        sending: impl Fn(),
    ) -> Result<Bytes, ProposeError> {
        let mut was_sent = false;
        for _ in 0..ROUNDS {
            match self.round(met, id, own, &sending, &mut was_sent).await {
                Ok(BallotResult::Decided(outcome)) => return Ok(outcome),
                Ok(BallotResult::Preempted(ballot)) => met = ballot,
                Ok(BallotResult::Forgotten) => {
                    let error = forgotten(id);
                    return Err(ProposeError { error, was_sent, is_forgotten: true });
                }
                Err(error) => return Err(ProposeError { error, was_sent, is_forgotten: false }),
            }
        }
        Err(ProposeError { error: contested(id), was_sent, is_forgotten: false })
    }

    /// Runs one ballot above the ballot `met`.
    async fn round(
        &self,
        met: u64,
        id: &TransactionId,
        own: &Bytes,
        sending: &impl Fn(),
        was_sent: &mut bool,
    ) -> Result<BallotResult, StorageError> {
        let ballot = self.ballot_above(met)?;
        self.promise(ballot, id).await?;
        let accepted = self.accepted(id).await?;
        let is_own = accepted.is_none();
        let outcome = match accepted {
            Some(accepted) if accepted.is_final() => {
                return Ok(BallotResult::Decided(accepted.outcome));
            }
            Some(accepted) => accepted.outcome,
            None => own.clone(),
        };
        if is_own {
            sending();
        }
        let was_sent_before = *was_sent;
        let written = self.accept(ballot, id, &outcome).await;
        *was_sent |= is_own && !written.as_ref().is_err_and(StorageError::is_refusal);
        written?;
        let (promised, accepted) = try_join(self.promised(id), self.accepted(id)).await?;
        if accepted.is_none_or(|accepted| accepted.ballot < ballot) {
            *was_sent = was_sent_before;
            return Ok(BallotResult::Forgotten);
        }
        let is_decided = promised <= ballot;
        Ok(if is_decided {
            BallotResult::Decided(outcome)
        } else {
            BallotResult::Preempted(promised)
        })
    }

    pub(crate) async fn promise(
        &self,
        ballot: u64,
        id: &TransactionId,
    ) -> Result<(), StorageError> {
        self.kv.put(&names::promise(id), max_register(ballot)).await
    }

    /// Returns the highest promised ballot, or 0 if there is none.
    pub(crate) async fn promised(&self, id: &TransactionId) -> Result<u64, StorageError> {
        read_max(&*self.kv, &names::promise(id)).await
    }

    async fn accept(
        &self,
        ballot: u64,
        id: &TransactionId,
        outcome: &Bytes,
    ) -> Result<(), StorageError> {
        let object = Lattice::Lww { timestamp: ballot + 1, value: outcome.clone() };
        self.kv.put(&names::outcome(id), object).await
    }

    async fn accepted(&self, id: &TransactionId) -> Result<Option<Accepted>, StorageError> {
        let found = lww(self.kv.get_newest(&names::outcome(id)).await?)?;
        Ok(found.map(|(timestamp, outcome)| {
            let ballot = timestamp.saturating_sub(1);
            Accepted { ballot, outcome }
        }))
    }

    /// Replaces a decided outcome by what is left of it. If several processes do this, the object with the highest
    /// `worth` stays.
    pub(crate) async fn overwrite_decided(
        &self,
        id: &TransactionId,
        left: Bytes,
        worth: u64,
    ) -> Result<(), StorageError> {
        self.accept(BALLOT_END + worth, id, &left).await
    }

    /// Forgets the outcome of an id. The promises stay, so that no other outcome can be decided for the id afterwards.
    pub(crate) async fn forget(&self, id: &TransactionId) -> Result<(), StorageError> {
        delete(&*self.kv, [names::outcome(id)]).await
    }

    /// Returns an unused ballot in the round after that of the ballot `met`.
    ///
    /// Each ballot gets a new tag. Otherwise an abandoned call's write, arriving late, could be mistaken for a later
    /// proposal.
    pub(crate) fn ballot_above(&self, met: u64) -> Result<u64, StorageError> {
        let tag = self.tags.hash_one(self.drawn.fetch_add(1, Ordering::Relaxed));
        let round = (met >> TAG_BITS) + 1;
        let ballot = round << TAG_BITS | tag >> (u64::BITS - TAG_BITS);
        if ballot >= BALLOT_END {
            return Err(StorageError::Damaged(format!("there is no ballot above {met}")));
        }
        Ok(ballot)
    }
}

/// The error for an id that other processes are deciding at the same time.
pub(crate) fn contested(id: &TransactionId) -> StorageError {
    StorageError::Unconfirmed(format!(
        "the outcome of {id} is open: other processes are deciding it now, or a replica of Anna is dead; repeat the operation"
    ))
}

/// The error for an id whose outcome the store has forgotten.
fn forgotten(id: &TransactionId) -> StorageError {
    StorageError::Forgotten(format!(
        "{id} was used too long ago; it may have taken effect, so check its keys before you repeat the work"
    ))
}

impl Accepted {
    /// Whether the process that wrote this outcome knew that it was decided.
    fn is_final(&self) -> bool {
        self.ballot >= BALLOT_END
    }
}

impl ProposeError {
    pub(crate) fn unsent(error: StorageError) -> Self {
        Self { error, was_sent: false, is_forgotten: false }
    }

    fn by_writing(error: StorageError) -> Self {
        Self { was_sent: !error.is_refusal(), error, is_forgotten: false }
    }

    fn after_sending(error: StorageError) -> Self {
        Self { error, was_sent: true, is_forgotten: false }
    }
}

impl From<ProposeError> for StorageError {
    fn from(ProposeError { error, was_sent, .. }: ProposeError) -> Self {
        match error {
            // The store refused the last write, but an earlier write of the proposal may still take effect.
            error if was_sent && error.is_refusal() => Self::Unconfirmed(error.to_string()),
            error => error,
        }
    }
}
