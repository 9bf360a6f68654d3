//! Follows the commit log.
//!
//! The number of a log entry is the number of the database transaction that committed (`xid8`). PostgreSQL gives these
//! numbers at the first write of a transaction. So a commit may become visible after another one with a greater number,
//! and a reader that remembers only the greatest number would miss it.
//!
//! A reader therefore remembers a database snapshot ([`LogMark`]): the number behind the last visible commit, and the
//! numbers below it whose transactions were still running. The next page has what the earlier snapshot did not show:
//!
//! - the commits with greater numbers, and
//! - those of the remembered transactions that have committed since.
//!
//! This is exact: a page lacks no visible commit, and a running transaction of another program delays nothing. The
//! numbers of that transaction are only remembered until it ends.
//!
//! The snapshot of the server reaches further, but a mark must not. When one backend crashes, the server recovers without
//! a restart, and gives all numbers again that are above the greatest one on its disk. Asynchronous commits, rollbacks and
//! running transactions may have had these numbers. A commit of the store is on the disk before it is visible, so the
//! numbers up to its own are never given again.
//!
//! A promoted standby may lack the last commits, and gives their numbers again. The store notices by the time when the
//! server started, and reads the log from the beginning.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use aft_core::Commit;
use aft_storage::{LogPosition, StorageError};

/// What a reader of the log has received: all commits before `end`, except those in `open`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogMark {
    /// Identifies the history of the server. The numbers of another history say nothing.
    pub history: u64,
    /// No commit had this number or a greater one.
    pub end: i64,
    /// The numbers below `end` whose transactions had not ended.
    pub open: Vec<i64>,
}

/// A commit in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRow {
    /// Number of the entry.
    pub entry: i64,
    /// The commit as a `TransactionRecord`.
    pub record: Bytes,
}

impl LogMark {
    /// The mark of a reader that has received all commits up to the entry `last`, out of those that `self` shows.
    pub fn up_to(mut self, last: i64) -> Self {
        self.end = last.saturating_add(1);
        self.open.retain(|entry| *entry <= last);
        self
    }

    /// Whether the reader has received the commit with this entry.
    pub(crate) fn has(&self, entry: i64) -> bool {
        entry < self.end && !self.open.contains(&entry)
    }

    /// The greatest entry that the reader has passed. `None` at the beginning of the log.
    pub(crate) fn last_entry(&self) -> Option<i64> {
        (self.end > 0).then(|| self.end - 1)
    }

    pub(crate) fn decode(position: &LogPosition) -> Result<Self, StorageError> {
        let mut bytes = position.0.clone();
        if bytes.is_empty() {
            return Ok(Self::default());
        }
        let (Ok(history), Ok(end), true) =
            (bytes.try_get_u64(), bytes.try_get_i64(), bytes.len().is_multiple_of(8))
        else {
            let why =
                "the log position does not belong to this store; read the log from its beginning";
            return Err(StorageError::Refused(why.into()));
        };
        let open = std::iter::from_fn(|| bytes.try_get_i64().ok()).collect();
        Ok(Self { history, end, open })
    }

    pub(crate) fn encode(&self) -> LogPosition {
        let mut bytes = BytesMut::with_capacity(8 * (2 + self.open.len()));
        bytes.put_u64(self.history);
        bytes.put_i64(self.end);
        self.open.iter().for_each(|entry| bytes.put_i64(*entry));
        LogPosition(bytes.freeze())
    }
}

/// Sorts a page's commits from SQL among themselves, for a process that makes its ready lists from the log. Their entries have the
/// order in which the transactions began, and their timestamps that of the commits.
pub(crate) fn order_commits_from_sql(commits: &mut [Arc<Commit>]) {
    let mut sorted: Vec<_> =
        commits.iter().filter(|commit| commit.is_from_sql()).cloned().collect();
    sorted.sort_by_key(|commit| commit.version.timestamp);
    for (place, commit) in commits.iter_mut().filter(|commit| commit.is_from_sql()).zip(sorted) {
        *place = commit;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_come_back_and_others_are_refused() {
        for mark in [
            LogMark { history: 7, end: 9, open: vec![] },
            LogMark { history: u64::MAX, end: i64::MAX, open: vec![3, 5] },
        ] {
            assert_eq!(LogMark::decode(&mark.encode()), Ok(mark));
        }
        assert_eq!(LogMark::decode(&LogPosition::default()), Ok(LogMark::default()));
        for foreign in [&[0; 8][..], &[0; 17]] {
            assert!(LogMark::decode(&LogPosition(Bytes::from_static(foreign))).is_err());
        }
    }

    #[test]
    fn a_reader_of_a_part_still_waits_for_what_runs_in_it() {
        let shown = LogMark { history: 1, end: 20, open: vec![4, 11, 15] };
        assert_eq!(shown.up_to(12), LogMark { history: 1, end: 13, open: vec![4, 11] });
    }
}
