//! Segments: the objects that make up the logs.
//!
//! A segment is created once. After that, entries are only removed from it, or the segment is merged with its
//! neighbours into a new one (`compaction.rs`). A segment without entries is deleted.
//!
//! A copy of the request that created a segment may arrive at any later time, for example from a proxy that repeats
//! requests. It creates a deleted segment again, with all its entries. If these belong to collected commits, nodes notice
//! this and collect the commits again. But readers would take an entry that never counted for a commit, because its number
//! is below the low-water mark. So a segment from which such an entry was removed is *void*: it stays, even without entries,
//! until no copy can arrive any more.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use crate::client::{ObjectClient, together};
use crate::names;
use crate::outcome_record::EntryRef;
use crate::service::{ListedObject, LogListing, Object, Tag};
use aft_core::{AttemptId, Commit};
use aft_storage::{StorageError, codec, remains};
use aft_wire::{LogSegment, NumberedRecord};

/// How often a segment is read again because others change it at the same time.
const TRIES: u32 = 20;

/// A log entry: a commit and its number in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Entry {
    pub number: u64,
    /// The commit. It has no keys if [`is_apart`](Self::is_apart).
    pub commit: Arc<Commit>,
    /// Whether the commit record is too large for the log, so that readers take it from the outcome.
    pub is_apart: bool,
}

impl Entry {
    /// An entry for a commit. A record of more than `record_max` bytes is left out.
    pub fn new(number: u64, commit: &Arc<Commit>, record_max: usize) -> Self {
        let is_apart = record_size(commit) > record_max;
        let commit = if is_apart { remains::of_commit(commit) } else { commit.clone() };
        Self { number, commit, is_apart }
    }
}

/// Approximate size of a commit record in bytes.
pub(crate) fn record_size(commit: &Commit) -> usize {
    128 + commit.keys.iter().map(|written| written.key.as_str().len() + 4).sum::<usize>()
}

/// The content of a segment.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Segment {
    /// Low-water mark of the log: all entries before this number are settled.
    pub low_water_mark: u64,
    /// Whether all entries of this segment are settled.
    pub is_settled: bool,
    /// Whether this segment replaces the parts that it was merged from. The parts are then being deleted, so an entry
    /// that they lack does not count as removed.
    pub replaces: bool,
    /// Whether entries were removed whose commits did not take effect.
    pub is_void: bool,
    pub entries: Vec<Entry>,
    /// Entries that cannot be read. They stay when the segment is written again, because they show that commits are
    /// missing.
    pub unread: Vec<NumberedRecord>,
    /// Whether a part of the stored segment cannot be read.
    pub is_damaged: bool,
}

impl Segment {
    pub fn decode(name: &str, stored: Bytes) -> Result<Self, StorageError> {
        let damaged = |why: String| StorageError::Damaged(format!("the log segment {name}: {why}"));
        if stored.is_empty() {
            return Err(damaged("it is empty".to_owned()));
        }
        let stored = LogSegment::decode(stored).map_err(|error| damaged(error.to_string()))?;
        let entry = |stored: &NumberedRecord| {
            let record = stored.record.as_ref();
            let record = record.ok_or_else(|| damaged("an entry holds no record".to_owned()))?;
            Ok::<_, StorageError>(Entry {
                number: stored.number,
                commit: codec::commit_of(record)?,
                is_apart: stored.apart,
            })
        };
        // An answer may belong to another request.
        if !stored.name.is_empty() && stored.name != name {
            return Err(damaged(format!("it is the segment {}", stored.name)));
        }
        // One damaged entry does not make the other entries unreadable.
        let (mut entries, mut unread) = (Vec::new(), Vec::new());
        for record in stored.records {
            match entry(&record) {
                Ok(entry) => entries.push(entry),
                Err(why) => {
                    tracing::error!(
                        event = "log.entry_damaged",
                        "an entry of {name} is damaged and ignored: {why}"
                    );
                    unread.push(record);
                }
            }
        }
        let is_damaged = !unread.is_empty();
        let LogSegment {
            low: low_water_mark, settled: is_settled, replaces, void: is_void, ..
        } = stored;
        Ok(Self { low_water_mark, is_settled, replaces, is_void, entries, unread, is_damaged })
    }

    /// Encodes the segment for the object `name`.
    pub fn encode(&self, name: &str) -> Bytes {
        let record = |entry: &Entry| NumberedRecord {
            number: entry.number,
            record: Some(codec::record_of(&entry.commit)),
            apart: entry.is_apart,
        };
        let records = self.entries.iter().map(record).chain(self.unread.clone()).collect();
        let Self { low_water_mark: low, is_settled: settled, replaces, is_void: void, .. } = *self;
        let name = name.to_owned();
        LogSegment { low, settled, records, replaces, name, void }.encode_to_vec().into()
    }
}

/// A segment in a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ListedSegment {
    pub first: u64,
    pub last: u64,
    pub name: String,
    pub size: u64,
    /// Time of the last write, in nanoseconds since the Unix epoch.
    pub written_ns: u64,
    /// The segment itself, if the listing returned it.
    pub object: Option<Object>,
}

impl ListedSegment {
    pub fn of(listed: ListedObject) -> Option<Self> {
        let (_, first, last) = names::parse_segment(&listed.name)?;
        let ListedObject { name, size, written_ns, tag, bytes } = listed;
        let object = bytes.map(|bytes| Object { name: name.clone(), bytes, tag });
        Some(Self { first, last, name, size, written_ns, object })
    }

    /// Whether `part` is another segment whose numbers all belong to this segment, too.
    pub fn covers(&self, part: &Self) -> bool {
        self.name != part.name && self.first <= part.first && part.last <= self.last
    }

    /// Reads the segment, or decodes what the listing returned. Returns `None` if the segment no longer exists. A damaged
    /// segment is returned as one without entries. Its commits are also stored in their outcomes, and are appended to the
    /// log again (`repair.rs`).
    pub async fn read(&self, objects: &ObjectClient) -> Result<Option<Segment>, StorageError> {
        let read = match &self.object {
            Some(object) => {
                let decode = |stored| Segment::decode(&self.name, stored);
                objects.decode(object.clone(), decode).await.map(|(segment, _)| Some(segment))
            }
            None => read(objects, &self.name).await,
        };
        let damaged = || Some(Segment { is_damaged: true, ..Segment::default() });
        Ok(objects.skip_damaged(read)?.unwrap_or_else(damaged))
    }
}

/// Reads a segment. Returns `None` if it does not exist.
pub(crate) async fn read(
    objects: &ObjectClient,
    name: &str,
) -> Result<Option<Segment>, StorageError> {
    Ok(fetch(objects, name).await?.map(|(segment, _)| segment))
}

/// Does the same as [`read`], and also returns the state of the object for a conditional write.
pub(crate) async fn fetch(
    objects: &ObjectClient,
    name: &str,
) -> Result<Option<(Segment, Tag)>, StorageError> {
    objects.read(name, |stored| Segment::decode(name, stored)).await
}

/// Creates a segment of this process's own log. If the segment already exists, an earlier try has created it. Others
/// may have removed entries from it since then. If it was damaged since then, it is written again.
pub(crate) async fn create(
    objects: &ObjectClient,
    name: &str,
    stored: &Bytes,
) -> Result<(), StorageError> {
    for _ in 0..TRIES {
        if objects.create(name, stored.clone()).await?.is_done() {
            return Ok(());
        }
        let found = match read(objects, name).await {
            Ok(Some(found)) => found,
            Ok(None) => continue,
            Err(StorageError::Damaged(_)) => {
                let Some(Object { tag, .. }) = objects.get(name).await? else { continue };
                if objects.replace(name, stored.clone(), tag).await?.is_done() {
                    return Ok(());
                }
                continue;
            }
            Err(error) => return Err(error),
        };
        let own = Segment::decode(name, stored.clone())?;
        if found.entries.iter().all(|entry| own.entries.contains(entry)) {
            return Ok(());
        }
        return Err(StorageError::Unconfirmed(format!("{name} was written by another process")));
    }
    Err(StorageError::Unconfirmed(format!("{name} exists, but a read did not find it")))
}

/// Names of the segments in which an entry can be. There are several while segments are being merged.
pub(crate) async fn covering(
    objects: &ObjectClient,
    place: &EntryRef,
) -> Result<Vec<String>, StorageError> {
    let alone = names::segment(&place.log, place.number, place.number);
    match objects.profile().log_listing {
        LogListing::Each => {
            Ok(objects.get(&alone).await?.into_iter().map(|_| alone.clone()).collect())
        }
        LogListing::Together => {
            let listed = objects.list_all(&names::segments(&place.log), None).await?;
            let names = listed.into_iter().map(|listed| listed.name);
            Ok(names.filter(|name| covers(name, place)).collect())
        }
    }
}

/// Whether a segment exists in which an entry can be.
pub(crate) async fn exists(objects: &ObjectClient, place: &EntryRef) -> Result<bool, StorageError> {
    let alone = names::segment(&place.log, place.number, place.number);
    Ok(objects.get(&alone).await?.is_some()
        || (objects.profile().log_listing == LogListing::Together
            && !covering(objects, place).await?.is_empty()))
}

/// Whether an entry can be in the segment of this name.
pub(crate) fn covers(name: &str, place: &EntryRef) -> bool {
    names::parse_segment(name).is_some_and(|(log, first, last)| {
        log == place.log && (first..=last).contains(&place.number)
    })
}

/// Why entries are removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Removal {
    /// Their commits were collected.
    Collected,
    /// Their commits have not taken effect and never will.
    Void,
}

/// Entries of one log: for each number, the attempts.
pub(crate) type Entries = BTreeMap<u64, BTreeSet<AttemptId>>;

/// Removes entries from a log. A missing entry is no error.
///
/// Each segment is written once. Separate removals from one merged segment would fail each other's conditions.
pub(crate) async fn remove(
    objects: &ObjectClient,
    log: &str,
    gone: &Entries,
    why: Removal,
) -> Result<(), StorageError> {
    let is_gone = &|entry: &Entry| {
        gone.get(&entry.number).is_some_and(|gone| gone.contains(&entry.commit.version.writer))
    };
    let alone: Vec<_> = gone.keys().map(|number| names::segment(log, *number, *number)).collect();
    let exist = together(alone.iter().map(|name| remove_from(objects, name, is_gone, why))).await?;
    // The other segments were merged with their neighbours.
    let merged = gone.keys().zip(exist).filter(|(_, exists)| !exists);
    let merged: BTreeSet<u64> = merged.map(|(number, _)| *number).collect();
    if merged.is_empty() || objects.profile().log_listing == LogListing::Each {
        return Ok(());
    }
    let listed = objects.list_all(&names::segments(log), None).await?;
    let mut wholes: Vec<_> = listed.into_iter().filter_map(ListedSegment::of).collect();
    wholes.retain(|whole| merged.range(whole.first..=whole.last).next().is_some());
    let removals = wholes.iter().map(|whole| remove_from(objects, &whole.name, is_gone, why));
    together(removals).await.map(drop)
}

/// Removes entries from a segment. Returns whether the segment exists. A damaged segment needs no change, because no
/// reader uses its entries.
pub(crate) async fn remove_from(
    objects: &ObjectClient,
    name: &str,
    is_gone: &(impl Fn(&Entry) -> bool + Sync),
    why: Removal,
) -> Result<bool, StorageError> {
    for _ in 0..TRIES {
        let Some(found) = objects.skip_damaged(fetch(objects, name).await)? else {
            return Ok(true);
        };
        let Some((mut segment, tag)) = found else { return Ok(false) };
        let before = segment.entries.len();
        segment.entries.retain(|entry| !is_gone(entry));
        segment.is_void |= why == Removal::Void && segment.entries.len() < before;
        if segment.entries.is_empty() && !segment.is_damaged && !segment.is_void {
            // No process adds entries to an existing segment, so this deletes no unseen entry.
            return objects.delete_all(&[name.to_owned()]).await.map(|()| true);
        }
        if segment.entries.len() == before
            || objects.replace(name, segment.encode(name), tag).await?.is_done()
        {
            return Ok(true);
        }
    }
    Err(StorageError::Unconfirmed(format!("other processes keep changing {name}")))
}

/// Removes unreadable entries from a segment, after their commits were appended to the log again.
pub(crate) async fn drop_unread(objects: &ObjectClient, name: &str) -> Result<(), StorageError> {
    let Some((segment, tag)) = fetch(objects, name).await? else { return Ok(()) };
    if !segment.is_damaged {
        return Ok(());
    }
    if segment.entries.is_empty() {
        return objects.delete_all(&[name.to_owned()]).await;
    }
    let segment = Segment { unread: Vec::new(), ..segment };
    // If another process changes the segment at the same time, the next sweep tries again.
    objects.replace(name, segment.encode(name), tag).await.map(drop)
}

/// Marks all remaining entries of a segment as settled.
pub(crate) async fn mark_settled(objects: &ObjectClient, name: &str) -> Result<(), StorageError> {
    let Some((segment, tag)) = fetch(objects, name).await? else { return Ok(()) };
    let segment = Segment { is_settled: true, ..segment };
    // If another process changes the segment at the same time, the next sweep tries again.
    objects.replace(name, segment.encode(name), tag).await.map(drop)
}
