//! Lays out the members of a set in a small head and in segments, whose sizes at least double from one tier to the next.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use bytes::Bytes;

use super::segments::{Segments, key_of};
use crate::failure::refused;
use crate::task::Task;
use aft_api::v1::Failure;
use aft_core::Key;
use aft_node::{Lifetime, NewValue, NodeConfig, Refusal};
use aft_storage::sets::{Segment, SetRecord};

/// Each addition copies the members of the head. More than this go into a segment.
const HEAD_BYTES_MAX: usize = 4 << 10;
/// The door serves nothing else while it unites the members of a segment.
const SEGMENT_BYTES_MAX: usize = 8 << 20;
/// The most bytes that a member takes in a record, beside its own.
const FRAME_BYTES: usize = 5;

pub(super) fn bytes_of<'a>(members: impl IntoIterator<Item = &'a Bytes>) -> usize {
    members.into_iter().map(|member| FRAME_BYTES + member.len()).sum()
}

fn segment_bytes_max(node: &NodeConfig) -> usize {
    SEGMENT_BYTES_MAX.min(node.value_bytes_max / 2)
}

fn head_bytes_max(node: &NodeConfig) -> usize {
    HEAD_BYTES_MAX.min(node.value_bytes_max / 4)
}

/// The segments that go into a new one together with the head's members and `added_bytes` more. `budget` is what the commit may
/// still copy.
pub(super) fn worth_merging(
    node: &NodeConfig,
    head: &SetRecord,
    added_bytes: usize,
    budget: &mut usize,
) -> Vec<Segment> {
    let mut bytes = bytes_of(&head.members) + added_bytes;
    let mut merged = Vec::new();
    if bytes <= head_bytes_max(node) {
        return merged;
    }
    for segment in head.segments.iter().rev().filter(|segment| !segment.is_adopted) {
        let size = segment.bytes as usize;
        // A member is copied only into a segment that is larger by half, so its copies grow with the logarithm of the set.
        if size >= 2 * bytes || bytes + size > segment_bytes_max(node) || size > *budget {
            break;
        }
        bytes += size;
        *budget -= size;
        merged.push(segment.clone());
    }
    merged
}

/// The segments that a commit writes and deletes. Its first round chooses them, because later rounds can only replace values.
#[derive(Default)]
pub(super) struct Slots {
    /// The segments to delete. Their members are at hand.
    pub(super) merged: Vec<Segment>,
    /// The ids for new segments.
    ids: Vec<String>,
    is_fixed: bool,
}

/// The writes that give a set its next state.
pub(crate) struct Successor {
    pub(crate) head: NewValue,
    pub(crate) segments: Vec<(Key, NewValue)>,
}

impl Slots {
    /// The state after `head`, whose members include the added ones. `adopted` has those that it takes from Anna's set.
    pub(super) fn lay_out(
        &mut self,
        task: &Task,
        set: &Key,
        mut head: SetRecord,
        adopted: BTreeSet<Bytes>,
        at_hand: &Segments,
    ) -> Result<Successor, Failure> {
        let node = &task.shared.node;
        // A rival may have merged or deleted some of these segments since the first round. Those count no more.
        let merged: Vec<_> =
            head.segments.extract_if(.., |old| self.merged.contains(old)).collect();
        let mut loose: BTreeSet<_> = std::mem::take(&mut head.members).into_iter().collect();
        loose.extend(merged.iter().flat_map(|segment| at_hand.members_in(segment)).cloned());
        let mut parts: Vec<_> = parts_of(node, adopted).map(|part| (part, true)).collect();
        if bytes_of(&loose) > head_bytes_max(node) {
            parts.extend(parts_of(node, loose).map(|part| (part, false)));
        } else {
            head.members.extend(loose);
        }
        if !std::mem::replace(&mut self.is_fixed, true) {
            self.ids = parts.iter().map(|_| task.state().new_id()).collect();
        }
        let mut parts = parts.into_iter();
        let mut segments = Vec::new();
        for id in &self.ids {
            let Some((members, is_adopted)) = parts.next() else {
                segments.push((key_of(id)?, NewValue::DELETION));
                continue;
            };
            let bytes = bytes_of(&members) as u64;
            head.segments.push(Segment { id: id.clone(), bytes, is_adopted });
            let is_ordered = head.is_ordered;
            let record =
                SetRecord { members, is_ordered, set: set.to_string(), ..SetRecord::default() };
            segments.push((key_of(id)?, value_of(node, set, &record)?));
        }
        // What finds no slot stays in the head, until the next commit.
        head.members.extend(parts.flat_map(|(members, _)| members));
        head.segments.sort_by_key(|segment| Reverse(segment.bytes));
        for segment in &self.merged {
            segments.push((key_of(&segment.id)?, NewValue::DELETION));
        }
        Ok(Successor { head: value_of(node, set, &head)?, segments })
    }
}

/// Divides members into parts that each fit into a segment.
fn parts_of(node: &NodeConfig, members: BTreeSet<Bytes>) -> impl Iterator<Item = Vec<Bytes>> {
    let bytes_max = segment_bytes_max(node);
    let mut members = members.into_iter().peekable();
    std::iter::from_fn(move || {
        let mut part = vec![members.next()?];
        let mut bytes = bytes_of(&part);
        while let Some(member) = members.next_if(|next| bytes + bytes_of([next]) <= bytes_max) {
            bytes += bytes_of([&member]);
            part.push(member);
        }
        Some(part)
    })
}

pub(super) fn value_of(
    node: &NodeConfig,
    set: &Key,
    record: &SetRecord,
) -> Result<NewValue, Failure> {
    let value = record.to_value();
    if value.len() > node.value_bytes_max {
        let refusal = Refusal::ValueTooLarge { bytes: value.len(), max: node.value_bytes_max };
        return Err(refused(&refusal).about(set.as_str()));
    }
    Ok(NewValue { value, lifetime: Lifetime::Unlimited })
}
