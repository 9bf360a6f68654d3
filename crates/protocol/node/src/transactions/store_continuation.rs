//! What follows the result of a store request of a transaction.

use super::commit::Draft;
use super::peer_calls::AfterMigration;
use super::session::PendingStart;
use crate::event::PendingRequest;
use crate::peer::{RequiredCommit, SessionToken};
use crate::refusal::Refusal;
use aft_core::{AttemptId, TransactionId};
use aft_storage::CommitBatch;

/// What the node does with the result.
#[derive(Debug)]
pub(crate) enum StoreContinuation {
    /// Decide an attempt.
    Commit { attempt: AttemptId },
    /// Find the latest versions of the keys that a commit writes, before the commit gets its timestamp.
    Draft { attempt: AttemptId, draft: Draft },
    /// Decide an attempt whose commit was repeated for so long that it must not be sent again.
    LateCommit { attempt: AttemptId, batch: CommitBatch },
    /// Report the outcome of a transaction id that is unknown here.
    Settle { asked: PendingRequest, attempt: AttemptId },
    /// Report the outcome of a transaction id if there is one, and leave the id open otherwise. `is_alone`: no other
    /// attempt of the id runs.
    LookUp { asked: PendingRequest, attempt: AttemptId, is_alone: bool },
    /// End an attempt that cannot continue and that other nodes know of. `wrote`: the attempt is known to have written
    /// something.
    GiveUp { attempt: AttemptId, why: Refusal, wrote: bool },
    /// Begin a transaction when a commit of another node can be read.
    Session { waiting: PendingStart },
    /// Begin an attempt at a transaction id that the client has chosen.
    Start { asked: PendingRequest, base: TransactionId, required: Vec<RequiredCommit> },
    /// Continue an attempt that must see a commit whose write set is unknown here.
    RequiredCommit { attempt: AttemptId, then: AfterMigration, token: SessionToken },
    /// Check another node's claim that the attempt has committed. `is_empty`: according to that node, the attempt wrote
    /// nothing.
    Verify { asked: PendingRequest, attempt: AttemptId, is_empty: bool },
    /// Handle a message of a hand-over, when the attempt has the whole records of its reads.
    WholeView(Box<super::whole_views::Waiting>),
    /// Publish a committed value as a plain value. No client waits for the result.
    Publish,
}

impl StoreContinuation {
    /// The token of the required commit, if the request looks one up, and the client's request that waits for it.
    pub(super) fn token(&self) -> Option<(&SessionToken, PendingRequest)> {
        match self {
            Self::Session { waiting } => Some((waiting.after.first()?, waiting.asked)),
            Self::RequiredCommit { token, then: AfterMigration::Reply(asked), .. } => {
                Some((token, *asked))
            }
            _ => None,
        }
    }
}
