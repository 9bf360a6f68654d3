//! Finds the commit behind a published value, or behind an emptied plain key.
//!
//! A publication overwrites the value that another program has left under the key. So a node that lags behind the commit must
//! not take the key for missing. It gets the commit with the plain value, and reads that commit if the transaction allows it.
//! Otherwise it reads the copy of the overwritten value (`plain/initial.rs`).

use std::sync::Arc;

use bytes::Bytes;

use crate::losses::salvage::Fate;
use crate::{AnnaStore, garbage::single_use};
use aft_core::{Commit, Key, Timestamp};
use aft_storage::{LatticeType, PlainValue, StorageError};

/// Most emptied keys without a commit that are remembered. For each further one, a read searches the logs again.
const EMPTIED_BY_OTHERS_MAX: usize = 4_096;

/// Whether another program may have written a key before its first commit. The key of a future is new.
pub(super) fn may_have_been_foreign(key: &Key) -> bool {
    !key.is_future() && !single_use::covers(key)
}

impl AnnaStore {
    /// Adds its commit to a published value. Makes the value a foreign one if that commit is lost.
    pub(crate) async fn with_commit(
        &self,
        key: &Key,
        plain: PlainValue,
    ) -> Result<PlainValue, StorageError> {
        if !plain.published {
            return Ok(plain);
        }
        let commit = match self.fate(key, plain.timestamp).await? {
            Fate::Lost => {
                self.losses.note_salvaged(key);
                return Ok(PlainValue { published: false, ..plain });
            }
            _ if !may_have_been_foreign(key) => return Ok(plain),
            Fate::Logged(found) => self.commit_or_head(key, *found).await?,
            Fate::Superseded => self.head(key).await?,
        };
        Ok(PlainValue { may_hide_foreign: true, commit, ..plain })
    }

    /// The deletion or the expired value for which a sidecar has emptied a plain key. `None` if another program has done so.
    pub(crate) async fn emptied_by_commit(
        &self,
        key: &Key,
        timestamp: u64,
    ) -> Result<Option<PlainValue>, StorageError> {
        let emptying = (key.clone(), timestamp);
        let is_published = self.options.publication.covers(key) && may_have_been_foreign(key);
        if !is_published || self.emptied_by_others.lock().contains(&emptying) {
            return Ok(None);
        }
        let Some(commit) = self.emptying_commit(key, timestamp).await? else {
            let known = &mut *self.emptied_by_others.lock();
            if known.len() >= EMPTIED_BY_OTHERS_MAX {
                known.clear();
            }
            known.insert(emptying);
            return Ok(None);
        };
        Ok(Some(PlainValue {
            published: true,
            may_hide_foreign: true,
            commit: Some(commit),
            ..PlainValue::foreign(timestamp, LatticeType::Lww, Bytes::new())
        }))
    }

    async fn emptying_commit(
        &self,
        key: &Key,
        timestamp: u64,
    ) -> Result<Option<Arc<Commit>>, StorageError> {
        // A deletion has the timestamp of its commit, and an expiry the next one.
        for at in [timestamp, timestamp.saturating_sub(1)] {
            if let Some(found) = self.logged_at(key, Timestamp(at)).await? {
                return self.commit_or_head(key, found).await;
            }
        }
        self.head(key).await
    }
}
