//! Reads the logs of all nodes from a position on.
//!
//! Compaction moves live entries in three steps:
//!
//! 1. It copies the live entries of the oldest buckets to the end of a log.
//! 2. It writes the new start of the old log, or that this log is gone.
//! 3. It deletes the old buckets.
//!
//! So a reader compares the starts of all logs before and after a scan. If they are the same, the reader has missed
//! nothing. Otherwise it reads again. Starts only advance, and the number of incarnations only grows. So the starts after one
//! scan also serve as those before the next one. That matters, because Anna keeps the time of each read.
//!
//! A reader that has read a retired log to its end is finished with that log, wherever its entries move afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{join_all, try_join3};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::kv::KeyValue;
use crate::log::buckets::Chain;
use crate::log::listing::{Directory, Listing};
use crate::log::retire::{self, Stage};
use crate::log::{BUCKETS_OPEN_MAX, READ_AHEAD};
use crate::names::{self, LogName};
use crate::objects::{read_max, read_message, string_set};
use crate::outcomes::catalog::Held;
use crate::outcomes::held::{Secured, Source};
use crate::outcomes::pack::DecodedOutcome;
use crate::outcomes::paxos::{self, ConsensusState, Proposer};
use crate::plain::publish::Place;
use crate::together;
use aft_core::{AttemptId, Commit, TransactionId};
use aft_storage::{LogPage, LogPosition, StorageError, codec, position};
use aft_wire::{LogBucket, LogEntry, LogState, NodeLogs};

/// Approximate number of buckets that are read for one page, over all logs.
const PAGE_BUCKETS: usize = 32;
/// Number of objects that tell where the buckets of one log are, and whether it is retired.
const OBJECTS_OF_A_LOG: u64 = 5;

/// How far a reader has read each log, by the log's name.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Position {
    logs: BTreeMap<String, Cursor>,
}

impl Position {
    /// The buckets that were missing although their successors show that they were written.
    fn gaps(&self) -> BTreeSet<(String, u64)> {
        let mut gaps = BTreeSet::new();
        for (log, cursor) in &self.logs {
            let written = cursor.unfinished.range(..cursor.next.saturating_sub(BUCKETS_OPEN_MAX));
            let missing = written.filter(|(_, seen)| **seen == Seen::default());
            gaps.extend(missing.map(|(number, _)| (log.clone(), *number)));
        }
        gaps
    }

    /// Number of reads of a scan of these logs that finds nothing.
    fn idle_reads(&self, listing: &Listing) -> u64 {
        let followed = listing.logs.iter().filter(|extent| !self.has_finished(extent.log()));
        let followed = followed.count() as u64;
        let cursors = self.logs.values().filter(|cursor| !cursor.is_finished);
        let unfinished: usize = cursors.map(|cursor| cursor.unfinished.len()).sum();
        let past_nodes = (listing.nodes as u64).saturating_sub(followed);
        1 + followed * (OBJECTS_OF_A_LOG + READ_AHEAD) + unfinished as u64 + past_nodes
    }

    fn has_finished(&self, log: &LogName) -> bool {
        self.logs.get(&log.to_string()).is_some_and(|cursor| cursor.is_finished)
    }

    /// Notes the retired logs that can bring nothing new. A scan must have read `logs` to their ends, while no entry moved.
    fn finish_retired(&mut self, logs: &[Extent], skip: Option<&LogName>) {
        for extent in logs.iter().filter(|extent| skip != Some(extent.log())) {
            let Some(cursor) = self.logs.get_mut(&extent.log().to_string()) else { continue };
            let is_settled = |seen: &Seen| seen.open.is_empty() && seen.damaged == 0;
            cursor.is_finished =
                extent.stage == Stage::Retired && cursor.unfinished.values().all(is_settled);
        }
    }

    async fn list_logs(&self, proposer: &Proposer) -> Result<Listing, StorageError> {
        let directory = &proposer.catalog.directory;
        directory.logs_for_scan(&*proposer.kv, |log| self.has_finished(log)).await
    }
}

/// How far a reader has read one log.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct Cursor {
    /// Number of the first bucket that the reader has not seen.
    next: u64,
    /// Earlier buckets that may still get new entries or outcomes, by bucket number.
    unfinished: BTreeMap<u64, Seen>,
    /// Whether the log is retired, and the reader has all its commits.
    #[serde(default)]
    is_finished: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
/// What a reader has seen of one bucket.
struct Seen {
    /// Number of entries that the reader has examined.
    entries: usize,
    /// Indexes of the examined entries that had no outcome yet, or that could not be decoded.
    open: Vec<usize>,
    /// Number of damaged entries that the reader has already reported. A bucket that cannot be decoded at all counts as
    /// one.
    #[serde(default)]
    damaged: u64,
}

/// The range of a log's buckets in the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Extent {
    pub(crate) chain: Chain,
    /// Number of the first bucket that compaction has not removed.
    pub(crate) first: u64,
    /// If the store has lost buckets: number of the first bucket that was written after the loss. Otherwise 0.
    pub(crate) resumed_at: u64,
    pub(crate) stage: Stage,
}

impl Extent {
    pub(crate) fn log(&self) -> &LogName {
        &self.chain.name.log
    }

    /// Returns the bucket at which a reader continues when the next [`READ_AHEAD`] buckets are missing. Returns `None`
    /// at the end of the log.
    ///
    /// Readers must look for the missing buckets first, because the owner of the log may be wrong about the loss.
    pub(crate) fn after_gap(&self, next: u64) -> Option<u64> {
        (self.resumed_at > next).then_some(self.resumed_at)
    }
}

/// A bucket of a log, as it was read.
pub(crate) struct ReadBucket {
    pub(crate) bucket: LogBucket,
    pub(crate) generation: u64,
    pub(crate) source: Arc<Source>,
}

/// The part of one bucket that the reader has not received before.
#[derive(Default)]
struct Part {
    commits: Vec<Arc<Commit>>,
    /// The commits whose entries are not marked as published.
    unpublished: Vec<Arc<Commit>>,
    seen: Seen,
    /// Whether the bucket will not change any more.
    finished: bool,
    /// Number of damaged entries that were not reported before.
    damaged: u64,
    /// An id that cannot be decided now.
    contested: Option<TransactionId>,
}

/// The contents of one page.
#[derive(Default)]
struct News {
    commits: Vec<Arc<Commit>>,
    unpublished: Vec<(Place, Arc<Commit>)>,
    damaged: u64,
    contested: Option<TransactionId>,
}

/// What a reader has found.
pub(crate) struct Found {
    pub(crate) page: LogPage,
    /// Whether the log could be read completely up to the end of the page.
    pub(crate) is_whole: bool,
    /// The commits of the page whose entries are not marked as published.
    pub(crate) unpublished: Vec<(Place, Arc<Commit>)>,
    /// Number of buckets that the store has lost, as far as the page shows that.
    pub(crate) lost_buckets: usize,
    /// Number of reads of the next scan, if that scan finds nothing.
    pub(crate) idle_reads: u64,
}

/// The position at the end of the last scan, and the logs as they were then.
#[derive(Default)]
pub(crate) struct LastScan(Mutex<Option<(LogPosition, Listing)>>);

impl LastScan {
    fn take_if_at(&self, position: &LogPosition) -> Option<Listing> {
        self.0.lock().take_if(|(end, _)| end == position).map(|(_, logs)| logs)
    }
}

/// Returns the next commits after a position. `skip` is a log to leave out.
pub(crate) async fn commits_since(
    proposer: &Proposer,
    last_scan: &LastScan,
    position: &LogPosition,
    skip: Option<&LogName>,
) -> Result<Found, StorageError> {
    let decoded: Position = position::decode_json(position)?;
    if let Some(listing) = last_scan.take_if_at(position) {
        let found = read_page(proposer, last_scan, listing, decoded.clone(), skip).await?;
        // Otherwise the list was outdated, and the page has nothing.
        if found.page.end || found.page.next != *position {
            return Ok(found);
        }
    }
    let listing = decoded.list_logs(proposer).await?;
    read_page(proposer, last_scan, listing, decoded, skip).await
}

async fn read_page(
    proposer: &Proposer,
    last_scan: &LastScan,
    listing: Listing,
    mut position: Position,
    skip: Option<&LogName>,
) -> Result<Found, StorageError> {
    let logs = &listing.logs;
    let gaps_before = position.gaps();
    proposer.catalog.follow(logs.iter());
    let names: Vec<_> = logs.iter().map(|extent| extent.chain.name.log.to_string()).collect();
    // The live entries of removed logs are in other logs now.
    position.logs.retain(|name, _| names.contains(name));
    let (mut news, mut end) = (News::default(), true);
    for (extent, name) in logs.iter().zip(names) {
        if skip == Some(&extent.chain.name.log) {
            continue;
        }
        if news.commits.len() >= PAGE_BUCKETS * 64 {
            end = false;
            break;
        }
        let cursor = position.logs.entry(name).or_default();
        if cursor.is_finished && extent.stage == Stage::Retired {
            continue;
        }
        cursor.next = cursor.next.max(extent.first);
        cursor.unfinished.retain(|number, _| *number >= extent.first);
        end &= advance(proposer, extent, cursor, &mut news).await?;
    }
    // A client may have been told of the commit of a contested id, so no scan ends without it.
    if let Some(id) = news.contested.as_ref().filter(|_| end) {
        if news.commits.is_empty() && news.damaged == 0 {
            return Err(paxos::contested(id));
        }
        end = false;
    }
    end = end && position.list_logs(proposer).await? == listing;
    if end {
        position.finish_retired(logs, skip);
    }
    let next = position::encode_json(&position)?;
    // One pass proves nothing: a bucket may be written between its read and that of its successor, or may be compacted.
    let lost_buckets = if end { position.gaps().intersection(&gaps_before).count() } else { 0 };
    let idle_reads = position.idle_reads(&listing);
    if end {
        *last_scan.0.lock() = Some((next.clone(), listing));
    }
    let mut seen = position.logs.values().flat_map(|cursor| cursor.unfinished.values());
    let is_whole = seen.all(|seen| seen.damaged == 0);
    let News { commits, unpublished, damaged, .. } = news;
    Ok(Found {
        page: LogPage { commits, next, end, damaged },
        is_whole,
        unpublished,
        lost_buckets,
        idle_reads,
    })
}

/// Returns all logs with the ranges of their buckets.
pub(crate) async fn logs(kv: &dyn KeyValue) -> Result<Vec<Extent>, StorageError> {
    Ok(Directory::default().logs(kv).await?.logs)
}

/// Returns all logs, and the incarnations of all lists of tombstones.
pub(crate) async fn logs_and_lists(
    kv: &dyn KeyValue,
) -> Result<(Vec<Extent>, Vec<LogName>), StorageError> {
    let nodes = Directory::default().nodes(kv).await?;
    Ok((Listing::of(&nodes).logs, nodes.iter().flat_map(|node| node.lists()).cloned().collect()))
}

/// A node's incarnations that have only tombstones left.
pub(crate) fn lists_without_logs(node: &str, about: &NodeLogs) -> Vec<LogName> {
    let log = |one: &String| LogName { node: node.to_owned(), incarnation: one.clone() };
    about.with_tombstones.iter().map(log).collect()
}

/// Returns the range of a log's buckets.
pub(crate) async fn extent(kv: &dyn KeyValue, log: &LogName) -> Result<Extent, StorageError> {
    extent_of(kv, log, &node_logs(kv, &log.node).await?.1).await
}

/// Returns the range of a log's buckets. `about` is the `NodeLogs` object of the log's node.
pub(crate) async fn extent_of(
    kv: &dyn KeyValue,
    log: &LogName,
    about: &NodeLogs,
) -> Result<Extent, StorageError> {
    let resumed_at = about.firsts.get(&log.incarnation).copied().unwrap_or(0);
    let first = log.first();
    let (chain, first, stage) =
        try_join3(Chain::load(kv, log.buckets()), read_max(kv, &first), retire::stage(kv, log))
            .await?;
    // A reader stops reading a retired log. If only a minority had the seal, the owner could miss it and commit there.
    if stage == Stage::Retired && kv.needs_write_back() {
        retire::advance(kv, log, stage).await?;
    }
    Ok(Extent { chain, first, resumed_at, stage })
}

/// Returns the logs of one node and the node's `NodeLogs` object.
pub(crate) async fn logs_of(
    kv: &dyn KeyValue,
    node: &str,
) -> Result<(Vec<LogName>, NodeLogs), StorageError> {
    let (incarnations, about) = incarnations_of(kv, node).await?;
    Ok((logs_among(node, &incarnations, &about), about))
}

/// Returns all incarnations that a node has ever had, and the node's `NodeLogs` object.
pub(crate) async fn incarnations_of(
    kv: &dyn KeyValue,
    node: &str,
) -> Result<(Vec<String>, NodeLogs), StorageError> {
    // In this order, the successor of each log that is gone is among the incarnations.
    let (_, about) = node_logs(kv, node).await?;
    Ok((string_set(kv.get_newest(&names::incarnations(node)).await?)?, about))
}

/// The logs of those incarnations that no successor has taken over.
pub(crate) fn logs_among(node: &str, incarnations: &[String], about: &NodeLogs) -> Vec<LogName> {
    let log = |one: &String| LogName { node: node.to_owned(), incarnation: one.clone() };
    incarnations.iter().filter(|one| !about.gone.contains(one)).map(log).collect()
}

/// Returns the `NodeLogs` object of a node and its last-writer-wins timestamp.
pub(crate) async fn node_logs(
    kv: &dyn KeyValue,
    node: &str,
) -> Result<(u64, NodeLogs), StorageError> {
    Ok(read_message(kv, &names::node_logs(node)).await?.unwrap_or_default())
}

/// Continues reading one log. Returns whether the reader has reached the end of the log.
async fn advance(
    proposer: &Proposer,
    extent: &Extent,
    cursor: &mut Cursor,
    news: &mut News,
) -> Result<bool, StorageError> {
    let (was_next, near) = (cursor.next, cursor.next + READ_AHEAD);
    let numbers = cursor.unfinished.keys().copied().chain(was_next..near).collect();
    let log = &extent.chain.name.log;
    let mut found = read_buckets(proposer, &extent.chain, cursor, numbers).await?;
    let goes_on = last_found(&found).is_some_and(|last| last >= was_next);
    // Anna keeps the time of each read, so the reader goes only as far as it must to see the end of the log.
    let mut unread = near;
    while let Some(last) = last_found(&found) {
        let end = (last + 1 + READ_AHEAD).min(near + PAGE_BUCKETS as u64);
        if end <= unread {
            break;
        }
        found.extend(read_buckets(proposer, &extent.chain, cursor, (unread..end).collect()).await?);
        unread = end;
    }
    let last = last_found(&found);
    for (number, part) in found {
        // A missing bucket before an existing one is still being written.
        if last.is_none_or(|last| number > last) {
            continue;
        }
        let part = part.unwrap_or_default();
        news.commits.extend(part.commits);
        news.unpublished
            .extend(part.unpublished.into_iter().map(|one| ((log.clone(), number), one)));
        news.damaged += part.damaged;
        news.contested = news.contested.take().or(part.contested);
        if part.finished {
            cursor.unfinished.remove(&number);
        } else {
            cursor.unfinished.insert(number, part.seen);
        }
    }
    if let Some(resumed_at) = extent.after_gap(was_next).filter(|_| !goes_on) {
        cursor.next = resumed_at;
        return Ok(false);
    }
    cursor.next = cursor.next.max(last.map_or(0, |last| last + 1));
    Ok(cursor.next < was_next + PAGE_BUCKETS as u64 && extent.after_gap(cursor.next).is_none())
}

/// The greatest number of a bucket that exists.
fn last_found(found: &[(u64, Option<Part>)]) -> Option<u64> {
    found.iter().filter(|(_, part)| part.is_some()).map(|(number, _)| *number).max()
}

/// Reads the buckets with these numbers and returns the part of each that the reader has not received before. The entry
/// is `None` for a missing bucket.
async fn read_buckets(
    proposer: &Proposer,
    chain: &Chain,
    cursor: &Cursor,
    numbers: Vec<u64>,
) -> Result<Vec<(u64, Option<Part>)>, StorageError> {
    let reads = numbers.iter().map(|number| {
        let seen = cursor.unfinished.get(number).cloned().unwrap_or_default();
        read_bucket(proposer, chain, *number, seen)
    });
    // Wait for all reads, even after an error, so that no call is abandoned half-way.
    let parts: Result<Vec<_>, _> = join_all(reads).await.into_iter().collect();
    Ok(numbers.into_iter().zip(parts?).collect())
}

/// Reads one bucket. Damaged data is reported only once, but is read again each time: perhaps only one replica is
/// damaged.
async fn read_bucket(
    proposer: &Proposer,
    chain: &Chain,
    number: u64,
    seen: Seen,
) -> Result<Option<Part>, StorageError> {
    let bucket = match bucket(&*proposer.kv, chain, number).await {
        Err(StorageError::Damaged(why)) => {
            let damaged = u64::from(seen.damaged == 0);
            if damaged > 0 {
                tracing::error!(event = "log.entry_damaged", "{why}");
            }
            let seen = Seen { damaged: seen.damaged.max(1), ..seen };
            return Ok(Some(Part { seen, damaged, ..Part::default() }));
        }
        bucket => bucket?,
    };
    let Some(ReadBucket { bucket, source, .. }) = bucket else { return Ok(None) };
    proposer.catalog.observe(chain, number, &bucket);
    let indices = seen.open.iter().copied().chain(seen.entries..bucket.entries.len());
    let entries: Vec<_> =
        indices.filter_map(|index| Some((index, bucket.entries.get(index)?))).collect();
    let states =
        join_all(entries.iter().map(|(_, entry)| resolve_to_report(proposer, entry, &source)))
            .await;
    let mut part = Part::default();
    part.seen.entries = bucket.entries.len();
    for ((index, entry), state) in entries.into_iter().zip(states) {
        match state {
            Ok(Resolved::Committed(commit, _)) => {
                if entry.state() != LogState::Published {
                    part.unpublished.push(commit.clone());
                }
                part.commits.push(commit);
            }
            Ok(Resolved::Void) => {}
            Ok(Resolved::Open) => part.seen.open.push(index),
            Ok(Resolved::Contested(id)) => {
                part.seen.open.push(index);
                part.contested = Some(id);
            }
            Err(StorageError::Damaged(why)) => {
                part.seen.open.push(index);
                part.seen.damaged += 1;
                if part.seen.damaged > seen.damaged {
                    tracing::error!(
                        event = "log.entry_damaged",
                        "cannot read an entry in bucket {:?} of the commit log: {why}",
                        chain.object_name(number)
                    );
                    part.damaged += 1;
                }
            }
            Err(error) => return Err(error),
        }
    }
    part.finished = bucket.closed && part.seen.open.is_empty();
    Ok(Some(part))
}

/// Reads one bucket of a log. Returns `None` if the bucket is missing.
pub(crate) async fn bucket(
    kv: &dyn KeyValue,
    chain: &Chain,
    number: u64,
) -> Result<Option<ReadBucket>, StorageError> {
    let Some(stored) = chain.read(kv, number).await? else { return Ok(None) };
    let source = Source::new(chain.name.log.clone(), chain.object_name(number), stored.object);
    Ok(Some(ReadBucket {
        bucket: stored.bucket,
        generation: stored.generation,
        source: source.into(),
    }))
}

/// Reads the next buckets of a log, each with its number, and advances `next`. Returns `None` at the end of the log.
pub(crate) async fn next_buckets(
    kv: &dyn KeyValue,
    extent: &Extent,
    next: &mut u64,
) -> Result<Option<Vec<(u64, ReadBucket)>>, StorageError> {
    loop {
        let numbers = *next..*next + READ_AHEAD;
        let buckets =
            together(numbers.clone().map(|number| bucket(kv, &extent.chain, number))).await?;
        let found = numbers.zip(buckets).filter_map(|(number, bucket)| Some((number, bucket?)));
        let found: Vec<_> = found.collect();
        if !found.is_empty() {
            *next += READ_AHEAD;
            return Ok(Some(found));
        }
        let Some(resumed_at) = extent.after_gap(*next) else { return Ok(None) };
        *next = resumed_at;
    }
}

/// The state of a log entry. If the entry itself does not show its state, the state comes from the outcome.
pub(crate) enum Resolved {
    /// The commit took effect. Has the outcome, unless the id's own object has it.
    Committed(Arc<Commit>, Option<Bytes>),
    Void,
    /// The commit was sent, but its id has no outcome (yet).
    Open,
    /// Other processes are deciding the outcome of this id now.
    Contested(TransactionId),
}

/// Finds the state of an entry for a scan. A commit that one scan reports must be found by each later scan.
async fn resolve_to_report(
    proposer: &Proposer,
    entry: &LogEntry,
    source: &Arc<Source>,
) -> Result<Resolved, StorageError> {
    let resolved = resolve(proposer, entry, Some(source)).await?;
    // An outcome may be on a quorum while its entry is not. A writer publishes only after a quorum has confirmed the entry.
    if let Resolved::Committed(commit, _) = &resolved
        && entry.state() != LogState::Published
        && proposer.kv.needs_write_back()
        && source.secure(&*proposer.kv).await? == Secured::WithoutQuorum
    {
        return Ok(Resolved::Contested(commit.version.writer.transaction_id()));
    }
    Ok(resolved)
}

/// Finds the state of an entry. Without its `source`, an open entry that holds its outcome stays open.
pub(crate) async fn resolve(
    proposer: &Proposer,
    entry: &LogEntry,
    source: Option<&Arc<Source>>,
) -> Result<Resolved, StorageError> {
    match (entry.state(), &entry.record) {
        (LogState::Void, _) => return Ok(Resolved::Void),
        (LogState::Committed | LogState::Published, Some(record)) => {
            match codec::commit_of(record) {
                // The outcome contains the same record, so continue there.
                Err(StorageError::Damaged(why)) => {
                    tracing::error!(
                        event = "log.entry_repaired",
                        "read a damaged entry of the commit log from its outcome instead: {why}"
                    );
                }
                commit => return commit.map(|commit| Resolved::Committed(commit, None)),
            }
        }
        _ => {}
    }
    let writer = AttemptId::parse(&entry.id).map_err(|error| {
        StorageError::Damaged(format!("the attempt id {:?} in a log entry: {error}", entry.id))
    })?;
    let id = writer.transaction_id();
    let is_open = entry.state() == LogState::Open;
    let state = if entry.outcome.is_empty() {
        proposer.consensus_state(&id).await?
    } else if is_open && source.is_none() {
        ConsensusState::Open
    } else {
        let open_in = source.filter(|_| is_open).cloned();
        let held = Held { outcome: entry.outcome.clone(), state: entry.state(), open_in };
        proposer.state_of_held(&id, held).await?
    };
    let (stored, held) = match state {
        ConsensusState::Forgotten => return Ok(Resolved::Void),
        ConsensusState::Open => return Ok(Resolved::Open),
        ConsensusState::Contested => return Ok(Resolved::Contested(id)),
        ConsensusState::Decided(stored) => (stored, None),
        ConsensusState::Held { outcome, .. } => (outcome.clone(), Some(outcome)),
    };
    let found = DecodedOutcome::decode(&id, stored)?;
    match found.commit() {
        Some(commit) if commit.version.writer == writer && !is_collected(commit, entry) => {
            Ok(Resolved::Committed(commit.clone(), held))
        }
        _ => Ok(Resolved::Void),
    }
}

/// Whether the commit of an entry was superseded and collected, so that only its remains are left.
fn is_collected(commit: &Commit, entry: &LogEntry) -> bool {
    let wrote_nothing = entry.record.as_ref().is_some_and(|record| record.write_set.is_empty());
    commit.keys.is_empty() && !wrote_nothing
}
