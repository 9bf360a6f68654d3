//! The consensus for the ids that sidecars generate: their fast ballot needs no name of its own in Anna.
//!
//! The log entry *holds* the outcome, and is the accepted value of ballot 0. The promises of such ids are rare, so a few
//! shared objects, the *watermarks*, say which ids can have one. A takeover *seals* a log, and an entry of a sealed log
//! decides nothing. ALGORITHM.md has the argument in "Outcomes in the log".

use bytes::Bytes;
use futures_util::future::try_join;
use tokio::sync::OnceCell;

use crate::kv::KeyValue;
use crate::names::{self, LogName};
use crate::objects::{read_max, write_max};
use crate::outcomes::catalog::{Held, Search};
use crate::outcomes::paxos::{ConsensusState, ProposeError, Proposer};
use aft_core::TransactionId;
use aft_storage::StorageError;
use aft_wire::LogState;
use aft_wire::lattice::Lattice;

/// The bucket in which a reader has found an entry.
pub(crate) struct Source {
    log: LogName,
    name: String,
    object: Lattice,
    secured: OnceCell<Result<Secured, StorageError>>,
}

/// What a reader has achieved by writing a bucket back.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Secured {
    /// Each later search finds the bucket.
    Stored {
        /// Whether the log was sealed by then.
        is_sealed: bool,
    },
    /// Too few replicas have the bucket, so a later search may miss it.
    WithoutQuorum,
}

impl Source {
    pub(crate) fn new(log: LogName, name: String, object: Lattice) -> Self {
        Self { log, name, object, secured: OnceCell::new() }
    }

    /// Makes sure that each later search finds the bucket. All entries of the bucket share one try.
    pub(crate) async fn secure(&self, kv: &dyn KeyValue) -> Result<Secured, StorageError> {
        self.secured.get_or_init(|| self.write_back(kv)).await.clone()
    }

    async fn write_back(&self, kv: &dyn KeyValue) -> Result<Secured, StorageError> {
        // So far, a single replica may have this generation of the bucket.
        match kv.put(&self.name, self.object.clone()).await {
            Err(StorageError::Unconfirmed(_)) if kv.is_read_only() => {
                // Only the living replicas have it now, and a later reader may not reach these.
                if kv.needs_write_back() {
                    return Ok(Secured::WithoutQuorum);
                }
            }
            written => written?,
        }
        Ok(Secured::Stored { is_sealed: is_sealed(kv, &self.log).await? })
    }
}

/// Keeps the entries that arrive in a log from now on from deciding anything.
pub(crate) async fn seal(kv: &dyn KeyValue, log: &LogName) -> Result<(), StorageError> {
    write_max(kv, &log.seal(), 1).await
}

/// Whether a successor has begun to take the log over.
pub(crate) async fn is_sealed(kv: &dyn KeyValue, log: &LogName) -> Result<bool, StorageError> {
    Ok(read_max(kv, &log.seal()).await? > 0)
}

/// What a watermark must reach before the id may get a promise.
fn level(id: &TransactionId) -> u64 {
    id.created_ns().unwrap_or_default().saturating_add(1)
}

impl Proposer {
    /// Returns the state of the consensus for an id, wherever its outcome is.
    pub(crate) async fn state_of(
        &self,
        id: &TransactionId,
    ) -> Result<ConsensusState, StorageError> {
        if !id.is_generated() {
            return self.consensus_state(id).await;
        }
        if self.catalog.has_seen(id, false)
            && let decided @ ConsensusState::Decided(_) = self.consensus_state(id).await?
        {
            return Ok(decided);
        }
        match self.find(id).await? {
            Some(held) => self.state_of_held(id, held).await,
            None => self.consensus_state(id).await,
        }
    }

    /// Returns the state of the consensus for an id whose fast ballot a log holds.
    pub(crate) async fn state_of_held(
        &self,
        id: &TransactionId,
        Held { outcome, state, open_in }: Held,
    ) -> Result<ConsensusState, StorageError> {
        let is_published = state == LogState::Published;
        let Some(source) = open_in else {
            return Ok(ConsensusState::Held { outcome, is_published });
        };
        let Secured::Stored { is_sealed } = source.secure(&*self.kv).await? else {
            return Ok(ConsensusState::Contested);
        };
        let promised = self.promised_if_marked(id).await?;
        if promised == 0 && !is_sealed {
            return Ok(ConsensusState::Held { outcome, is_published });
        }
        if let decided @ ConsensusState::Decided(_) = self.consensus_state(id).await? {
            return Ok(decided);
        }
        match self.propose_above(promised, id, &outcome, || ()).await {
            Ok(decided) => Ok(ConsensusState::Decided(decided)),
            Err(failed) if failed.is_forgotten => Ok(ConsensusState::Forgotten),
            // The other entries of the log stay readable.
            Err(_) if self.kv.is_read_only() => Ok(ConsensusState::Contested),
            Err(failed) => Err(failed.error),
        }
    }

    /// Ends the fast ballot of an outcome that the store has confirmed in this incarnation's log. Returns `None` if the
    /// entry has decided the id, and otherwise the outcome that the id's own object has decided.
    pub(crate) async fn end_fast_ballot(
        &self,
        log: &LogName,
        id: &TransactionId,
        own: &Bytes,
    ) -> Result<Option<Bytes>, StorageError> {
        match try_join(self.promised_if_marked(id), is_sealed(&*self.kv, log)).await? {
            (0, false) => Ok(None),
            (promised, _) => match self.propose_above(promised, id, own, || ()).await {
                Ok(decided) => Ok(Some(decided)),
                Err(failed) => Err(failed.error),
            },
        }
    }

    /// Like [`Self::propose`], for an id whose fast ballot any log may hold.
    pub(crate) async fn propose_after_search(
        &self,
        id: &TransactionId,
        own: &Bytes,
        sending: impl Fn(),
    ) -> Result<Bytes, ProposeError> {
        let (promised, found) = self.promise_and_find(id).await.map_err(ProposeError::unsent)?;
        match found {
            Some(Held { outcome, open_in: None, .. }) => Ok(outcome),
            Some(Held { outcome, .. }) => self.propose_above(promised, id, &outcome, || ()).await,
            None => self.propose_above(promised, id, own, sending).await,
        }
    }

    /// After the promise, only an entry that the store has confirmed before can be decided. The search finds it.
    async fn promise_and_find(
        &self,
        id: &TransactionId,
    ) -> Result<(u64, Option<Held>), StorageError> {
        write_max(&*self.kv, &names::watermark(id), level(id)).await?;
        let ballot = self.ballot_above(0)?;
        self.promise(ballot, id).await?;
        Ok((ballot, self.find(id).await?))
    }

    /// Returns the highest promised ballot, or 0. A read would leave a name in Anna, so the watermark comes first.
    pub(crate) async fn promised_if_marked(&self, id: &TransactionId) -> Result<u64, StorageError> {
        match read_max(&*self.kv, &names::watermark(id)).await? < level(id) {
            true => Ok(0),
            false => self.promised(id).await,
        }
    }

    /// Whether a log or a promise tells of a proposal for an id. Unlike a read of the outcome, this leaves no name in Anna.
    pub(crate) async fn may_be_proposed(&self, id: &TransactionId) -> Result<bool, StorageError> {
        if !id.is_generated() || self.catalog.has_seen(id, false) || self.find(id).await?.is_some()
        {
            return Ok(true);
        }
        // The search has shown the newest entries to the catalog.
        Ok(self.catalog.has_seen(id, false) || self.promised_if_marked(id).await? > 0)
    }

    async fn find(&self, id: &TransactionId) -> Result<Option<Held>, StorageError> {
        let mut search = Search::of([id.clone()]);
        self.catalog.look(&*self.kv, &mut search).await?;
        self.catalog.look_at_ends(&*self.kv, &mut search, None).await?;
        self.catalog.look_everywhere(&*self.kv, &mut search).await?;
        Ok(search.get(id).cloned())
    }
}
