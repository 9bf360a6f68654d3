//! Merges small neighbouring segments of a log into one segment. So there are fewer names to list and fewer objects
//! to read.
//!
//! The merged segment (the *whole*) is written first. The old segments (its *parts*) are deleted later, when every
//! listing has ended that began before the whole existed. A listing takes several requests, and could otherwise miss
//! both the parts and the whole.
//!
//! - Before the parts are deleted, entries that others have removed from the parts in the meantime are removed from
//!   the whole, too. The same write marks the whole as one that *replaces* its parts.
//! - Without this mark, an entry that the parts lack counts as removed. With the mark, it does not: the parts may be
//!   missing because a process that died halfway has already deleted some of them.
//! - A part is deleted only if the whole holds all its entries. Otherwise the part stays: another process may have
//!   written the whole, or a response was wrong.
//! - An entry that is removed from a part between these two steps belongs to a collected commit. Sweeps remove such
//!   an entry from the whole.

use std::collections::HashSet;
use std::time::Duration;

use parking_lot::Mutex;

use super::segment::{self, Entry, ListedSegment, Segment};
use crate::Engine;
use crate::client::together;
use crate::names;
use crate::service::LogListing;
use aft_core::AttemptId;
use aft_storage::{Share, StorageError};

/// Smallest number of parts that are worth a merge.
const PARTS_MIN: usize = 32;
const PARTS_MAX: usize = 1024;
/// Greatest total size of the parts of one merge, in bytes.
const BYTES_MAX: u64 = 1 << 20;
/// Time after which no copy of a request arrives any more, in nanoseconds. Amazon's services accept a signature for 15
/// minutes.
const COPIES_NS: u64 = 3_600_000_000_000;
/// How often a whole is read again because others change it at the same time.
const TRIES: u32 = 20;

/// Merges whose parts are not deleted yet.
#[derive(Debug, Default)]
pub(crate) struct Compactions(Mutex<Vec<Compaction>>);

#[derive(Debug, Clone)]
struct Compaction {
    since: Duration,
    whole: String,
    parts: Vec<ListedSegment>,
}

impl Compactions {
    /// Notes that a whole exists, and that its parts can be deleted when all present listings have ended.
    fn note(&self, now: Duration, whole: String, parts: Vec<ListedSegment>) {
        let mut open = self.0.lock();
        if open.iter().all(|merge| merge.whole != whole) {
            open.push(Compaction { since: now, whole, parts });
        }
    }

    /// Takes the merges whose parts can be deleted now.
    fn take_due(&self, now: Duration, merged_for: Duration) -> Vec<Compaction> {
        let is_due = |merge: &mut Compaction| now.saturating_sub(merge.since) >= merged_for;
        self.0.lock().extract_if(.., is_due).collect()
    }
}

/// The wholes in a listing, each with its parts.
fn wholes(listed: &[ListedSegment]) -> impl Iterator<Item = (&ListedSegment, Vec<ListedSegment>)> {
    listed.iter().filter(|whole| whole.first < whole.last).filter_map(|whole| {
        let parts: Vec<_> = listed.iter().filter(|part| whole.covers(part)).cloned().collect();
        (!parts.is_empty()).then_some((whole, parts))
    })
}

impl Engine {
    /// Merges small segments of this process's own log, and deletes the parts of earlier merges.
    pub async fn compact_own_log(&self) -> Result<(), StorageError> {
        let now = self.runtime.since_boot();
        let mut due = self.compactions.take_due(now, self.objects.profile().merged_for);
        while let Some(merge) = due.pop() {
            let finished = self.finish_compaction(&merge.whole, &merge.parts).await;
            if let Err(error) = self.objects.skip_damaged(finished) {
                self.compactions.0.lock().extend(due.into_iter().chain([merge]));
                return Err(error);
            }
        }
        let low = self.log.low_water_mark();
        if self.objects.profile().log_listing == LogListing::Each
            || !self.log.take_many_written(PARTS_MIN)
        {
            return Ok(());
        }
        let listed = self.objects.list_all(&names::segments(&self.log.name), None).await?;
        let mut listed: Vec<_> = listed.into_iter().filter_map(ListedSegment::of).collect();
        listed.sort_by_key(|part| (part.first, part.last));
        // A whole whose write got no answer may be in the listing.
        for (whole, parts) in wholes(&listed) {
            self.compactions.note(now, whole.name.clone(), parts);
        }
        let Some(parts) = run(&uncovered(&listed), |part| part.last < low) else { return Ok(()) };
        if let Some((whole, parts)) = self.merge(&self.log.name, &parts, low).await? {
            self.compactions.note(self.runtime.since_boot(), whole, parts);
        }
        Ok(())
    }

    /// Merges the segments of idle logs: logs of other processes that were not written for long. Only logs of this
    /// share are merged. The next sweep deletes the parts of the merges that this one begins.
    pub async fn compact_idle_logs(
        &self,
        share: Share,
        before_ns: u64,
    ) -> Result<(), StorageError> {
        if self.objects.profile().log_listing == LogListing::Each {
            return Ok(());
        }
        for (log, listed) in self.list_logs().await? {
            let is_old = |part: &ListedSegment| part.written_ns < before_ns;
            if log == self.log.name || !share.has(&log) {
                continue;
            }
            if !listed.iter().all(is_old) {
                self.adopt_merges(&listed);
                continue;
            }
            let merged = self.compact_log(&log, &listed).await;
            self.objects.skip_damaged(merged)?;
        }
        Ok(())
    }

    /// Takes on the unfinished merges in the log of another process, which may have died. Several processes may finish one merge.
    fn adopt_merges(&self, listed: &[ListedSegment]) {
        let largest = uncovered(listed);
        for (whole, parts) in wholes(listed).filter(|(whole, _)| largest.contains(whole)) {
            self.compactions.note(self.runtime.since_boot(), whole.name.clone(), parts);
        }
    }

    async fn compact_log(&self, log: &str, listed: &[ListedSegment]) -> Result<(), StorageError> {
        for (whole, parts) in wholes(listed) {
            self.finish_compaction(&whole.name, &parts).await?;
        }
        // The newest segment is not merged, because it holds the latest low-water mark.
        let Some(newest) = listed.last() else { return Ok(()) };
        let Some(newest) = segment::read(&self.objects, &newest.name).await? else { return Ok(()) };
        let low = newest.low_water_mark;
        if let Some(parts) = run(&uncovered(listed), |part| part.last < low) {
            self.merge(log, &parts, low).await?;
        }
        Ok(())
    }

    /// Merges settled parts into one segment. Returns the name of that segment, and the parts that it holds.
    async fn merge(
        &self,
        log: &str,
        parts: &[ListedSegment],
        low: u64,
    ) -> Result<Option<(String, Vec<ListedSegment>)>, StorageError> {
        let readable = self.readable(parts).await?;
        let (Some((first, _)), Some((last, _))) = (readable.first(), readable.last()) else {
            return Ok(None);
        };
        if readable.len() < PARTS_MIN {
            return Ok(None);
        }
        let whole = names::segment(log, first.first, last.last);
        let parts: Vec<_> = readable.iter().map(|(part, _)| (*part).clone()).collect();
        let (mut entries, mut unread) = (Vec::new(), Vec::new());
        for segment in readable.into_iter().filter_map(|(_, segment)| segment) {
            entries.extend(segment.entries);
            unread.extend(segment.unread);
        }
        if entries.is_empty() && unread.is_empty() {
            return Ok(None);
        }
        let object = Segment {
            low_water_mark: low,
            is_settled: true,
            entries,
            unread,
            ..Segment::default()
        };
        // If the whole exists, an earlier response was lost, or another process has merged the same parts. Before any
        // part is deleted, the content of the whole is checked.
        let put = self.objects.create(&whole, object.encode(&whole)).await?;
        tracing::debug!(parts = parts.len(), "merged into {whole}: {}", put.is_done());
        Ok(Some((whole, parts)))
    }

    /// Deletes the parts of a merge.
    async fn finish_compaction(
        &self,
        whole: &str,
        parts: &[ListedSegment],
    ) -> Result<(), StorageError> {
        for _ in 0..TRIES {
            let Some((mut segment, tag)) = segment::fetch(&self.objects, whole).await? else {
                return Ok(());
            };
            let parts = self.read_all(parts).await?;
            if !segment.replaces {
                let left: HashSet<_> = parts.iter().flat_map(|(_, part)| names_in(part)).collect();
                segment.entries.retain(|entry| left.contains(&name_of(entry)));
                segment.replaces = true;
                if !self.objects.replace(whole, segment.encode(whole), tag).await?.is_done() {
                    continue;
                }
            }
            let held: HashSet<_> = names_in(&segment).collect();
            let (gone, kept): (Vec<_>, Vec<_>) =
                parts.iter().partition(|(_, part)| names_in(part).all(|name| held.contains(&name)));
            if let Some((part, _)) = kept.first() {
                tracing::warn!(
                    event = "log.segment_incomplete",
                    "{whole} lacks entries of {} segments, such as {part}",
                    kept.len()
                );
            }
            let mut gone: Vec<_> = gone.into_iter().map(|(name, _)| name.clone()).collect();
            if segment.entries.is_empty() && segment.unread.is_empty() {
                gone.push(whole.to_owned());
            }
            return self.objects.delete_all(&gone).await;
        }
        Err(StorageError::Unconfirmed(format!("other processes keep changing {whole}")))
    }

    /// Whether no copy of the request that created this segment can arrive any more.
    fn is_old(&self, part: &ListedSegment) -> bool {
        let now = self.objects.clock().map_or(0, |clock| clock.wall_ns);
        now > part.written_ns.saturating_add(COPIES_NS)
    }

    /// Reads the parts, and returns the longest run of neighbours that can be merged. So a damaged or void part does not
    /// stop all merging.
    async fn readable<'a>(
        &self,
        parts: &'a [ListedSegment],
    ) -> Result<Vec<(&'a ListedSegment, Option<Segment>)>, StorageError> {
        let reads = parts.iter().map(async |part| {
            let segment = segment::read(&self.objects, &part.name).await;
            let segment = self.objects.skip_damaged(segment)?;
            // A void segment must stay for some time.
            let stays = |segment: &Segment| segment.is_void && !self.is_old(part);
            let segment = segment.filter(|segment| !segment.as_ref().is_some_and(stays));
            Ok::<_, StorageError>(segment.map(|segment| (part, segment)))
        });
        let read = together(reads).await?;
        let mut stretches = vec![Vec::new()];
        for part in read {
            match (part, stretches.last_mut()) {
                (Some(part), Some(stretch)) => stretch.push(part),
                _ => stretches.push(Vec::new()),
            }
        }
        Ok(stretches.into_iter().max_by_key(Vec::len).unwrap_or_default())
    }

    /// Reads the parts that exist, and returns them with their names.
    async fn read_all(
        &self,
        parts: &[ListedSegment],
    ) -> Result<Vec<(String, Segment)>, StorageError> {
        let reads = parts.iter().map(async |part| {
            let segment = segment::read(&self.objects, &part.name).await?;
            Ok::<_, StorageError>(segment.map(|segment| (part.name.clone(), segment)))
        });
        Ok(together(reads).await?.into_iter().flatten().collect())
    }
}

fn name_of(entry: &Entry) -> (u64, AttemptId) {
    (entry.number, entry.commit.version.writer.clone())
}

fn names_in(segment: &Segment) -> impl Iterator<Item = (u64, AttemptId)> + '_ {
    segment.entries.iter().map(name_of)
}

/// Selects the segments that are not part of a larger segment.
fn uncovered(listed: &[ListedSegment]) -> Vec<ListedSegment> {
    let is_covered = |part: &ListedSegment| listed.iter().any(|whole| whole.covers(part));
    listed.iter().filter(|part| !is_covered(part)).cloned().collect()
}

/// Selects the first run of neighbours that is worth a merge.
fn run(
    parts: &[ListedSegment],
    is_settled: impl Fn(&ListedSegment) -> bool,
) -> Option<Vec<ListedSegment>> {
    let (mut run, mut bytes): (Vec<ListedSegment>, u64) = (Vec::new(), 0);
    for part in parts {
        let is_full = run.len() == PARTS_MAX || bytes + part.size > BYTES_MAX;
        if !is_settled(part) || is_full {
            if run.len() >= PARTS_MIN {
                break;
            }
            (run, bytes) = (Vec::new(), 0);
        }
        if is_settled(part) {
            bytes += part.size;
            run.push(part.clone());
        }
    }
    (run.len() >= PARTS_MIN).then_some(run)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(first: u64, last: u64, size: u64) -> ListedSegment {
        let name = names::segment("log", first, last);
        ListedSegment { first, last, name, size, written_ns: 0, object: None }
    }

    #[test]
    fn neighbours_are_merged_up_to_a_size() {
        let small = |from: u64, count: u64| (from..from + count).map(|n| part(n, n, 100));
        let settled = |part: &ListedSegment| part.last < 1000;
        assert_eq!(run(&small(0, 31).collect::<Vec<_>>(), settled), None, "too few");
        let found = run(&small(0, 40).collect::<Vec<_>>(), settled).unwrap();
        assert_eq!(found.len(), 40);
        assert_eq!(
            run(&small(980, 40).collect::<Vec<_>>(), settled),
            None,
            "20 of them are settled"
        );
        let large = [part(0, 9, BYTES_MAX)];
        let parts: Vec<_> = small(100, 5).chain(large).chain(small(200, 33)).collect();
        let found = run(&parts, settled).unwrap();
        assert_eq!((found.len(), found[0].first), (33, 200));
    }

    #[test]
    fn what_is_part_of_another_is_not_merged_again() {
        let listed = [part(1, 1, 1), part(1, 3, 1), part(2, 2, 1), part(4, 4, 1)];
        assert_eq!(uncovered(&listed), [part(1, 3, 1), part(4, 4, 1)]);
    }
}
