//! Reads the whole store as of one moment, while commits and deletions go on.
//!
//! The snapshot reads the log, with the values that are current, and then the outcomes that have no log entry. It holds the
//! engine only during a step. So a slow reader delays neither the end of the store nor its reopening after a failure.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use uuid::Uuid;

use super::engine::Engine;
use super::fjall_tables::panic_text;
use super::machine::{Moment, Table, TableView};
use super::names;
use super::outcome_record::OutcomeRecord;
use aft_core::{Commit, Outcome, Timestamp, TransactionId, WrittenKey};
use aft_storage::horizon::Horizon;
use aft_storage::snapshot::SnapshotItem;
use aft_storage::{CommitBatch, StorageError, codec};

/// A step ends after this number of entries, or after [`STEP_BYTES`]. Each step in the log ends with a checkpoint.
const STEP_ENTRIES: usize = 512;
const STEP_BYTES: usize = 8 << 20;

type Item = Result<SnapshotItem, StorageError>;

/// The next thing to read.
enum Cursor {
    /// The log from this entry on.
    Log(u64),
    /// The outcomes from this id on.
    Outcomes(Vec<u8>),
    /// The names of the versions from this name on, to count the keys.
    Keys(Vec<u8>),
    End,
}

/// See the [module's page](self).
pub(super) struct EmbeddedSnapshot {
    engine: Weak<Engine>,
    moment: Moment,
    reader: Reader,
}

struct Reader {
    store_id: Uuid,
    /// Values that have expired at this time are left out.
    now: Timestamp,
    /// The receiver has the values of all log entries before this one.
    received_before: u64,
    cursor: Cursor,
    ready: VecDeque<Item>,
    /// Number of keys whose latest version a log entry names, and number of keys that have a version.
    logged_keys: u64,
    stored_keys: u64,
}

impl EmbeddedSnapshot {
    /// `checkpoint` is empty, or comes from an earlier snapshot.
    pub fn new(
        engine: &Arc<Engine>,
        store_id: Uuid,
        now: Timestamp,
        checkpoint: &str,
    ) -> Option<Result<Self, StorageError>> {
        let received_before = match checkpoint.split_once('/') {
            None if checkpoint.is_empty() => Some(0),
            Some((id, entry)) if id == store_id.to_string() => entry.parse().ok(),
            _ => None,
        };
        let Some(received_before) = received_before else {
            let why = "the unfinished copy was made from another store";
            return Some(Err(StorageError::Unsuitable(why.into())));
        };
        let mut reader = Reader {
            store_id,
            now,
            received_before,
            cursor: Cursor::Log(0),
            ready: VecDeque::new(),
            logged_keys: 0,
            stored_keys: 0,
        };
        // A reader before 0.6.0 takes the times for a checkpoint, so the real one follows them.
        reader.ready.push_back(engine.horizon_record().map(|stored| times(&stored)));
        reader.checkpoint(received_before);
        let moment = engine.tables().moment()?;
        // Read after the moment: the time only grows, and a later time is safe.
        reader.ready.push_back(engine.forgotten_before().map(SnapshotItem::ForgottenBefore));
        Some(Ok(Self { engine: Arc::downgrade(engine), moment, reader }))
    }

    fn step(&mut self) -> Result<(), StorageError> {
        let closed = || StorageError::Refused("the store was closed while it was read".into());
        let engine = self.engine.upgrade().ok_or_else(closed)?;
        let view = engine.tables().at(&self.moment).ok_or_else(closed)?;
        catch_unwind(AssertUnwindSafe(|| self.reader.step(&*view)))
            .unwrap_or_else(|panic| Err(StorageError::Damaged(panic_text(&*panic))))
    }
}

impl Iterator for EmbeddedSnapshot {
    type Item = Item;

    fn next(&mut self) -> Option<Item> {
        while self.reader.ready.is_empty() && !matches!(self.reader.cursor, Cursor::End) {
            if let Err(error) = self.step() {
                self.reader.cursor = Cursor::End;
                self.reader.ready.push_back(Err(error));
            }
        }
        self.reader.ready.pop_front()
    }
}

impl Reader {
    fn step(&mut self, view: &dyn TableView) -> Result<(), StorageError> {
        self.cursor = match std::mem::replace(&mut self.cursor, Cursor::End) {
            Cursor::Log(from) => self.read_log(view, from)?,
            Cursor::Outcomes(from) => self.read_outcomes(view, &from)?,
            Cursor::Keys(from) => self.count_keys(view, from)?,
            Cursor::End => Cursor::End,
        };
        Ok(())
    }

    fn checkpoint(&mut self, entry: u64) {
        let entry = entry.max(self.received_before);
        self.ready.push_back(Ok(SnapshotItem::Checkpoint(format!("{}/{entry}", self.store_id))));
    }

    fn read_log(&mut self, view: &dyn TableView, from: u64) -> Result<Cursor, StorageError> {
        let mut bytes = 0;
        for (count, entry) in view.entries(Table::Log, &from.to_be_bytes()).enumerate() {
            let (number, record) = entry?;
            let number = super::engine::entry_number(&number)?;
            if count == STEP_ENTRIES || bytes >= STEP_BYTES {
                self.checkpoint(number);
                return Ok(Cursor::Log(number));
            }
            bytes += record.len();
            let item = self.read_commit(view, number, record);
            if let Ok(SnapshotItem::Commit(batch)) = &item {
                bytes += batch.values.iter().map(Bytes::len).sum::<usize>();
            }
            self.ready.push_back(item);
        }
        Ok(Cursor::Outcomes(Vec::new()))
    }

    fn read_commit(&mut self, view: &dyn TableView, number: u64, record: Bytes) -> Item {
        let whole = codec::decode_commit(record)?;
        let mut keys = Vec::new();
        for written in &whole.keys {
            let own = names::version(&written.key, &whole.version);
            match view.last_key(Table::Versions, &names::versions_of(&written.key))? {
                Some(latest) if latest == own => self.logged_keys += 1,
                Some(latest) if latest < own => return Err(missing(written, &whole)),
                // A newer version supersedes this one, or the key was deleted and has left the store.
                _ => continue,
            }
            if self.now < written.expires {
                keys.push(WrittenKey { fresh: false, ..written.clone() });
            }
        }
        let commit = Arc::new(Commit::new(whole.version.clone(), keys, whole.replica.clone()));
        if number < self.received_before {
            return Ok(SnapshotItem::Received(commit));
        }
        let value = |written: &WrittenKey| {
            let stored = view.get(Table::Versions, &names::version(&written.key, &commit.version));
            let stored = stored?.ok_or_else(|| missing(written, &commit))?;
            codec::decode_version(&written.key, &commit.version, stored)
        };
        let values = commit.keys.iter().map(value).collect::<Result<_, _>>()?;
        Ok(SnapshotItem::Commit(CommitBatch { commit, values, fast_ballot: false, guards: None }))
    }

    fn read_outcomes(&mut self, view: &dyn TableView, from: &[u8]) -> Result<Cursor, StorageError> {
        for (count, entry) in view.entries(Table::Outcomes, from).enumerate() {
            let (id, stored) = entry?;
            if count == STEP_ENTRIES {
                return Ok(Cursor::Outcomes(id));
            }
            let OutcomeRecord { entry, record } = OutcomeRecord::read(stored);
            let logged = entry.map(|entry| view.get(Table::Log, &entry.to_be_bytes()));
            if logged.transpose()?.flatten().is_none() {
                self.ready.push_back(outcome(&id, record));
            }
        }
        Ok(Cursor::Keys(Vec::new()))
    }

    /// A key that no log entry names would be missing in the copy, without any other sign.
    fn count_keys(&mut self, view: &dyn TableView, from: Vec<u8>) -> Result<Cursor, StorageError> {
        let mut last = None;
        for (count, name) in view.keys(Table::Versions, &from).enumerate() {
            let name = name?;
            let (key, _) = names::parse_version(&name)?;
            if last.as_ref() != Some(&key) {
                if count >= STEP_ENTRIES {
                    return Ok(Cursor::Keys(name));
                }
                self.stored_keys += 1;
                last = Some(key);
            }
        }
        match self.stored_keys.saturating_sub(self.logged_keys) {
            0 => Ok(Cursor::End),
            keys => Err(StorageError::Damaged(format!(
                "the latest versions of {keys} keys have no entry in the commit log"
            ))),
        }
    }
}

/// A damaged record counts as none.
fn times(horizon_record: &[u8]) -> SnapshotItem {
    SnapshotItem::Times(Horizon::decode(horizon_record).unwrap_or_default().retention)
}

fn outcome(id: &[u8], record: Bytes) -> Item {
    let id = TransactionId::parse(&String::from_utf8_lossy(id))
        .map_err(|why| StorageError::Damaged(format!("the name of an outcome: {why}")))?;
    Ok(match codec::decode_outcome(&id, record)? {
        Outcome::Aborted => SnapshotItem::Aborted(id),
        Outcome::Committed(commit) => {
            let values = Vec::new();
            SnapshotItem::Commit(CommitBatch { commit, values, fast_ballot: false, guards: None })
        }
    })
}

fn missing(written: &WrittenKey, commit: &Commit) -> StorageError {
    let (key, writer) = (written.key.abbreviated(), &commit.version.writer);
    StorageError::Damaged(format!("the value of {key} that {writer} wrote is missing"))
}
