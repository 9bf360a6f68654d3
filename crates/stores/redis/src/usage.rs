//! Counts the stored data by reading all of it.

use bytes::Bytes;

use super::scan::{KeyScan, scan_hash};
use super::{Command, Partition, RedisStore, Result, sweep};
use aft_storage::{Usage, remains};

/// Number of entries that one request looks at.
const COUNT: usize = 1000;

impl RedisStore {
    /// Counts the data of the whole store.
    pub(super) async fn count(&self) -> Result<Usage> {
        let mut usage = Usage::default();
        for partition in self.names.partitions() {
            self.count_partition(partition, &mut usage).await?;
        }
        let mut scan = KeyScan::start(&self.server).await?;
        while let Some(names) = scan.next(&self.server, &self.names.all_versions(), COUNT).await? {
            self.count_versions(&names, &mut usage).await?;
        }
        Ok(usage)
    }

    async fn count_partition(&self, partition: &Partition, usage: &mut Usage) -> Result<()> {
        let count =
            async |command, name| self.server.ask::<u64>(Command::new(command).arg(name)).await;
        usage.keys += count("HLEN", &partition.latest_versions).await?;
        usage.log_entries += count("ZCARD", &partition.log).await?;
        let mut cursor = 0;
        loop {
            let found;
            (cursor, found) = scan_hash(&self.server, &partition.outcomes, cursor, COUNT).await?;
            for (id, stored) in found {
                usage.outcomes += 1;
                usage.bytes += (id.len() + stored.len()) as u64;
                let read = self.readable(sweep::read_outcome(&id, &stored));
                usage.remains +=
                    u64::from(read.is_some_and(|(_, found, _)| remains::is_only(&found)));
            }
            if cursor == 0 {
                return Ok(());
            }
        }
    }

    async fn count_versions(&self, names: &[Bytes], usage: &mut Usage) -> Result<()> {
        let sizes = names.iter().map(|name| Command::new("STRLEN").arg(name));
        usage.bytes += self.server.ask_each::<u64>(sizes).await?.iter().sum::<u64>();
        usage.bytes += names.iter().map(|name| name.len() as u64).sum::<u64>();
        let versions: Vec<_> = names.iter().filter_map(|n| self.names.parse_version(n)).collect();
        let keys: Vec<_> = versions.iter().map(|(key, _)| key.clone()).collect();
        let latest = self.stored_latest_versions(&keys).await?;
        let outcomes = self.outcomes(versions.iter().map(|(_, version)| version)).await?;
        for ((key, version), latest) in versions.iter().zip(latest) {
            usage.versions += 1;
            if self.readable(outcomes.writer(key, version)).flatten().is_none() {
                usage.uncommitted += 1;
            } else if self.readable(latest).flatten().as_ref() > Some(version) {
                usage.superseded += 1;
            }
        }
        Ok(())
    }
}
