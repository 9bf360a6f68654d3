//! The outcomes with many keys that reads have fetched last.
//!
//! Anna sends an outcome only as a whole. Without these copies, a loop over the keys of one commit would fetch and decode all
//! keys for each of them. A copy may still have a value that was collected meanwhile, as the node's value cache may.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::outcomes::pack::DecodedOutcome;
use aft_core::Version;

/// Most memory of the copies. The last one stays even if it is larger, because its keys are the most expensive to read.
const BYTES_MAX: usize = 16 << 20;
/// An outcome with fewer keys is fetched so few times that its copy would cost more.
const KEYS_MIN: usize = 8;
/// A copy goes when no read has used it for this many maintenance runs.
const UNUSED_RUNS_MAX: u64 = 30;

struct Kept {
    outcome: Arc<DecodedOutcome>,
    bytes: usize,
    /// The number of its last use.
    used: u64,
    used_in_run: u64,
}

/// Copies of decided outcomes, bounded in bytes.
#[derive(Default)]
pub(crate) struct RecentOutcomes {
    kept: BTreeMap<Version, Kept>,
    by_use: BTreeMap<u64, Version>,
    bytes: usize,
    uses: u64,
    runs: u64,
}

/// Whether the copy of an outcome saves more than it costs.
pub(crate) fn is_worth_keeping(outcome: &DecodedOutcome) -> bool {
    outcome.commit().is_some_and(|commit| commit.keys.len() >= KEYS_MIN)
}

impl RecentOutcomes {
    pub(crate) fn get(&mut self, version: &Version) -> Option<Arc<DecodedOutcome>> {
        let kept = self.kept.get_mut(version)?;
        self.uses += 1;
        self.by_use.remove(&kept.used);
        self.by_use.insert(self.uses, version.clone());
        kept.used = self.uses;
        kept.used_in_run = self.runs;
        Some(kept.outcome.clone())
    }

    /// Keeps a copy of the outcome that has written `version`. The copies that were unused for longest make room.
    pub(crate) fn keep(&mut self, version: &Version, outcome: &DecodedOutcome) {
        self.forget(version);
        if !outcome.is_of(version) || !is_worth_keeping(outcome) {
            return;
        }
        let bytes = outcome.memory_bytes();
        while self.bytes + bytes > BYTES_MAX
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.forget(&oldest);
        }
        self.uses += 1;
        self.bytes += bytes;
        self.by_use.insert(self.uses, version.clone());
        let outcome = Arc::new(outcome.detached());
        let kept = Kept { outcome, bytes, used: self.uses, used_in_run: self.runs };
        self.kept.insert(version.clone(), kept);
    }

    pub(crate) fn forget(&mut self, version: &Version) {
        if let Some(kept) = self.kept.remove(version) {
            self.by_use.remove(&kept.used);
            self.bytes -= kept.bytes;
        }
    }

    /// Counts a maintenance run, and drops the copies that reads no longer use.
    pub(crate) fn age(&mut self) {
        self.runs += 1;
        while let Some(oldest) = self.oldest_if_unused() {
            self.forget(&oldest);
        }
    }

    fn oldest_if_unused(&self) -> Option<Version> {
        let (_, oldest) = self.by_use.first_key_value()?;
        let unused_runs = self.runs - self.kept.get(oldest)?.used_in_run;
        (unused_runs > UNUSED_RUNS_MAX).then(|| oldest.clone())
    }
}
