//! Sweeps the store: deletes garbage that was not collected when it was superseded.
//!
//! A sweep first reads all logs. They tell which commits are live, and the newest version of each key from before the
//! bound. Commits of damaged segments are appended to the log again (`log/repair.rs`). Then the sweep lists all objects,
//! and looks at those that may be garbage:
//!
//! - **Segments of the logs.** The sweep collects superseded versions, removes entries that do not count, and settles
//!   entries whose transaction id has no outcome.
//! - **Outcomes** that are not live and old enough to be deleted. If a commit is in no log because its writer died, the
//!   commit is appended to the log again. If the collection of a commit stopped halfway, the sweep finishes it.
//! - **Out-of-line objects** to which no outcome refers. They are deleted after their transaction ids were settled.
//! - **Stored latest versions** of keys that have left the store (`leftovers.rs`).
//!
//! The sweep reads a live outcome only if a key of its commit has ended. Otherwise the name is enough.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use sha2::{Digest, Sha256};
use xxhash_rust::xxh3::xxh3_64;

use crate::Engine;
use crate::client::together;
use crate::forget::Endings;
use crate::log::position::Position;
use crate::log::segment::{self, Entry, ListedSegment, Removal, Segment};
use crate::names::{self, CLAIMS, DELETION_MARKS, LATEST_VERSIONS, LOGS, OUT_OF_LINE, OUTCOMES};
use crate::outcome_record::{EntryRef, OutcomeRecord};
use crate::resolve::vanished;
use crate::service::{ListedObject, LogListing, Profile, Tag};
use crate::sweep_progress::SweepPosition;
use aft_core::{Commit, Key, Outcome, Timestamp, TransactionId, Version};
use aft_storage::{LogScope, Share, StorageError, Superseded, Sweep, Swept};

/// The position is stored after this many pages.
const PAGES_PER_NOTE: u32 = 16;

/// Position at which the next call of the sweep continues.
#[derive(Debug, Default)]
pub(crate) struct SweepCursor {
    share: Option<Share>,
    /// The keys for which this sweep has written [marks](crate::deletion_marks).
    marked: BTreeMap<Key, Timestamp>,
    /// What the sweep has learned from the logs, and whether it has read all of them.
    live_set: LiveSet,
    has_live_set: bool,
    /// Commits that may have deleted keys, until the sweep has read all logs.
    endings: Endings,
    /// The next page of the listings of [`prefixes`].
    position: SweepPosition,
    /// Number of pages that this process has listed.
    pages: u32,
    /// Objects that were listed and not processed yet.
    listed: VecDeque<ListedObject>,
    is_listed: bool,
}

/// Prefixes of the names that a sweep lists, one after the other.
pub(crate) fn prefixes(profile: &Profile) -> &'static [&'static str] {
    match profile.log_listing {
        LogListing::Together => &[LOGS, OUTCOMES, OUT_OF_LINE, LATEST_VERSIONS, DELETION_MARKS],
        // Such a service reads the whole store for each listing that is not about one log.
        LogListing::Each => &[""],
    }
}

/// Kind of an object, as its name tells it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Kind {
    Segment,
    Outcome(TransactionId),
    OutOfLine(Version),
    Claims,
    LatestVersion,
    DeletionMark,
    Other,
}

impl Kind {
    pub fn of(name: &str) -> Self {
        let outcome = || names::outcome_id(name).map(Self::Outcome);
        let kind = match name {
            _ if name.starts_with(LOGS) => names::parse_segment(name).map(|_| Self::Segment),
            _ if name.starts_with(OUTCOMES) => outcome(),
            _ if name.starts_with(OUT_OF_LINE) => {
                names::out_of_line_version(name).map(Self::OutOfLine)
            }
            _ if name.starts_with(CLAIMS) => Some(Self::Claims),
            _ if name.starts_with(LATEST_VERSIONS) => Some(Self::LatestVersion),
            _ if name.starts_with(DELETION_MARKS) => Some(Self::DeletionMark),
            _ => None,
        };
        kind.unwrap_or(Self::Other)
    }
}

/// What the sweep has learned from the logs.
#[derive(Debug, Default)]
pub(crate) struct LiveSet {
    position: Position,
    /// Hashes of the transaction ids of live commits.
    live: HashSet<u64>,
    /// For each key, by the key's hash, the timestamp of the newest version from before the bound.
    newest: HashMap<[u8; 16], Timestamp>,
    /// Hashes of the keys with a version that has had no value since before the bound.
    ended: HashSet<[u8; 16]>,
}

impl LiveSet {
    fn note(&mut self, commit: &Commit, bound: Timestamp) {
        self.live.insert(hash(&commit.version.writer.transaction_id()));
        let timestamp = commit.version.timestamp;
        if timestamp < bound {
            for written in &commit.keys {
                let key = digest(&written.key);
                let known = self.newest.entry(key).or_insert(timestamp);
                *known = (*known).max(timestamp);
                self.ended.extend((written.expires < bound).then_some(key));
            }
        }
    }

    fn is_live(&self, id: &TransactionId) -> bool {
        self.live.contains(&hash(id))
    }

    fn superseded(&self, commit: &Commit) -> Vec<Key> {
        let keys = commit.keys.iter().map(|written| &written.key);
        keys.filter(|key| self.has_newer(key, commit)).cloned().collect()
    }

    /// Whether a key has a newer version from before the bound than the one of this commit.
    pub fn has_newer(&self, key: &Key, commit: &Commit) -> bool {
        self.newest.get(&digest(key)).is_some_and(|newest| *newest > commit.version.timestamp)
    }

    /// Whether the key of a claim object has a version from before the bound.
    pub fn has_key(&self, claims: &str) -> bool {
        names::hashed_key(claims).is_none_or(|key| self.newest.contains_key(&key))
    }

    /// Whether the key of a stored latest version may have left the store.
    fn may_lack_key(&self, latest_version: &str) -> bool {
        let key = names::hashed_key(latest_version);
        key.is_some_and(|key| !self.newest.contains_key(&key) || self.ended.contains(&key))
    }

    /// Whether newer versions supersede all versions that are left of a commit.
    fn supersedes(&self, found: &OutcomeRecord) -> bool {
        let Some(commit) = found.commit() else { return false };
        let left = found.positions().map(|at| usize::try_from(at).ok());
        let mut keys = left.map(|at| at.and_then(|at| commit.keys.get(at)));
        keys.all(|written| written.is_some_and(|written| self.has_newer(&written.key, commit)))
    }
}

fn hash(id: &TransactionId) -> u64 {
    xxh3_64(id.as_str().as_bytes())
}

/// Hash of a key. If two keys had the same hash, one of them could lose its latest version. So this is half of a
/// SHA-256 and not a short hash.
fn digest(key: &Key) -> [u8; 16] {
    let whole: [u8; 32] = Sha256::digest(key.as_str().as_bytes()).into();
    let mut half = [0; 16];
    half.copy_from_slice(&whole[..16]);
    half
}

impl Engine {
    pub async fn sweep(&self, sweep: &Sweep) -> Result<Swept, StorageError> {
        let cursor = &mut *self.cursor.lock().await;
        if cursor.share != Some(sweep.share) {
            let position = self.sweep_position(sweep.share).await?;
            *cursor = SweepCursor { share: Some(sweep.share), position, ..SweepCursor::default() };
        }
        let mut swept = Swept::default();
        if !cursor.has_live_set {
            if cursor.position.stage == 0 && cursor.position.after.is_none() {
                cursor.position.completes_before =
                    sweep.outcomes_before.min(sweep.superseded_before).0;
            }
            self.build_live_set(sweep, cursor, &mut swept).await?;
            return Ok(swept);
        }
        let listed = self.next_objects(sweep, cursor).await?;
        let count = listed.len();
        swept.looked_at = count as u64;
        self.sweep_objects(sweep, &cursor.live_set, listed, &mut swept).await?;
        cursor.listed.drain(..count);
        if cursor.listed.is_empty() && cursor.is_listed {
            cursor.is_listed = false;
            cursor.position.stage += 1;
            cursor.position.after = None;
            swept.end = cursor.position.stage >= prefixes(self.objects.profile()).len();
        }
        if swept.end {
            let SweepCursor { position, marked, .. } = std::mem::take(cursor);
            self.note_sweep(sweep.share, None).await?;
            let before = Timestamp(position.completes_before).min(sweep.outcomes_before);
            self.note_swept(sweep.share, before, marked).await?;
        } else if cursor.listed.is_empty() && cursor.pages.is_multiple_of(PAGES_PER_NOTE) {
            self.note_sweep(sweep.share, Some(cursor.position.clone())).await?;
        }
        Ok(swept)
    }

    async fn build_live_set(
        &self,
        sweep: &Sweep,
        cursor: &mut SweepCursor,
        swept: &mut Swept,
    ) -> Result<(), StorageError> {
        let live_set = &mut cursor.live_set;
        let read = self.read_logs(live_set.position.clone(), LogScope::All).await?;
        for (place, commit) in &read.commits {
            live_set.note(commit, sweep.superseded_before);
            cursor.endings.note(place, commit, sweep.ended_before);
        }
        swept.looked_at = read.commits.len() as u64;
        live_set.position = read.next;
        if read.end {
            self.restore_and_delete(sweep.orphans_before.0).await?;
            self.compact_idle_logs(sweep.share, sweep.orphans_before.0).await?;
            self.registry.sweep(&self.objects, &self.log.name).await?;
            let endings = std::mem::take(&mut cursor.endings);
            self.forget_keys(sweep, &cursor.live_set, endings, &mut cursor.marked, swept).await?;
            cursor.has_live_set = true;
        }
        Ok(())
    }

    /// Returns the next objects to look at. They stay in the cursor until they are processed.
    async fn next_objects(
        &self,
        sweep: &Sweep,
        cursor: &mut SweepCursor,
    ) -> Result<Vec<ListedObject>, StorageError> {
        if cursor.listed.is_empty() && !cursor.is_listed {
            let SweepPosition { stage, after, .. } = &mut cursor.position;
            let prefix = prefixes(self.objects.profile()).get(*stage).unwrap_or(&"");
            // The service may no longer accept a position of an earlier process. After a failure, the listing begins again.
            let from = if cursor.pages == 0 { after.take() } else { after.clone() };
            let page = self.objects.list(prefix, from, sweep.share).await?;
            cursor.pages += 1;
            cursor.listed = page.objects.into();
            cursor.is_listed = page.next.is_none();
            cursor.position.after = page.next;
        }
        Ok(cursor.listed.iter().take(sweep.entries_max.max(1)).cloned().collect())
    }

    /// Whether this sweep's share has the transaction id or the log of a listed object. If the listing is restricted to the
    /// share, it has all of them.
    fn is_ours(&self, sweep: &Sweep, name: &str) -> bool {
        self.objects.profile().lists_shares || sweep.share.has(name)
    }

    async fn sweep_objects(
        &self,
        sweep: &Sweep,
        live_set: &LiveSet,
        listed: Vec<ListedObject>,
        swept: &mut Swept,
    ) -> Result<(), StorageError> {
        let (mut segments, mut outcomes) = (Vec::new(), Vec::new());
        let (mut apart, mut claims) = (Vec::new(), Vec::new());
        let mut latest_versions = Vec::new();
        let mut marks = Vec::new();
        for listed in listed {
            match Kind::of(&listed.name) {
                Kind::Segment => segments.extend(ListedSegment::of(listed)),
                Kind::Outcome(id) if self.is_ours(sweep, id.as_str()) && !live_set.is_live(&id) => {
                    outcomes.push(id);
                }
                Kind::OutOfLine(version) => {
                    let id = version.writer.transaction_id();
                    if self.is_ours(sweep, id.as_str()) && !live_set.is_live(&id) {
                        apart.push((listed.name, version));
                    }
                }
                Kind::Claims => claims.push(listed),
                Kind::LatestVersion
                    if self.is_ours(sweep, &listed.name) && live_set.may_lack_key(&listed.name) =>
                {
                    latest_versions.push(listed.name);
                }
                Kind::DeletionMark if self.is_ours(sweep, &listed.name) => marks.push(listed),
                _ => {}
            }
        }
        self.sweep_claims(sweep, live_set, claims).await?;
        self.sweep_latest_versions(sweep, latest_versions).await?;
        self.sweep_marks(marks).await?;
        self.sweep_segments(sweep, live_set, segments, swept).await?;
        self.sweep_outcomes(sweep, live_set, outcomes, swept).await?;
        self.sweep_out_of_line(sweep, apart, swept).await
    }

    async fn sweep_segments(
        &self,
        sweep: &Sweep,
        live_set: &LiveSet,
        listed: Vec<ListedSegment>,
        swept: &mut Swept,
    ) -> Result<(), StorageError> {
        let read = together(listed.iter().map(|part| part.read(&self.objects))).await?;
        let (mut superseded, mut entries) = (Vec::new(), Vec::new());
        for (listed, segment) in listed.iter().zip(read) {
            let (Some((log, ..)), Some(segment)) = (names::parse_segment(&listed.name), segment)
            else {
                continue;
            };
            let mark = live_set.position.marks.get(log);
            if mark.is_none() {
                // The segment may have landed after the log's registration was deleted.
                self.registry.touch(&self.objects, log).await?;
            }
            if segment.entries.is_empty()
                && segment.is_void
                && listed.written_ns < sweep.orphans_before.0
            {
                self.objects.delete_all(std::slice::from_ref(&listed.name)).await?;
            }
            let low = mark.map_or(0, |mark| mark.low);
            let settled = self.settle_segment(sweep, &listed.name, low, &segment).await;
            self.objects.skip_damaged(settled)?;
            for entry in segment.entries {
                let writer = entry.commit.version.writer.clone();
                if !self.is_ours(sweep, writer.transaction_id().as_str()) {
                    continue;
                }
                let place = EntryRef { log: log.to_owned(), number: entry.number };
                let Some(commit) = self.logged_commit(entry).await? else { continue };
                if commit.keys.is_empty() {
                    if commit.version.timestamp < sweep.outcomes_before {
                        entries.push((place, writer));
                    }
                    continue;
                }
                let keys = live_set.superseded(&commit);
                let deletes_record = keys.len() == commit.keys.len();
                if deletes_record {
                    entries.push((place, writer));
                }
                if !keys.is_empty() {
                    superseded.push(Superseded { commit, keys, deletes_record });
                }
            }
        }
        let collected = self.collect_all(superseded).await?;
        // This also removes the entries of commits that were collected earlier.
        self.remove_entries(entries.into_iter()).await?;
        swept.versions += collected.versions;
        swept.records += collected.records;
        Ok(())
    }

    /// The whole commit of a log entry. `None` if a large commit has no readable outcome.
    async fn logged_commit(&self, entry: Entry) -> Result<Option<Arc<Commit>>, StorageError> {
        if !entry.is_apart {
            return Ok(Some(entry.commit));
        }
        let found = self.find_outcome(&entry.commit.version.writer.transaction_id()).await;
        let found = self.objects.skip_damaged(found)?.flatten();
        // If another outcome has won, or if the commit was collected, the entry is as good as one without keys.
        Ok(found.map(|(found, _)| match found.commit() {
            Some(whole) if whole.version == entry.commit.version => whole.clone(),
            _ => entry.commit,
        }))
    }

    /// Settles the entries of a dead writer, and marks the segment as settled.
    async fn settle_segment(
        &self,
        sweep: &Sweep,
        name: &str,
        low: u64,
        segment: &Segment,
    ) -> Result<(), StorageError> {
        let Some((log, ..)) = names::parse_segment(name) else { return Ok(()) };
        let is_old = |commit: &Commit| commit.version.timestamp < sweep.orphans_before;
        let is_open = segment.entries.iter().any(|entry| entry.number >= low);
        if !is_open || segment.is_settled || log == self.log.name || !self.is_ours(sweep, log) {
            return Ok(());
        }
        if !segment.entries.iter().all(|entry| is_old(&entry.commit)) {
            return self.remove_lost_entries(name, low, segment).await;
        }
        let mut void = BTreeSet::new();
        for entry in &segment.entries {
            let place = EntryRef { log: log.to_owned(), number: entry.number };
            let writer = &entry.commit.version.writer;
            let mut counts = self.entry_won(place.clone(), &entry.commit).await?;
            if counts.is_none() {
                self.settle_aborted(&writer.transaction_id()).await?;
                counts = self.entry_won(place, &entry.commit).await?;
            }
            match counts {
                Some(true) => {}
                Some(false) => {
                    void.insert((entry.number, writer.clone()));
                }
                None => return Err(vanished(&writer.transaction_id())),
            }
        }
        let is_void =
            |entry: &Entry| void.contains(&(entry.number, entry.commit.version.writer.clone()));
        segment::remove_from(&self.objects, name, &is_void, Removal::Void).await?;
        segment::mark_settled(&self.objects, name).await
    }

    /// Removes the open entries whose transaction ids have other outcomes, as their writer would do if it lived. Also removes
    /// those of commits whose collection stopped halfway: readers skip them, so no newer version may be left to supersede them.
    async fn remove_lost_entries(
        &self,
        name: &str,
        low: u64,
        segment: &Segment,
    ) -> Result<(), StorageError> {
        let open = segment.entries.iter().filter(|entry| entry.number >= low);
        let ids = open.map(|entry| entry.commit.version.writer.transaction_id());
        let outcomes = self.find_outcomes(ids.collect()).await?;
        let is_lost = |entry: &Entry| {
            let version = &entry.commit.version;
            let found = outcomes.get(&version.writer.transaction_id());
            matches!(found, Some(Ok((found, _))) if !found.commits(version) || found.is_only_remains())
        };
        if segment.entries.iter().any(is_lost) {
            segment::remove_from(&self.objects, name, &is_lost, Removal::Void).await?;
        }
        Ok(())
    }

    async fn sweep_outcomes(
        &self,
        sweep: &Sweep,
        live_set: &LiveSet,
        mut ids: Vec<TransactionId>,
        swept: &mut Swept,
    ) -> Result<(), StorageError> {
        // An id with a creation time is read only when it may be old enough to be deleted.
        ids.retain(|id| id.created_ns().is_none_or(|made| made < sweep.outcomes_before.0));
        let mut gone = Vec::new();
        for (id, found) in self.find_outcomes(ids).await? {
            let Some((found, tag)) = self.objects.skip_damaged(found)? else { continue };
            if found.is_only_remains() {
                if found.recorded_ns().is_some_and(|at| at < sweep.outcomes_before.0) {
                    self.late.raise(sweep);
                    gone.push(names::outcome(&id));
                }
            } else if let Outcome::Committed(commit) = &found.outcome
                && commit.version.timestamp < sweep.superseded_before
            {
                swept.records += u64::from(self.finish(live_set, &id, &found, tag).await?);
            }
        }
        swept.outcomes += gone.len() as u64;
        self.objects.delete_all(&gone).await
    }

    /// Handles the outcome of an old commit that was in no log when the sweep read all logs. Returns whether the
    /// outcome was reduced to its remains.
    async fn finish(
        &self,
        live_set: &LiveSet,
        id: &TransactionId,
        found: &OutcomeRecord,
        tag: Tag,
    ) -> Result<bool, StorageError> {
        let Some(place) = found.entry_ref() else { return Ok(false) };
        let mut is_there = false;
        for name in segment::covering(&self.objects, &place).await? {
            let segment = segment::read(&self.objects, &name).await;
            let Some(segment) = self.objects.skip_damaged(segment)?.flatten() else { continue };
            is_there = true;
            if segment.entries.iter().any(|entry| found.commits(&entry.commit.version)) {
                return Ok(false);
            }
        }
        // Either the writer died before its entry landed, or another process died while it collected the commit. The
        // commit counts as collected only if newer versions supersede all its versions.
        if !is_there || !live_set.supersedes(found) {
            if !self.append_unlogged(found, tag).await? {
                self.outcome(id).await?;
            }
            return Ok(false);
        }
        let Some(remains) = found.remains() else { return Ok(false) };
        Ok(self.objects.replace(&names::outcome(id), remains, tag).await?.is_done())
    }

    async fn sweep_out_of_line(
        &self,
        sweep: &Sweep,
        mut listed: Vec<(String, Version)>,
        swept: &mut Swept,
    ) -> Result<(), StorageError> {
        listed.retain(|(_, version)| version.timestamp < sweep.orphans_before);
        let is_forgotten = |version: &Version| version.timestamp < sweep.outcomes_before;
        let ids: BTreeMap<_, _> = listed
            .iter()
            .map(|(_, version)| (version.writer.transaction_id(), is_forgotten(version)))
            .collect();
        if ids.values().any(|is_forgotten| *is_forgotten) {
            // The id may have been committed, and must not be reported as ABORTED.
            self.late.raise(sweep);
        }
        // All other ids are settled first, so a running commit can no longer succeed.
        let open = ids.iter().filter(|(_, is_forgotten)| !**is_forgotten);
        together(open.map(async |(id, _)| {
            let settled = self.settle_aborted(id).await;
            self.objects.skip_damaged(settled)
        }))
        .await?;
        let outcomes = self.find_outcomes(ids.into_keys().collect()).await?;
        listed.retain(|(name, version)| match outcomes.get(&version.writer.transaction_id()) {
            Some(Ok((found, _))) => !found.all_out_of_line().contains(name),
            Some(Err(_)) => false,
            None => is_forgotten(version),
        });
        let orphans: Vec<_> = listed.into_iter().map(|(name, _)| name).collect();
        swept.orphans += orphans.len() as u64;
        self.objects.delete_all(&orphans).await
    }
}
