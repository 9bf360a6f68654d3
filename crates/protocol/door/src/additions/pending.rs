//! The additions of running attempts. They lie over the node's values: a read adds them to what the node shows.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Addition;
use crate::failure::{refused, too_large};
use crate::task::Task;
use aft_api::v1::{self, Failure};
use aft_core::{AttemptId, Key, Timestamp};
use aft_node::{Demands, Isolation, NewValue, ReadValue, Refusal, ScanRange, ValueSource};

/// A commit guards each of these keys, and can guard no more.
const KEYS_MAX: usize = 10_000;
/// About the memory of an entry, beside its key.
const ENTRY_BYTES: usize = 512;

/// The additions to one key since its last write.
#[derive(Debug, Clone, Default)]
struct Pending {
    /// Those of earlier functions.
    inherited: Option<Addition>,
    own: Option<Addition>,
}

impl Pending {
    fn all(self) -> Option<Addition> {
        match self.own {
            Some(own) => Some(own.after(self.inherited)),
            None => self.inherited,
        }
    }
}

type ByKey = BTreeMap<Key, Pending>;

/// The additions of all attempts.
#[derive(Default)]
pub(crate) struct Additions {
    attempts: BTreeMap<AttemptId, ByKey>,
    bytes: usize,
}

fn entry_bytes(key: &Key) -> usize {
    ENTRY_BYTES + key.as_str().len()
}

impl Additions {
    pub(crate) fn is_empty(&self) -> bool {
        self.attempts.is_empty()
    }

    pub(crate) fn has(&self, txn: &AttemptId) -> bool {
        self.attempts.contains_key(txn)
    }

    /// What the attempt's own function has added, for its token.
    pub(crate) fn own(&self, txn: &AttemptId) -> Vec<v1::Accumulate> {
        let all = self.attempts.get(txn).into_iter().flatten();
        all.filter_map(|(key, pending)| Some(pending.own.as_ref()?.message(key))).collect()
    }

    /// Removes all additions of an attempt.
    pub(crate) fn take(&mut self, txn: &AttemptId) -> Option<Vec<(Key, Addition)>> {
        let taken = self.attempts.remove(txn)?;
        self.bytes -= taken.keys().map(entry_bytes).sum::<usize>();
        Some(taken.into_iter().filter_map(|(key, pending)| Some((key, pending.all()?))).collect())
    }

    fn change(&mut self, txn: &AttemptId, changes: ByKey) {
        let kept = self.attempts.entry(txn.clone()).or_default();
        for (key, pending) in changes {
            let bytes = entry_bytes(&key);
            if kept.insert(key, pending).is_none() {
                self.bytes += bytes;
            }
        }
    }
}

/// Gives an attempt the additions of earlier functions, in place of all that it has.
pub(crate) async fn inherit(
    task: &Task,
    txn: &AttemptId,
    additions: Vec<(Key, Addition)>,
) -> Result<(), Failure> {
    let had_additions = task.state().additions.take(txn).is_some();
    if additions.is_empty() && !had_additions {
        return Ok(());
    }
    let inherited = |(key, addition)| (key, Pending { inherited: Some(addition), own: None });
    let mut overlay = Overlay::new(task, txn);
    overlay.changes = additions.into_iter().map(inherited).collect();
    overlay.check_room()?;
    overlay.keep().await
}

/// The additions of an attempt as one request sees them. Its changes wait here, so that a later step can fail without a trace.
pub(crate) struct Overlay<'a> {
    task: &'a Task,
    txn: &'a AttemptId,
    changes: ByKey,
}

impl<'a> Overlay<'a> {
    pub(crate) fn new(task: &'a Task, txn: &'a AttemptId) -> Self {
        Self { task, txn, changes: ByKey::new() }
    }

    pub(crate) fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    fn pending(&self, key: &Key) -> Option<Pending> {
        let kept = || self.task.state().additions.attempts.get(self.txn)?.get(key).cloned();
        self.changes.get(key).cloned().or_else(kept)
    }

    pub(crate) fn add(&mut self, key: &Key, addition: &Addition) {
        let Pending { inherited, own } = self.pending(key).unwrap_or_default();
        let own = Some(addition.clone().after(own));
        self.changes.insert(key.clone(), Pending { inherited, own });
    }

    pub(crate) fn warning_of_put(&self, key: &Key, value: &[u8]) -> Option<v1::Warning> {
        self.pending(key)?.all()?.warning_of_put(key, value)
    }

    /// Notes a write of a key. A put replaces the additions. An increment has them in its sum, and `keeps_bounds`.
    pub(crate) fn note_write(&mut self, key: &Key, keeps_bounds: bool) {
        let Some(pending) = self.pending(key) else { return };
        let own = pending.all().filter(|_| keeps_bounds).and_then(Addition::only_bounds);
        self.changes.insert(key.clone(), Pending { inherited: None, own });
    }

    /// Adds to what the node has read. A listing without values needs no sum.
    pub(crate) fn show(
        &self,
        key: &Key,
        read: &mut ReadValue,
        needs_sum: bool,
    ) -> Result<(), Failure> {
        let Some(addition) = self.pending(key).and_then(Pending::all) else { return Ok(()) };
        let value = if needs_sum { addition.sum(key, read)? } else { Bytes::new() };
        let wall_ns = self.task.now().wall_ns;
        let write = NewValue { value, lifetime: addition.lifetime_after(read) }.written_at(wall_ns);
        // The node has judged a kept lifetime, by the time of the transaction.
        let has_value = write.expires == read.expires || write.expires > Timestamp(wall_ns);
        *read = ReadValue::new(has_value.then_some(write.value), ValueSource::OwnWrite);
        if has_value {
            read.expires = write.expires;
        }
        Ok(())
    }

    /// Adds to a page that covers `range`. It then has the keys that only additions give a value, too.
    pub(crate) fn show_page(
        &self,
        range: &ScanRange,
        page: Vec<(Key, ReadValue)>,
        needs_sums: bool,
    ) -> Result<Vec<(Key, ReadValue)>, Failure> {
        let mut page: BTreeMap<_, _> = page.into_iter().collect();
        {
            let state = self.task.state();
            let kept = state.additions.attempts.get(self.txn).into_iter().flatten();
            for (key, _) in kept.chain(&self.changes).filter(|(key, _)| range.contains(key)) {
                page.entry(key.clone()).or_insert(ReadValue::new(None, ValueSource::Nothing));
            }
        }
        page.iter_mut().try_for_each(|(key, read)| self.show(key, read, needs_sums))?;
        let living = page.into_iter().filter(|(_, read)| read.value.is_some());
        Ok(if range.is_reverse() { living.rev().collect() } else { living.collect() })
    }

    pub(crate) fn check_room(&self) -> Result<(), Failure> {
        let state = self.task.state();
        let kept = state.additions.attempts.get(self.txn);
        let new =
            self.changes.keys().filter(|key| kept.is_none_or(|kept| !kept.contains_key(*key)));
        if kept.map_or(0, ByKey::len) + new.clone().count() > KEYS_MAX {
            let why = format!("a transaction adds to at most {KEYS_MAX} keys");
            return Err(too_large("too_many_keys", why));
        }
        let max = self.task.shared.node.buffer_bytes_max;
        if state.additions.bytes + new.map(entry_bytes).sum::<usize>() > max {
            return Err(refused(&Refusal::BuffersFull { max }));
        }
        Ok(())
    }

    /// Makes the changes those of the attempt.
    pub(crate) async fn keep(&mut self) -> Result<(), Failure> {
        self.task.state().additions.change(self.txn, std::mem::take(&mut self.changes));
        let txn = self.txn.clone();
        let is_only_here = self.task.consult(move |_, node| {
            node.demand(&txn, Demands { isolation: Isolation::UpdateAtomic, ..Demands::default() });
            node.expect_sums(&txn, true)
        });
        // Another node may commit an attempt that runs on several nodes, and it would gather only the writes.
        if is_only_here.await { Ok(()) } else { super::apply_now(self.task, self.txn).await }
    }
}
