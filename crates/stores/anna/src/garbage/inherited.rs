//! The tombstones that earlier incarnations of this node have left.
//!
//! They stay where they are until they are old enough to be forgotten. A copy would cost new names at each start, as many as
//! the commits of two retry windows need. `NodeLogs` names these lists, so that searches still read them.

use std::collections::BTreeMap;

use crate::garbage::sweep::pass_over_damage;
use crate::log::buckets::Chain;
use crate::names::LogName;
use crate::objects::{delete, read_max, write_max};
use crate::{AnnaStore, garbage::tombstones, log::read};
use aft_core::Timestamp;
use aft_storage::StorageError;

/// Most buckets with young tombstones that one sweep copies from a list, to reach old ones behind them.
const COPIED_MAX: usize = 8;

/// For each list, the lowest and the greatest timestamp in each of its buckets. So a sweep reads only the buckets that are due.
pub(crate) type Inherited = BTreeMap<LogName, BTreeMap<u64, (i64, i64)>>;

impl AnnaStore {
    /// Forgets the old outcomes in the lists of earlier incarnations. Returns their number.
    pub(crate) async fn forget_inherited(&self, before: Timestamp) -> Result<u64, StorageError> {
        let own = self.log().name.clone();
        let (_, about) = read::node_logs(&*self.kv, &own.node).await?;
        let lists = read::lists_without_logs(&own.node, &about);
        self.inherited.lock().retain(|log, _| lists.contains(log));
        let mut count = 0;
        for log in lists.iter().filter(|_| !about.gone.contains(&own.incarnation)) {
            let forgotten = self.forget_in_list(log, before).await;
            pass_over_damage(forgotten.map(|more| count += more))?;
        }
        Ok(count)
    }

    /// Removes the buckets up to the last one that is due. Their young tombstones move into this incarnation's list.
    async fn forget_in_list(&self, log: &LogName, before: Timestamp) -> Result<u64, StorageError> {
        let kv = &*self.kv;
        let mut first = read_max(kv, &log.first_tombstones()).await?;
        let chain = Chain::load(kv, log.tombstones()).await?;
        let due_until = self.due_until(&chain, first, before).await?;
        let mut count = 0;
        while let Some(bucket) = tombstones::bucket(kv, &chain, first).await? {
            if first >= due_until {
                return Ok(count);
            }
            let (forgotten, young) = self.forget_graves(bucket.graves, before).await?;
            count += forgotten;
            if !young.is_empty() {
                self.copy_tombstones(young).await?;
            }
            first += 1;
            write_max(kv, &log.first_tombstones(), first).await?;
            chain.delete(kv, [first - 1]).await?;
        }
        // A silent replica may have the bucket that looked like the end, or another process may have deleted it.
        let all = &self.all_replicas();
        let chain = Chain::load(all, log.tombstones()).await?;
        let is_end = tombstones::bucket(all, &chain, first).await?.is_none();
        if is_end && read_max(all, &log.first_tombstones()).await? == first {
            self.give_up_list(&chain, first).await?;
        }
        Ok(count)
    }

    /// The number behind the last bucket with a tombstone from before the time `before`, unless many young ones precede it.
    async fn due_until(
        &self,
        chain: &Chain,
        first: u64,
        before: Timestamp,
    ) -> Result<u64, StorageError> {
        let log = &chain.name.log;
        let mut spans = self.inherited.lock().remove(log).unwrap_or_default().split_off(&first);
        let mut next = spans.keys().last().map_or(first, |last| last + 1);
        while let Some(bucket) = tombstones::bucket(&*self.kv, chain, next).await? {
            let times = bucket.graves.iter().map(|grave| grave.timestamp);
            let span = times.clone().min().zip(times.max());
            spans.insert(next, span.unwrap_or((i64::MIN, i64::MIN)));
            next += 1;
        }
        let before = before.0.cast_signed();
        let mut young = spans.iter().filter(|(_, (_, newest))| *newest >= before);
        let reach = young.nth(COPIED_MAX).map_or(next, |(number, _)| *number);
        let due = spans.range(..reach).rfind(|(_, (oldest, _))| *oldest < before);
        let until = due.map_or(first, |(number, _)| number + 1);
        self.inherited.lock().insert(log.clone(), spans);
        Ok(until)
    }

    async fn give_up_list(&self, chain: &Chain, end: u64) -> Result<(), StorageError> {
        let log = &chain.name.log;
        // The process that has moved the start may have died before this deletion.
        chain.delete(&*self.kv, end.checked_sub(1)).await?;
        self.update_node_logs(|logs| logs.with_tombstones.retain(|one| *one != log.incarnation))
            .await?;
        // The start stays: a search that has begun earlier must find it changed.
        delete(&*self.kv, [log.tombstones().rings()]).await
    }
}
