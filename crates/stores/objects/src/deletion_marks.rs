//! Marks for keys that have left the store.
//!
//! A commit whose writer died before its log entry landed is [completed](crate::unlogged) much later. It must not bring back a key
//! that was deleted meanwhile. So a sweep leaves a mark with the timestamp of each deletion that it removes.
//!
//! A mark goes when no older commit can still be in no log. Each sweep completes such commits for its own share only. So the
//! object `swept` says how far each share has come.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::Engine;
use crate::client::together;
use crate::names;
use crate::service::{ListedObject, LogListing, Tag};
use aft_core::{Commit, Key, Timestamp};
use aft_storage::{Share, StorageError};

/// A page of a listing costs as much as this number of reads. Few keys have a mark, so a listing saves most reads.
const GETS_FOR_A_LISTING: usize = 12;

/// Keys that have left the store, each with the timestamp of its deletion.
pub(crate) struct DeletionMarks(BTreeMap<Key, Timestamp>);

impl DeletionMarks {
    /// The keys of a commit that were deleted after it.
    pub fn after(&self, commit: &Commit) -> Vec<Key> {
        let is_after =
            |key: &&Key| self.0.get(*key).is_some_and(|at| *at > commit.version.timestamp);
        commit.keys.iter().map(|written| &written.key).filter(is_after).cloned().collect()
    }
}

/// The content of the object `swept`. Each commit before one of these times is in a log, or was collected.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Progress {
    /// For the whole store.
    whole: u64,
    /// For each share of the division that has swept last.
    shares: Vec<u64>,
}

impl Progress {
    fn note(&mut self, share: Share, before: Timestamp) {
        let count = share.of.max(1) as usize;
        if self.shares.len() != count {
            self.shares = vec![0; count];
        }
        if let Some(of_share) = self.shares.get_mut(share.part as usize) {
            *of_share = before.0.max(*of_share);
        }
        self.whole = self.whole.max(self.shares.iter().copied().min().unwrap_or_default());
    }

    fn encode(&self) -> Bytes {
        let numbers = [&self.whole].into_iter().chain(&self.shares).map(u64::to_string);
        numbers.collect::<Vec<_>>().join(" ").into()
    }

    fn decode(stored: &[u8]) -> Option<Self> {
        let words = std::str::from_utf8(stored).ok()?.split(' ');
        let mut numbers = words.map(|word| word.parse().ok());
        Some(Self { whole: numbers.next()??, shares: numbers.collect::<Option<_>>()? })
    }
}

impl Engine {
    /// Marks keys that are about to leave the store, each with the timestamp of its deletion.
    pub async fn mark_deletions(
        &self,
        keys: &BTreeMap<Key, Timestamp>,
    ) -> Result<(), StorageError> {
        let marks =
            keys.iter().map(|(key, at)| (names::deletion_mark(key), at.0.to_string().into()));
        self.objects.write_all(&marks.collect::<Vec<_>>()).await
    }

    /// Reads the marks of the keys that these commits have written.
    pub async fn deletion_marks(
        &self,
        commits: &[Arc<Commit>],
    ) -> Result<DeletionMarks, StorageError> {
        let mut keys = BTreeMap::new();
        for written in commits.iter().flat_map(|commit| commit.keys.iter()) {
            keys.insert(names::deletion_mark(&written.key), written.key.clone());
        }
        if let Some(listed) = self.list_marks(keys.len() / GETS_FOR_A_LISTING).await? {
            keys.retain(|name, _| listed.contains(name));
        }
        let mut marks = BTreeMap::new();
        for (name, mark) in self.objects.get_all(keys.keys().cloned().collect()).await? {
            let Some(key) = keys.remove(&name) else { continue };
            let decode = |stored: Bytes| {
                let at = std::str::from_utf8(&stored).ok().and_then(|text| text.parse().ok());
                let why = || format!("the mark of the deleted key {key} is no timestamp");
                at.map(Timestamp).ok_or_else(|| StorageError::Damaged(why()))
            };
            let (at, _) = self.objects.decode(mark, decode).await?;
            marks.insert(key, at);
        }
        Ok(DeletionMarks(marks))
    }

    /// The names of all marks. `None` if they need more than `pages_max` pages, or if a listing would read the whole store.
    async fn list_marks(&self, pages_max: usize) -> Result<Option<BTreeSet<String>>, StorageError> {
        if self.objects.profile().log_listing != LogListing::Together {
            return Ok(None);
        }
        let (mut listed, mut after) = (BTreeSet::new(), None);
        for _ in 0..pages_max {
            let page = self.objects.list(names::DELETION_MARKS, after, Share::ALL).await?;
            listed.extend(page.objects.into_iter().map(|mark| mark.name));
            after = page.next;
            if after.is_none() {
                return Ok(Some(listed));
            }
        }
        Ok(None)
    }

    /// Deletes those of these marks that no commit needs any more.
    pub async fn sweep_marks(&self, mut marks: Vec<ListedObject>) -> Result<(), StorageError> {
        if marks.is_empty() {
            return Ok(());
        }
        let (progress, _) = self.progress().await?;
        // A mark is written after the time that it holds, so it need not be read.
        marks.retain(|mark| mark.written_ns < progress.whole);
        let deleted =
            marks.iter().map(|mark| self.objects.delete(&mark.name, Some(mark.tag.clone())));
        together(deleted.collect::<Vec<_>>()).await.map(drop)
    }

    /// Notes that a whole sweep has completed the commits of its share up to a time. If another process notes its sweep at the
    /// same moment, the marks stay for one more sweep. Deletes those of the sweep's own marks that are needless by now.
    pub async fn note_swept(
        &self,
        share: Share,
        before: Timestamp,
        marked: BTreeMap<Key, Timestamp>,
    ) -> Result<(), StorageError> {
        if before == Timestamp(0) {
            return Ok(());
        }
        let (mut progress, tag) = self.progress().await?;
        progress.note(share, before);
        _ = match tag {
            Some(tag) => self.objects.replace(names::SWEPT, progress.encode(), tag).await?,
            None => self.objects.create(names::SWEPT, progress.encode()).await?,
        };
        let needless = marked.iter().filter(|(_, at)| at.0 < progress.whole);
        let needless: Vec<_> = needless.map(|(key, _)| names::deletion_mark(key)).collect();
        self.objects.delete_all(&needless).await
    }

    /// A damaged object counts as no progress, and is replaced.
    async fn progress(&self) -> Result<(Progress, Option<Tag>), StorageError> {
        let found = self.objects.get(names::SWEPT).await?;
        let progress = found.as_ref().and_then(|found| Progress::decode(&found.bytes));
        Ok((progress.unwrap_or_default(), found.map(|found| found.tag)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_whole_store_is_as_far_as_its_slowest_share() {
        let mut progress = Progress::default();
        for (part, of, before, whole) in [(0, 2, 9, 0), (1, 2, 7, 7), (2, 3, 20, 7), (0, 1, 12, 12)]
        {
            progress.note(Share { part, of }, Timestamp(before));
            assert_eq!(progress.whole, whole);
            assert_eq!(Progress::decode(&progress.encode()), Some(progress.clone()));
        }
    }
}
