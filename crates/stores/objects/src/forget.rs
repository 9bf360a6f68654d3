//! Deletes keys that were deleted, or whose values have expired, with the commits that no other key needs.
//!
//! Such a version may leave the store only after all older versions of its keys. Otherwise a node that reads the logs afterwards
//! would find an older value. The sweep has read all logs when it gets here, and knows the newest version of each key. It then
//! reads the logs a second time, for the older versions of the few keys in question.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::Engine;
use crate::log::position::Position;
use crate::outcome_record::EntryRef;
use crate::outcomes::OUTCOMES_AT_ONCE;
use crate::sweep::LiveSet;
use aft_core::{Commit, Key, Timestamp};
use aft_storage::{LogScope, StorageError, Superseded, Sweep, Swept};

/// Commits that may have left no value.
#[derive(Debug, Default)]
pub(crate) struct Endings(Vec<(EntryRef, Arc<Commit>)>);

impl Endings {
    /// Notes a commit if some of its values may have ended before `before`.
    pub fn note(&mut self, place: &EntryRef, commit: &Arc<Commit>, before: Timestamp) {
        if commit.may_end() && commit.version.timestamp < before {
            self.0.push((place.clone(), commit.clone()));
        }
    }
}

impl Engine {
    /// Deletes the noted commits that no key needs any more, and the older versions of their keys. Adds the keys that
    /// leave to `marked`.
    pub async fn forget_keys(
        &self,
        sweep: &Sweep,
        live_set: &LiveSet,
        endings: Endings,
        marked: &mut BTreeMap<Key, Timestamp>,
        swept: &mut Swept,
    ) -> Result<(), StorageError> {
        let is_over = |commit: &Commit| {
            let mut keys = commit.keys.iter();
            keys.all(|w| w.expires < sweep.ended_before || live_set.has_newer(&w.key, commit))
        };
        let is_ours =
            |commit: &Commit| sweep.share.has(commit.version.writer.transaction_id().as_str());
        let ours = endings.0.into_iter().filter(|(_, commit)| is_ours(commit));
        let (over, staying): (Vec<_>, Vec<_>) = ours.partition(|(_, commit)| is_over(commit));
        let parts = self.ended_parts(sweep, live_set, staying).await?;
        if over.is_empty() && parts.is_empty() {
            return Ok(());
        }
        let mut newest = BTreeMap::new();
        for Superseded { commit, keys, .. } in &parts {
            newest.extend(keys.iter().map(|key| (key.clone(), commit.version.timestamp)));
        }
        for (_, commit) in &over {
            let keys = commit.keys.iter().filter(|w| !live_set.has_newer(&w.key, commit));
            newest.extend(keys.map(|w| (w.key.clone(), commit.version.timestamp)));
        }
        self.mark_deletions(&newest).await?;
        marked.extend(newest.clone());
        let restored = self.damaged_segments.restored_names();
        swept.versions += self.delete_older(&newest).await?;
        if self.damaged_segments.has_others_than(&restored) {
            // The new damage may hide an older version, and its repair would bring the key back. The next sweep tries again.
            return Ok(());
        }
        let commits = over.iter().map(|(_, commit)| Superseded {
            commit: commit.clone(),
            keys: commit.keys.iter().map(|written| written.key.clone()).collect(),
            deletes_record: true,
        });
        let collected = self.collect_all(commits.chain(parts).collect()).await?;
        swept.versions += collected.versions;
        swept.records += collected.records;
        for (_, commit) in &over {
            commit.keys.iter().for_each(|w| self.latest_versions.forget(&w.key, &commit.version));
        }
        // This also removes the entries of commits whose collection stopped halfway.
        let writer = |commit: &Commit| commit.version.writer.clone();
        self.remove_entries(over.iter().map(|(place, commit)| (place.clone(), writer(commit))))
            .await
    }

    /// The ended latest versions that these commits still hold. The commits stay for other keys.
    async fn ended_parts(
        &self,
        sweep: &Sweep,
        live_set: &LiveSet,
        staying: Vec<(EntryRef, Arc<Commit>)>,
    ) -> Result<Vec<Superseded>, StorageError> {
        let commits: BTreeMap<_, _> = staying.iter().map(|(_, c)| (&c.version, c)).collect();
        let parts = commits.into_values().filter_map(|commit| {
            let ended = commit.keys.iter().filter(|written| {
                written.expires < sweep.ended_before && !live_set.has_newer(&written.key, commit)
            });
            let keys: Vec<_> = ended.map(|written| written.key.clone()).collect();
            let has_any = !keys.is_empty();
            has_any.then(|| Superseded { commit: commit.clone(), keys, deletes_record: false })
        });
        let (parts, mut held): (Vec<_>, _) = (parts.collect(), Vec::new());
        // The log names these keys for as long as the commit stays. Only the outcome shows whether an earlier sweep was here.
        for some in parts.chunks(OUTCOMES_AT_ONCE) {
            let id = |part: &Superseded| part.commit.version.writer.transaction_id();
            let outcomes = self.find_outcomes(some.iter().map(id).collect()).await?;
            for mut part in some.iter().cloned() {
                let Some(Ok((found, _))) = outcomes.get(&id(&part)) else { continue };
                part.keys.retain(|key| found.has_value(key, &part.commit.version));
                held.extend(Some(part).filter(|part| !part.keys.is_empty()));
            }
        }
        Ok(held)
    }

    /// Deletes all versions of keys that are older than the given ones. Returns their number.
    async fn delete_older(&self, newest: &BTreeMap<Key, Timestamp>) -> Result<u64, StorageError> {
        let (mut position, mut deleted, mut end) = (Position::default(), 0, false);
        while !end {
            let read = self.read_logs(position, LogScope::All).await?;
            let mut seen = BTreeSet::new();
            let older = read.commits.into_iter().filter_map(|(_, commit)| {
                let at = commit.version.timestamp;
                let is_older = |key: &&Key| newest.get(*key).is_some_and(|newest| at < *newest);
                let keys = commit.keys.iter().map(|written| &written.key);
                let keys: Vec<_> = keys.filter(is_older).cloned().collect();
                let is_new = !keys.is_empty() && seen.insert(commit.version.clone());
                is_new.then_some(Superseded { commit, keys, deletes_record: false })
            });
            deleted += self.collect_all(older.collect()).await?.versions;
            (position, end) = (read.next, read.end);
        }
        Ok(deleted)
    }
}
