//! The [horizon](aft_storage::horizon), in an object of its own.
//!
//! The service cannot make a write depend on another object. So the sender refuses a commit that is too old by the service's
//! clock. A request that was sent in time may still land late. Such a commit loses its values of the keys that have left the
//! store meanwhile, before any node learns of it.

use std::sync::Arc;

use bytes::Bytes;

use crate::Engine;
use crate::names;
use aft_core::{Commit, Outcome, Timestamp, TransactionId};
use aft_storage::horizon::Horizon;
use aft_storage::{StorageError, Superseded, late};

impl Engine {
    pub async fn horizon_record(&self) -> Result<Bytes, StorageError> {
        let stored = self.objects.get(names::HORIZON).await?;
        let stored = stored.map(|object| object.bytes).unwrap_or_default();
        *self.horizon.lock() = Horizon::decode(&stored).unwrap_or_default();
        Ok(stored)
    }

    pub async fn replace_horizon(&self, old: &Bytes, new: &Horizon) -> Result<bool, StorageError> {
        let put = match self.objects.get(names::HORIZON).await? {
            Some(stored) if stored.bytes == *old => {
                self.objects.replace(names::HORIZON, new.encode(), stored.tag).await?
            }
            None if old.is_empty() => self.objects.create(names::HORIZON, new.encode()).await?,
            _ => return Ok(false),
        };
        if put.is_done() {
            *self.horizon.lock() = *new;
        }
        Ok(put.is_done())
    }

    /// Whether this process must not send a commit any more.
    pub fn is_late(&self, commit: &Commit) -> bool {
        self.late.is_late(commit) || self.may_be_below_horizon(commit)
    }

    fn may_be_below_horizon(&self, commit: &Commit) -> bool {
        // The estimate of the service's clock lacks a pause that the elapsed time has not shown. The wall clock may show it.
        let service_ns = self.objects.clock().map_or(0, |reading| reading.wall_ns);
        let now_ns = service_ns.max(self.runtime.wall_ns());
        commit.version.timestamp < self.horizon.lock().commits_before_at(now_ns)
    }

    /// Deletes the values that a commit would bring back if it has landed late.
    pub async fn drop_revived_values(&self, commit: &Arc<Commit>) -> Result<(), StorageError> {
        self.drop_revived_values_of(vec![commit.clone()]).await
    }

    /// The same for many commits, whose requests go out together.
    pub async fn drop_revived_values_of(
        &self,
        mut commits: Vec<Arc<Commit>>,
    ) -> Result<(), StorageError> {
        commits.retain(|commit| self.may_be_below_horizon(commit));
        if commits.is_empty() {
            return Ok(());
        }
        let marks = self.deletion_marks(&commits).await?;
        let revived = commits.into_iter().filter_map(|commit| {
            let keys = marks.after(&commit);
            (!keys.is_empty()).then_some(Superseded { commit, keys, deletes_record: false })
        });
        let revived: Vec<_> = revived.collect();
        if revived.is_empty() {
            return Ok(());
        }
        self.collect_all(revived).await.map(drop)
    }

    /// Makes ABORTED the outcome of an id, unless the id has one. Refuses if the id may have had an outcome that is forgotten.
    pub async fn abort_unless_forgotten(
        &self,
        id: &TransactionId,
    ) -> Result<Outcome, StorageError> {
        let Some(made_ns) = id.created_ns() else { return self.settle_aborted(id).await };
        let is_before = |mark: Timestamp| made_ns < mark.0;
        if is_before(self.read_horizon().await?.ids_before) {
            return self.outcome(id).await?.ok_or_else(|| late::too_old(id));
        }
        let outcome = self.settle_aborted(id).await?;
        // This process may have been frozen since its look. A sweep raises the mark before it forgets an outcome.
        if outcome == Outcome::Aborted && is_before(self.read_horizon().await?.outcomes_before) {
            self.objects.delete(&names::outcome(id), None).await?;
            return Err(late::too_old(id));
        }
        Ok(outcome)
    }

    async fn read_horizon(&self) -> Result<Horizon, StorageError> {
        Ok(Horizon::decode(&self.horizon_record().await?).unwrap_or_default())
    }
}
