//! Finds the commits that tokens have read. A token only names a commit with many keys.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use super::ancestry::Ancestry;
use super::contents::Commits;
use super::foreign;
use super::lineage::Lineage;
use super::role::Kind;
use crate::failure::{mismatch, refused};
use crate::records::ReadCommit;
use crate::task::Task;
use aft_api::v1::Failure;
use aft_core::{Commit, Key, Timestamp, Version};
use aft_node::{Beginning, Errand, Refusal, Report};

/// A sidecar notices a new history within this time. A younger chain without names takes that risk as one block does, and keeps
/// its number of round trips.
const MAY_SPAN_LOSS_FROM: Duration = Duration::from_secs(1);
/// A loss undoes the latest commits, so a look at this number of the newest ones finds it.
const LOOKED_AT_MAX: usize = 8;

/// The commit of each read in a lineage. Only a join has an `ancestry`.
///
/// A join checks the reads of each branch against the whole records of the others. So a named commit stays an excerpt only if all
/// branches have read it, and if the store can answer the questions of later reads about it.
pub(super) async fn commits_in(
    task: &Task,
    lineage: &Lineage,
    ancestry: Option<&Ancestry>,
    meets_reads: bool,
) -> Result<Commits, Failure> {
    let mut commits = Commits::new();
    let mut named = BTreeMap::<Version, (Vec<&ReadCommit>, Vec<usize>)>::new();
    for (run, contents) in lineage.contents().enumerate() {
        for message in &contents.commits {
            let version = message.version().ok_or_else(foreign)?;
            if message.is_named() {
                let (messages, readers) = named.entry(version).or_default();
                messages.push(message);
                readers.push(run);
            } else if let Entry::Vacant(entry) = commits.entry(version) {
                entry.insert(Arc::new(message.commit().ok_or_else(foreign)?));
            }
        }
    }
    named.retain(|version, _| !commits.contains_key(version));
    if named.is_empty() {
        return Ok(commits);
    }
    let wanted: Option<Vec<_>> =
        named.values().map(|(messages, _)| messages.first()?.first_read()).collect();
    let mut wanted = wanted.ok_or_else(foreign)?;
    commits.extend(known(task, &wanted).await.into_iter().map(by_version));
    if !meets_reads && task.shared.node.mode().store_answers_alone() {
        let heads = lineage.heads();
        for (version, (messages, readers)) in named {
            let is_shared = ancestry.is_none_or(|ancestry| lead_to_all(ancestry, &readers, &heads));
            if let (true, Entry::Vacant(entry)) = (is_shared, commits.entry(version)) {
                entry.insert(Arc::new(ReadCommit::excerpt(&messages).ok_or_else(foreign)?));
            }
        }
    }
    wanted.retain(|(_, version)| !commits.contains_key(version));
    commits.extend(from_store(task, wanted).await?.into_iter().map(by_version));
    Ok(commits)
}

fn lead_to_all(ancestry: &Ancestry, readers: &[usize], heads: &[usize]) -> bool {
    heads.iter().all(|head| {
        let earlier = &readers[..readers.partition_point(|reader| reader <= head)];
        earlier.iter().rev().any(|reader| ancestry.leads_to(*reader, *head))
    })
}

/// Refuses a lineage that has read a commit which the store has lost since.
pub(super) async fn check_not_undone(
    task: &Task,
    lineage: &Lineage,
    beginning: Beginning,
) -> Result<(), Failure> {
    let node = &task.shared.node;
    let now = task.now();
    let age = Duration::from_nanos(now.wall_ns.saturating_sub(beginning.at.0));
    let may_span_loss = match beginning.history {
        // Such a store is restored only while its sidecars are stopped.
        0 => age >= now.elapsed,
        _ => age >= MAY_SPAN_LOSS_FROM || lineage.runs.iter().any(|run| run.kind() == Kind::Named),
    };
    if !may_span_loss {
        return Ok(());
    }
    let kept_ns = u64::try_from(node.retry_window.as_nanos()).unwrap_or(u64::MAX);
    let outcomes_from = Timestamp(now.wall_ns.saturating_sub(kept_ns));
    // An old key without a value may have left the store, with its outcome.
    let leaves_trace =
        |read: &&ReadCommit| read.timestamp_ns >= outcomes_from.0 || read.expires_ns.is_empty();
    let mut read: Vec<_> =
        lineage.contents().flat_map(|contents| &contents.commits).filter(leaves_trace).collect();
    read.sort_unstable_by_key(|commit| Reverse(commit.timestamp_ns));
    read.dedup_by_key(|commit| commit.timestamp_ns);
    let newest: Vec<_> =
        read.into_iter().take(LOOKED_AT_MAX).filter_map(ReadCommit::first_read).collect();
    if newest.is_empty() {
        return Ok(());
    }
    match task.errand(Errand::Undone(newest, outcomes_from), false).await?.report {
        Report::Undone(true) => Err(refused(&Refusal::FailedOver)),
        Report::Undone(false) => Ok(()),
        _ => Err(mismatch()),
    }
}

/// The whole records of these versions, from the node or else from the store.
pub(super) async fn whole(
    task: &Task,
    mut wanted: Vec<(Key, Version)>,
) -> Result<Vec<Arc<Commit>>, Failure> {
    let known: Commits = known(task, &wanted).await.into_iter().map(by_version).collect();
    wanted.retain(|(_, version)| !known.contains_key(version));
    Ok(from_store(task, wanted).await?.into_iter().chain(known.into_values()).collect())
}

fn by_version(commit: Arc<Commit>) -> (Version, Arc<Commit>) {
    (commit.version.clone(), commit)
}

/// The whole records that the node has of these versions.
async fn known(task: &Task, wanted: &[(Key, Version)]) -> Vec<Arc<Commit>> {
    if wanted.is_empty() {
        return Vec::new();
    }
    let wanted = wanted.to_vec();
    let known = task.consult(move |_, node| {
        wanted.iter().filter_map(|(key, version)| node.known_commit(key, version)).collect()
    });
    known.await
}

/// The whole records of these versions. If the store lacks one, the transaction cannot go on.
async fn from_store(task: &Task, wanted: Vec<(Key, Version)>) -> Result<Vec<Arc<Commit>>, Failure> {
    if wanted.is_empty() {
        return Ok(Vec::new());
    }
    let Report::Commits(found) = task.errand(Errand::Commits(wanted.clone()), false).await?.report
    else {
        return Err(mismatch());
    };
    let whole = |((key, _), commit): (_, Option<_>)| {
        commit.ok_or_else(|| refused(&Refusal::Collected(key)))
    };
    wanted.into_iter().zip(found).map(whole).collect()
}
