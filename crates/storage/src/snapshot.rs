//! The contents of a store at one moment, as a sequence of items. Backups and exports copy these items.

use std::sync::Arc;

use super::horizon::Retention;
use super::{CommitBatch, StorageError};
use aft_core::{Commit, Timestamp, TransactionId};

/// One part of a store's contents.
#[derive(Debug, Clone)]
pub enum SnapshotItem {
    /// A commit, reduced to the keys whose current value it wrote. Without keys, the item is only the outcome of its id.
    Commit(CommitBatch),
    /// Such a commit without its values, because the reader has received the values before its checkpoint.
    Received(Arc<Commit>),
    /// An id whose outcome is ABORTED.
    Aborted(TransactionId),
    /// The store may have forgotten the outcomes of ids that were made before this time.
    ForgottenBefore(Timestamp),
    /// The times for which the store keeps garbage and outcomes. This item comes before all commits.
    Times(Retention),
    /// A reader that has stored all earlier items can give this text to a later snapshot of the same store.
    Checkpoint(String),
}

/// The items of a snapshot. Each step may block the thread. After [`StorageError::Damaged`], further items may follow.
pub type Snapshot = Box<dyn Iterator<Item = Result<SnapshotItem, StorageError>> + Send>;
