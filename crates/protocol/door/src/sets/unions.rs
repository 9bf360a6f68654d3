//! Computes what a commit writes for its sets, from the heads that it replaces.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::segments::{Head, Segments};
use super::tiers::{self, Slots, Successor};
use super::{BySet, MEMBER_EXISTS, Merge, OTHER_KIND, has_guards, plain};
use crate::failure::{invalid, mismatch};
use crate::task::Task;
use aft_api::ErrorCode;
use aft_api::v1::Failure;
use aft_core::{AttemptId, Key};
use aft_node::{Node, Now, ReadValue, ValueSource};
use aft_storage::sets::{self, SetRecord};

/// A commit copies old segments up to this part of its greatest size. Later commits merge the rest.
const COPIED_PART: usize = 4;

/// All merges of a transaction into one set.
struct Union {
    key: Key,
    head: Key,
    is_ordered: bool,
    /// Includes the claims.
    members: BTreeSet<Bytes>,
    claims: BTreeSet<Bytes>,
    slots: Slots,
}

/// The head to which a union adds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Base {
    /// The newest one, which the transaction has not read.
    Newest,
    /// The one that the transaction has read. The commit guards it as it guards each updated key.
    Read,
    /// None, because the transaction has deleted the key.
    Deleted,
}

/// The unions of a commit that have the same kind of base.
pub(crate) struct Unions {
    base: Base,
    sets: Vec<Union>,
    at_hand: Segments,
}

/// Writes the sets whose base is settled, just before the commit. Returns those that add to the newest head in each round.
pub(crate) async fn prepare(
    task: &Task,
    txn: &AttemptId,
    merges: BySet,
    counters: &[Key],
) -> Result<Unions, Failure> {
    let [mut blind, mut read, mut deleted] = [Base::Newest, Base::Read, Base::Deleted]
        .map(|base| Unions { base, sets: Vec::new(), at_hand: Segments::default() });
    if merges.is_empty() {
        return Ok(blind);
    }
    if let Some(key) = counters.iter().find(|key| merges.contains_key(*key)) {
        return Err(other_kind(key));
    }
    let unions = merges.values().map(|merges| Union::of(merges)).collect::<Result<Vec<_>, _>>()?;
    let own = txn.clone();
    let sorted = task.consult(move |now, node| {
        let with_base = |union: Union| Ok((union.base(now, node, &own)?, union));
        unions.into_iter().map(with_base).collect::<Result<Vec<_>, Failure>>()
    });
    for (base, union) in sorted.await? {
        match base {
            Base::Newest => blind.sets.push(union),
            Base::Read => read.sets.push(union),
            Base::Deleted => deleted.sets.push(union),
        }
    }
    read.write(task, txn).await?;
    deleted.write(task, txn).await?;
    // Without guards, no round is lost.
    if !has_guards(&task.shared.node) {
        blind.write(task, txn).await?;
    }
    Ok(blind)
}

impl Unions {
    /// The keys of the heads.
    pub(crate) fn heads(&self) -> Vec<Key> {
        self.sets.iter().map(|union| union.head.clone()).collect()
    }

    /// Turns the unions into ordinary writes of the attempt.
    async fn write(&mut self, task: &Task, txn: &AttemptId) -> Result<(), Failure> {
        if self.sets.is_empty() {
            return Ok(());
        }
        let bases = match self.base {
            Base::Newest => task.get(None, self.heads()).await?,
            Base::Read => task.get(Some(txn), self.heads()).await?,
            Base::Deleted => vec![own_deletion(); self.sets.len()],
        };
        let successors = self.after(task, &bases, true).await?;
        let mut writes = Vec::new();
        for (union, Successor { head, segments }) in self.sets.drain(..).zip(successors) {
            writes.push((union.head, head));
            writes.extend(segments);
        }
        task.put(Some(txn), writes).await.map(drop)
    }

    /// The states that follow the heads in `bases`. The commit must guard the versions of these heads.
    pub(crate) async fn after(
        &mut self,
        task: &Task,
        bases: &[ReadValue],
        is_first_round: bool,
    ) -> Result<Vec<Successor>, Failure> {
        if self.sets.is_empty() {
            return Ok(Vec::new());
        }
        let heads =
            self.sets.iter().zip(bases).map(|(union, read)| Head::of(union.head.clone(), read));
        let heads = heads.collect::<Result<Vec<_>, _>>()?;
        let values = self.read_keys(task, &heads).await?;
        self.fetch_segments(task, &heads, is_first_round).await?;
        let mut successors = Vec::new();
        for ((union, head), value) in self.sets.iter_mut().zip(heads).zip(&values) {
            union.check(task, &head, value, &self.at_hand)?;
            successors.push(union.after(task, head, value, &self.at_hand)?);
        }
        Ok(successors)
    }

    /// What the keys of the sets have themselves. Anna would send its whole set, so it is asked only if the head tells too little.
    async fn read_keys(&self, task: &Task, heads: &[Head]) -> Result<Vec<ReadValue>, Failure> {
        if self.base == Base::Deleted {
            return Ok(vec![own_deletion(); heads.len()]);
        }
        let node = &task.shared.node;
        let mut keys = Vec::new();
        for (union, head) in self.sets.iter().zip(heads) {
            let is_started =
                head.record.as_ref().is_some_and(|head| head.is_whole || !has_guards(node));
            let is_blind = self.base == Base::Newest && union.claims.is_empty();
            keys.push((union.key.clone(), node.plain_keys && is_started && is_blind));
        }
        let wanted = task.consult(move |_, node| {
            let is_wanted =
                |(key, may_skip): (Key, bool)| (!may_skip || node.has_version(&key)).then_some(key);
            keys.into_iter().map(is_wanted).collect::<Vec<_>>()
        });
        let wanted = wanted.await;
        let asked = wanted.iter().flatten().cloned().collect();
        let mut found = task.get(None, asked).await?.into_iter();
        let values = wanted.into_iter().map(|key| key.and_then(|_| found.next()));
        Ok(values.map(|read| read.unwrap_or(ReadValue::new(None, ValueSource::Nothing))).collect())
    }

    /// Fetches the segments that the commit merges, and those in which a claimed member may be.
    async fn fetch_segments(
        &mut self,
        task: &Task,
        heads: &[Head],
        is_first_round: bool,
    ) -> Result<(), Failure> {
        let node = &task.shared.node;
        let mut budget = if has_guards(node) { node.txn_bytes_max / COPIED_PART } else { 0 };
        let mut searched = Vec::new();
        let mut merged = Vec::new();
        for (union, head) in self.sets.iter_mut().zip(heads) {
            if !union.claims.is_empty() {
                searched.extend_from_slice(head.segments());
            }
            if is_first_round {
                union.slots = Slots::default();
                let bytes = tiers::bytes_of(&union.members);
                let worth = |head| tiers::worth_merging(node, head, bytes, &mut budget);
                union.slots.merged = head.record.as_ref().map(worth).unwrap_or_default();
                merged.extend_from_slice(&union.slots.merged);
            }
        }
        merged.extend_from_slice(&searched);
        self.at_hand.fetch(task, None, &merged).await?;
        // A segment that an up-to-date node lacks has left its head, so the guard of that head will fail.
        if !searched.iter().all(|segment| self.at_hand.has(segment)) {
            task.refresh().await?;
            self.at_hand.fetch(task, None, &searched).await?;
        }
        for union in &mut self.sets {
            union.slots.merged.retain(|segment| self.at_hand.has(segment));
        }
        Ok(())
    }
}

impl Union {
    fn of(merges: &[Arc<Merge>]) -> Result<Self, Failure> {
        let first = merges.first().ok_or_else(mismatch)?;
        if merges.iter().any(|merge| merge.is_ordered != first.is_ordered) {
            return Err(other_kind(&first.key));
        }
        Ok(Self {
            key: first.key.clone(),
            head: first.head.clone(),
            is_ordered: first.is_ordered,
            members: merges.iter().flat_map(|merge| merge.added()).cloned().collect(),
            claims: merges.iter().flat_map(|merge| &merge.claims).cloned().collect(),
            slots: Slots::default(),
        })
    }

    fn base(&self, now: Now, node: &Node, txn: &AttemptId) -> Result<Base, Failure> {
        if !node.has_written(txn, &self.key) {
            return Ok(if node.has_touched(txn, &self.head) { Base::Read } else { Base::Newest });
        }
        match node.has_value(now, Some(txn), &self.key) {
            Some(true) => Err(other_kind(&self.key)),
            _ => Ok(Base::Deleted),
        }
    }

    /// Refuses members that the set cannot take. `value` is what its key has.
    fn check(
        &self,
        task: &Task,
        head: &Head,
        value: &ReadValue,
        at_hand: &Segments,
    ) -> Result<(), Failure> {
        let lattice = sets::lattice_of(self.is_ordered);
        let would_hide = value.value.is_some() && value.source != ValueSource::Lattice(lattice);
        if would_hide || head.record.as_ref().is_some_and(|head| head.lattice() != lattice) {
            return Err(other_kind(&self.key));
        }
        if !has_guards(&task.shared.node) && !plain::counts(value) {
            return Err(deleted_set(&self.key));
        }
        if self.claims.is_empty() {
            return Ok(());
        }
        let plain = plain::members_in(value, lattice)?;
        let mut present = at_hand.members_of(head, plain::counts(value)).chain(&plain);
        match present.any(|member| self.claims.contains(member)) {
            true => Err(member_exists(&self.key)),
            false => Ok(()),
        }
    }

    fn after(
        &mut self,
        task: &Task,
        head: Head,
        value: &ReadValue,
        at_hand: &Segments,
    ) -> Result<Successor, Failure> {
        let node = &task.shared.node;
        let earlier = SetRecord { is_ordered: self.is_ordered, ..head.record.unwrap_or_default() };
        // Concurrent commits overwrite each other's heads. So each has only its own members, for the store to publish.
        if !has_guards(node) {
            let members = self.members.iter().cloned().collect();
            let head = SetRecord { members, is_whole: false, ..earlier };
            let head = tiers::value_of(node, &self.key, &head)?;
            return Ok(Successor { head, segments: Vec::new() });
        }
        let plain = plain::members_in(value, earlier.lattice())?;
        // Older readers would take a member of another program for one of this commit, and hide it.
        let added = self.members.difference(&plain).cloned();
        let members = earlier.members.iter().cloned().chain(added).collect();
        let adopted = if earlier.is_whole { BTreeSet::new() } else { plain };
        let head = SetRecord { members, is_whole: true, ..earlier };
        self.slots.lay_out(task, &self.key, head, adopted, at_hand)
    }
}

fn own_deletion() -> ReadValue {
    ReadValue::new(None, ValueSource::OwnWrite)
}

fn other_kind(key: &Key) -> Failure {
    let why = format!(
        "cannot write a set to {:?}, which has another kind of value; nothing was written, use another key",
        key.abbreviated().to_string()
    );
    invalid(OTHER_KIND, why).about(key.as_str())
}

fn deleted_set(key: &Key) -> Failure {
    let why = format!(
        "cannot add members to {:?}, because that key was deleted, and a store without isolation levels cannot start a new set \
         there; nothing was written, use another key",
        key.abbreviated().to_string()
    );
    Failure::new(ErrorCode::Unsupported, "deleted_set", why).about(key.as_str())
}

fn member_exists(key: &Key) -> Failure {
    let why = format!(
        "the set {:?} already has a member that the transaction adds as a new one; the transaction was not committed",
        key.abbreviated().to_string()
    );
    Failure::new(ErrorCode::PreconditionFailed, MEMBER_EXISTS, why).about(key.as_str())
}
