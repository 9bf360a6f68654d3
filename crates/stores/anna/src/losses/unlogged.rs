//! Compares a commit that no log scan has brought with the published values, before the node gets that commit.
//!
//! A commit can outlive its log entry: as the latest version of one of its keys, or as the outcome of its id. The node enters
//! it into its index for all its keys, and reads a deletion without a fetch. So if a lost commit has written one of these keys
//! again, the node must first learn to distrust its index. Until then, the request that would bring the commit fails.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::{AnnaStore, garbage::single_use, latest_versions, together};
use aft_core::{Commit, Version};
use aft_storage::StorageError;

/// Most compared commits that are remembered. Each further one may be compared again.
const COMPARED_MAX: usize = 4_096;
/// No latest-version object has the record of a commit with more keys, so such a commit cannot outlive its outcome.
const MENDED_KEYS_MAX: usize = 1_024;

/// What this incarnation knows about commits without a log entry.
#[derive(Default)]
pub(crate) struct Unlogged {
    /// Whether this process follows the logs of others. Otherwise no scan would end its wait.
    pub(crate) is_following: AtomicBool,
    /// The commits that the node may get without a further comparison.
    compared: Mutex<BTreeSet<Version>>,
    /// The commits that were written down at all their keys since the last sign of a loss.
    pub(crate) mended: Mutex<BTreeSet<Version>>,
}

fn remember(versions: &Mutex<BTreeSet<Version>>, commit: &Commit) {
    let versions = &mut *versions.lock();
    if versions.len() >= COMPARED_MAX {
        versions.clear();
    }
    versions.insert(commit.version.clone());
}

impl AnnaStore {
    /// Checks the commits that look-ups of keys have found. Each look-up has checked only its own key.
    ///
    /// # Errors
    /// [`StorageError::Unconfirmed`] while one of the commits would hide a published value.
    pub(crate) async fn admit_looked_up(
        &self,
        commits: Vec<Arc<Commit>>,
    ) -> Result<(), StorageError> {
        for commit in commits {
            if commit.keys.len() > 1 && self.needs_comparison(&commit) {
                let hides_survivor = self.hides_survivor(&commit).await?;
                self.admit(&commit, hides_survivor)?;
            }
        }
        Ok(())
    }

    /// After a loss, writes the latest version of one key down at the other keys of its commit, where newer versions stay.
    ///
    /// These keys may have lost each trace of the commit. A transaction that read one of them first could never read this key.
    pub(crate) async fn mend_latest_versions(
        &self,
        commit: &Arc<Commit>,
    ) -> Result<(), StorageError> {
        if !self.losses.is_suspected() || !(2..=MENDED_KEYS_MAX).contains(&commit.keys.len()) {
            return Ok(());
        }
        // Beside a dead storage node, the look-up must not fail for these writes.
        let may_write = self.duties.is_some() && self.kv.silent_threads() == 0;
        if !may_write || self.unlogged.mended.lock().contains(&commit.version) {
            return Ok(());
        }
        let lasting = commit.keys.iter().filter(|written| !single_use::ends(written));
        let newest: Vec<_> = lasting.map(|written| (written.key.clone(), commit.clone())).collect();
        latest_versions::set(&*self.kv, &newest).await?;
        remember(&self.unlogged.mended, commit);
        Ok(())
    }

    /// Checks the commit in the outcome of an id, before it enters this incarnation's log.
    ///
    /// # Errors
    /// [`StorageError::Unconfirmed`] while the commit would hide a published value.
    pub(crate) async fn admit_decided(&self, commit: &Commit) -> Result<(), StorageError> {
        // The witnesses show the loss of a later commit. So the outcome of a recent commit costs no further trip.
        let is_old = self.is_from_before_start(&commit.version)
            || commit.version.timestamp.0 < self.options.started_ns;
        let is_following = self.unlogged.is_following.load(Ordering::Relaxed);
        if !(is_old && is_following && self.needs_comparison(commit)) {
            return Ok(());
        }
        let hides_survivor = self.hides_survivor(commit).await?;
        if hides_survivor {
            // The other nodes will find the commit in this log, and take it for a new one.
            self.witnesses.lock().report_loss();
        }
        self.admit(commit, hides_survivor)
    }

    fn needs_comparison(&self, commit: &Commit) -> bool {
        let id = commit.version.writer.transaction_id();
        let catalog = &self.proposer.catalog;
        let is_seen = catalog.has_seen(&id, false) || catalog.has_seen(&id, true);
        // The catalog lacks the open buckets of this incarnation's log.
        let is_logged = is_seen || self.log().has(&commit.version.writer);
        self.losses.has_scanned()
            && !is_logged
            && !self.unlogged.compared.lock().contains(&commit.version)
    }

    /// Whether a lost commit has superseded this one at any key, and its published value has survived.
    async fn hides_survivor(&self, commit: &Commit) -> Result<bool, StorageError> {
        let mut checks = Vec::new();
        for written in &commit.keys {
            checks.push(self.stand_in_after(&written.key, &commit.version));
        }
        Ok(together(checks).await?.iter().any(Option::is_some))
    }

    fn admit(&self, commit: &Commit, hides_survivor: bool) -> Result<(), StorageError> {
        // A node that collects nothing looks no keys up, and gets the stand-ins from its next scan.
        self.remember_ending(commit);
        if hides_survivor {
            self.signal.want_scans();
        }
        if hides_survivor && !self.losses.is_index_distrusted() {
            let why = "Anna has lost commits, and the next log scan has to tell the node of that";
            return Err(StorageError::Unconfirmed(why.into()));
        }
        remember(&self.unlogged.compared, commit);
        Ok(())
    }
}
