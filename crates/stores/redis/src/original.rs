//! Reads data that the original AFT stored in Redis. Each item is a string under its own key.

use futures_util::future::try_join_all;

use super::scan::KeyScan;
use super::{Fault, RedisStore, Result};
use aft_core::Key;
use aft_storage::original::{Newest, RECORDS};
use aft_storage::{PlainValue, codec};

/// Number of keys that one `SCAN` looks at.
const COUNT: usize = 500;
/// Prefixes of all keys that this module reads.
pub(super) const PREFIXES: [&str; 2] = [codec::VERSIONS, RECORDS];

impl RedisStore {
    /// The values that the original AFT stored for `keys`, in the same order.
    pub(super) async fn original_values(&self, keys: &[Key]) -> Result<Vec<Option<PlainValue>>> {
        let newest = self.original.get_or_try_init(|| self.read_records()).await?;
        let get = |name| async move {
            Ok::<_, Fault>(self.server.strings(&[name]).await?.pop().flatten())
        };
        try_join_all(keys.iter().map(|key| newest.read(key, get))).await
    }

    /// Finds the latest version of each key in the data of the original AFT.
    async fn read_records(&self) -> Result<Newest> {
        let mut newest = Newest::default();
        let mut scan = KeyScan::start(&self.server).await?;
        while let Some(found) = scan.next(&self.server, &format!("{RECORDS}*"), COUNT).await? {
            let names = found.into_iter().filter_map(|name| String::from_utf8(name.into()).ok());
            let records = self.server.strings(&names.collect::<Vec<_>>()).await?;
            records.iter().flatten().for_each(|stored| newest.note(stored));
        }
        tracing::info!(
            event = "store.original_data_found",
            keys = newest.len(),
            "found data of the original AFT"
        );
        Ok(newest)
    }
}
