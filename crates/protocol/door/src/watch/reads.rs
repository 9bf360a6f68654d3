//! Reads what a watch has to report, and makes its result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use xxhash_rust::xxh3::Xxh3;

use super::Watcher;
use super::backlog::{Backlog, Changes, Listing, timestamp_of};
use super::registry::{PAGE_KEYS, READ_KEYS_MAX, Reading, Watch};
use super::request::{Prefix, Subject};
use crate::attempt::{Attempt, Found};
use crate::config::REPLY_BYTES_MAX;
use crate::failure::{mismatch, too_large};
use crate::plan::Commit;
use crate::steps::{entry, entry_bytes};
use aft_api::ErrorCode;
use aft_api::v1::{Entry, Failure, StepResult};
use aft_core::{AttemptId, Key, KeyRange, Timestamp};
use aft_node::{Isolation, ReadValue, ValueSource};

/// The pause between two looks at the node's commits in flight.
const LOOK_EACH: Duration = Duration::from_millis(1);

pub(super) type Values = Vec<(Key, ReadValue)>;

/// The next read of a watch.
enum Read {
    /// All keys, for one result.
    Whole,
    /// The page of the listing after this key.
    Page(Option<Key>),
    /// Changed keys. `is_last`: no other key has changed, and the listing is done.
    Changes { keys: Changes, is_last: bool },
}

impl Watcher<'_> {
    /// The next result, if there is news.
    pub(super) async fn read(&self) -> Result<Option<StepResult>, Failure> {
        // A listing must not begin before the position from which the watch gets its news.
        let lacks_position = !self.task.shared.node.mode().hears_of_commits()
            && !self.task.state().watches.tail.has_position();
        if lacks_position || self.with_watch(|watch| needs_catching_up(watch)) == Some(true) {
            self.catch_up().await?;
            self.with_watch(|watch| watch.is_behind = false);
        }
        let time = self.advance_time();
        let is_whole = matches!(*self.wait.subject, Subject::Keys(_));
        let begun = self.with_watch(|watch| {
            watch.has_clock_jumped = false;
            watch.backlog.unshare();
            watch.backlog.expire(time);
            watch.backlog.has_work().then(|| (begin(watch, is_whole), watch.keys_max))
        });
        let Some((read, keys_max)) = begun.flatten() else { return Ok(None) };
        let found = self.fetch(&read, keys_max).await;
        if !self.task.shared.node.mode().hears_of_commits() {
            // The read has compared the clocks, which may show a freeze only now.
            self.task.check_tail().await;
        }
        let time = self.advance_time();
        if self.with_watch(|watch| watch.reading.take()).flatten().is_none_or(|one| one.is_void) {
            return Ok(None);
        }
        match found {
            Ok((values, next)) => self.report(read, without_expired(values, time), next),
            Err(failure) => self.undo(read, failure),
        }
    }

    /// The time by which the watch judges lifetimes. As a node's, it goes back only when a wrong clock was corrected.
    fn advance_time(&self) -> Timestamp {
        let wall = Timestamp(self.task.now().wall_ns);
        let bound = self.task.shared.node.clock_bound;
        let is_wrong =
            |time: Timestamp| Duration::from_nanos(time.0.saturating_sub(wall.0)) > bound;
        // After its clock was set back, the node hides values that the clock still allows.
        let of_node = Some(self.task.state().watches.expiry_time).filter(|time| !is_wrong(*time));
        let advance = |watch: &mut Watch| {
            if is_wrong(watch.cursor.time) {
                watch.cursor.time = wall;
                watch.reset();
            }
            watch.cursor.time = watch.cursor.time.max(wall).max(of_node.unwrap_or(wall));
            watch.cursor.time
        };
        self.with_watch(advance).unwrap_or(wall)
    }

    /// Waits until the node has had news of each commit that a read on any node has shown so far.
    async fn catch_up(&self) -> Result<(), Failure> {
        // A look-up in the store can show the node's own commit before the store confirms it.
        let in_flight = || {
            self.task.consult(|_, node| node.commits_in_flight().cloned().collect::<BTreeSet<_>>())
        };
        let mut awaited = in_flight().await;
        self.scan_log().await?;
        while !awaited.is_empty() {
            let now = self.task.now().elapsed;
            if now >= self.task.last_round_at() {
                let why = "the store has not confirmed this sidecar's commits in time; try again";
                return Err(Failure::new(ErrorCode::StoreUnavailable, "log_unread", why));
            }
            self.task.wait(now + LOOK_EACH, |_| false).await;
            awaited = &awaited & &in_flight().await;
        }
        Ok(())
    }

    /// The values of a read, and the key after which a listing goes on.
    async fn fetch(&self, read: &Read, keys_max: usize) -> Result<(Values, Option<Key>), Failure> {
        let prefix = match &*self.wait.subject {
            Subject::Prefix(prefix) => prefix,
            Subject::Keys(keys) => {
                let values = self.get(None, keys.iter().map(|(_, key)| key.clone()).collect());
                return Ok((self.complete(values.await?).await?, None));
            }
        };
        let values = match read {
            Read::Page(after) => return self.page(prefix, after.clone(), keys_max).await,
            Read::Changes { keys, .. } if keys.is_empty() => Vec::new(),
            Read::Changes { keys, is_last: false } => {
                self.get(None, keys.keys().cloned().collect()).await?
            }
            Read::Changes { keys, .. } => self.last_changes(prefix, keys).await?,
            Read::Whole => return Err(mismatch()),
        };
        Ok((values, None))
    }

    /// Reads the changes that make a whole state.
    async fn last_changes(&self, prefix: &Prefix, changes: &Changes) -> Result<Values, Failure> {
        if self.task.shared.node.mode().hears_of_commits() {
            let attempt = self.begin_attempt().await?;
            let values = self.whole_commits(&attempt.stored, prefix, changes).await;
            self.end_attempt(&attempt).await;
            return self.complete(values?).await;
        }
        let values = self.get(None, changes.keys().cloned().collect()).await?;
        // These versions are those that the log has named. So they are the state of the store at a position of the log.
        if values.iter().all(|(key, read)| changes.get(key) == Some(&timestamp_of(read))) {
            return Ok(values);
        }
        self.complete(values).await
    }

    async fn begin_attempt(&self) -> Result<Attempt, Failure> {
        match self.task.begin_new(&[]).await? {
            (_, Found::Running(attempt)) => Ok(attempt),
            _ => Err(mismatch()),
        }
    }

    /// A commit without writes needs no store, and does not count as an abort. The reads stand also if it fails.
    async fn end_attempt(&self, attempt: &Attempt) {
        let txn = attempt.stored.clone();
        if self.task.consult(move |_, node| node.runs(&txn)).await {
            drop(self.task.commit(attempt, &Commit::default(), Isolation::ReadAtomic).await);
        }
    }

    pub(super) async fn get(
        &self,
        txn: Option<&AttemptId>,
        keys: Vec<Key>,
    ) -> Result<Values, Failure> {
        let values = self.task.get(txn, keys.clone()).await?;
        Ok(keys.into_iter().zip(values).collect())
    }

    async fn page(
        &self,
        prefix: &Prefix,
        after: Option<Key>,
        keys_max: usize,
    ) -> Result<(Values, Option<Key>), Failure> {
        let is_first = after.is_none();
        let range = KeyRange { after, ..prefix.range() };
        let (values, next) = self.task.scan(None, range, keys_max.min(PAGE_KEYS), true).await?;
        // A single page is a whole state only if no commit has arrived meanwhile.
        if is_first && next.is_none() {
            self.scan_log().await?;
        }
        Ok(prefix.shown_of_page(values, next))
    }

    fn entries_of(&self, values: &Values) -> Vec<Entry> {
        let mut entries: Vec<_> = values.iter().map(entry_of).collect();
        if let Subject::Keys(keys) = &*self.wait.subject {
            entries.iter_mut().zip(keys).for_each(|(entry, (name, _))| entry.key.clone_from(name));
        }
        entries
    }

    /// Reads keys, and all others of the prefix without which the client would hold a part of a commit.
    async fn whole_commits(
        &self,
        txn: &AttemptId,
        prefix: &Prefix,
        changes: &Changes,
    ) -> Result<Values, Failure> {
        let mut values = BTreeMap::new();
        let mut wanted: Vec<_> = changes.keys().cloned().collect();
        while !wanted.is_empty() {
            values.extend(self.get(Some(txn), wanted).await?);
            // A read may show a commit that arrived while it waited, or that only a look-up in the store has found.
            let txn = txn.clone();
            let read = self.task.consult(move |_, node| node.commits_read(&txn)).await;
            wanted = unnoted(&read, changes);
            wanted.extend(self.with_watch(|watch| overtaken(watch, &values)).unwrap_or_default());
            wanted.retain(|key| prefix.shows(key) && !values.contains_key(key));
            wanted.sort_unstable();
            wanted.dedup();
        }
        Ok(values.into_iter().collect())
    }

    /// Puts the keys of a failed read back.
    fn undo(&self, read: Read, failure: Failure) -> Result<Option<StepResult>, Failure> {
        let Read::Changes { keys, .. } = read else { return Err(failure) };
        // The pages of a listing end before they are too large.
        if failure.error_code() == ErrorCode::TooLarge {
            self.with_watch(Watch::reset);
            return Ok(None);
        }
        self.with_watch(|watch| {
            keys.iter().for_each(|(key, at)| watch.backlog.note_change(key, *at))
        });
        Err(failure)
    }

    fn report(
        &self,
        read: Read,
        values: Values,
        next: Option<Key>,
    ) -> Result<Option<StepResult>, Failure> {
        let mut entries = self.entries_of(&values);
        let is_whole = matches!(read, Read::Whole);
        let count = fitting(&entries, if is_whole { REPLY_BYTES_MAX } else { self.wait.bytes_max });
        if is_whole && count < entries.len() {
            let why = format!("the watched values have more than {REPLY_BYTES_MAX} bytes");
            return Err(too_large("reply_too_large", why));
        }
        entries.truncate(count);
        let (sent, rest) = values.split_at(count);
        let has_room = self.task.state().watches.has_room_for_expiries();
        let receipt = self.task.state().random.u64(1..);
        let result = self.with_watch(|watch| {
            for (key, read) in sent {
                watch.backlog.note_expiry(key, read, has_room);
            }
            watch.keys_max =
                if rest.is_empty() { (watch.keys_max * 2).min(READ_KEYS_MAX) } else { count };
            let resets = matches!(read, Read::Whole | Read::Page(None));
            let is_complete = advance(&mut watch.backlog, read, sent, rest, next);
            watch.backlog.is_partial = !is_complete;
            let digest = if resets && is_complete { digest(&entries) } else { 0 };
            if digest != 0 && digest == watch.cursor.digest {
                return None;
            }
            (watch.cursor.receipt, watch.cursor.digest) = (receipt, digest);
            let cursor = watch.cursor.to_string();
            Some(StepResult { entries, cursor, resets, is_complete, ..StepResult::default() })
        });
        Ok(result.flatten())
    }
}

/// The last read of a state in several results must know all commits that the earlier ones have shown in part. The reads
/// before it need not, and a log scan for each of them would hold the state up.
fn needs_catching_up(watch: &Watch) -> bool {
    let backlog = &watch.backlog;
    let may_be_last = backlog.listing == Listing::Done && backlog.changed() <= watch.keys_max;
    watch.is_behind || backlog.is_partial && may_be_last
}

/// Takes the next read from the backlog.
fn begin(watch: &mut Watch, is_whole: bool) -> Read {
    watch.reading = Some(Reading::default());
    let backlog = &mut watch.backlog;
    if is_whole || backlog.listing == Listing::NotBegun {
        *backlog = Backlog::default();
        return if is_whole { Read::Whole } else { Read::Page(None) };
    }
    match &backlog.listing {
        // Changes go first if they pile up, because a full backlog would begin the listing again.
        Listing::After(key) if backlog.changed() < READ_KEYS_MAX => Read::Page(Some(key.clone())),
        _ => {
            let keys = backlog.take_changes(watch.keys_max);
            Read::Changes {
                keys,
                is_last: backlog.changed() == 0 && backlog.listing == Listing::Done,
            }
        }
    }
}

/// Notes what a result has reported, and what did not fit. Returns whether the client has a whole state.
fn advance(
    backlog: &mut Backlog,
    read: Read,
    sent: &[(Key, ReadValue)],
    rest: &[(Key, ReadValue)],
    next: Option<Key>,
) -> bool {
    match read {
        Read::Whole => {
            backlog.listing = Listing::Done;
            true
        }
        Read::Page(after) => {
            let cut = sent.last().filter(|_| !rest.is_empty()).map(|(key, _)| key.clone());
            backlog.listing = cut.or(next).map_or(Listing::Done, Listing::After);
            // A commit that arrived during the read may have added a key that the page lacks, and be hidden by a later one.
            after.is_none() && !backlog.has_changes() && backlog.listing == Listing::Done
        }
        Read::Changes { is_last, .. } => {
            rest.iter().for_each(|(key, read)| backlog.note_change(key, timestamp_of(read)));
            is_last && rest.is_empty()
        }
    }
}

/// The keys of the commits that a read has shown before the backlog had them. Those of other commits are among the `changes`, or
/// were reported in an earlier part of this state.
fn unnoted(read: &[(Key, Arc<aft_core::Commit>)], changes: &Changes) -> Vec<Key> {
    let is_unnoted = |(key, commit): &&(Key, Arc<aft_core::Commit>)| {
        changes.get(key).is_none_or(|noted| commit.version.timestamp > *noted)
    };
    let commits = read.iter().filter(is_unnoted).map(|(_, commit)| (&commit.version, commit));
    let commits: BTreeMap<_, _> = commits.collect();
    commits.values().flat_map(|commit| &commit.keys).map(|written| written.key.clone()).collect()
}

/// The keys of the commits that arrived during a read, if the read has shown a version of the commit or a newer one.
fn overtaken(watch: &Watch, values: &BTreeMap<Key, ReadValue>) -> Vec<Key> {
    let arrived = watch.reading.iter().flat_map(|reading| &reading.commits);
    let shown = arrived.filter(|commit| {
        let mut reads = commit.keys.iter().filter_map(|written| values.get(&written.key));
        reads
            .any(|read| matches!(&read.source, ValueSource::Committed(at) if *at >= commit.version))
    });
    shown.flat_map(|commit| &commit.keys).map(|written| written.key.clone()).collect()
}

fn without_expired(mut values: Values, time: Timestamp) -> Values {
    for (_, read) in values.iter_mut().filter(|(_, read)| read.expires <= time) {
        *read = ReadValue::new(None, read.source.clone());
    }
    values
}

fn entry_of((key, read): &(Key, ReadValue)) -> Entry {
    entry(key.to_string(), read.clone(), 0)
}

/// How many of the first entries fit into a result. The first one always does.
fn fitting(entries: &[Entry], bytes_max: usize) -> usize {
    let mut bytes = 0;
    let is_too_much = |entry: &Entry| {
        bytes += entry_bytes(entry);
        bytes > bytes_max
    };
    entries.iter().position(is_too_much).map_or(entries.len(), |count| count.max(1))
}

/// Tells whole states apart. Never 0.
fn digest(entries: &[Entry]) -> u64 {
    let mut hash = Xxh3::new();
    for entry in entries {
        hash.update(&(entry.key.len() as u64).to_le_bytes());
        hash.update(entry.key.as_bytes());
        hash.update(&entry.timestamp_ns.to_le_bytes());
        hash.update(&[u8::from(entry.value.is_some())]);
    }
    hash.digest().max(1)
}
