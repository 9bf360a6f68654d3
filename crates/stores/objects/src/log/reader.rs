//! Reads the logs of all processes: finds the entries that the reader has not seen, and decides which of them count.
//! The crate's documentation explains why a reader misses no commit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::stream::{self, StreamExt};

use super::log_position;
use super::position::{LogProgress, Position};
use super::segment::{Entry, ListedSegment, Segment};
use crate::client::{PARALLEL_MAX, together};
use crate::names::{self, LOGS};
use crate::outcome_record::{EntryRef, OutcomeRecord};
use crate::outcomes::Found;
use crate::service::LogListing;
use crate::{Engine, LISTING_MAX};
use aft_core::Commit;
use aft_storage::{LogPage, LogPosition, LogScope, Share, StorageError};

/// Highest number of segments that one page reads.
const SEGMENTS_MAX: usize = 256;
/// A page ends after the log that brings the number of its commits to this value.
const COMMITS_MAX: usize = 4096;
/// How often a listing is started before it fails because it takes too long.
const LISTINGS_MAX: u32 = 3;

/// Result of reading the logs.
pub(crate) struct Read {
    /// The commits, each with its log entry.
    pub commits: Vec<(EntryRef, Arc<Commit>)>,
    pub next: Position,
    /// Whether the end of all logs is reached.
    pub end: bool,
    /// Number of damaged segments. Their commits are in the outcomes, too.
    pub damaged: u64,
    /// Number of commits whose records cannot be read. Nothing says which keys they wrote.
    pub lost: u64,
}

/// The segments of one log that a reader may have to read.
#[derive(Debug)]
struct ListedLog {
    name: String,
    /// The segments, in their order.
    segments: Vec<ListedSegment>,
    /// Whether the listing reached the end of the log.
    is_whole: bool,
    /// A low-water mark that was known before the listing began.
    low_water_mark: u64,
    /// The registration under which the log can be skipped from now on, if this reader reads it to its end.
    idle_at: Option<String>,
}

/// A commit whose outcome the reader must read.
struct Asked {
    commit: Arc<Commit>,
    /// The commit's entry, if its writer is known to have settled it by now.
    settled: Option<EntryRef>,
}

/// What became of a commit in the log.
enum Fate {
    /// The commit has taken effect.
    Committed(Arc<Commit>),
    /// The commit has not taken effect and never will, or it was collected.
    Void,
    /// The outcome is damaged, and the log entry does not hold the commit record.
    Lost,
    /// The transaction id has no outcome yet.
    Open,
}

impl Engine {
    pub async fn commits_since(
        &self,
        position: &LogPosition,
        scope: LogScope,
    ) -> Result<LogPage, StorageError> {
        let position: Position = log_position::decode(position)?;
        let read = self.read_logs(position.clone(), scope).await?;
        let mut commits: Vec<_> = read.commits.into_iter().map(|(_, commit)| commit).collect();
        self.latest_versions.note_page(&position, &read.next, &commits);
        let Read { next, end, damaged, lost, .. } = read;
        let next = log_position::encode(&next)?;
        if scope == LogScope::Others {
            // These commits are in this process's log, which is left out here. But they come from other processes.
            commits.append(&mut self.appended_again.lock());
        }
        Ok(LogPage { commits, next, end, damaged: damaged + lost })
    }

    /// Reads the entries that the reader has not seen.
    pub async fn read_logs(
        &self,
        position: Position,
        scope: LogScope,
    ) -> Result<Read, StorageError> {
        let skipped = (scope == LogScope::Others).then_some(&self.log.name[..]);
        let known = position.clone();
        let mut read = Read { commits: Vec::new(), next: position, end: true, damaged: 0, lost: 0 };
        let mut room = SEGMENTS_MAX;
        let mut logs = match self.objects.profile().log_listing {
            LogListing::Together => {
                let own_low = self.log.low_water_mark();
                let logs = self.list_logs().await?;
                // A log without segments needs no progress: if a segment lands there later, the reader has not seen it.
                read.next.marks.retain(|log, _| logs.contains_key(log) || skipped == Some(log));
                let listed = logs.into_iter().map(|(name, segments)| {
                    let low_water_mark = if name == self.log.name { own_low } else { 0 };
                    ListedLog { name, segments, is_whole: true, low_water_mark, idle_at: None }
                });
                stream::iter(listed.map(Ok).collect::<Vec<_>>()).boxed()
            }
            LogListing::Each => {
                let mut registered = self.registry.read(&self.objects).await?;
                read.next.marks.retain(|log, _| registered.contains_key(log));
                registered.retain(|log, registration| {
                    let mark = known.marks.get(log);
                    mark.is_none_or(|mark| mark.idle_at.as_ref() != Some(&registration.tag.0))
                });
                let lists = registered.into_iter().map(|(name, registration)| {
                    let from = known.marks.get(&name).map_or(0, LogProgress::first_unseen);
                    let idle_at = registration.is_unchanged.then_some(registration.tag.0);
                    self.list_log_from(name, from, registration.low_water_mark, idle_at)
                });
                stream::iter(lists.collect::<Vec<_>>()).buffered(PARALLEL_MAX).boxed()
            }
        };
        while let Some(log) = logs.next().await {
            let log = log?;
            if skipped == Some(&log.name) {
                continue;
            }
            if read.commits.len() >= COMMITS_MAX {
                read.end = false;
                break;
            }
            self.read_log(log, &mut read, &mut room).await?;
        }
        drop(logs);
        Ok(read)
    }

    /// Lists the segments of a log, with their contents, from the number `from` on. Stops early if all that was listed is
    /// below the low-water mark: the next call continues there.
    async fn list_log_from(
        &self,
        name: String,
        from: u64,
        low_water_mark: u64,
        idle_at: Option<String>,
    ) -> Result<ListedLog, StorageError> {
        let (prefix, mut after) = (names::segments(&name), names::before_segment(&name, from));
        let mut log =
            ListedLog { name, segments: Vec::new(), is_whole: false, low_water_mark, idle_at };
        loop {
            let page = self.objects.list(&prefix, after, Share::ALL).await?;
            log.segments.extend(page.objects.into_iter().filter_map(ListedSegment::of));
            log.is_whole = page.next.is_none();
            let is_settled = log.segments.last().is_some_and(|last| last.last < low_water_mark);
            if log.is_whole || is_settled {
                return Ok(log);
            }
            after = page.next;
        }
    }

    async fn read_log(
        &self,
        log: ListedLog,
        read: &mut Read,
        room: &mut usize,
    ) -> Result<(), StorageError> {
        let ListedLog { name, mut segments, is_whole, low_water_mark, idle_at } = log;
        let mark = read.next.marks.entry(name.clone()).or_default();
        mark.low = mark.low.max(low_water_mark);
        let low_before = mark.low;
        // The low-water mark of a log is never greater than the number after its last listed segment, unless the mark is
        // damaged.
        let listed_to = segments.iter().map(|part| part.last + 1).max().unwrap_or_default();
        let low_most = low_before.max(listed_to);
        segments.retain(|part| !mark.has_seen_all(part.first, part.last));
        let has_contents = segments.first().is_some_and(|part| part.object.is_some());
        let is_cut = !has_contents && segments.len() > *room;
        if !has_contents {
            if let (true, Some(newest)) = (segments.len() > 1, segments.last()) {
                // The newest segment tells which entries before it are settled. It must be read before those entries
                // are read.
                let newest = newest.read(&self.objects).await?;
                let low = newest.map_or(0, |segment| segment.low_water_mark);
                mark.low = mark.low.max(low).min(low_most);
            }
            segments.truncate(*room);
            *room -= segments.len();
        }
        let are_there = self.read_segments(&name, segments, read).await?;
        let mark = read.next.marks.entry(name).or_default();
        mark.low = mark.low.min(low_most);
        if !is_whole {
            mark.see_before(low_before.min(listed_to));
        } else if !is_cut && are_there {
            mark.see_before(low_before);
        }
        // A listed segment that no longer exists may have been merged into a segment that did not exist at the time of
        // the listing.
        read.end &= is_whole && !is_cut && are_there;
        // The reader has to look again at a number that is open or missing.
        mark.idle_at = idle_at.filter(|_| is_whole && mark.first_unseen() >= listed_to);
        Ok(())
    }

    /// Lists the segments of all logs, in their order. A listing that takes too long may miss both the parts of a
    /// merge and the merged segment (see `compaction.rs`). Such a listing is started again.
    pub async fn list_logs(&self) -> Result<BTreeMap<String, Vec<ListedSegment>>, StorageError> {
        for _ in 0..LISTINGS_MAX {
            let began = self.runtime.since_boot();
            let logs = self.list_logs_once().await?;
            if self.runtime.since_boot().saturating_sub(began) < LISTING_MAX {
                return Ok(logs);
            }
        }
        let why = format!("listing the commit logs takes longer than {LISTING_MAX:?}");
        Err(StorageError::Unconfirmed(why))
    }

    async fn list_logs_once(&self) -> Result<BTreeMap<String, Vec<ListedSegment>>, StorageError> {
        let mut logs: BTreeMap<String, Vec<ListedSegment>> = BTreeMap::new();
        for listed in self.objects.list_all(LOGS, None).await? {
            let Some((log, ..)) = names::parse_segment(&listed.name) else { continue };
            let log = log.to_owned();
            logs.entry(log).or_default().extend(ListedSegment::of(listed));
        }
        logs.values_mut().for_each(|parts| parts.sort_by_key(|part| (part.first, part.last)));
        Ok(logs)
    }

    /// Reads segments. Returns whether all of them still exist.
    async fn read_segments(
        &self,
        log: &str,
        parts: Vec<ListedSegment>,
        read: &mut Read,
    ) -> Result<bool, StorageError> {
        let reads = parts.into_iter().map(async |part| {
            let segment = part.read(&self.objects).await?;
            Ok::<_, StorageError>((part, segment))
        });
        let segments = together(reads).await?;
        let are_there = segments.iter().all(|(_, segment)| segment.is_some());
        let mark = read.next.marks.entry(log.to_owned()).or_default();
        let low = mark.low;
        let is_asked = |segment: &Segment, entry: &Entry| {
            entry.is_apart || (!segment.is_settled && entry.number >= low)
        };
        let marks = segments.iter().filter_map(|(_, segment)| segment.as_ref());
        let low_now = marks.map(|segment| segment.low_water_mark).fold(low, u64::max);
        let (mut asked, mut found) = (Vec::new(), Vec::new());
        for (part, segment) in segments {
            let Some(mut segment) = segment else { continue };
            segment.entries.retain(|entry| !mark.is_seen(entry.number));
            let open = segment.entries.iter().filter(|entry| is_asked(&segment, entry));
            asked.extend(open.map(|Entry { commit, number, .. }| {
                let is_settled = segment.is_settled || *number < low_now;
                let settled = is_settled.then(|| EntryRef { log: log.to_owned(), number: *number });
                Asked { commit: commit.clone(), settled }
            }));
            found.push((part, segment));
        }
        let mut fates = self.fates(asked).await?.into_iter();
        for (part, segment) in found {
            if segment.is_damaged {
                self.damaged_segments.note(&part.name);
                read.damaged += 1;
            }
            mark.low = mark.low.max(segment.low_water_mark);
            let mut entries = Vec::with_capacity(segment.entries.len());
            for entry in &segment.entries {
                let fate = match is_asked(&segment, entry) {
                    true => fates.next().unwrap_or(Fate::Open),
                    false => Fate::Committed(entry.commit.clone()),
                };
                // Another segment with the same entry may just have been read.
                if !mark.is_seen(entry.number) {
                    read.lost += u64::from(matches!(fate, Fate::Lost));
                    let attempt = entry.commit.version.writer.as_str().to_owned();
                    entries.push((entry.number, attempt, fate));
                }
            }
            for (number, commit) in note_segment(mark, &part, entries) {
                read.commits.push((EntryRef { log: log.to_owned(), number }, commit));
            }
        }
        Ok(are_there)
    }

    /// Finds out what became of commits, whichever log entries their outcomes name.
    ///
    /// A commit may be moving from one log to another. Its outcome then names the old entry for a moment. If the reader
    /// skipped the new entry now, it would never look at it again.
    ///
    /// If an outcome is damaged, the entry counts. Reads of its keys then fail, and never return an older version.
    async fn fates(&self, asked: Vec<Asked>) -> Result<Vec<Fate>, StorageError> {
        let id = |commit: &Commit| commit.version.writer.transaction_id();
        let outcomes =
            self.find_outcomes(asked.iter().map(|one| id(&one.commit)).collect()).await?;
        let (mut fates, mut unchecked) = (Vec::new(), Vec::new());
        for Asked { commit, settled } in asked {
            let found = outcomes.get(&id(&commit));
            // A writer drops the values that a late commit would bring back before it settles the commit's entry.
            let is_checked = match (found, &settled) {
                (Some(Ok((found, _))), Some(entry)) => found.is_that(&commit, entry),
                _ => false,
            };
            let fate = self.fate(commit, found)?;
            if let (Fate::Committed(commit), false) = (&fate, is_checked) {
                unchecked.push(commit.clone());
            }
            fates.push(fate);
        }
        self.drop_revived_values_of(unchecked).await?;
        Ok(fates)
    }

    fn fate(&self, commit: Arc<Commit>, outcome: Option<&Found>) -> Result<Fate, StorageError> {
        let found = match outcome {
            None => return Ok(Fate::Open),
            Some(Ok((found, _))) => found,
            Some(Err(why)) => {
                self.objects.skip_damaged::<()>(Err(why.clone()))?;
                let is_lost = commit.keys.is_empty();
                return Ok(if is_lost { Fate::Lost } else { Fate::Committed(commit) });
            }
        };
        let is_that = found.commits(&commit.version);
        Ok(match found.commit() {
            Some(_) if is_that && !commit.keys.is_empty() => Fate::Committed(commit),
            Some(whole) if is_that && !whole.keys.is_empty() => Fate::Committed(whole.clone()),
            _ => Fate::Void,
        })
    }

    /// Whether the outcome of the commit names this log entry. Returns `None` if the id has no outcome yet, or the
    /// outcome is damaged.
    pub async fn entry_won(
        &self,
        place: EntryRef,
        commit: &Commit,
    ) -> Result<Option<bool>, StorageError> {
        let found = self.find_outcome(&commit.version.writer.transaction_id()).await;
        let found: Option<(OutcomeRecord, _)> = self.objects.skip_damaged(found)?.flatten();
        Ok(found.map(|(found, _)| found.is_that(commit, &place)))
    }
}

/// Notes which numbers of a segment the reader need not look at again. Returns the commits that it has not returned yet.
fn note_segment(
    mark: &mut LogProgress,
    part: &ListedSegment,
    entries: Vec<(u64, String, Fate)>,
) -> Vec<(u64, Arc<Commit>)> {
    let (mut told, mut open) = (BTreeMap::<u64, BTreeSet<String>>::new(), BTreeSet::new());
    let mut commits = Vec::new();
    for (number, attempt, fate) in entries {
        match fate {
            Fate::Committed(commit) => {
                if !mark.has_told(number, &attempt) {
                    commits.push((number, commit));
                }
                told.entry(number).or_default().insert(attempt);
            }
            Fate::Void | Fate::Lost => {}
            Fate::Open => {
                open.insert(number);
            }
        }
    }
    mark.see_all(part.first, part.last, &open);
    for number in open {
        mark.told.insert(number, told.remove(&number).unwrap_or_default());
    }
    commits
}
