//! What a store with plain keys holds under the users' own keys, and what these keys held before their first commit.

use std::sync::Arc;

use bytes::Bytes;

use aft_core::Commit;
use aft_wire::anna::LatticeType;

/// A plain value: a value that the store holds under the user's own key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlainValue {
    /// Last-writer-wins timestamp of the stored value.
    pub timestamp: u64,
    /// The value. For lattice types other than last-writer-wins, this is the serialized lattice.
    pub value: Bytes,
    /// Lattice type: the rule by which the store merges concurrent writes of this key.
    pub lattice: LatticeType,
    /// Whether a sidecar published this value after a commit. If `false`, another program wrote the value.
    pub published: bool,
    /// Whether the publication may have overwritten a value of another program. The key then must not read as missing.
    pub may_hide_foreign: bool,
    /// With `may_hide_foreign`: the commit of the published value or a later commit of the key, if the store has found one.
    pub commit: Option<Arc<Commit>>,
}

impl PlainValue {
    /// A value that another program has written.
    pub fn foreign(timestamp: u64, lattice: LatticeType, value: Bytes) -> Self {
        Self { timestamp, value, lattice, published: false, may_hide_foreign: false, commit: None }
    }
}

/// What a store knows of the time before the first commit of a key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InitialValue {
    /// The foreign value that a publication has overwritten.
    pub overwritten: Overwritten,
    /// Whether a node that has read the whole log has met each version that the key ever had.
    pub is_all_logged: bool,
}

/// The foreign value that a key had when a sidecar first published it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Overwritten {
    /// The store has a copy of the value.
    Value(PlainValue),
    /// No sidecar has made a copy.
    Nothing,
    /// The store has deleted the copy, or may have lost it.
    #[default]
    Unknown,
}
