//! Confirms the reasons of a failure, before a client acts on it.
//!
//! A commit lets the store judge the reads of its attempt. A function that raises an error commits nothing, and its node may
//! have shown it old values. So the door brings the node up to date, and reads the same keys again.

use crate::attempt::{Attempt, Found};
use crate::failure::refused;
use crate::plan::Once;
use crate::task::Task;
use aft_api::reserved;
use aft_api::v1::Failure;
use aft_core::{Key, KeyRange};
use aft_node::{Isolation, ReadsToCheck, Refusal, SeenValue};

/// The keys of one read. The node answers other requests between two reads.
pub(crate) const KEYS_AT_ONCE: usize = 1_000;

impl Task {
    /// Fails with a conflict if a read of the attempt is outdated.
    pub(crate) async fn confirm_reads(
        &self,
        attempt: &Attempt,
        level: Isolation,
    ) -> Result<(), Failure> {
        let reads = self.reads_to_check(attempt).await?;
        let is_default = level == Isolation::SerializableIfWriting;
        self.confirm_all(&if is_default { reads.by_default() } else { reads }).await
    }

    /// Fails with a conflict if the attempt's read of this key is outdated.
    pub(crate) async fn confirm_read(&self, attempt: &Attempt, only: &Key) -> Result<(), Failure> {
        let mut reads = self.reads_to_check(attempt).await?;
        reads.keys.retain(|(key, _)| key == only);
        reads.ranges.clear();
        self.confirm_all(&reads).await
    }

    async fn reads_to_check(&self, attempt: &Attempt) -> Result<ReadsToCheck, Failure> {
        let txn = attempt.stored.clone();
        match self.consult(move |_, node| node.reads_to_check(&txn)).await {
            Some(reads) => Ok(reads),
            // The refusal of a read tells why the attempt has ended.
            None => self.get(Some(&attempt.stored), Vec::new()).await.map(|_| Default::default()),
        }
    }

    /// Fails with a conflict if one of these reads is outdated.
    pub(crate) async fn confirm_all(&self, reads: &ReadsToCheck) -> Result<(), Failure> {
        if reads.keys.is_empty() && reads.ranges.is_empty() {
            return Ok(());
        }
        self.refresh().await?;
        for part in reads.keys.chunks(KEYS_AT_ONCE) {
            self.confirm_keys(part, reads).await?;
        }
        for range in &reads.ranges {
            self.confirm_range(range.clone(), reads).await?;
        }
        Ok(())
    }

    async fn confirm_keys(
        &self,
        seen: &[(Key, SeenValue)],
        reads: &ReadsToCheck,
    ) -> Result<(), Failure> {
        let latest = self.get(None, seen.iter().map(|(key, _)| key.clone()).collect()).await?;
        let mut outdated =
            seen.iter().zip(&latest).filter(|((_, seen), now)| !seen.still_holds(now));
        match outdated.find(|((key, _), _)| !is_hidden(key, &reads.ranges)) {
            Some(((key, _), _)) => Err(conflict(key)),
            None => Ok(()),
        }
    }

    /// Fails if the range has a key that the attempt's listing did not show.
    async fn confirm_range(&self, range: KeyRange, reads: &ReadsToCheck) -> Result<(), Failure> {
        let is_known = |key: &Key| {
            reads.keys.binary_search_by(|(other, _)| other.cmp(key)).is_ok()
                || reads.written.binary_search(key).is_ok()
                || is_hidden(key, &reads.ranges)
        };
        let listed = self.keys_in(range).await?;
        listed.iter().find(|key| !is_known(key)).map_or(Ok(()), |key| Err(conflict(key)))
    }

    /// The keys that have a value now in a range that an attempt has listed.
    pub(crate) async fn keys_in(&self, mut range: KeyRange) -> Result<Vec<Key>, Failure> {
        let mut listed = Vec::new();
        loop {
            let (keys, next) = self.scan(None, range.clone(), KEYS_AT_ONCE, false).await?;
            listed.extend(keys.into_iter().map(|(key, _)| key));
            // The last page of the attempt may have ended at this very key.
            if next.is_none() || range.up_to.is_some() && next >= range.up_to {
                return Ok(listed);
            }
            range.after = next;
        }
    }

    /// Looks whether the work of an attempt has taken effect in the meantime. The text is the id in use, if `once` has it.
    pub(crate) async fn outcome_beside(
        &self,
        attempt: &Attempt,
        once: &Once,
    ) -> Result<(Option<String>, Found), Failure> {
        let found = match once.chosen_id() {
            Some(id) => self.outcome(id, true).await.map(|(id, found)| (Some(id), found)),
            // No duplicate knows an id that was made for this attempt.
            None if attempt.stored.is_first() => Ok((None, Found::Open)),
            None => self.outcome_of(&attempt.name, true).await.map(|found| (None, found)),
        };
        match found {
            // The store has no outcome, and an attempt of the id runs. That is usually the one that asks.
            Err(failure) if failure.reason == Refusal::Superseded.label() => {
                Ok((None, Found::Open))
            }
            found => found,
        }
    }
}

/// Whether a key is one of the sidecar's own that only a listing of users' keys has passed. The client has not seen it.
fn is_hidden(key: &Key, listed: &[KeyRange]) -> bool {
    let is_of_users = |range: &&KeyRange| reserved::prefix_of(&range.prefix).is_none();
    reserved::prefix_of(key.as_str()).is_some()
        && listed.iter().filter(is_of_users).any(|range| range.contains(key))
}

fn conflict(key: &Key) -> Failure {
    refused(&Refusal::Conflict(key.clone()))
}
