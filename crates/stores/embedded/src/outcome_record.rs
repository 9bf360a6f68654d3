//! The stored outcome of a transaction id. It never changes, so collecting a commit does not write it again.
//!
//! ```text
//! committed = entry:u64 remains     entry: the number of the commit's log entry, big endian, below 2^56
//!                                   remains: its `TransactionRecord` with an empty write set
//! aborted   = `TransactionRecord`
//! ```
//!
//! The first byte distinguishes the two: the number of an entry always begins with a zero byte, and an
//! encoded record never does.

use bytes::Bytes;

use aft_core::{Commit, Timestamp};
use aft_storage::{codec, remains};

const ENTRY_BYTES: usize = 8;

/// A stored outcome, split into its parts.
pub(super) struct OutcomeRecord {
    /// The number of the commit's log entry. The entry exists until the commit is collected. `None` if the
    /// outcome never had a log entry.
    pub entry: Option<u64>,
    /// The `TransactionRecord` of the outcome. For a commit with a log entry, its write set is empty.
    pub record: Bytes,
}

/// Encodes the outcome of a commit that was recorded at `wall_ns`, in nanoseconds since the Unix epoch.
pub(super) fn committed(entry: u64, commit: &Commit, wall_ns: u64) -> Vec<u8> {
    let remains = codec::encode_commit_at(&remains::of_commit(commit), wall_ns);
    [&entry.to_be_bytes()[..], &remains].concat()
}

impl OutcomeRecord {
    pub fn read(mut stored: Bytes) -> Self {
        match stored.first_chunk::<ENTRY_BYTES>() {
            Some(entry @ [0, ..]) => {
                let entry = Some(u64::from_be_bytes(*entry));
                Self { entry, record: stored.split_off(ENTRY_BYTES) }
            }
            _ => Self { entry: None, record: stored },
        }
    }

    /// When the outcome was recorded, if the record holds that time.
    pub fn at(&self) -> Option<Timestamp> {
        codec::recorded_at(&self.record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use aft_core::{AttemptId, Outcome, TransactionId, Version};

    #[test]
    fn an_outcome_is_read_as_it_was_written() {
        let writer = AttemptId::parse("id.nonce").unwrap();
        let version = Version { timestamp: Timestamp(7), writer };
        let commit = Commit::new(version, Vec::new(), "127.0.0.1".into());
        let id = TransactionId::parse("id").unwrap();
        for entry in [0, 10, (1 << 56) - 1] {
            let read = OutcomeRecord::read(committed(entry, &commit, 1).into());
            assert_eq!((read.entry, read.at()), (Some(entry), Some(Timestamp(7))));
            let outcome = codec::decode_outcome(&id, read.record).unwrap();
            assert_eq!(outcome, Outcome::Committed(commit.clone().into()));
        }
        let read = OutcomeRecord::read(codec::encode_aborted(&id, 9).into());
        assert_eq!((read.entry, read.at()), (None, Some(Timestamp(9))));
        assert_eq!(codec::decode_outcome(&id, read.record), Ok(Outcome::Aborted));
    }
}
