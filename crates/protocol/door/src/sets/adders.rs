//! Checks that a reader of a set has seen the whole commit of each member.
//!
//! The node fits a read only to the commit that has written the head. But the head also has the members of all earlier adders, so
//! no other key may have been read from before one of these.

use std::collections::BTreeSet;

use super::{conflict, has_guards};
use crate::confirmation::KEYS_AT_ONCE;
use crate::task::Task;
use aft_api::v1::Failure;
use aft_core::{AttemptId, Commit, Key, Version};
use aft_node::{Isolation, ReadAt, ReadValue, ValueSource};
use aft_storage::sets;

/// Fails with a conflict if an attempt has seen a member without another write of its commit. `has_additions`: the door has writes
/// for the attempt that the node does not know yet.
pub(crate) async fn confirm_adders(
    task: &Task,
    txn: &AttemptId,
    level: Isolation,
    has_additions: bool,
) -> Result<(), Failure> {
    // Without guards, members are added after their commit. A commit that guards all reads needs no other check.
    let is_default = level == Isolation::SerializableIfWriting;
    if !has_guards(&task.shared.node)
        || level == Isolation::Serializable
        || is_default && has_additions
    {
        return Ok(());
    }
    let own = txn.clone();
    let reads = task.consult(move |_, node| node.versions_read(&own, sets::is_head)).await;
    let Some(reads) = reads.filter(|reads| !(is_default && reads.is_writing)) else {
        return Ok(());
    };
    let mut keys = reads.keys;
    if !reads.ranges.is_empty() {
        task.refresh().await?;
        let known: BTreeSet<_> = keys.iter().map(|(key, _)| key.clone()).collect();
        // A listing has found all its other keys missing.
        for range in reads.ranges {
            let listed = task.keys_in(range).await?.into_iter();
            keys.extend(listed.filter(|key| !known.contains(key)).map(|key| (key, None)));
        }
    }
    confirm(task, keys).await
}

/// The same for the keys of a get without an attempt.
pub(super) async fn confirm_get(
    task: &Task,
    keys: &[Key],
    reads: &[ReadValue],
) -> Result<(), Failure> {
    if !has_guards(&task.shared.node) {
        return Ok(());
    }
    confirm(task, keys.iter().cloned().zip(reads.iter().map(version_of)).collect()).await
}

async fn confirm(task: &Task, reads: Vec<ReadAt>) -> Result<(), Failure> {
    let heads = Heads::among(&reads);
    let older = heads.older_reads(reads);
    if older.is_empty() {
        return Ok(());
    }
    // Each adder was in the log before the next head was written.
    task.refresh().await?;
    let mut changed = Vec::new();
    for part in older.chunks(KEYS_AT_ONCE) {
        let latest = task.get(None, part.iter().map(|(key, _)| key.clone()).collect()).await?;
        let differing =
            part.iter().zip(&latest).filter(|((_, seen), now)| *seen != version_of(now));
        changed.extend(differing.map(|(read, _)| read.clone()));
    }
    let missed = task.consult(move |_, node| {
        changed.into_iter().find(|read| node.may_have_passed(read, |commit| heads.may_hold(commit)))
    });
    missed.await.map_or(Ok(()), |(key, _)| Err(conflict(&key)))
}

/// The heads that a reader has found, with their versions.
struct Heads(Vec<(Key, Version)>);

impl Heads {
    fn among(reads: &[ReadAt]) -> Self {
        let heads = reads.iter().filter(|(key, _)| sets::is_head(key));
        Self(heads.filter_map(|(key, seen)| Some((key.clone(), seen.clone()?))).collect())
    }

    /// The reads that an adder may have come after. A head decides what its set's own key and its segments show.
    fn older_reads(&self, mut reads: Vec<ReadAt>) -> Vec<ReadAt> {
        let newest = self.0.iter().map(|(_, version)| version).max();
        let sets: BTreeSet<_> =
            self.0.iter().filter_map(|(head, _)| sets::set_of_head(head.as_str())).collect();
        reads.retain(|(key, seen)| {
            let is_shown = sets::is_head(key) || key.is_users() && !sets::has_record(key);
            seen.as_ref() < newest && is_shown && !sets.contains(key.as_str())
        });
        reads
    }

    /// Whether one of the heads may have members of this commit. An excerpt does not name all keys of its commit.
    fn may_hold(&self, commit: &Commit) -> bool {
        self.0.iter().any(|(head, version)| {
            commit.version <= *version && (commit.written(head).is_some() || !commit.is_whole())
        })
    }
}

fn version_of(read: &ReadValue) -> Option<Version> {
    match &read.source {
        ValueSource::Committed(version) => Some(version.clone()),
        _ => None,
    }
}
