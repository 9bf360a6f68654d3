//! The timers of a node: deadlines, repetitions, idle limits and periodic work.

use super::event::{OpId, RequestId};
use aft_core::AttemptId;

/// What to do when a timer is due.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Timer {
    /// Check whether the client has abandoned the attempt.
    Attempt(AttemptId),
    /// Answer a request that has waited too long for the outcome of an attempt.
    Waiter(AttemptId, RequestId),
    /// Give up a store request, because the client request behind it has reached its deadline.
    Deadline(OpId),
    /// Fail a get that has waited too long for a log scan.
    LogWait(RequestId),
    /// Repeat a store request.
    Again(OpId),
    /// Repeat a request to another node.
    CallAgain(u64),
    /// Give up a request to another node.
    CallDeadline(u64),
    /// End a precedence, or the wait of a commit for one.
    Precedence,
    /// Answer a request that has waited too long for the log of a new history.
    Held,
    /// Handle further requests that have waited for that log.
    ReleaseHeld,
    /// Announce new commits to other nodes.
    Gossip,
    /// Look for garbage.
    Collect,
    /// Continue to drop garbage, and to sweep.
    CollectPart,
    /// Continue to drop keys that were deleted or have expired.
    DropEnded,
    /// Send a heartbeat to the listeners.
    Heartbeat,
}
