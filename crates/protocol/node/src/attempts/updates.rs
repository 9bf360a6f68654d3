//! Finds updates that parallel branches of one attempt lose to each other.
//!
//! The store guards a transaction against other transactions, and sees one value for each key. If two branches read a key and
//! both write it, only the node can notice. There are two ways to lose an update:
//!
//! - **On two nodes.** Each side has a write that the other one does not know. The node finds this when the views merge.
//! - **On one node.** The branches share the write buffer, so the node tells them apart by the numbers that their clients send.
//!   A branch reads a key, the key gets another write, and then the branch writes it.
//!
//! The isolation level is known only at the commit. So the node notes a lost update, and the commit decides whether it matters.

use std::collections::{BTreeMap, BTreeSet};

use super::Attempt;
use crate::Refusal;
use crate::peer::{Origin, TransactionView};
use aft_core::{Key, KeyRange};

/// Memory of an entry without its text, in bytes.
const ENTRY_BYTES: usize = 64;

/// Tells the requests of one function from those of parallel functions of the same attempt. The client chooses the number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Branch(pub u64);

/// A read of a branch that is under way.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BranchRead {
    branch: Branch,
    /// [`Updates::changes`] when the request arrived.
    changes: u64,
}

/// What one branch has read, each with the value of [`Updates::changes`] up to which the branch knows the writes.
#[derive(Debug, Default)]
struct BranchReads {
    keys: BTreeMap<Key, u64>,
    ranges: Vec<(KeyRange, u64)>,
}

impl BranchReads {
    fn known_changes(&self, key: &Key) -> Option<u64> {
        let listed = || self.ranges.iter().find(|(range, _)| range.contains(key));
        self.keys.get(key).or_else(|| listed().map(|(_, changes)| changes)).copied()
    }
}

/// What the node knows of an attempt's updates. See the [module documentation](self).
#[derive(Debug, Default)]
pub(crate) struct Updates {
    /// Keys whose value the attempt has read from its own writes. The read set does not have these reads.
    own_reads: BTreeSet<Key>,
    branches: BTreeMap<Branch, BranchReads>,
    /// Number of writes that have arrived on this node since the first read of a branch, by a put or by a merge.
    changes: u64,
    /// For each key, the value of `changes` after its last write.
    changed: BTreeMap<Key, u64>,
    /// A key with a lost update.
    lost: Option<Key>,
    /// Approximate memory of the reads, in bytes.
    bytes: usize,
}

impl Updates {
    /// A key for which one branch has overwritten the update of another one.
    pub(crate) fn lost(&self) -> Option<&Key> {
        self.lost.as_ref()
    }

    pub(crate) fn own_reads(&self) -> impl Iterator<Item = &Key> {
        self.own_reads.iter()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes + self.branches.len() * ENTRY_BYTES
    }

    /// Begins a read of a branch. A write that arrives from now on counts as unknown to this read.
    pub(crate) fn begin_read(&mut self, branch: Branch) -> BranchRead {
        self.branches.entry(branch).or_default();
        BranchRead { branch, changes: self.changes }
    }

    /// Notes a write of a key on this node: a put, or a write that a merge has brought.
    pub(crate) fn note_write(&mut self, key: &Key, branch: Option<Branch>) {
        if self.branches.is_empty() {
            return;
        }
        self.changes += 1;
        let previous = self.changed.insert(key.clone(), self.changes);
        let Some(reads) = branch.and_then(|branch| self.branches.get_mut(&branch)) else { return };
        let Some(known) = reads.known_changes(key) else { return };
        if previous > Some(known) {
            self.lost.get_or_insert_with(|| key.clone());
        }
        if reads.keys.insert(key.clone(), self.changes).is_none() {
            self.bytes += entry_bytes(key);
        }
    }

    fn note_own_read(&mut self, key: &Key) {
        if self.own_reads.insert(key.clone()) {
            self.bytes += entry_bytes(key);
        }
    }

    /// Only the first read of a key counts: a later write may still rest on it.
    fn note_branch_read(&mut self, key: &Key, read: BranchRead) {
        let reads = self.branches.entry(read.branch).or_default();
        if reads.known_changes(key).is_none() {
            reads.keys.insert(key.clone(), read.changes);
            self.bytes += entry_bytes(key);
        }
    }

    fn note_branch_listing(&mut self, range: &KeyRange, read: BranchRead) {
        let ends = range.after.iter().chain(&range.up_to).map(entry_bytes);
        self.bytes += ENTRY_BYTES + range.prefix.len() + ends.sum::<usize>();
        self.branches.entry(read.branch).or_default().ranges.push((range.clone(), read.changes));
    }
}

fn entry_bytes(key: &Key) -> usize {
    ENTRY_BYTES + key.as_str().len()
}

impl Attempt {
    /// Notes that a get shows these keys to the client.
    pub(crate) fn note_read(&mut self, keys: &[Key], read: Option<BranchRead>) {
        for key in keys {
            if let Some(inherited) = &mut self.inherited {
                inherited.note_read(key, self.writes.get(key).is_some());
            }
            if self.writes.get(key).is_some() || self.branch_clock.holder(key).is_some() {
                self.updates.note_own_read(key);
            }
            if let Some(read) = read {
                self.updates.note_branch_read(key, read);
            }
        }
    }

    /// Notes that a scan shows all keys of a range to the client.
    pub(crate) fn note_listed(&mut self, range: &crate::ScanRange, read: Option<BranchRead>) {
        for part in range.parts_to_note(&self.reads) {
            self.inherited.iter_mut().for_each(|inherited| inherited.note_listed(&part));
            self.reads.note_listed(part);
        }
        if let Some(read) = read {
            range.parts().iter().for_each(|part| self.updates.note_branch_listing(part, read));
        }
    }

    /// Why the attempt cannot commit above read-atomic, if one of its branches has overwritten the update of another one.
    pub(crate) fn lost_update(&self) -> Option<Refusal> {
        let key = self.updates.lost()?.clone();
        // Branches on nodes may meet in another order next time. Those in tokens never see each other.
        Some(match self.inherited {
            Some(_) => Refusal::ParallelWrites(key),
            None => Refusal::LostUpdate(key),
        })
    }

    /// Adds the writes of a view whose reads are in the read set already. `me` is this node.
    pub(crate) fn merge_writes(&mut self, me: &Origin, view: &TransactionView) {
        let Self { updates, reads, branch_clock, .. } = self;
        view.own_reads.iter().for_each(|key| updates.note_own_read(key));
        let was_read = |key: &&Key| reads.has_read(key) || updates.own_reads.contains(*key);
        let lost = branch_clock.written_in_parallel(me, view).find(was_read);
        updates.lost = updates.lost.take().or(view.lost_update.as_ref().or(lost).cloned());
        for key in branch_clock.add(me, view) {
            updates.note_write(key, None);
        }
    }
}
