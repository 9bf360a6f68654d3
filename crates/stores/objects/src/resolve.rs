//! Completes what is half done: commits whose outcome exists but whose log entry may be missing, and log entries whose
//! outcome is unknown.

use std::sync::Arc;
use std::time::Duration;

use crate::Engine;
use crate::client::Put;
use crate::log::segment;
use crate::names;
use crate::outcome_record::OutcomeRecord;
use crate::service::Tag;
use aft_core::{Outcome, TransactionId};
use aft_storage::StorageError;

/// A commit without a response is settled after this time, even if its client might still retry it.
const IN_DOUBT_MAX: Duration = Duration::from_secs(300);
/// How often an outcome is read again because others change it at the same time.
const TRIES: u32 = 8;
/// Pauses while the store waits for a log entry that another process has sent together with the outcome.
const ENTRY_PAUSES: [Duration; 3] =
    [Duration::from_millis(30), Duration::from_millis(100), Duration::from_millis(300)];

impl Engine {
    pub async fn outcome(&self, id: &TransactionId) -> Result<Option<Outcome>, StorageError> {
        match self.find_outcome(id).await? {
            Some((found, tag)) => self.resolve_outcome(id, found, tag).await.map(Some),
            None => Ok(None),
        }
    }

    /// Returns an outcome that was found. Before a client learns of a commit, the commit must be in a log for good.
    /// If the writer died before its entry landed, the commit is appended to this process's log.
    pub async fn resolve_outcome(
        &self,
        id: &TransactionId,
        mut found: OutcomeRecord,
        mut tag: Tag,
    ) -> Result<Outcome, StorageError> {
        for _ in 0..TRIES {
            if found.is_only_remains() || self.is_in_log(&found).await? {
                return Ok(found.outcome);
            }
            if self.append_unlogged(&found, tag).await? {
                return Ok(found.outcome);
            }
            let again = self.find_outcome(id).await?;
            (found, tag) = again.ok_or_else(|| vanished(id))?;
        }
        Err(StorageError::Unconfirmed(format!("other processes keep changing the outcome of {id}")))
    }

    async fn is_in_log(&self, found: &OutcomeRecord) -> Result<bool, StorageError> {
        let Some(place) = found.entry_ref() else { return Ok(false) };
        if place.log == self.log.name {
            self.complete_log(place.number).await?;
            if let Some(commit) = found.commit() {
                self.drop_revived_values(commit).await?;
                self.latest_versions.note_commit(commit);
                self.log.settle(&commit.version.writer);
            }
            return Ok(true);
        }
        for pause in ENTRY_PAUSES {
            if segment::exists(&self.objects, &place).await? {
                self.registry.touch(&self.objects, &place.log).await?;
                return Ok(true);
            }
            self.runtime.sleep(pause).await;
        }
        Ok(false)
    }

    /// Appends a commit to this process's log, and names the new entry in the outcome. Returns whether the outcome
    /// now names that entry.
    pub async fn append_again(
        &self,
        found: &OutcomeRecord,
        tag: Tag,
    ) -> Result<bool, StorageError> {
        let Some(commit) = found.commit() else { return Ok(true) };
        let (id, writer) = (commit.version.writer.transaction_id(), &commit.version.writer);
        tracing::info!(
            event = "log.commit_appended",
            "the commit {writer} is in no log; this process appends it to its own log"
        );
        let in_doubt = |_: &StorageError| self.log.mark_in_doubt(writer);
        let number = self.log.append(commit);
        self.complete_log(number).await.inspect_err(in_doubt)?;
        let place = self.log.entry_ref(number);
        let moved = self.objects.replace(&names::outcome(&id), found.moved_to(&place), tag).await;
        let is_ours = match moved.inspect_err(in_doubt)? {
            Put::Done => true,
            // An earlier try of this request may have changed the outcome, so the outcome is read.
            Put::ConditionFailed(_) => {
                let now = self.find_outcome(&id).await.inspect_err(in_doubt)?;
                now.is_some_and(|(now, _)| now.is_that(commit, &place))
            }
        };
        if is_ours {
            self.latest_versions.note_commit(commit);
            self.log.settle(writer);
            self.appended_again.lock().push(commit.clone());
        } else {
            self.log.lose(writer);
            self.drop_lost().await;
        }
        Ok(is_ours)
    }

    /// Finds out what became of commits that got no response. The node asks for these commits again, but only as long
    /// as it needs to know their outcomes.
    pub async fn resolve_in_doubt(&self) -> Result<(), StorageError> {
        for (writer, number, since) in self.log.in_doubt_entries() {
            let Some((found, _)) = self.find_outcome(&writer.transaction_id()).await? else {
                if self.runtime.since_boot().saturating_sub(since) > IN_DOUBT_MAX {
                    // It may be that no client retries this commit, so its id is settled as aborted. The next call
                    // finds that outcome.
                    self.settle_aborted(&writer.transaction_id()).await?;
                }
                continue;
            };
            let is_its = found.commit().is_some_and(|commit| commit.version.writer == writer);
            if !is_its {
                self.log.lose(&writer);
            } else if found.entry_ref() == Some(self.log.entry_ref(number)) {
                // The node must be told of the commit as if a client had asked for it. If the commit was recovered
                // for another node, this node does not know of it.
                self.is_in_log(&found).await?;
                self.appended_again.lock().extend(found.commit().cloned());
            } else {
                // The outcome names another log entry for this commit. The commit may still move to this entry,
                // because another process may be appending it again.
                self.log.settle(&writer);
            }
        }
        Ok(())
    }

    /// Removes entries that do not count from the log. If this fails, housekeeping tries again.
    pub async fn drop_lost(&self) {
        if let Err(error) = self.log.drop_lost(&self.objects).await {
            tracing::debug!(
                "a log entry of a lost commit could not be removed; housekeeping tries again: {error}"
            );
        }
    }

    /// Deletes objects in the background. If this fails, a sweep deletes them.
    pub fn delete_later(self: &Arc<Self>, names: Vec<String>) {
        if names.is_empty() {
            return;
        }
        let engine = self.clone();
        self.runtime.spawn(Box::pin(async move {
            if let Err(error) = engine.objects.delete_all(&names).await {
                tracing::debug!(
                    "values of a lost commit could not be deleted; a sweep deletes them: {error}"
                );
            }
        }));
    }
}

pub(crate) fn vanished(id: &TransactionId) -> StorageError {
    StorageError::Unconfirmed(format!("the outcome of {id} was deleted while it was read"))
}
