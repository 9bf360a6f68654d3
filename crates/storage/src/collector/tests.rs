//! The collector under a steady load of values that expire, on a model of a store's log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::FutureExt;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use super::state::SECOND_NS;
use super::{Collectable, Collector};
use crate::{LogPage, LogPosition, Share, StorageError, Sweep, Swept, position};
use aft_core::{AttemptId, Commit, Key, Timestamp, TransactionId, Version, WrittenKey};

const PAGE_COMMITS: usize = 1024;
/// All transactions are younger than this.
const TRANSACTION_S: u64 = 20;

/// Each key is written once. A commit leaves the log with its last value.
#[derive(Default)]
struct Store {
    state: Mutex<Bytes>,
    log: Mutex<BTreeMap<u64, Arc<Commit>>>,
    /// The entry and the end of each stored value.
    values: Mutex<BTreeMap<Key, (u64, Timestamp)>>,
}

impl Store {
    fn commit(&self, entry: u64, at: u64, lifetimes_s: &[u64]) {
        let keys = lifetimes_s.iter().map(|lifetime| {
            let key = Key::parse(&format!("{entry}/{lifetime}")).unwrap();
            let expires = Timestamp(at + lifetime * SECOND_NS);
            self.values.lock().insert(key.clone(), (entry, expires));
            WrittenKey { expires, ..WrittenKey::new(key, false) }
        });
        let id = TransactionId::of(&entry.to_string()).unwrap();
        let version = Version { timestamp: Timestamp(at), writer: AttemptId::first(&id) };
        self.log.lock().insert(entry, Commit::new(version, keys.collect(), "".into()).into());
    }
}

#[async_trait]
impl Collectable for Store {
    async fn state(&self) -> Result<Bytes, StorageError> {
        Ok(self.state.lock().clone())
    }

    async fn replace_state(&self, _old: &Bytes, new: &Bytes) -> Result<bool, StorageError> {
        *self.state.lock() = new.clone();
        Ok(true)
    }

    async fn log_page(&self, position: &LogPosition) -> Result<LogPage, StorageError> {
        let from = position::decode(position)?;
        let log = self.log.lock();
        let page: Vec<_> = log.range(from..).take(PAGE_COMMITS).collect();
        let next = page.last().map_or(from, |(entry, _)| **entry + 1);
        let commits = page.iter().map(|(_, commit)| Arc::clone(commit)).collect();
        let end = log.range(next..).next().is_none();
        Ok(LogPage { commits, next: position::encode(next), end, damaged: 0 })
    }

    async fn delete_superseded(&self, _: &[Key], _: &Sweep) -> Result<Swept, StorageError> {
        Ok(Swept { end: true, ..Swept::default() })
    }

    async fn delete_ended(
        &self,
        commits: &[Arc<Commit>],
        sweep: &Sweep,
    ) -> Result<Swept, StorageError> {
        let mut values = self.values.lock();
        for commit in commits {
            let ended = commit.keys.iter().filter(|written| written.expires < sweep.ended_before);
            let entries: BTreeSet<_> =
                ended.filter_map(|written| Some(values.remove(&written.key)?.0)).collect();
            if !commit.keys.iter().any(|written| values.contains_key(&written.key)) {
                entries.iter().for_each(|entry| drop(self.log.lock().remove(entry)));
            }
        }
        Ok(Swept::default())
    }

    async fn forget_outcomes(&self, _: &Bytes, _: &Sweep) -> Result<(Swept, Bytes), StorageError> {
        Ok(Default::default())
    }
}

/// Runs the collector until it has nothing to do.
fn collect(store: &Store, now: u64) {
    let before = Timestamp(now - TRANSACTION_S * SECOND_NS);
    let sweep = Sweep {
        superseded_before: before,
        ended_before: before,
        outcomes_before: Timestamp(0),
        late_before: Timestamp(0),
        orphans_before: Timestamp(0),
        share: Share::ALL,
        entries_max: 2000,
    };
    let collector = Collector::default();
    let step = || collector.step(store, &sweep, Timestamp(now)).now_or_never().unwrap().unwrap();
    while !step().end {}
}

/// Commits take turns with these lifetimes of their values. Returns the most seconds for which a value was overdue.
fn longest_stay_s(rate: u64, collect_each_s: u64, kinds: &[&[u64]]) -> u64 {
    let store = Store::default();
    let mut longest = 0;
    for second in TRANSACTION_S..900 {
        for (entry, kind) in (second * rate..(second + 1) * rate).zip(kinds.iter().cycle()) {
            // The log is only roughly in the order of the timestamps.
            let delay = xxh3_64(&entry.to_be_bytes()) % (SECOND_NS / 10);
            store.commit(entry, entry * SECOND_NS / rate - delay, kind);
        }
        if second.is_multiple_of(collect_each_s) {
            let now = (second + 1) * SECOND_NS;
            collect(&store, now);
            let first_end = store.values.lock().values().map(|(_, end)| end.0).min().unwrap();
            longest = longest.max(now.saturating_sub(first_end) / SECOND_NS);
        }
    }
    longest.saturating_sub(TRANSACTION_S)
}

#[test]
fn no_expired_value_is_left_behind_under_a_steady_load() {
    let loads: [&[&[u64]]; 4] =
        [&[&[100]], &[&[30, 100], &[]], &[&[30], &[100]], &[&[5], &[60, 300], &[], &[3000]]];
    let mut overdue = Vec::new();
    for kinds in loads {
        for (rate, collect_each_s) in [(10, 1), (50, 1), (50, 5), (100, 15)] {
            let stay_s = longest_stay_s(rate, collect_each_s, kinds);
            // A value may stay for a tenth of its lifetime.
            if stay_s > 30 {
                overdue.push((kinds, rate, collect_each_s, stay_s));
            }
        }
    }
    assert_eq!(overdue, []);
}
