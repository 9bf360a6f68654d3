//! What stays of a key after a sweep has deleted it: its latest version in the memory of other processes, and the stored latest
//! version if a node had evicted the key. Both name a version without a value, which a look-up ignores. So both may go.
//!
//! The next sweep may be a day away. If too many keys end until then, the oldest ones are stored as latest versions, as if the
//! node had evicted them. Memory cannot just drop them: a look-up would find an older value.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::Engine;
use crate::client::together;
use crate::latest_versions::Ending;
use crate::names::{self, KeyHash};
use crate::outcomes::OUTCOMES_AT_ONCE;
use crate::service::{LogListing, Tag};
use aft_core::Timestamp;
use aft_storage::{StorageError, Sweep, codec};

/// Pause after a look at an ended key that the store still had.
const PAUSE: Duration = Duration::from_secs(3);
/// Most ended keys that one round of maintenance examines.
const KEYS_AT_ONCE: usize = 10_000;
/// Most ended keys that stay in memory. A key of any length takes about 250 bytes, so these take about 60 MiB.
pub(crate) const ENDED_KEYS_MAX: usize = 250_000;
/// Time after which a round of maintenance stores no further ended keys.
const STORING_TIME: Duration = Duration::from_secs(1);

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
        let ended = self.latest_versions.next_ended(now, count);
        let examined = ended.len();
        Ok(self.drop_collected(ended).await?.len() < examined)
    }

    /// Moves the keys that have ended first from memory to the store, until only `kept` ended keys are left.
    pub async fn store_ended_beyond(&self, kept: usize) -> Result<(), StorageError> {
        let until = self.runtime.since_boot() + STORING_TIME;
        while self.runtime.since_boot() < until {
            let now = Timestamp(self.runtime.wall_ns());
            let excess = self.latest_versions.ended_beyond(kept, now, OUTCOMES_AT_ONCE);
            if excess.is_empty() {
                break;
            }
            let unswept = self.drop_collected(excess).await?;
            let stored =
                unswept.iter().map(|(hash, ending)| self.store_ending(hash, &ending.version));
            together(stored.collect::<Vec<_>>()).await?;
        }
        Ok(())
    }

    /// Drops those of these keys from memory whose value was collected. Returns the others.
    async fn drop_collected(
        &self,
        ended: Vec<(KeyHash, Ending)>,
    ) -> Result<Vec<(KeyHash, Ending)>, StorageError> {
        if ended.is_empty() {
            return Ok(ended);
        }
        let ids: BTreeSet<_> =
            ended.iter().map(|(_, ending)| ending.version.writer.transaction_id()).collect();
        let outcomes = self.find_outcomes(ids.into_iter().collect()).await?;
        let mut others = Vec::new();
        for (hash, ending) in ended {
            let is_collected = match outcomes.get(&ending.version.writer.transaction_id()) {
                Some(Ok((found, _))) => {
                    !found.commits(&ending.version)
                        || found.positions().all(|at| at != ending.position)
                }
                // A damaged outcome proves nothing, and a missing one may be lost.
                Some(Err(_)) | None => false,
            };
            if is_collected {
                self.latest_versions.forget_ending(&hash, &ending.version);
            } else {
                others.push((hash, ending));
            }
        }
        Ok(others)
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
