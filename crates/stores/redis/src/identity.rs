//! The store's [identity](StoreIdentity): a field of the hash that has the number of the format.

use bytes::Bytes;

use super::{Command, Names, RedisStore, Result};
use aft_storage::StoreIdentity;

const FIELD: &str = "identity";

impl RedisStore {
    pub(super) async fn read_identity(&self) -> Result<Option<StoreIdentity>> {
        let read = Command::new("HGET").arg(Names::format(&self.options.prefix)).arg(FIELD);
        let stored = self.server.ask::<Option<Bytes>>(read).await?;
        Ok(stored.and_then(|stored| StoreIdentity::decode(&stored)))
    }

    /// Waits for no replica, because sidecars cope with an identity that a failover has lost.
    pub(super) async fn write_identity(&self, new: StoreIdentity) -> Result<()> {
        let write = Command::new("HSET").arg(Names::format(&self.options.prefix)).arg(FIELD);
        self.server.ask::<u64>(write.arg(new.encode())).await.map(drop)
    }
}
