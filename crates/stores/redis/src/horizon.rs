//! The record of the [horizon](aft_storage::horizon).
//!
//! A script reaches the keys of one partition only. So each partition has a copy of the record, and the mark for commits in its
//! key `late`. Processes read the record of the first partition, which is written last.

use bytes::Bytes;

use super::{Command, Partition, RedisStore, Result, Script, names};
use aft_storage::horizon::Horizon;

impl RedisStore {
    pub(super) async fn read_horizon(&self) -> Result<Bytes> {
        let read = Command::new("HGET").arg(&self.first_partition().horizon).arg("record");
        let stored = self.server.ask::<Option<Bytes>>(read).await?.unwrap_or_default();
        *self.horizon.lock() = Horizon::decode(&stored).unwrap_or_default();
        Ok(stored)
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
