//! What a client carries from one result of a watch to its next request.

use std::fmt;

use aft_core::Timestamp;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Cursor {
    /// Names the watch, on every node.
    pub(super) watch: u64,
    /// A random number for each result with news. It shows whether the client has received the door's last one.
    pub(super) receipt: u64,
    /// The digest of the client's state, if one result had all of it.
    pub(super) digest: u64,
    /// Values that expire up to this time are gone for the client, also if the next node's clock is behind.
    pub(super) time: Timestamp,
}

impl Cursor {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('-').map(|part| u64::from_str_radix(part, 16).ok());
        let mut next = || parts.next().flatten();
        let cursor =
            Self { watch: next()?, receipt: next()?, digest: next()?, time: Timestamp(next()?) };
        parts.next().is_none().then_some(cursor)
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:x}-{:x}-{:x}-{:x}", self.watch, self.receipt, self.digest, self.time.0)
    }
}
