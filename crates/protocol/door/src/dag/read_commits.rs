//! Finds the commits that tokens have read. A token only names a commit with many keys.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use super::contents::Commits;
use super::foreign;
use crate::failure::{mismatch, refused};
use crate::records::{Contents, ReadCommit};
use crate::task::Task;
use aft_api::v1::Failure;
use aft_core::{Commit, Key, Version};
use aft_node::{Errand, Refusal, Report};

/// The commit of each read in some tokens.
///
/// A join checks the reads of each branch against the whole records of the others. So a named commit stays an excerpt only if all
/// tokens have read it, and if the store can answer the questions of later reads about it.
pub(super) async fn commits_in(
    task: &Task,
    all: &[Contents],
    meets_reads: bool,
) -> Result<Commits, Failure> {
    let (mut commits, mut named) = (Commits::new(), BTreeMap::<Version, Vec<&ReadCommit>>::new());
    for message in all.iter().flat_map(|contents| &contents.commits) {
        let version = message.version().ok_or_else(foreign)?;
        if message.is_named() {
            named.entry(version).or_default().push(message);
        } else if let Entry::Vacant(entry) = commits.entry(version) {
            entry.insert(Arc::new(message.commit().ok_or_else(foreign)?));
        }
    }
    named.retain(|version, _| !commits.contains_key(version));
    let mut wanted = Vec::new();
    for (version, messages) in &named {
        let key = messages.first().and_then(|one| Key::parse(one.read.first()?).ok());
        wanted.push((key.ok_or_else(foreign)?, version.clone()));
    }
    commits.extend(known(task, &wanted).await.into_iter().map(by_version));
    if !meets_reads && task.shared.node.mode().store_answers_alone() {
        for (version, messages) in named.iter().filter(|(_, messages)| messages.len() == all.len())
        {
            if let Entry::Vacant(entry) = commits.entry(version.clone()) {
                entry.insert(Arc::new(ReadCommit::excerpt(messages).ok_or_else(foreign)?));
            }
        }
    }
    wanted.retain(|(_, version)| !commits.contains_key(version));
    commits.extend(from_store(task, wanted).await?.into_iter().map(by_version));
    Ok(commits)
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
pub(super) async fn from_store(
    task: &Task,
    wanted: Vec<(Key, Version)>,
) -> Result<Vec<Arc<Commit>>, Failure> {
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
