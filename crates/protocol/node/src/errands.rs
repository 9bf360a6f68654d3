//! Errands: requests that the door makes to the store through the node. The node bounds their time, and handles the
//! latest versions that come along.

use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::FixedState;

use crate::event::{OpId, RequestId, StoreResult};
use crate::replication::{EARLY_FOR, EarlyLookUp, Replication, Sent};
use crate::store_ops::StoreOps;
use crate::{ClientReply, Refusal, StoreRequest, Turn, named_commits};
use aft_core::{Commit, Key, Timestamp, Version};
use aft_storage::horizon::{self, Horizon};
use aft_storage::ready::{Pick, Picked};
use aft_storage::{
    ClockReading, LatestVersion, LogPage, LogPosition, LogScope, PlainValue, Storage, StorageError,
};

/// What the door wants from the store.
#[derive(Debug, Clone)]
pub enum Errand {
    /// Take messages from a ready list.
    Pick(Arc<Pick>),
    /// Look keys up early, with at most this number of bytes in their values.
    LookUp(Vec<Key>, usize),
    /// Find the commits that wrote these versions, with all their keys.
    Commits(Vec<(Key, Version)>),
    /// Find out whether a restore or a failover has undone one of these versions. The store has the outcomes from this time on.
    Undone(Vec<(Key, Version)>, Timestamp),
    /// Find the end of the log.
    LogEnd,
    /// Read the commits behind a position in the log.
    Log(LogPosition),
    /// Read the store's clock, and then its horizon.
    Horizon,
    /// Read plain keys, even if they were missing a moment ago.
    Plain(Vec<Key>),
}

/// The store's answer to an [`Errand`].
#[derive(Debug, Clone)]
pub enum Report {
    /// The answer to [`Errand::Pick`].
    Picked(Picked),
    /// The answer to [`Errand::LookUp`]. The node takes the versions out, and gives the door an [`EarlyLookUp`].
    Latest(Vec<(Key, Option<LatestVersion>)>),
    /// The answer to [`Errand::Commits`]. `None` for a commit that the store does not have any more.
    Commits(Vec<Option<Arc<Commit>>>),
    /// The answer to [`Errand::Undone`].
    Undone(bool),
    /// The answer to [`Errand::LogEnd`]. `None` if the store cannot tell yet.
    LogEnd(Option<LogPosition>),
    /// The answer to [`Errand::Log`].
    Log(LogPage),
    /// The answer to [`Errand::Horizon`].
    Horizon(Option<ClockReading>, Horizon),
    /// The answer to [`Errand::Plain`].
    Plain(Vec<Option<PlainValue>>),
}

impl Report {
    fn take_latest(&mut self) -> Vec<(Key, Option<LatestVersion>)> {
        match self {
            Self::Picked(Picked { latest, .. }) | Self::Latest(latest) => std::mem::take(latest),
            _ => Vec::new(),
        }
    }
}

/// What the door gets for an [`Errand`].
#[derive(Debug, Clone)]
pub struct Reported {
    /// The store's answer, without latest versions.
    pub report: Report,
    /// The latest versions, on a node that looks up each read.
    pub early: Option<EarlyLookUp>,
}

impl Errand {
    pub(crate) async fn run(self, store: &dyn Storage) -> Result<Report, StorageError> {
        Ok(match self {
            Self::Pick(pick) => Report::Picked(store.pick(&pick).await?),
            Self::LookUp(keys, bytes_max) => {
                let latest = store.read_latest(&keys, bytes_max).await?;
                Report::Latest(keys.into_iter().zip(latest).collect())
            }
            Self::Commits(versions) => {
                Report::Commits(named_commits::find(store, &versions).await?)
            }
            Self::Undone(versions, outcomes_from) => {
                Report::Undone(named_commits::any_undone(store, &versions, outcomes_from).await?)
            }
            Self::LogEnd => Report::LogEnd(store.log_end().await?.map(|end| end.position)),
            Self::Log(position) => {
                Report::Log(store.commits_since(&position, LogScope::All).await?)
            }
            Self::Horizon => {
                let reading = store.clock().await;
                Report::Horizon(reading, horizon::read(store).await?.unwrap_or_default())
            }
            Self::Plain(keys) => Report::Plain(store.plain_values(&keys).await?),
        })
    }
}

/// The errands that are under way.
pub(crate) struct Errands {
    pub(crate) store_ops: StoreOps<(RequestId, Sent)>,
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
        sent: Sent,
    ) {
        let left = (turn.asked_at + timeout).saturating_sub(turn.now.elapsed);
        // A later answer would be of no use, and a replay must not wait for it.
        let within = if matches!(errand, Errand::LookUp(..)) { left.min(EARLY_FOR) } else { left };
        self.store_ops.send(turn, StoreRequest::Errand(errand), (request_id, sent), Some(within));
    }

    /// Answers the door. An errand that has failed is repeated until its deadline, as a read is.
    pub(crate) fn stored(
        &mut self,
        turn: &mut Turn<'_>,
        replication: &mut Replication,
        id: OpId,
        result: StoreResult,
    ) {
        match result {
            StoreResult::Errand(Ok(mut report)) => {
                let Some(op) = self.store_ops.close(turn, id) else { return };
                let (request_id, sent) = op.continuation;
                let early = replication.looked_up_early(turn, sent, report.take_latest());
                turn.reply(request_id, ClientReply::Report(Box::new(Reported { report, early })));
            }
            failed => self.store_ops.failed(turn, id, failed.error().cloned()),
        }
    }

    pub(crate) fn give_up(&mut self, turn: &mut Turn<'_>, id: OpId) {
        let Some(op) = self.store_ops.close(turn, id) else { return };
        let silent = || StorageError::Unconfirmed("it has not answered in time".to_owned());
        let why = Refusal::Storage(op.last_error.unwrap_or_else(silent));
        turn.reply(op.continuation.0, ClientReply::Refused(why));
    }
}
