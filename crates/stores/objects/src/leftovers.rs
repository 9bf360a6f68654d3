//! What stays of a key after a sweep has deleted it: its latest version in the memory of other processes, and the stored latest
//! version if a node had evicted the key. Both name a version without a value, which a look-up ignores. So both may go.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::Engine;
use crate::client::together;
use crate::names;
use crate::outcomes::OUTCOMES_AT_ONCE;
use crate::service::{LogListing, Tag};
use aft_core::{Commit, Timestamp};
use aft_storage::{StorageError, Sweep, codec};

/// Pause after a look at an ended key that the store still had.
const PAUSE: Duration = Duration::from_secs(3);
/// Most ended keys that one round of maintenance examines.
const KEYS_AT_ONCE: usize = 10_000;

/// The state of the search for leftovers.
#[derive(Debug, Default)]
pub(crate) struct Leftovers {
    /// The time since boot, in seconds, before which no key in memory is examined.
    paused_until_s: AtomicU64,
    /// Whether the service can delete an object only if it is unchanged. Set when a sweep first needs to know.
    deletes_conditionally: OnceLock<bool>,
}

impl Engine {
    /// Drops keys from memory that the sweep of another process has deleted.
    ///
    /// A sweep deletes all keys that have ended long enough ago. So one key shows whether it is worth to examine more.
    pub async fn drop_swept_keys(&self) -> Result<(), StorageError> {
        let now = self.runtime.since_boot();
        if now.as_secs() < self.leftovers.paused_until_s.load(Ordering::Relaxed) {
            return Ok(());
        }
        let (mut count, mut examined) = (1, 0);
        while examined < KEYS_AT_ONCE {
            if !self.drop_next_swept(count).await? {
                self.leftovers.paused_until_s.store((now + PAUSE).as_secs(), Ordering::Relaxed);
                break;
            }
            examined += count;
            count = OUTCOMES_AT_ONCE;
        }
        Ok(())
    }

    /// Examines the next ended keys in memory. Returns whether any was dropped.
    async fn drop_next_swept(&self, count: usize) -> Result<bool, StorageError> {
        let now = Timestamp(self.runtime.wall_ns());
        let mut ended = self.latest_versions.next_ended(now, count);
        let id = |commit: &Commit| commit.version.writer.transaction_id();
        let ids: BTreeSet<_> = ended.iter().map(|(_, commit)| id(commit)).collect();
        if ids.is_empty() {
            return Ok(false);
        }
        let outcomes = self.find_outcomes(ids.into_iter().collect()).await?;
        ended.retain(|(key, commit)| {
            self.is_collected(key, &commit.version, outcomes.get(&id(commit)))
        });
        ended.iter().for_each(|(key, commit)| self.latest_versions.forget(key, commit));
        Ok(!ended.is_empty())
    }

    /// Deletes those of these stored latest versions whose value is gone.
    pub async fn sweep_latest_versions(
        &self,
        sweep: &Sweep,
        names: Vec<String>,
    ) -> Result<(), StorageError> {
        // A node may store a newer version at any time, and then relies on the object.
        if names.is_empty() || !self.deletes_conditionally().await? {
            return Ok(());
        }
        let swept = names.iter().map(async |name| {
            let swept = self.sweep_latest_version(sweep, name).await;
            self.objects.skip_damaged(swept)
        });
        together(swept).await.map(drop)
    }

    async fn sweep_latest_version(&self, sweep: &Sweep, name: &str) -> Result<(), StorageError> {
        let stored = self.objects.read(name, codec::decode_commit).await?;
        let stored = stored.filter(|(commit, _)| commit.version.timestamp < sweep.ended_before);
        let Some((commit, tag)) = stored else { return Ok(()) };
        let outcome = self.find_outcome(&commit.version.writer.transaction_id()).await?;
        let has_value = outcome.is_some_and(|(found, _)| {
            let keys = found.commit().into_iter().flat_map(|whole| &whole.keys);
            let mut named = keys.filter(|written| names::latest_version(&written.key) == name);
            named.any(|written| found.has_value(&written.key, &commit.version))
        });
        if has_value { Ok(()) } else { self.objects.delete(name, Some(tag)).await }
    }

    /// Whether the service deletes an object only in a given state. Some servers for S3 ignore the condition, or refuse it.
    async fn deletes_conditionally(&self) -> Result<bool, StorageError> {
        if self.objects.profile().log_listing == LogListing::Each {
            return Ok(true);
        }
        if let Some(known) = self.leftovers.deletes_conditionally.get() {
            return Ok(*known);
        }
        let name = names::probe_of_deletions(&self.log.name);
        self.objects.write(&name, "stays".into()).await?;
        let other_state = Tag(format!("\"{:032x}\"", 0));
        let is_honoured = match self.objects.delete(&name, Some(other_state)).await {
            Ok(()) => self.objects.get(&name).await?.is_some(),
            Err(error) if error.is_refusal() => false,
            Err(error) => return Err(error),
        };
        self.objects.delete(&name, None).await?;
        Ok(*self.leftovers.deletes_conditionally.get_or_init(|| is_honoured))
    }
}
