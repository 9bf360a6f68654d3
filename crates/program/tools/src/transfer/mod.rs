//! Copies the contents of stores: `aft export`, `aft import`, `aft backup` and `aft check`.
//!
//! All four commands are a source of [items](aft_storage::snapshot::SnapshotItem) and something that takes the items.
//!
//! - `source`: reads a store, by a snapshot or through `log_walk`.
//! - `direct`: the values that were written to Anna outside of transactions, on their way out and back in.
//! - `handout`: a sidecar hands a snapshot of its embedded store to another process.
//! - `stream`: the items as bytes. This is the format of an export.
//! - `import`: writes items to a store. `unfinished` marks an embedded store that has not got all of them.
//! - `backup`, `check`, `export`: the commands.

mod backup;
mod check;
mod direct;
mod export;
pub mod handout;
mod import;
mod log_walk;
mod source;
mod stream;
mod unfinished;

use std::path::PathBuf;

use aft_storage::StorageError;
use aft_storage::direct::Role;
use aft_storage::snapshot::SnapshotItem;
use serde::Serialize;

use crate::offline::OfflineError;
pub use backup::backup;
pub use check::{Findings, check};
pub use direct::{DirectTotals, Gaps};
pub use export::export;
pub use import::import;
pub use stream::parse;

/// An item of a store, or why an item is missing.
type Item = Result<SnapshotItem, TransferError>;

/// Why a copy is not complete.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// A store cannot be opened.
    #[error(transparent)]
    Open(#[from] OfflineError),
    /// The source has damaged data. Further items may follow this error.
    #[error("the store holds damaged data: {0}")]
    Damaged(String),
    /// Transactions have committed while a store without snapshots was read. Further items may follow this error.
    #[error(
        "transactions have committed while the store was read, so the copy would not show one moment; stop all writers, and \
         run the command again"
    )]
    Changed,
    /// The source cannot be read.
    #[error("cannot read the store: {0}")]
    Source(String),
    /// The bytes are not a complete export.
    #[error("{0}")]
    Stream(String),
    /// The export cannot be written.
    #[error("cannot write the export: {0}")]
    Output(std::io::Error),
    /// The destination has not stored an item.
    #[error("cannot write to the new store: {0}")]
    Destination(StorageError),
    /// The destination of an import has commits.
    #[error(
        "the store is not empty; import into a new store, or add --resume if an import of the same export was interrupted"
    )]
    NotEmpty,
    /// The destination of an import with `--resume` has other commits.
    #[error("the store has data, but no unfinished import of this export; import into a new store")]
    NotResumable,
    /// The source also shows data of the original AFT. Holds the kind of the store.
    #[error(
        "a copy would lack the keys that only the original AFT has written; write these keys once through a sidecar, or leave \
         out --{0}-original to copy without them"
    )]
    Original(&'static str),
    /// The source has plain values that it cannot list. Holds what they are.
    #[error(
        "the store has {0}, and a copy may lack some of them, because Anna cannot list its keys; nothing was copied. Add \
         --known-keys-only to copy all commits and the functions, DAGs, sets and values that aft knows of, and list further \
         keys in --keys FILE"
    )]
    Unlisted(&'static str),
    /// The options name keys to copy, but the source has no directly written values.
    #[error(
        "--keys applies only to --storage anna; nothing was copied. A copy of this store has all committed keys without it"
    )]
    KeysWithoutAnna,
    /// The destination has another outcome for an id. Holds the id.
    #[error(
        "the new store has other data for the transaction id {0}, so it is no copy of this source; begin again with an empty \
         store"
    )]
    Mismatch(String),
    /// The directory for a backup holds other files.
    #[error("{} is not empty, and holds no unfinished backup; name a new directory", .0.display())]
    Occupied(PathBuf),
    /// A file of the destination cannot be used.
    #[error("{}: {source}", path.display())]
    File {
        /// The path of the file or directory.
        path: PathBuf,
        /// The error of the operating system.
        source: std::io::Error,
    },
}

impl TransferError {
    fn of_source(error: StorageError) -> Self {
        match error {
            StorageError::Damaged(what) => Self::Damaged(what),
            StorageError::Unsuitable(why) | StorageError::Refused(why) => Self::Source(why),
            error => Self::Source(error.to_string()),
        }
    }
}

/// What a backup or an export must contain in order to succeed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Required {
    /// All values. The copy is refused if the store seems to have values that cannot be listed.
    Everything,
    /// All commits, and the directly written values whose keys are known.
    KnownKeys,
    /// All commits. The copy also has the directly written values that can be read.
    Commits,
}

/// What a copy does about the values that are no commits.
#[derive(Debug, Clone)]
pub struct CopyOptions {
    /// What the copy must contain.
    pub required: Required,
    /// Further keys whose directly written values are copied.
    pub keys: Vec<String>,
}

/// The result of a backup or an export.
#[derive(Debug, Serialize)]
pub struct Copied {
    /// What the copy has.
    #[serde(flatten)]
    pub totals: Totals,
    /// What the copy is known to lack.
    #[serde(flatten)]
    pub gaps: Gaps,
}

impl AsRef<Totals> for Copied {
    fn as_ref(&self) -> &Totals {
        &self.totals
    }
}

/// What a command has read so far.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct Totals {
    /// Number of keys with a value.
    pub keys: u64,
    /// Size of the values that were read, in bytes.
    pub bytes: u64,
    /// Number of transaction ids with an outcome.
    pub outcomes: u64,
    /// Number of keys whose values an interrupted backup had copied before.
    pub keys_resumed: u64,
    /// The values that were written to Anna directly. They count in `bytes`, but not as keys or outcomes.
    #[serde(skip_serializing_if = "DirectTotals::is_empty")]
    pub direct: DirectTotals,
}

impl AsRef<Self> for Totals {
    fn as_ref(&self) -> &Self {
        self
    }
}

impl Totals {
    fn add(&mut self, item: &SnapshotItem) {
        let role = match item {
            SnapshotItem::Commit(batch) => {
                self.bytes += batch.values.iter().map(|value| value.len() as u64).sum::<u64>();
                Role::of_record(&batch.commit)
            }
            SnapshotItem::Received(commit) => Role::of_record(commit),
            _ => None,
        };
        if let Some(role) = role {
            return self.direct.add(role);
        }
        match item {
            SnapshotItem::Commit(batch) => self.keys += batch.values.len() as u64,
            SnapshotItem::Received(commit) => {
                self.keys += commit.keys.len() as u64;
                self.keys_resumed += commit.keys.len() as u64;
            }
            SnapshotItem::Aborted(_) => {}
            SnapshotItem::Checkpoint(_)
            | SnapshotItem::ForgottenBefore(_)
            | SnapshotItem::Times(_) => return,
        }
        self.outcomes += 1;
    }
}
