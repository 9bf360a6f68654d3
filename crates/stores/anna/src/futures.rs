//! Takes expired futures of Cloudburst out of the log, so that a start does not read them.
//!
//! On Anna, the last version of an ordinary key stays after its end, because an older version could return. A key below
//! [`PREFIX`] belongs to one call, and all its versions have the same lifetime. So an older version has expired, too.

use super::kv::KeyValue;
use super::publish::unless_unsuitable;
use super::{AnnaStore, plain, together};
use aft_core::{Commit, Key, Timestamp, WrittenKey};
use aft_storage::StorageError;

/// The beginning of the keys of futures with a lifetime.
const PREFIX: &str = "aft-future-";

/// Whether a version is a future that expires.
pub(super) fn ends(written: &WrittenKey) -> bool {
    let has_lifetime = ![Timestamp(0), Timestamp::NEVER].contains(&written.expires);
    has_lifetime && is_future(&written.key)
}

/// Whether a key is that of a future with a lifetime.
pub(super) fn is_future(key: &Key) -> bool {
    key.as_str().starts_with(PREFIX)
}

impl<K: KeyValue> AnnaStore<K> {
    /// Returns the futures of a commit that expired before a time. The caller may delete their versions.
    pub(super) async fn retire_futures(
        &self,
        commit: &Commit,
        before: Timestamp,
    ) -> Result<Vec<Key>, StorageError> {
        let expired =
            commit.keys.iter().filter(|written| ends(written) && written.expires < before);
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
