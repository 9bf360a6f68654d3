//! Writes a file with the reads and writes of committed transactions, for independent isolation checkers.
//!
//! Each line is one operation: `r(key,value,session,transaction)` for a read, or `w(…)` with the same fields for a
//! write. These fields are integers. The lines of a transaction with a higher isolation level have the level as a fifth field:
//! `update-atomic` or `serializable`.
//!
//! - A value stands for a version. 0 means that the key was missing. A transaction that finds a value later has no line
//!   for the earlier reads of the missing key.
//! - A session is all transactions that were started from one reply address. They are written in the order in which
//!   they ended. A checker takes this for their order, so the transactions of one client must not overlap.
//! - Session 0 wrote the versions that were in the store before the history began.

use std::collections::HashMap;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;

use aft_core::{AttemptId, Commit, Key};
use aft_node::{AttemptEnd, ClientReply, Event, Isolation, ReadValue, RequestId, ValueSource};

/// Records one worker's history.
pub(super) struct HistoryWriter {
    out: BufWriter<File>,
    keys: Numbers<Key>,
    sessions: Numbers<String>,
    values: HashMap<(Key, ValueSource), u64>,
    last_value: u64,
    last_transaction: u64,
    /// Last session number that was given to a request without a transaction. Each of these requests is a session of
    /// its own, with a number above those of other sessions.
    last_lone_session: u64,
    running: HashMap<AttemptId, Running>,
    asked: HashMap<RequestId, (Option<AttemptId>, Vec<Key>)>,
}

#[derive(Default)]
struct Running {
    session: u64,
    isolation: Isolation,
    operations: Vec<Operation>,
    own: HashMap<Key, u64>,
}

struct Operation {
    is_write: bool,
    key: Key,
    value: u64,
}

const FIRST_LONE_SESSION: u64 = 1 << 20;

impl HistoryWriter {
    pub(super) fn create(path: &Path) -> std::io::Result<Self> {
        Ok(Self {
            out: BufWriter::new(File::create(path)?),
            keys: Numbers::default(),
            sessions: Numbers::default(),
            values: HashMap::new(),
            last_value: 0,
            last_transaction: 0,
            last_lone_session: FIRST_LONE_SESSION,
            running: HashMap::new(),
            asked: HashMap::new(),
        })
    }

    /// A commit that the store held before this history began.
    pub(super) fn load(&mut self, commit: &Commit) {
        self.write_commit(commit, 0);
    }

    /// Notes a request on its way to the node.
    pub(super) fn requested(&mut self, event: &Event) {
        match event {
            Event::Get { request_id, txn, keys } => {
                self.asked.insert(*request_id, (txn.clone(), keys.clone()));
            }
            Event::Scan { request_id, txn, .. } => {
                self.asked.insert(*request_id, (txn.clone(), Vec::new()));
            }
            Event::Put { request_id, txn: Some(txn), writes } => {
                let keys = writes.iter().map(|(key, _)| key.clone()).collect();
                self.asked.insert(*request_id, (Some(txn.clone()), keys));
            }
            Event::Commit { txn, isolation, .. } => {
                if let Some(running) = self.running.get_mut(txn) {
                    running.isolation = *isolation;
                }
            }
            _ => {}
        }
    }

    /// Notes an answer on its way to `reply_address`.
    pub(super) fn answered(
        &mut self,
        request_id: RequestId,
        answer: &ClientReply,
        reply_address: &str,
    ) {
        let asked = self.asked.remove(&request_id);
        match (answer, asked) {
            (ClientReply::Started(attempt), _) => {
                let session = self.sessions.of(reply_address.to_owned());
                self.running.insert(attempt.clone(), Running { session, ..Running::default() });
            }
            (ClientReply::Values(values), Some((txn, keys))) => {
                self.read(txn, keys.into_iter().zip(values));
            }
            (ClientReply::Listed { keys, .. }, Some((txn, _))) => {
                self.read(txn, keys.iter().map(|(key, read)| (key.clone(), read)));
            }
            (ClientReply::Written(results), Some((Some(txn), keys))) => {
                let written = keys.into_iter().zip(results).filter(|(_, result)| result.is_ok());
                for (key, _) in written {
                    self.last_value += 1;
                    let value = self.last_value;
                    let Some(running) = self.running.get_mut(&txn) else {
                        continue;
                    };
                    running.own.insert(key.clone(), value);
                    running.operations.push(Operation { is_write: true, key, value });
                }
            }
            _ => {}
        }
    }

    /// Writes the operations of an attempt that has ended, if the attempt has committed.
    pub(super) fn ended(&mut self, attempt: &AttemptId, end: &AttemptEnd) {
        let running = self.running.remove(attempt);
        match (end, running) {
            (AttemptEnd::Committed(commit), Some(mut running)) => {
                for written in &commit.keys {
                    self.own_value(&mut running, &written.key);
                }
                for (key, value) in &running.own {
                    let source = ValueSource::Committed(commit.version.clone());
                    self.values.insert((key.clone(), source), *value);
                }
                self.write_transaction(&running);
            }
            (AttemptEnd::Committed(commit), None) => {
                let session = self.lone_session();
                self.write_commit(commit, session);
            }
            (AttemptEnd::ReadOnly, Some(running)) => self.write_transaction(&running),
            _ => {}
        }
        if let Err(error) = self.out.flush() {
            tracing::warn!(
                event = "history.not_written",
                kind = "history",
                "cannot write the history: {error}"
            );
        }
    }

    fn read<'a>(
        &mut self,
        txn: Option<AttemptId>,
        reads: impl Iterator<Item = (Key, &'a ReadValue)>,
    ) {
        let Some(txn) = txn else {
            let mut alone = Running { session: self.lone_session(), ..Running::default() };
            self.note_reads(&mut alone, reads);
            return self.write_transaction(&alone);
        };
        let mut running = self.running.remove(&txn).unwrap_or_default();
        self.note_reads(&mut running, reads);
        self.running.insert(txn, running);
    }

    fn note_reads<'a>(
        &mut self,
        running: &mut Running,
        reads: impl Iterator<Item = (Key, &'a ReadValue)>,
    ) {
        for (key, read) in reads {
            let value = match &read.source {
                ValueSource::OwnWrite => self.own_value(running, &key),
                ValueSource::Nothing => 0,
                source => self.value_of(&key, source),
            };
            // The protocol allows a missing key to appear later, so the earlier reads of the missing key are left out.
            if value != 0 {
                let was_missing = |op: &Operation| !op.is_write && op.value == 0 && op.key == key;
                running.operations.retain(|op| !was_missing(op));
            }
            running.operations.push(Operation { is_write: false, key, value });
        }
    }

    /// The number of a transaction's last write of `key`. A write that came in a token is added now.
    fn own_value(&mut self, running: &mut Running, key: &Key) -> u64 {
        *running.own.entry(key.clone()).or_insert_with(|| {
            self.last_value += 1;
            let value = self.last_value;
            running.operations.push(Operation { is_write: true, key: key.clone(), value });
            value
        })
    }

    /// The number of a version. If the history does not contain the write of the version yet, the write is added now.
    fn value_of(&mut self, key: &Key, source: &ValueSource) -> u64 {
        if let Some(value) = self.values.get(&(key.clone(), source.clone())) {
            return *value;
        }
        self.last_value += 1;
        let value = self.last_value;
        self.values.insert((key.clone(), source.clone()), value);
        let session = self.lone_session();
        let operations = vec![Operation { is_write: true, key: key.clone(), value }];
        self.write_transaction(&Running { session, operations, ..Running::default() });
        value
    }

    fn write_commit(&mut self, commit: &Commit, session: u64) {
        let mut running = Running { session, ..Running::default() };
        for written in &commit.keys {
            self.last_value += 1;
            let source = ValueSource::Committed(commit.version.clone());
            self.values.insert((written.key.clone(), source), self.last_value);
            let key = written.key.clone();
            running.operations.push(Operation { is_write: true, key, value: self.last_value });
        }
        self.write_transaction(&running);
    }

    fn write_transaction(&mut self, running: &Running) {
        if running.operations.is_empty() {
            return;
        }
        self.last_transaction += 1;
        let level = match running.isolation {
            Isolation::ReadAtomic => "",
            // The checker knows no polled keys, so it gets the level that the default always reaches.
            Isolation::UpdateAtomic | Isolation::SerializableIfWriting => ",update-atomic",
            Isolation::Serializable => ",serializable",
        };
        for Operation { is_write, key, value } in &running.operations {
            let letter = if *is_write { 'w' } else { 'r' };
            let key = self.keys.of(key.clone());
            let (session, transaction) = (running.session, self.last_transaction);
            // An error is noticed when the buffer is flushed.
            let _ = writeln!(self.out, "{letter}({key},{value},{session},{transaction}{level})");
        }
    }

    fn lone_session(&mut self) -> u64 {
        self.last_lone_session += 1;
        self.last_lone_session
    }
}

/// Numbers things from 1 in the order in which they are first seen.
#[derive(Debug)]
struct Numbers<T>(HashMap<T, u64>);

impl<T> Default for Numbers<T> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<T: std::hash::Hash + Eq> Numbers<T> {
    fn of(&mut self, thing: T) -> u64 {
        let next = self.0.len() as u64 + 1;
        *self.0.entry(thing).or_insert(next)
    }
}
