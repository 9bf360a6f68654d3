//! Errands: requests that the door makes to the store through the node. The node only bounds their time, and learns nothing from
//! them.

use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::FixedState;

use crate::event::{OpId, RequestId, StoreResult};
use crate::store_ops::StoreOps;
use crate::{ClientReply, Refusal, StoreRequest, Turn};
use aft_storage::horizon::{self, Horizon};
use aft_storage::ready::{Pick, Picked};
use aft_storage::{ClockReading, LogPage, LogPosition, LogScope, Storage, StorageError};

/// What the door wants from the store.
#[derive(Debug, Clone)]
pub enum Errand {
    /// Take messages from a ready list.
    Pick(Arc<Pick>),
    /// Find the end of the log.
    LogEnd,
    /// Read the commits behind a position in the log.
    Log(LogPosition),
    /// Read the store's clock, and then its horizon.
    Horizon,
}

/// The store's answer to an [`Errand`].
#[derive(Debug, Clone)]
pub enum Report {
    /// The answer to [`Errand::Pick`].
    Picked(Picked),
    /// The answer to [`Errand::LogEnd`]. `None` if the store cannot tell yet.
    LogEnd(Option<LogPosition>),
    /// The answer to [`Errand::Log`].
    Log(LogPage),
    /// The answer to [`Errand::Horizon`].
    Horizon(Option<ClockReading>, Horizon),
}

impl Errand {
    pub(crate) async fn run(self, store: &dyn Storage) -> Result<Report, StorageError> {
        Ok(match self {
            Self::Pick(pick) => Report::Picked(store.pick(&pick).await?),
            Self::LogEnd => Report::LogEnd(store.log_end().await?.map(|end| end.position)),
            Self::Log(position) => {
                Report::Log(store.commits_since(&position, LogScope::All).await?)
            }
            Self::Horizon => {
                let reading = store.clock().await;
                Report::Horizon(reading, horizon::read(store).await?.unwrap_or_default())
            }
        })
    }
}

/// The errands that are under way.
pub(crate) struct Errands {
    pub(crate) store_ops: StoreOps<RequestId>,
}

impl Errands {
    pub(crate) fn new(hasher: &FixedState) -> Self {
        Self { store_ops: StoreOps::new(hasher) }
    }

    pub(crate) fn send(
        &mut self,
        turn: &mut Turn<'_>,
        timeout: Duration,
        request_id: RequestId,
        errand: Errand,
    ) {
        let within = (turn.asked_at + timeout).saturating_sub(turn.now.elapsed);
        self.store_ops.send(turn, StoreRequest::Errand(errand), request_id, Some(within));
    }

    /// Answers the door. An errand that has failed is repeated until its deadline, as a read is.
    pub(crate) fn stored(&mut self, turn: &mut Turn<'_>, id: OpId, result: StoreResult) {
        match result {
            StoreResult::Errand(Ok(report)) => {
                let Some(op) = self.store_ops.close(turn, id) else { return };
                turn.reply(op.continuation, ClientReply::Report(Box::new(report)));
            }
            failed => self.store_ops.failed(turn, id, failed.error().cloned()),
        }
    }

    pub(crate) fn give_up(&mut self, turn: &mut Turn<'_>, id: OpId) {
        let Some(op) = self.store_ops.close(turn, id) else { return };
        let silent = || StorageError::Unconfirmed("it has not answered in time".to_owned());
        let why = Refusal::Storage(op.last_error.unwrap_or_else(silent));
        turn.reply(op.continuation, ClientReply::Refused(why));
    }
}
