//! Marks for keys that have left the store.
//!
//! A commit whose writer died before its log entry landed is [completed](crate::unlogged) much later. It must not bring back a key
//! that was deleted meanwhile. So a sweep leaves a mark with the timestamp of each deletion that it removes.
//!
//! A mark goes when no older commit can still be in no log. Each sweep completes such commits for its own share only. So the
//! object `swept` says how far each share has come.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::Engine;
use crate::client::together;
use crate::names;
use crate::service::{ListedObject, Tag};
use aft_core::{Commit, Key, Timestamp};
use aft_storage::{Share, StorageError};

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

    /// The keys of a commit that were deleted after it, and have left the store.
    pub async fn marked_after(&self, commit: &Commit) -> Result<Vec<Key>, StorageError> {
        let keys = || commit.keys.iter().map(|written| &written.key);
        let mut marks = self.objects.get_all(keys().map(names::deletion_mark).collect()).await?;
        let mut marked = Vec::new();
        for key in keys() {
            let Some(mark) = marks.remove(&names::deletion_mark(key)) else { continue };
            let decode = |stored: Bytes| {
                let at = std::str::from_utf8(&stored).ok().and_then(|text| text.parse().ok());
                let why = || format!("the mark of the deleted key {key} is no timestamp");
                at.map(Timestamp).ok_or_else(|| StorageError::Damaged(why()))
            };
            if self.objects.decode(mark, decode).await?.0 > commit.version.timestamp {
                marked.push(key.clone());
            }
        }
        Ok(marked)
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
