//! What a store tells a node whose version index is only a cache.

use std::sync::Arc;

use bytes::Bytes;

use super::{LogPosition, LogScope, Storage};
use aft_core::{Commit, Timestamp};

/// The latest version of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LatestVersion {
    /// The commit that wrote it.
    pub commit: Arc<Commit>,
    /// Its value. `None`: the value must be read on its own.
    pub value: Option<Bytes>,
}

impl LatestVersion {
    /// The latest versions that these commits wrote.
    pub fn without_values(commits: Vec<Option<Arc<Commit>>>) -> Vec<Option<Self>> {
        commits.into_iter().map(|commit| Some(Self { commit: commit?, value: None })).collect()
    }
}

/// The newest version of a key before a bound.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OlderVersion {
    /// This commit wrote the version.
    Committed(Arc<Commit>),
    /// The key had no version before the bound, or it was deleted and has been forgotten.
    Never,
    /// The store may have deleted the version, or cannot find older versions at all.
    Collected,
}

impl OlderVersion {
    /// The answer of a store in which `found` is the newest version before `bound`. No version after `collected_up_to` has
    /// superseded a version that the store has deleted.
    ///
    /// Suppose that a deleted version lay between `found` and the bound. The store has no version there, so one at the bound or
    /// later has superseded it.
    pub fn of(found: Option<Arc<Commit>>, bound: Timestamp, collected_up_to: Timestamp) -> Self {
        match found {
            _ if collected_up_to >= bound => Self::Collected,
            Some(commit) => Self::Committed(commit),
            None => Self::Never,
        }
    }
}

/// The end of the commit log, for a node that starts without reading the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEnd {
    /// The position from which the node follows the log.
    pub position: LogPosition,
    /// The greatest timestamp of a commit. `None` only on a shared store, where the clock bound limits timestamps.
    pub newest: Option<Timestamp>,
}

/// The [end](Storage::log_end) of a log whose commits have written more than `keys_max` keys. `None` if the node must read the
/// log: the log is short, the store cannot skip it, or a request has failed. The read of the log then reports the failure.
pub async fn end_of_long_log(store: &dyn Storage, keys_max: usize) -> Option<LogEnd> {
    let mut position = LogPosition::default();
    let mut keys = 0;
    loop {
        let page = store.commits_since(&position, LogScope::All).await.ok()?;
        keys += page.commits.iter().map(|commit| commit.keys.len()).sum::<usize>();
        if keys > keys_max {
            return store.log_end().await.ok()?;
        }
        if page.end {
            return None;
        }
        position = page.next;
    }
}
