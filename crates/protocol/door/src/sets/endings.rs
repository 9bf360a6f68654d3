//! Deletes a set in the commit that puts or deletes its key.

use super::has_sets;
use super::segments::{Head, key_of};
use crate::task::Task;
use aft_core::{AttemptId, Key};
use aft_node::{Lifetime, NewValue, Node, Now};
use aft_storage::sets;

type Writes = Vec<(Key, NewValue)>;

/// Adds to a put the deletion of each head whose set it replaces.
pub(crate) fn end_with_keys(now: Now, node: &Node, txn: Option<&AttemptId>, writes: &mut Writes) {
    if !has_sets(node.config()) {
        return;
    }
    let mut ended = Vec::new();
    for (key, new) in writes.iter() {
        let Some(head) = replaced_head(now, node, txn, key, new.lifetime) else { continue };
        let guard = sets::old_guard_of(key);
        ended.extend(guard.filter(|guard| node.has_value(now, txn, guard) == Some(true)));
        ended.push(head);
    }
    let own = writes.len();
    writes.extend(ended.into_iter().map(|key| (key, NewValue::DELETION)));
    if writes.len() > own && node.has_room(txn, writes).is_err() {
        writes.truncate(own);
    }
}

/// The store is not asked. So a deletion also deletes a head that may exist, while a value hides such a set until its deletion.
fn replaced_head(
    now: Now,
    node: &Node,
    txn: Option<&AttemptId>,
    key: &Key,
    lifetime: Lifetime,
) -> Option<Key> {
    let is_deletion = lifetime == Lifetime::Ended;
    sets::head_of(key).filter(|head| node.has_value(now, txn, head).unwrap_or(is_deletion))
}

/// The deletions of the segments that a put without an attempt leaves without their head.
pub(crate) async fn segments_of_replaced(task: &Task, writes: &[(Key, NewValue)]) -> Writes {
    if !has_sets(&task.shared.node) {
        return Vec::new();
    }
    let keys: Vec<_> = writes.iter().map(|(key, new)| (key.clone(), new.lifetime)).collect();
    let heads = task.consult(move |now, node| {
        let replaced = |(key, lifetime): &(Key, _)| replaced_head(now, node, None, key, *lifetime);
        keys.iter().filter_map(replaced).collect()
    });
    deletions_below(task, heads.await).await
}

/// Deletes the segments of each head that an attempt has deleted. This waits for the commit, since the set can grow until then.
pub(crate) async fn end_segments(task: &Task, txn: &AttemptId) {
    if !has_sets(&task.shared.node) {
        return;
    }
    let own = txn.clone();
    let heads = task.consult(move |_, node| node.deleted_keys(&own, sets::is_head)).await;
    let deletions = deletions_below(task, heads).await;
    if !deletions.is_empty() {
        // The commit reports why the attempt takes no more writes.
        let _ = task.put(Some(txn), deletions).await;
    }
}

/// A head that cannot be read must not keep its set from being deleted. Its segments then only take room.
async fn deletions_below(task: &Task, heads: Vec<Key>) -> Writes {
    let heads = Head::newest(task, heads).await.unwrap_or_default();
    let keys = heads.iter().flat_map(Head::segments).filter_map(|segment| key_of(&segment.id).ok());
    keys.map(|key| (key, NewValue::DELETION)).collect()
}
