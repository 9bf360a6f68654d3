//! The record of the [horizon](aft_storage::horizon).
//!
//! A script reaches the keys of one partition only. So each partition has a copy of the record, and the mark for commits in its
//! key `late`. Processes read the record of the first partition, which is written last.

use bytes::Bytes;

use super::latest_versions::Pending;
use super::{Command, Partition, RedisStore, Result, Script, names};
use aft_storage::horizon::Horizon;

impl RedisStore {
    pub(super) async fn read_horizon(&self) -> Result<Bytes> {
        let read = Command::new("HGET").arg(&self.first_partition().horizon).arg("record");
        let stored = self.server.ask::<Option<Bytes>>(read).await?.unwrap_or_default();
        *self.horizon.lock() = Horizon::decode(&stored).unwrap_or_default();
        Ok(stored)
    }

    /// Leaves out the versions whose keys have left a cluster. A node that has missed the deletion knows such a version from a
    /// commit that stays for other keys. As a latest version, it would make each read of the key fail.
    pub(super) async fn without_forgotten(&self, versions: Pending) -> Result<Pending> {
        // After a pause, the marks that this process has read are old.
        let old_before = self.horizon.lock().commits_before_at(self.options.runtime.wall_ns());
        let (old, mut kept): (Pending, Pending) =
            versions.into_iter().partition(|(_, version)| version.timestamp < old_before);
        if self.only_partition().is_some() || old.is_empty() {
            kept.extend(old);
        } else {
            kept.extend(self.split(old).await?.0);
        }
        Ok(kept)
    }

    /// Returns whether the stored record was `old`.
    pub(super) async fn write_horizon(&self, old: &Bytes, new: &Horizon) -> Result<bool> {
        let call = |of: &Partition| {
            let call = self.server.call(Script::Horizon, &[&of.horizon, &of.late]);
            call.arg(new.encode())
                .arg(names::time(new.commits_before))
                .number(new.reopens(old).into())
        };
        let copies: Vec<_> = self.names.partitions().iter().skip(1).map(call).collect();
        self.server.ask_each::<u64>(copies.into_iter()).await?;
        let is_done = self.server.ask::<u64>(call(self.first_partition()).arg(old)).await? > 0;
        if is_done {
            *self.horizon.lock() = *new;
        }
        Ok(is_done)
    }
}
