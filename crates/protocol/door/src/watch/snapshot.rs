//! Reads the state of one moment on a node that follows no log.
//!
//! A read-atomic read is not enough here. If a commit writes `a` and `b` during the read, and a second one overwrites `a`, the
//! read may show the second commit and the old `b`. No version then names the first commit, and the client holds half of it.
//!
//! So the watcher *collects* all keys twice, and reads the newest keys in between, in one step of the store. If no other key
//! differs between both collects, all values were current at the moment of that step.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::Watcher;
use super::backlog::timestamp_of;
use super::reads::{Values, entry_of};
use super::registry::PAGE_KEYS;
use super::request::{Prefix, Subject};
use crate::steps::entry_bytes;
use crate::task::failure_in;
use aft_api::ErrorCode;
use aft_api::v1::Failure;
use aft_core::{AttemptId, Key, KeyRange};
use aft_node::{ClientReply, Event, ReadValue};

/// Each store looks up this number of keys in one step.
const ATOMIC_KEYS_MAX: usize = 128;
/// With more keys, writers can keep each round from succeeding. The watch must go on, so it then shows a read-atomic state.
const LARGE_ROUNDS_MAX: usize = 8;

/// The keys of a watch, also those that were deleted: a key may come and go between two collects.
type Collect = BTreeMap<Key, ReadValue>;

impl Watcher<'_> {
    /// All watched keys.
    pub(super) async fn snapshot(&self) -> Result<Values, Failure> {
        let mut earlier = self.collect().await?;
        let is_one_step =
            matches!(&*self.wait.subject, Subject::Keys(keys) if keys.len() <= ATOMIC_KEYS_MAX);
        let state = self.state_of(&earlier);
        if is_one_step || self.is_known(&state) {
            return Ok(state);
        }
        for round in 1.. {
            let newest = self.get_in_attempt(newest_keys(&earlier)).await?;
            let later = self.collect().await?;
            if has_changed_only(&earlier, &later, &newest) {
                earlier.extend(newest);
                break;
            }
            earlier = later;
            let is_late = self.task.now().elapsed >= self.task.last_round_at();
            if earlier.len() > ATOMIC_KEYS_MAX && (round >= LARGE_ROUNDS_MAX || is_late) {
                break;
            }
            if is_late {
                let why = "new keys have appeared during each read of the watch; try again";
                return Err(Failure::new(ErrorCode::Overloaded, "late", why));
            }
        }
        Ok(self.state_of(&earlier))
    }

    /// The entries of a result.
    fn state_of(&self, collect: &Collect) -> Values {
        let owned = |(key, read): (&Key, &ReadValue)| (key.clone(), read.clone());
        match &*self.wait.subject {
            Subject::Keys(keys) => {
                keys.iter().filter_map(|(_, key)| collect.get_key_value(key)).map(owned).collect()
            }
            Subject::Prefix(_) => {
                collect.iter().filter(|(_, read)| read.value.is_some()).map(owned).collect()
            }
        }
    }

    /// An attempt keeps the versions of the look-up while their values are fetched.
    async fn get_in_attempt(&self, keys: Vec<Key>) -> Result<Collect, Failure> {
        if keys.is_empty() {
            return Ok(Collect::new());
        }
        let attempt = self.begin_attempt().await?;
        let values = self.get(Some(&attempt.stored), keys).await;
        self.end_attempt(&attempt).await;
        Ok(values?.into_iter().collect())
    }

    /// Reads all keys in one attempt.
    async fn collect(&self) -> Result<Collect, Failure> {
        match &*self.wait.subject {
            Subject::Keys(keys) => {
                self.get_in_attempt(keys.iter().map(|(_, key)| key.clone()).collect()).await
            }
            Subject::Prefix(prefix) => {
                let attempt = self.begin_attempt().await?;
                let values = self.all_pages(&attempt.stored, prefix).await;
                self.end_attempt(&attempt).await;
                values
            }
        }
    }

    /// A node without a log cannot tell what has changed between two results, so a state must fit into one.
    async fn all_pages(&self, txn: &AttemptId, prefix: &Prefix) -> Result<Collect, Failure> {
        let (mut values, mut after, mut bytes) = (Collect::new(), None, 0);
        loop {
            let (page, next) = self.page_with_deleted(txn, prefix, after).await?;
            let living = page.iter().filter(|(_, read)| read.value.is_some());
            bytes += living.map(|one| entry_bytes(&entry_of(one))).sum::<usize>();
            if bytes > self.wait.bytes_max {
                let max = self.wait.bytes_max;
                let why = format!(
                    "an ephemeral sidecar watches a prefix of at most {max} bytes; watch a narrower one, or use a resident sidecar"
                );
                return Err(Failure::new(ErrorCode::Unsupported, "watch", why));
            }
            values.extend(page);
            after = next;
            if after.is_none() {
                return Ok(values);
            }
        }
    }

    async fn page_with_deleted(
        &self,
        txn: &AttemptId,
        prefix: &Prefix,
        after: Option<Key>,
    ) -> Result<(Values, Option<Key>), Failure> {
        let txn = Some(txn.clone());
        let range = KeyRange { after, ..prefix.range() }.into();
        let scan = |request_id| Event::Scan {
            request_id,
            txn,
            range,
            keys_max: PAGE_KEYS,
            with_values: true,
        };
        match self.task.ask(scan).await? {
            ClientReply::Listed { keys, next } => Ok(prefix.shown_of_page(keys, next)),
            other => Err(failure_in(other)),
        }
    }
}

/// The keys that are most likely to change again.
fn newest_keys(collect: &Collect) -> Vec<Key> {
    let mut keys: Vec<_> = collect.iter().collect();
    keys.sort_by_key(|(_, read)| Reverse(timestamp_of(read)));
    keys.into_iter().take(ATOMIC_KEYS_MAX).map(|(key, _)| key.clone()).collect()
}

/// Whether two collects have the same versions of all keys but the `excepted` ones.
fn has_changed_only(earlier: &Collect, later: &Collect, excepted: &Collect) -> bool {
    let keys: BTreeSet<_> = earlier.keys().chain(later.keys()).collect();
    let mut others = keys.into_iter().filter(|key| !excepted.contains_key(*key));
    others.all(|key| match (earlier.get(key), later.get(key)) {
        (Some(before), Some(after)) => before.source == after.source,
        // A deleted key has left the store.
        (Some(before), None) => before.value.is_none(),
        (None, _) => false,
    })
}
