//! Timers of the client's state machine.

use std::sync::Arc;

use super::OpId;

/// What to do when a timer is due.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Timer {
    /// Ends the operation's current stage, or the operation if its deadline has passed.
    Op(OpId),
    /// Ends the current try or pause of the look-up for this key.
    Lookup(Arc<str>),
}
