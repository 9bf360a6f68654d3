//! Takes expired futures of Cloudburst and expired stages of tokens out of the store.
//!
//! On Anna, the last version of an ordinary key stays after its end, because an older version could return. A *single-use* key
//! belongs to one call or function, and all its versions have the same lifetime. So an older version has expired, too.

use crate::plain::publish::unless_unsuitable;
use crate::{AnnaStore, plain, together};
use aft_core::{Commit, Key, Timestamp, WrittenKey};
use aft_storage::StorageError;

/// Whether a version is that of a single-use key, and expires.
pub(crate) fn ends(written: &WrittenKey) -> bool {
    let has_lifetime = ![Timestamp(0), Timestamp::NEVER].contains(&written.expires);
    has_lifetime && covers(&written.key)
}

/// Whether a version is that of a single-use key, and has expired before a time.
pub(crate) fn has_expired(written: &WrittenKey, before: Timestamp) -> bool {
    ends(written) && written.expires < before
}

/// Whether a key is that of a future, with or without a lifetime.
pub(crate) fn is_future(key: &Key) -> bool {
    key.is_future() || key.is_expiring_future()
}

/// Whether a key is that of a future with a lifetime, of a stage, or of a note.
pub(crate) fn covers(key: &Key) -> bool {
    key.is_single_use()
}

impl AnnaStore {
    /// Returns the single-use keys of a commit that expired before a time. The caller may delete their versions.
    pub(crate) async fn retire_single_use(
        &self,
        commit: &Commit,
        before: Timestamp,
    ) -> Result<Vec<Key>, StorageError> {
        let expired = commit.keys.iter().filter(|written| has_expired(written, before));
        let keys: Vec<_> = expired.map(|written| written.key.clone()).collect();
        // Afterwards no log tells any node to empty the plain key, and its value would count as that of a lost commit.
        let just_after = Timestamp(commit.version.timestamp.0 + 1);
        let mut writes = Vec::new();
        for key in keys.iter().filter(|key| self.options.publication.covers(key)) {
            writes.push(self.empty_plain(key, just_after));
        }
        together(writes).await?;
        Ok(keys)
    }

    async fn empty_plain(&self, key: &Key, at: Timestamp) -> Result<(), StorageError> {
        unless_unsuitable(key, self.kv.put(key.as_str(), plain::emptied(at)).await)
    }
}
