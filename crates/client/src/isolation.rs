//! The isolation level that a program names, or leaves to the sidecar.

use aft_api::v1;

/// What a commit guarantees.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Isolation {
    /// Other transactions see all writes or none. The commit checks no reads, so concurrent updates can be lost.
    ReadAtomic,
    /// The commit checks the keys that the transaction has both read and written, so no update is lost.
    UpdateAtomic,
    /// The commit checks all that the transaction has read, even if it has written nothing.
    Serializable,
    /// Names no level. The transaction is serializable if it writes, and read-atomic if it only reads, unless the sidecar has
    /// another default (`--default-isolation`).
    #[default]
    Default,
}

impl Isolation {
    /// The field `isolation` of a request. Any level in it replaces the sidecar's default, so it holds only what the program
    /// has named. The sidecar itself remembers the levels of earlier functions, and those that steps have raised.
    pub(crate) fn named(self) -> Option<i32> {
        match self {
            Self::ReadAtomic => Some(v1::Isolation::ReadAtomic.into()),
            Self::UpdateAtomic => Some(v1::Isolation::UpdateAtomic.into()),
            Self::Serializable => Some(v1::Isolation::Serializable.into()),
            Self::Default => None,
        }
    }
}
