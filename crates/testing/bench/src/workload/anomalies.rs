//! Finds anomalies in what transactions have read.
//!
//! The values tell who wrote them. The history adds when each write happened, by the clock of this process. It does not
//! trust any timestamp of the store or the sidecar. Version B of a key counts as older than version A only if the write of B
//! had ended before the write of A began. So no anomaly is counted that did not happen, and a few are missed.

use std::collections::VecDeque;
use std::time::Instant;

use parking_lot::Mutex;
use serde::Serialize;

use super::value::{Mark, TransactionNumber};

/// The number of writes that are remembered for each key. Anomalies with older versions are not counted.
const WRITES_MAX: usize = 64;

/// Numbers of transactions with each kind of anomaly.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub(super) struct Anomalies {
    /// Transactions that wrote a key, and then read the value of another transaction.
    pub(super) lost_own_writes: u64,
    /// Transactions that read a write of another transaction, and an older value of a key that the other transaction
    /// writes, too.
    pub(super) fractured_reads: u64,
    /// Transactions that replaced a version that another transaction had already replaced.
    pub(super) lost_updates: u64,
}

impl Anomalies {
    pub(super) fn add(&mut self, other: Self) {
        self.lost_own_writes += other.lost_own_writes;
        self.fractured_reads += other.fractured_reads;
        self.lost_updates += other.lost_updates;
    }
}

/// The writes to all keys.
pub(super) struct History {
    keys: Vec<Mutex<KeyHistory>>,
}

#[derive(Default)]
struct KeyHistory {
    writes: VecDeque<WriteTime>,
    /// Writers of versions that a transaction has read and then replaced.
    replaced: VecDeque<TransactionNumber>,
}

/// When a write happened, or when a commit made it visible.
struct WriteTime {
    writer: TransactionNumber,
    began: Option<Instant>,
    ended: Option<Instant>,
}

impl History {
    pub(super) fn new(keys: usize) -> Self {
        Self { keys: (0..keys).map(|_| Mutex::default()).collect() }
    }

    /// A transaction is going to write these keys.
    pub(super) fn plan(&self, writer: TransactionNumber, keys: &[usize]) {
        for key in keys {
            let Some(history) = self.keys.get(*key) else { continue };
            let writes = &mut history.lock().writes;
            if writes.iter().any(|write| write.writer == writer) {
                continue;
            }
            if writes.len() == WRITES_MAX {
                writes.pop_front();
            }
            writes.push_back(WriteTime { writer, began: None, ended: None });
        }
    }

    /// From now on, other transactions may see the write.
    pub(super) fn begin(&self, writer: TransactionNumber, key: usize) {
        self.note(writer, key, |write| write.began = write.began.or(Some(Instant::now())));
    }

    /// The write is done.
    pub(super) fn end(&self, writer: TransactionNumber, key: usize) {
        self.note(writer, key, |write| write.ended = Some(Instant::now()));
    }

    fn note(&self, writer: TransactionNumber, key: usize, change: impl Fn(&mut WriteTime)) {
        let Some(history) = self.keys.get(key) else { return };
        let writes = &mut history.lock().writes;
        writes.iter_mut().filter(|write| write.writer == writer).for_each(change);
    }

    /// Whether the version of `old` was certainly replaced by that of `new`, or is going to be replaced.
    fn is_older(&self, key: usize, old: TransactionNumber, new: TransactionNumber) -> bool {
        let Some(history) = self.keys.get(key) else { return false };
        let writes = &history.lock().writes;
        let find = |writer| writes.iter().find(|write| write.writer == writer);
        let Some(new) = find(new) else { return false };
        let Some(new_began) = new.began else { return true };
        // The first value of a key is older than all others.
        old == 0 || find(old).and_then(|old| old.ended).is_some_and(|ended| ended < new_began)
    }

    /// A transaction has replaced the version of `replaced`. Returns whether another one had done so before.
    fn replace(&self, key: usize, replaced: TransactionNumber) -> bool {
        let Some(history) = self.keys.get(key) else { return false };
        let done = &mut history.lock().replaced;
        if done.contains(&replaced) {
            return true;
        }
        if done.len() == WRITES_MAX {
            done.pop_front();
        }
        done.push_back(replaced);
        false
    }
}

/// What one transaction has seen.
pub(super) struct Observer {
    number: TransactionNumber,
    /// The versions of other transactions, by key.
    reads: Vec<(usize, Mark)>,
    written: Vec<usize>,
    /// Versions that the transaction has read before it wrote the same key.
    replaces: Vec<(usize, TransactionNumber)>,
    has_lost_own_write: bool,
}

impl Observer {
    pub(super) fn new(number: TransactionNumber) -> Self {
        Self {
            number,
            reads: Vec::new(),
            written: Vec::new(),
            replaces: Vec::new(),
            has_lost_own_write: false,
        }
    }

    pub(super) fn read(&mut self, key: usize, mark: Mark) {
        if mark.writer == self.number {
            return;
        }
        self.has_lost_own_write |= self.written.contains(&key);
        self.reads.push((key, mark));
    }

    pub(super) fn write(&mut self, key: usize) {
        if self.written.contains(&key) {
            return;
        }
        self.written.push(key);
        let last = self.reads.iter().rev().find(|(read, _)| *read == key);
        self.replaces.extend(last.map(|(_, mark)| (key, mark.writer)));
    }

    /// The transaction has committed. Returns the anomalies that it has seen or caused.
    pub(super) fn judge(self, history: &History) -> Anomalies {
        let is_fractured = self.reads.iter().any(|(_, newer)| {
            let shares = |key: &usize| newer.written.contains(key);
            let older =
                self.reads.iter().filter(|(key, mark)| shares(key) && mark.writer != newer.writer);
            older.into_iter().any(|(key, mark)| history.is_older(*key, mark.writer, newer.writer))
        });
        // Each replacement is noted, also after the first lost update.
        let lost =
            self.replaces.iter().filter(|(key, writer)| history.replace(*key, *writer)).count();
        Anomalies {
            lost_own_writes: self.has_lost_own_write.into(),
            fractured_reads: is_fractured.into(),
            lost_updates: (lost > 0).into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mark(writer: TransactionNumber, written: &[usize]) -> Mark {
        Mark { writer, written: written.to_vec() }
    }

    /// Transaction 1 has written keys 0 and 1.
    fn history() -> History {
        let history = History::new(3);
        write(&history, 1, &[0, 1]);
        history
    }

    fn write(history: &History, writer: TransactionNumber, keys: &[usize]) {
        history.plan(writer, keys);
        keys.iter().for_each(|key| history.begin(writer, *key));
        keys.iter().for_each(|key| history.end(writer, *key));
    }

    fn reads(history: &History, reads: &[(usize, Mark)]) -> u64 {
        let mut observer = Observer::new(99);
        reads.iter().for_each(|(key, mark)| observer.read(*key, mark.clone()));
        observer.judge(history).fractured_reads
    }

    #[test]
    fn a_fractured_read_needs_a_newer_version_of_the_same_transaction() {
        let history = history();
        assert_eq!(reads(&history, &[(0, mark(1, &[0, 1])), (1, mark(1, &[0, 1]))]), 0);
        assert_eq!(reads(&history, &[(0, mark(1, &[0, 1])), (1, mark(0, &[]))]), 1);
        assert_eq!(reads(&history, &[(1, mark(0, &[])), (0, mark(1, &[0, 1]))]), 1);
        assert_eq!(reads(&history, &[(0, mark(1, &[0, 1])), (2, mark(0, &[]))]), 0);
        write(&history, 2, &[1]);
        assert_eq!(reads(&history, &[(0, mark(1, &[0, 1])), (1, mark(2, &[1]))]), 0, "2 is newer");
        write(&history, 3, &[0, 1]);
        assert_eq!(reads(&history, &[(0, mark(3, &[0, 1])), (1, mark(2, &[1]))]), 1);
    }

    #[test]
    fn a_transaction_that_has_written_only_one_of_two_keys_is_fractured() {
        let history = history();
        history.plan(2, &[0, 1]);
        history.begin(2, 0);
        let seen = [(0, mark(2, &[0, 1])), (1, mark(1, &[0, 1]))];
        assert_eq!(reads(&history, &seen), 1);
        // Both writes run at the same time, so their order is not known.
        history.plan(3, &[0, 1]);
        [0, 1].iter().for_each(|key| history.begin(3, *key));
        history.begin(2, 1);
        assert_eq!(reads(&history, &[(0, mark(2, &[0, 1])), (1, mark(3, &[0, 1]))]), 0);
    }

    #[test]
    fn own_writes_and_updates_are_lost_to_others() {
        let history = history();
        let update = |number, then: Mark| {
            let mut observer = Observer::new(number);
            observer.read(0, mark(1, &[0, 1]));
            observer.write(0);
            observer.read(0, then);
            observer.judge(&history)
        };
        assert_eq!(update(2, mark(2, &[0])), Anomalies::default());
        let lost = update(3, mark(2, &[0]));
        assert_eq!((lost.lost_own_writes, lost.lost_updates), (1, 1));
        let mut blind = Observer::new(4);
        blind.write(0);
        assert_eq!(blind.judge(&history), Anomalies::default(), "it has not read what it replaces");
    }
}
