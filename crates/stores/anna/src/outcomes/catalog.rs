//! Finds the commits that are held in logs, by their transaction ids. Also finds log entries by their timestamps.
//!
//! The catalog remembers in which buckets this process has seen each id. That is enough to find a commit. To know that
//! no log holds an id, a search reads what is new in all logs, and then the tombstones. Entries move from bucket to
//! bucket, from log to log, and into tombstones. Each move writes the copy, then the new start of the old chain, and
//! only then deletes. So a search has missed nothing if all starts are the same before and after it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{try_join, try_join_all};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::kv::KeyValue;
use crate::log::READ_AHEAD;
use crate::log::buckets::Chain;
use crate::log::listing::{Directory, Listing};
use crate::log::read::{self, Extent, ReadBucket};
use crate::names::LogName;
use crate::objects::read_max;
use crate::outcomes::held::Source;
use crate::{garbage::tombstones, log::entry, together};
use aft_core::{Timestamp, TransactionId};
use aft_storage::StorageError;
use aft_wire::{Grave, GraveBucket, LogBucket, LogEntry, LogState};

/// Most passes of one search. If entries move during each of them, the caller tries again later.
const PASSES: usize = 5;
/// Most buckets of a log that a look at its end reads, one after the other.
const ROUNDS_AT_ENDS: usize = 3;
/// Most buckets in the middle of a log that a search by timestamp reads because they were missing so far.
const UNSEEN_BUCKETS_MAX: usize = 4096;

/// A log entry, and the bucket in which it was read.
pub(crate) struct FoundEntry {
    pub(crate) entry: LogEntry,
    pub(crate) source: Arc<Source>,
}

/// An outcome that a log or a tombstone holds.
#[derive(Clone)]
pub(crate) struct Held {
    pub(crate) outcome: Bytes,
    pub(crate) state: LogState,
    /// The bucket of an open entry. `None` if the outcome is known to be decided.
    pub(crate) open_in: Option<Arc<Source>>,
}

/// The ids that a caller looks for, and the outcomes that were found.
#[derive(Default)]
pub(crate) struct Search {
    missing: BTreeSet<TransactionId>,
    found: BTreeMap<TransactionId, Held>,
}

/// What this process has seen of the logs.
#[derive(Default)]
pub(crate) struct Catalog {
    pub(crate) directory: Directory,
    logs: Mutex<BTreeMap<LogName, Known>>,
    tombstones: Mutex<BTreeMap<LogName, Made>>,
}

/// For each closed bucket of a list of tombstones: when the ids with outcomes in it were made.
type Made = BTreeMap<u64, Option<RangeInclusive<u64>>>;

/// What this process has seen of one log.
struct Known {
    chain: Chain,
    /// The hash of an id, the number of a bucket with an entry of this id, and whether the entry holds the outcome.
    entries: BTreeSet<(u64, u64, bool)>,
    /// The timestamp of an entry, and the number of its bucket.
    timestamps: BTreeSet<(Timestamp, u64)>,
    /// Number of entries after the last removal of those of deleted buckets.
    entries_pruned: usize,
    first: u64,
    /// Number of the first bucket that was not seen closed.
    next: u64,
    /// The later buckets that were seen closed.
    closed: BTreeSet<u64>,
}

/// Where the buckets of all logs and of all tombstones are at one moment.
#[derive(PartialEq)]
struct Survey {
    listing: Listing,
    lists: Vec<List>,
}

/// Where the buckets of a list of tombstones are.
#[derive(PartialEq)]
struct List {
    chain: Chain,
    first: u64,
}

impl Search {
    pub(crate) fn of(ids: impl IntoIterator<Item = TransactionId>) -> Self {
        Self { missing: ids.into_iter().collect(), found: BTreeMap::new() }
    }

    pub(crate) fn get(&self, id: &TransactionId) -> Option<&Held> {
        self.found.get(id)
    }

    fn look_in(&mut self, read: &ReadBucket) {
        for entry in read.bucket.entries.iter().filter(|entry| !entry.outcome.is_empty()) {
            if let Some(id) = self.take_missing(&entry.id) {
                let state = entry.state();
                let open_in = (state == LogState::Open).then(|| read.source.clone());
                self.found.insert(id, Held { outcome: entry.outcome.clone(), state, open_in });
            }
        }
    }

    fn look_among(&mut self, graves: &[Grave]) {
        for grave in graves.iter().filter(|grave| tombstones::holds_outcome(grave)) {
            if let Some(id) = self.take_missing(&grave.id) {
                let outcome = tombstones::outcome_of(grave);
                self.found.insert(id, Held { outcome, state: LogState::Published, open_in: None });
            }
        }
    }

    fn take_missing(&mut self, attempt: &str) -> Option<TransactionId> {
        self.missing.take(&TransactionId::parse(attempt).ok()?)
    }

    fn may_be_in(&self, made: Option<&RangeInclusive<u64>>) -> bool {
        let mut times = self.missing.iter().filter_map(TransactionId::created_ns);
        made.is_some_and(|made| times.any(|at| made.contains(&at)))
    }
}

impl Catalog {
    /// Takes note of the entries of a bucket.
    pub(crate) fn observe(&self, chain: &Chain, number: u64, bucket: &LogBucket) {
        let logs = &mut *self.logs.lock();
        let known = Known::of(logs, chain);
        if number < known.next || known.closed.contains(&number) {
            return;
        }
        let entries = bucket.entries.iter();
        known.entries.extend(entries.map(|one| (hash(&one.id), number, !one.outcome.is_empty())));
        known
            .timestamps
            .extend(bucket.entries.iter().filter_map(entry::timestamp).map(|at| (at, number)));
        if bucket.closed {
            known.closed.insert(number);
            known.advance();
        }
    }

    /// Takes note of the logs that exist, and forgets what they have deleted.
    pub(crate) fn follow<'a>(&self, extents: impl Iterator<Item = &'a Extent> + Clone) {
        let logs = &mut *self.logs.lock();
        logs.retain(|log, _| extents.clone().any(|extent| extent.chain.name.log == *log));
        for extent in extents {
            Known::of(logs, &extent.chain).begin_at(extent.first);
        }
    }

    /// The logs that this process knows of.
    pub(crate) fn chains(&self) -> Vec<Chain> {
        self.logs.lock().values().map(|known| known.chain.clone()).collect()
    }

    /// Whether an entry of the id was seen that is `holding` its outcome, or one that is not.
    pub(crate) fn has_seen(&self, id: &TransactionId, holding: bool) -> bool {
        let logs = self.logs.lock();
        logs.values().any(|known| known.places(id).any(|(_, holds)| holds == holding))
    }

    /// Looks in the buckets in which the ids were seen.
    pub(crate) async fn look(
        &self,
        kv: &dyn KeyValue,
        search: &mut Search,
    ) -> Result<(), StorageError> {
        let places = self.places(|known| known.holders(search));
        self.look_in(kv, &places, search).await
    }

    /// Looks in the newest buckets of all logs but `skip`. Gossip brings a commit before a log scan does.
    pub(crate) async fn look_at_ends(
        &self,
        kv: &dyn KeyValue,
        search: &mut Search,
        skip: Option<&LogName>,
    ) -> Result<(), StorageError> {
        let mut read = Vec::new();
        for _ in 0..ROUNDS_AT_ENDS {
            // The end of a log has moved if its last bucket was found closed.
            let mut ends = self.places(|known| BTreeSet::from([known.end()]));
            ends.retain(|end| skip != Some(&end.0.name.log) && !read.contains(end));
            if ends.is_empty() || search.missing.is_empty() {
                break;
            }
            self.look_in(kv, &ends, search).await?;
            read.extend(ends);
        }
        Ok(())
    }

    /// Looks everywhere. An id that is not found was in no confirmed bucket when this call began, or is forgotten.
    pub(crate) async fn look_everywhere(
        &self,
        kv: &dyn KeyValue,
        search: &mut Search,
    ) -> Result<(), StorageError> {
        if search.missing.is_empty() {
            return Ok(());
        }
        let mut before = survey(kv, &self.directory).await?;
        for _ in 0..PASSES {
            self.follow(before.listing.logs.iter());
            let exists = |log: &LogName| before.lists.iter().any(|one| one.chain.name.log == *log);
            self.tombstones.lock().retain(|log, _| exists(log));
            for extent in &before.listing.logs {
                self.search_log(kv, extent, search).await?;
            }
            for list in &before.lists {
                self.search_tombstones(kv, list, search).await?;
            }
            if search.missing.is_empty() {
                return Ok(());
            }
            let after = survey(kv, &self.directory).await?;
            if std::mem::replace(&mut before, after) == before {
                return Ok(());
            }
        }
        let why = "the commit logs have moved during each search for a transaction id";
        Err(StorageError::Unconfirmed(why.into()))
    }

    /// The entries with a timestamp, in the buckets where they were seen. If none was seen, in the newest bucket of each log.
    pub(crate) async fn entries_nearby(
        &self,
        kv: &dyn KeyValue,
        at: Timestamp,
    ) -> Result<Vec<FoundEntry>, StorageError> {
        let mut places = self.places(|known| known.buckets_with(at));
        if places.is_empty() {
            places = self.places(|known| BTreeSet::from([known.end()]));
        }
        self.entries_in(kv, &places, at).await
    }

    /// The entries with a timestamp, in all logs. They include each live entry that was confirmed when this call began.
    pub(crate) async fn entries_anywhere(
        &self,
        kv: &dyn KeyValue,
        at: Timestamp,
    ) -> Result<Vec<FoundEntry>, StorageError> {
        let mut before = self.directory.logs(kv).await?;
        for _ in 0..PASSES {
            self.follow(before.logs.iter());
            let found =
                try_join_all(before.logs.iter().map(|log| self.entries_of_log(kv, log, at)))
                    .await?;
            let after = self.directory.logs(kv).await?;
            if std::mem::replace(&mut before, after) == before {
                return Ok(found.into_iter().flatten().collect());
            }
        }
        let why = "the commit logs have moved during each search for a published commit";
        Err(StorageError::Unconfirmed(why.into()))
    }

    async fn entries_of_log(
        &self,
        kv: &dyn KeyValue,
        extent: &Extent,
        at: Timestamp,
    ) -> Result<Vec<FoundEntry>, StorageError> {
        // Both come from one moment, so no bucket lies between them.
        let (numbers, mut next) = {
            let logs = &mut *self.logs.lock();
            let known = Known::of(logs, &extent.chain);
            known.begin_at(extent.first);
            let unseen = (known.next..known.end()).rev().filter(|one| !known.closed.contains(one));
            let mut numbers = known.buckets_with(at);
            numbers.extend(unseen.take(UNSEEN_BUCKETS_MAX));
            (numbers, known.end())
        };
        let places: Vec<_> = numbers.into_iter().map(|one| (extent.chain.clone(), one)).collect();
        let mut found = self.entries_in(kv, &places, at).await?;
        while let Some(buckets) = read::next_buckets(kv, extent, &mut next).await? {
            for (number, read) in buckets {
                self.observe(&extent.chain, number, &read.bucket);
                found.extend(entries_with(read, at));
            }
        }
        Ok(found)
    }

    async fn entries_in(
        &self,
        kv: &dyn KeyValue,
        places: &[(Chain, u64)],
        at: Timestamp,
    ) -> Result<Vec<FoundEntry>, StorageError> {
        let reads = places.iter().map(|(chain, number)| read::bucket(kv, chain, *number));
        let mut found = Vec::new();
        for ((chain, number), read) in places.iter().zip(together(reads).await?) {
            if let Some(read) = read {
                self.observe(chain, *number, &read.bucket);
                found.extend(entries_with(read, at));
            }
        }
        Ok(found)
    }

    fn places(&self, numbers: impl Fn(&Known) -> BTreeSet<u64>) -> Vec<(Chain, u64)> {
        let logs = self.logs.lock();
        let of_log = |known: &Known| -> Vec<_> {
            numbers(known).into_iter().map(|number| (known.chain.clone(), number)).collect()
        };
        logs.values().flat_map(of_log).collect()
    }

    async fn look_in(
        &self,
        kv: &dyn KeyValue,
        places: &[(Chain, u64)],
        search: &mut Search,
    ) -> Result<(), StorageError> {
        let reads = places.iter().map(|(chain, number)| read::bucket(kv, chain, *number));
        for ((chain, number), read) in places.iter().zip(together(reads).await?) {
            if let Some(read) = read {
                self.observe(chain, *number, &read.bucket);
                search.look_in(&read);
            }
        }
        Ok(())
    }

    async fn search_log(
        &self,
        kv: &dyn KeyValue,
        extent: &Extent,
        search: &mut Search,
    ) -> Result<(), StorageError> {
        // Both come from one moment, so no bucket lies between them.
        let (holders, mut next) = {
            let logs = &mut *self.logs.lock();
            let known = Known::of(logs, &extent.chain);
            (known.holders(search), known.next.max(extent.first))
        };
        let places: Vec<_> = holders.into_iter().map(|at| (extent.chain.clone(), at)).collect();
        self.look_in(kv, &places, search).await?;
        while !search.missing.is_empty()
            && let Some(buckets) = read::next_buckets(kv, extent, &mut next).await?
        {
            for (number, read) in buckets {
                self.observe(&extent.chain, number, &read.bucket);
                search.look_in(&read);
            }
        }
        Ok(())
    }

    async fn search_tombstones(
        &self,
        kv: &dyn KeyValue,
        list: &List,
        search: &mut Search,
    ) -> Result<(), StorageError> {
        let mut next = list.first;
        while !search.missing.is_empty() {
            let numbers = self.tombstones_to_read(list, next, search);
            let reads = numbers.iter().map(|at| list.chain.read::<GraveBucket>(kv, *at));
            let found = together(reads).await?;
            for (number, stored) in numbers.iter().zip(found) {
                // Each bucket was written before the next one was started.
                let Some(stored) = stored else { return Ok(()) };
                search.look_among(&stored.bucket.graves);
                self.observe_tombstones(list, *number, &stored.bucket);
                next = number + 1;
            }
        }
        Ok(())
    }

    /// The next buckets of tombstones that may have one of the missing ids.
    fn tombstones_to_read(&self, list: &List, from: u64, search: &Search) -> Vec<u64> {
        let lists = &mut *self.tombstones.lock();
        let seen = lists.entry(list.chain.name.log.clone()).or_default();
        *seen = seen.split_off(&list.first);
        let may_have =
            |number: &u64| seen.get(number).is_none_or(|made| search.may_be_in(made.as_ref()));
        (from..).filter(may_have).take(READ_AHEAD as usize).collect()
    }

    fn observe_tombstones(&self, list: &List, number: u64, bucket: &GraveBucket) {
        if !bucket.closed {
            return;
        }
        let holding = bucket.graves.iter().filter(|grave| tombstones::holds_outcome(grave));
        let made: Vec<_> =
            holding.filter_map(|one| TransactionId::parse(&one.id).ok()?.created_ns()).collect();
        let range = made.iter().min().zip(made.iter().max()).map(|(min, max)| *min..=*max);
        self.tombstones
            .lock()
            .entry(list.chain.name.log.clone())
            .or_default()
            .insert(number, range);
    }
}

impl Known {
    fn of<'a>(logs: &'a mut BTreeMap<LogName, Self>, chain: &Chain) -> &'a mut Self {
        let known = logs.entry(chain.name.log.clone()).or_insert_with(|| Self {
            chain: chain.clone(),
            entries: BTreeSet::new(),
            timestamps: BTreeSet::new(),
            entries_pruned: 0,
            first: 0,
            next: 0,
            closed: BTreeSet::new(),
        });
        if chain.rings() > known.chain.rings() {
            known.chain = chain.clone();
        }
        known
    }

    fn begin_at(&mut self, first: u64) {
        self.first = self.first.max(first);
        self.next = self.next.max(first);
        self.closed = self.closed.split_off(&self.next);
        self.advance();
        // A pass over all entries is paid for by the entries that were added since the last one.
        if self.entries.len() > 2 * self.entries_pruned {
            self.entries.retain(|(_, number, _)| *number >= first);
            self.timestamps.retain(|(_, number)| *number >= first);
            self.entries_pruned = self.entries.len();
        }
    }

    /// Number of the bucket behind the last one that was seen closed.
    fn end(&self) -> u64 {
        self.closed.last().map_or(self.next, |last| last + 1)
    }

    fn advance(&mut self) {
        while self.closed.remove(&self.next) {
            self.next += 1;
        }
    }

    /// The buckets with an entry of the id, and whether that entry holds the outcome.
    fn places(&self, id: &TransactionId) -> impl Iterator<Item = (u64, bool)> {
        let hash = hash(id.as_str());
        let entries = self.entries.range((hash, self.first, false)..=(hash, u64::MAX, true));
        entries.map(|(_, number, holds)| (*number, *holds))
    }

    fn buckets_with(&self, at: Timestamp) -> BTreeSet<u64> {
        self.timestamps
            .range((at, self.first)..=(at, u64::MAX))
            .map(|(_, number)| *number)
            .collect()
    }

    fn holders(&self, search: &Search) -> BTreeSet<u64> {
        let places = search.missing.iter().flat_map(|id| self.places(id));
        places.filter_map(|(number, holds)| holds.then_some(number)).collect()
    }
}

/// The entries of a bucket that have a timestamp, and may have taken effect.
fn entries_with(read: ReadBucket, at: Timestamp) -> impl Iterator<Item = FoundEntry> {
    let ReadBucket { bucket, source, .. } = read;
    let is_wanted = move |entry: &LogEntry| {
        entry::timestamp(entry) == Some(at) && entry.state() != LogState::Void
    };
    bucket
        .entries
        .into_iter()
        .filter(is_wanted)
        .map(move |entry| FoundEntry { entry, source: source.clone() })
}

async fn survey(kv: &dyn KeyValue, directory: &Directory) -> Result<Survey, StorageError> {
    let nodes = directory.nodes(kv).await?;
    let names: Vec<_> = nodes.iter().flat_map(|node| node.lists()).collect();
    let lists = try_join_all(names.iter().map(|log| list_of(kv, log))).await?;
    Ok(Survey { listing: Listing::of(&nodes), lists })
}

async fn list_of(kv: &dyn KeyValue, log: &LogName) -> Result<List, StorageError> {
    let first = log.first_tombstones();
    let (chain, first) = try_join(Chain::load(kv, log.tombstones()), read_max(kv, &first)).await?;
    Ok(List { chain, first })
}

/// The hash of the transaction id in the text of an attempt id.
fn hash(attempt: &str) -> u64 {
    xxh3_64(attempt.split_once('.').map_or(attempt, |(id, _)| id).as_bytes())
}
