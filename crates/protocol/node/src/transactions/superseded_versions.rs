//! Lookups of latest versions for commits: the timestamp of a commit must be greater than those of the versions that it
//! supersedes.

use std::sync::Arc;

use super::Transactions;
use super::commit::Draft;
use super::store_continuation::StoreContinuation;
use crate::event::OpId;
use crate::store_ops::StoreOp;
use crate::{Refusal, StoreRequest, Turn};
use aft_core::{AttemptId, Commit, Key, Timestamp};
use aft_storage::StorageError;

impl Transactions {
    /// Looks up the latest versions of keys that a commit writes and that were evicted here. The commit's timestamp
    /// must be greater than theirs.
    pub(super) fn look_up_latest_versions_of(
        &mut self,
        turn: &mut Turn<'_>,
        attempt: AttemptId,
        draft: Draft,
        keys: Vec<Key>,
    ) {
        self.replication.begin_look_up(&keys);
        let request = self.config.look_up(keys, 0);
        self.store_ops.send(turn, request, StoreContinuation::Draft { attempt, draft }, None);
    }

    /// Handles the latest versions of keys that a commit writes.
    pub(super) fn latest_versions_of_draft(
        &mut self,
        turn: &mut Turn<'_>,
        attempt: &AttemptId,
        mut draft: Draft,
        asked: &[Key],
        latest_versions: &[Option<Arc<Commit>>],
    ) {
        self.replication.latest_versions.end(asked);
        for (key, head) in asked.iter().zip(latest_versions) {
            self.replication.latest_version_found(turn, key, head.as_ref());
        }
        draft.latest_versions =
            latest_versions.iter().flatten().map(|commit| commit.version.timestamp).max();
        draft.latest_versions = draft.latest_versions.or(Some(Timestamp(0)));
        self.send_draft(turn, attempt, Some(draft));
    }

    /// Aborts a commit because the latest versions of its keys are not available. No part of the commit was sent to the
    /// store.
    pub(super) fn latest_versions_unavailable(
        &mut self,
        turn: &mut Turn<'_>,
        id: OpId,
        error: StorageError,
    ) {
        let Some(StoreOp {
            continuation: StoreContinuation::Draft { attempt, .. },
            request: StoreRequest::LatestVersions(keys) | StoreRequest::ReadLatest(keys, _),
            ..
        }) = self.store_ops.close(turn, id)
        else {
            return;
        };
        self.replication.latest_versions.end(&keys);
        self.commit_not_made(turn, &attempt, Refusal::NotStored(error));
    }
}
