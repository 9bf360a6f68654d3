//! Anna's own set under the key of a set. It has the published members, and those that other programs have merged.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::segments::{Head, Segments};
use super::{BySet, Merge, conflict, has_guards, of_store};
use crate::failure::mismatch;
use crate::task::Task;
use aft_api::ErrorCode;
use aft_api::v1::Failure;
use aft_core::Key;
use aft_node::{Errand, Event, ReadValue, Report, ValueSource};
use aft_storage::{LatticeType, sets};

/// Whether Anna's set counts. `read` is what a get has found under the key. No deletion empties that set, so it counts no more
/// once its key has a commit.
pub(super) fn counts(read: &ReadValue) -> bool {
    !matches!(read.source, ValueSource::Committed(_) | ValueSource::OwnWrite)
}

/// The members that a get has found in Anna's set, if that is of this kind.
pub(super) fn members_in(
    read: &ReadValue,
    lattice: LatticeType,
) -> Result<BTreeSet<Bytes>, Failure> {
    let payload = read.value.clone().filter(|_| read.source == ValueSource::Lattice(lattice));
    sets::members_in(payload.unwrap_or_default()).map_err(of_store)
}

/// Asks Anna for keys that the node remembers as missing, and returns the lattices among them.
pub(super) async fn look_up(
    task: &Task,
    keys: Vec<Key>,
) -> Result<Vec<Option<ReadValue>>, Failure> {
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let Report::Plain(found) = task.errand(Errand::Plain(keys), false).await?.report else {
        return Err(mismatch());
    };
    let lattices = found.into_iter().map(|plain| {
        let plain = plain.filter(|plain| plain.lattice != LatticeType::Lww)?;
        Some(ReadValue::new(Some(plain.value), ValueSource::Lattice(plain.lattice)))
    });
    Ok(lattices.collect())
}

/// Members of Anna's set that the reader's head lacks.
pub(super) struct Surplus<'a> {
    pub(super) key: Key,
    pub(super) head: Key,
    pub(super) members: &'a mut BTreeSet<Bytes>,
}

/// Removes the members of commits that the reader does not see, and so leaves those of other programs.
pub(super) async fn keep_foreign(task: &Task, sets: Vec<Surplus<'_>>) -> Result<(), Failure> {
    if sets.is_empty() || !has_guards(&task.shared.node) {
        return Ok(());
    }
    // A commit is in the log before it is published. So after this scan, the newest heads have all published members.
    task.refresh().await?;
    let (heads, segments) = loop {
        let heads = Head::newest(task, sets.iter().map(|set| set.head.clone()).collect()).await?;
        match Segments::of(task, None, &heads).await {
            Err(failure) if failure.error_code() == ErrorCode::Conflict && task.has_time() => {}
            segments => break (heads, segments?),
        }
    };
    // The head of a set that was deleted meanwhile has forgotten which members came from commits.
    let keys: Vec<_> = sets.iter().map(|set| set.key.clone()).collect();
    let deleted = task.consult(move |_, node| keys.into_iter().find(|key| node.has_version(key)));
    if let Some(key) = deleted.await {
        return Err(conflict(&key));
    }
    for (set, head) in sets.into_iter().zip(&heads) {
        // An adopted member is older than all heads, even if a commit has added it again.
        let adopted = head.segments().iter().filter(|segment| segment.is_adopted);
        let adopted: BTreeSet<_> =
            adopted.flat_map(|segment| segments.members_in(segment)).collect();
        for member in segments.members_of(head, false).filter(|member| !adopted.contains(member)) {
            set.members.remove(member);
        }
    }
    Ok(())
}

/// The members that must be in Anna's sets before their commit is acknowledged.
#[derive(Default)]
pub(crate) struct Publication(Vec<Arc<Merge>>);

impl Publication {
    /// Without isolation levels, readers rely on Anna's set. And a request that `is_one_merge` stands for a direct write.
    pub(crate) fn of(task: &Task, merges: &BySet, is_one_merge: bool) -> Self {
        let node = &task.shared.node;
        let is_urgent = node.plain_keys && (is_one_merge || !has_guards(node));
        Self(merges.values().flatten().filter(|_| is_urgent).cloned().collect())
    }

    /// Merges the members. The attempt must have committed.
    pub(crate) async fn publish(self, task: &Task) {
        let value_of = |merges: &[Arc<Merge>]| {
            let first = merges.first()?;
            let members: BTreeSet<_> = merges.iter().flat_map(|merge| merge.added()).collect();
            let payload = sets::payload_of(members.into_iter().cloned());
            let lattice = sets::lattice_of(first.is_ordered);
            (!payload.is_empty()).then(|| (first.key.clone(), lattice, payload))
        };
        let by_set = self.0.chunk_by(|left, right| left.key == right.key);
        let values: Vec<_> = by_set.filter_map(value_of).collect();
        if !values.is_empty() {
            // The commit stands after a failure. The store publishes its members, too, and repeats that until it succeeds.
            let _ = task.ask(|request_id| Event::Merge { request_id, values }).await;
        }
    }
}
