//! Makes a hand-over cheap: small values travel with the view, and large commits are only named.

use std::collections::BTreeMap;

use super::Transactions;
use crate::attempts::Attempt;
use crate::peer::TransactionView;
use aft_core::{AttemptId, Key, Pinned, Write};

impl Attempt {
    /// The written values that this node has, as far as they fit into `bytes_max`.
    pub(super) fn values_to_carry(&self, bytes_max: usize) -> BTreeMap<Key, Write> {
        let clock = &self.branch_clock;
        let own = self.writes.keys().filter(|key| !clock.held.contains_key(*key));
        let own = own.filter_map(|key| Some((key, self.writes.get(key)?)));
        let carried = clock.held.keys().filter_map(|key| Some((key, clock.carried(key)?)));
        let mut left = bytes_max;
        let fits = |(key, write): &(&Key, &Write)| {
            left.checked_sub(bytes_of(key, write)).map(|rest| left = rest).is_some()
        };
        own.chain(carried).filter(fits).map(|(key, write)| (key.clone(), write.clone())).collect()
    }
}

fn bytes_of(key: &Key, write: &Write) -> usize {
    key.as_str().len() + write.value.len()
}

impl TransactionView {
    /// Replaces each commit with more than `keys_max` keys by its version.
    pub(super) fn abridge(&mut self, keys_max: usize) {
        self.reads.retain(|(key, pinned)| {
            let large = pinned.commit().filter(|commit| commit.keys.len() > keys_max);
            let named =
                large.map(|commit| (key.clone(), commit.version.clone(), commit.keys.len()));
            self.abridged_reads.extend(named);
            large.is_none()
        });
    }
}

impl Transactions {
    /// Undoes [`TransactionView::abridge`]. Returns `false` if this node does not know one of the commits.
    pub(super) fn complete_view(&self, view: &mut TransactionView) -> bool {
        for (key, version, keys) in std::mem::take(&mut view.abridged_reads) {
            let known = self.replication.index().at(&key, &version);
            let Some(commit) =
                known.filter(|commit| commit.is_whole() && commit.keys.len() == keys)
            else {
                return false;
            };
            view.reads.push((key, Pinned::Committed(commit.clone())));
        }
        true
    }

    /// Keeps the values of a view whose writes were merged. They count as buffered, and stay out if there is no room.
    pub(super) fn keep_carried(&mut self, txn: &AttemptId, view: &TransactionView) {
        for (key, holder) in &view.writes {
            let Some((write, attempt)) = view.carried.get(key).zip(self.attempts.get(txn)) else {
                continue;
            };
            let (clock, bytes) = (&attempt.branch_clock, bytes_of(key, write));
            let is_wanted = clock.held.get(key) == Some(holder) && clock.carried(key).is_none();
            let is_small = clock.carried_bytes + bytes <= self.config.carried_bytes_max;
            // Half of the buffers stay free, so that a copy takes no room that a write needs.
            let buffered = self.attempts.running.buffered_bytes() + bytes;
            if is_wanted && is_small && buffered <= self.config.buffer_bytes_max / 2 {
                self.attempts.running.carry(txn, (key, holder, write), bytes);
            }
        }
    }
}
