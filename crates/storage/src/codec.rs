//! Encodes and decodes stored versions and commits. Every store holds the same protobuf messages. So the files in
//! `proto/` are enough to read a store, and data can be copied from one kind of store to another.
//!
//! The decoder trusts no stored data. If data does not decode into a valid value, the decoder returns
//! [`StorageError::Damaged`] with the reason.

use std::sync::Arc;

use bytes::Bytes;
use prost::Message;

use super::{CommitBatch, StorageError, VALUE_BYTES_MAX};
use aft_core::{
    AttemptId, Commit, Key, Outcome, Timestamp, TransactionId, Version, WrittenKey, abbreviated,
};
use aft_wire::{Expiry, KeyValuePair, TransactionRecord, TransactionStatus};

/// One hour in nanoseconds. If a commit's timestamp is further ahead of the clock, the timestamp does not show when the
/// commit was stored.
const AHEAD_NS: u64 = 3_600_000_000_000;

/// Marks the pairs that this project stored. Other bytes may happen to parse as a pair.
pub const SIDECAR_MAGIC: u32 = u32::from_be_bytes(*b"aft1");

/// Common prefix of the names of all versions.
pub const VERSIONS: &str = "data/";

/// Refuses a batch that a store cannot represent: the number of values is wrong, the timestamp is too late, or a value
/// is too large.
pub fn check(batch: &CommitBatch) -> Result<(), StorageError> {
    let refused = |what: String| Err(StorageError::Refused(what));
    let (keys, values) = (batch.commit.keys.len(), batch.values.len());
    if keys != values {
        return refused(format!("a commit of {keys} keys came with {values} values"));
    }
    let Timestamp(timestamp) = batch.commit.version.timestamp;
    if timestamp > Timestamp::LAST.0 {
        return refused(format!("timestamp {timestamp} is beyond the year 2262"));
    }
    match batch.values.iter().find(|v| v.len() > VALUE_BYTES_MAX) {
        Some(value) => refused(format!(
            "a value has {} bytes, at most {VALUE_BYTES_MAX} are allowed",
            value.len()
        )),
        None => Ok(()),
    }
}

/// The name of a version in a store with string keys. The name is unambiguous when it is parsed from its right end: a
/// user key may contain slashes, but a timestamp and an attempt id contain none.
pub fn version_name(key: &Key, version: &Version) -> String {
    [VERSIONS, key.as_str(), &version_suffix(version)].concat()
}

/// The part of a version's name that follows the key.
pub fn version_suffix(version: &Version) -> String {
    let mut digits = core::fmt::NumBuffer::new();
    ["/", version.timestamp.0.format_into(&mut digits), "/", version.writer.as_str()].concat()
}

/// Encodes the versions of one commit. The encoder reuses the common fields and the buffer, because one thread encodes
/// all commits.
#[derive(Debug, Default)]
pub struct VersionEncoder {
    pair: KeyValuePair,
    stored: Vec<u8>,
}

impl VersionEncoder {
    /// An encoder for all values of this version's commit.
    pub fn new(version: &Version) -> Self {
        let pair = KeyValuePair {
            tid: version.writer.as_str().to_owned(),
            timestamp: version.timestamp.0.cast_signed(),
            mark: SIDECAR_MAGIC,
            ..Default::default()
        };
        Self { pair, stored: Vec::new() }
    }

    /// Encodes one version. The returned bytes are valid until the next call.
    pub fn encode(&mut self, key: &Key, value: &Bytes) -> &[u8] {
        let mut stored = std::mem::take(&mut self.stored);
        stored.clear();
        self.append(key, value, &mut stored);
        self.stored = stored;
        &self.stored
    }

    /// Appends one encoded version to a buffer.
    pub fn append(&mut self, key: &Key, value: &Bytes, buffer: &mut Vec<u8>) {
        self.pair.key.clear();
        self.pair.key.push_str(key.as_str());
        self.pair.value = value.clone();
        // The encoding cannot fail, because a vector grows as needed.
        let encoded = self.pair.encode(buffer);
        assert!(encoded.is_ok());
    }
}

/// Decodes the value of a stored version. Fails if the stored bytes belong to another version.
pub fn decode_version(key: &Key, version: &Version, stored: Bytes) -> Result<Bytes, StorageError> {
    let damaged = |what: &str| {
        let name = version_name(key, version);
        Err(StorageError::Damaged(format!("{name:?}: {what}")))
    };
    let pair = match KeyValuePair::decode(stored) {
        Ok(pair) => pair,
        Err(error) => return damaged(&error.to_string()),
    };
    if pair.mark != SIDECAR_MAGIC {
        return damaged("it was not written by a sidecar");
    }
    let same = pair.key == key.as_str()
        && pair.tid == version.writer.as_str()
        && pair.timestamp == version.timestamp.0.cast_signed();
    if !same {
        return damaged(&format!(
            "it holds another version, {:?} of {} at {}",
            pair.key, pair.tid, pair.timestamp
        ));
    }
    Ok(pair.value)
}

/// Encodes a commit record.
pub fn encode_commit(commit: &Commit) -> Vec<u8> {
    record_of(commit).encode_to_vec()
}

/// Converts a commit to its protobuf message.
pub fn record_of(commit: &Commit) -> TransactionRecord {
    let positions = 0..=u32::MAX;
    TransactionRecord {
        id: commit.version.writer.as_str().to_owned(),
        timestamp: commit.version.timestamp.0.cast_signed(),
        status: TransactionStatus::Committed.into(),
        replica_id: commit.replica.to_string(),
        write_set: commit.keys.iter().map(|written| written.key.as_str().to_owned()).collect(),
        fresh: (positions.zip(&commit.keys))
            .filter(|(_, written)| written.fresh)
            .map(|(position, _)| position)
            .collect(),
        expiries: expiries(commit),
        copies_foreign: commit.copies_foreign,
        ..TransactionRecord::default()
    }
}

/// The expiry of each value of a commit that does not stay.
fn expiries(commit: &Commit) -> Vec<Expiry> {
    let expiring =
        (0..=u32::MAX).zip(&commit.keys).filter(|(_, written)| written.expires != Timestamp::NEVER);
    expiring.map(|(position, written)| Expiry { position, at_ns: written.expires.0 }).collect()
}

/// Encodes the version of a commit. A stored commit and its remains both contain these bytes, and no other outcome
/// contains them.
pub fn encode_name(version: &Version) -> Vec<u8> {
    let (id, timestamp) = (version.writer.as_str().to_owned(), version.timestamp.0.cast_signed());
    TransactionRecord { id, timestamp, ..Default::default() }.encode_to_vec()
}

/// The message that settles a transaction id as aborted.
pub fn aborted_record(id: &TransactionId) -> TransactionRecord {
    TransactionRecord {
        id: id.as_str().to_owned(),
        status: TransactionStatus::Aborted.into(),
        ..Default::default()
    }
}

/// Encodes the outcome ABORTED of a transaction id with the time at which it was settled, in nanoseconds since the Unix
/// epoch.
pub fn encode_aborted(id: &TransactionId, wall_ns: u64) -> Vec<u8> {
    let timestamp = i64::try_from(wall_ns).unwrap_or(i64::MAX);
    TransactionRecord { timestamp, ..aborted_record(id) }.encode_to_vec()
}

/// Encodes a commit record that is stored at time `wall_ns`, in nanoseconds since the Unix epoch.
///
/// If the commit's timestamp is far ahead of `wall_ns`, the record also contains `wall_ns`. The reason: if a node whose
/// clock is years ahead commits once, all later commits of the same keys get timestamps in the far future.
pub fn encode_commit_at(commit: &Commit, wall_ns: u64) -> Vec<u8> {
    let is_ahead = commit.version.timestamp.0 > wall_ns.saturating_add(AHEAD_NS);
    let stored_ns = if is_ahead { wall_ns.cast_signed() } else { 0 };
    TransactionRecord { stored_ns, ..record_of(commit) }.encode_to_vec()
}

/// The time at which a stored record was committed or settled. `None` if the record contains no time.
pub fn recorded_at(stored: &[u8]) -> Option<Timestamp> {
    let record = TransactionRecord::decode(stored).ok()?;
    let at = if record.stored_ns > 0 { record.stored_ns } else { record.timestamp };
    u64::try_from(at).ok().filter(|at| *at > 0).map(Timestamp)
}

/// Decodes a commit record.
pub fn decode_commit(stored: Bytes) -> Result<Arc<Commit>, StorageError> {
    commit_of(&decode_message(stored)?)
}

/// Encodes the outcome of a transaction id.
pub fn encode_outcome(id: &TransactionId, outcome: &Outcome) -> Vec<u8> {
    match outcome {
        Outcome::Committed(commit) => encode_commit(commit),
        Outcome::Aborted => aborted_record(id).encode_to_vec(),
    }
}

/// Decodes the outcome of a transaction id. Fails if the stored outcome belongs to another id.
pub fn decode_outcome(id: &TransactionId, stored: Bytes) -> Result<Outcome, StorageError> {
    outcome_of(id, &decode_message(stored)?)
}

/// Decodes an outcome without checking to which transaction id it belongs.
pub fn decode_any_outcome(stored: Bytes) -> Result<Outcome, StorageError> {
    Ok(match read_record(&decode_message(stored)?)? {
        Record::Committed(commit) => Outcome::Committed(commit),
        Record::Aborted(_) => Outcome::Aborted,
    })
}

/// Reads the outcome of a transaction id from its record. Fails if the record belongs to another id.
pub fn outcome_of(id: &TransactionId, record: &TransactionRecord) -> Result<Outcome, StorageError> {
    let (found, outcome) = match read_record(record)? {
        Record::Committed(commit) => {
            (commit.version.writer.transaction_id(), Outcome::Committed(commit))
        }
        Record::Aborted(found) => (found, Outcome::Aborted),
    };
    if found == *id {
        Ok(outcome)
    } else {
        Err(StorageError::Damaged(format!("the outcome stored for {id} is that of {found}")))
    }
}

/// Reads the commit from a record of the commit log.
pub fn commit_of(record: &TransactionRecord) -> Result<Arc<Commit>, StorageError> {
    match read_record(record)? {
        Record::Committed(commit) => Ok(commit),
        Record::Aborted(id) => {
            Err(StorageError::Damaged(format!("the commit log holds the aborted transaction {id}")))
        }
    }
}

enum Record {
    Committed(Arc<Commit>),
    Aborted(TransactionId),
}

fn record_damaged(what: impl std::fmt::Display) -> StorageError {
    StorageError::Damaged(format!("transaction record: {what}"))
}

fn decode_message(stored: Bytes) -> Result<TransactionRecord, StorageError> {
    TransactionRecord::decode(stored).map_err(record_damaged)
}

fn read_record(record: &TransactionRecord) -> Result<Record, StorageError> {
    let damaged = |what: String| record_damaged(what);
    let id = AttemptId::parse(&record.id)
        .map_err(|error| damaged(format!("id {:?}: {error}", abbreviated(&record.id))))?;
    match record.status() {
        TransactionStatus::Aborted => Ok(Record::Aborted(id.transaction_id())),
        TransactionStatus::Running => Err(damaged(format!("{id} has no outcome"))),
        TransactionStatus::Committed => {
            let commit = committed(&id, record).map_err(|e| damaged(format!("{id}: {e}")))?;
            Ok(Record::Committed(Arc::new(commit)))
        }
    }
}

fn committed(id: &AttemptId, record: &TransactionRecord) -> Result<Commit, String> {
    let timestamp = u64::try_from(record.timestamp)
        .map_err(|_| format!("timestamp {} is negative", record.timestamp))?;
    let mut keys = record
        .write_set
        .iter()
        .map(|text| {
            let key = Key::parse(text)
                .map_err(|error| format!("key {:?}: {error}", abbreviated(text)))?;
            Ok(WrittenKey::new(key, false))
        })
        .collect::<Result<Vec<_>, String>>()?;
    for &position in &record.fresh {
        usize::try_from(position)
            .ok()
            .and_then(|position| keys.get_mut(position))
            .ok_or_else(|| format!("its write set has no key {position}"))?
            .fresh = true;
    }
    for Expiry { position, at_ns } in &record.expiries {
        usize::try_from(*position)
            .ok()
            .and_then(|position| keys.get_mut(position))
            .ok_or_else(|| format!("its write set has no key {position}"))?
            .expires = Timestamp(*at_ns);
    }
    let version = Version { timestamp: Timestamp(timestamp), writer: id.clone() };
    let mut commit = Commit::new(version, keys, record.replica_id.as_str().into());
    commit.copies_foreign = record.copies_foreign;
    Ok(commit)
}

/// Decodes the bytes as a commit, as an outcome and as a version. For the fuzzers.
pub fn parse(bytes: &[u8]) {
    let stored = Bytes::copy_from_slice(bytes);
    let commit = decode_commit(stored.clone());
    let (Ok(id), Ok(key)) = (TransactionId::of("id"), Key::parse("key")) else { return };
    drop(decode_outcome(&id, stored.clone()));
    let version = commit.map(|commit| commit.version.clone());
    if let Ok(version) = version {
        drop(decode_outcome(&version.writer.transaction_id(), stored.clone()));
        drop(decode_version(&key, &version, stored));
    }
    recorded_at(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Parses the name of a version from its right end.
    fn parse_version_name(name: &str) -> Option<(Key, Version)> {
        let mut parts = name.strip_prefix("data/")?.rsplitn(3, '/');
        let writer = AttemptId::parse(parts.next()?).ok()?;
        let timestamp = Timestamp(parts.next()?.parse().ok()?);
        let key = Key::parse(parts.next()?).ok()?;
        Some((key, Version { timestamp, writer }))
    }

    fn keys() -> impl Strategy<Value = Key> {
        let any = prop::collection::vec(any::<char>(), 1..40)
            .prop_map(|chars| chars.into_iter().collect::<String>());
        prop_oneof![any, "[a/]{1,9}", "data/a/[0-9]{1,3}/x"]
            .prop_map(|text| Key::parse(&text).unwrap())
    }

    prop_compose! {
        fn versions()(timestamp in 0..=Timestamp::LAST.0, writer in "[a-zA-Z0-9_:-]{1,40}(\\.[0-9a-f]{16})?")
            -> Version
        {
            Version { timestamp: Timestamp(timestamp), writer: AttemptId::parse(&writer).unwrap() }
        }
    }

    prop_compose! {
        fn commits()(
            version in versions(),
            keys in prop::collection::vec((keys(), any::<bool>()), 0..8),
            replica in "[0-9.:]{0,20}",
        ) -> Commit {
            let keys = keys.into_iter().map(|(key, fresh)| WrittenKey::new(key, fresh)).collect();
            Commit::new(version, keys, replica.as_str().into())
        }
    }

    fn is_damaged<T: std::fmt::Debug>(result: Result<T, StorageError>) -> bool {
        matches!(result, Err(StorageError::Damaged(_)))
    }

    proptest! {
        #[test]
        fn names_of_versions_can_be_taken_apart(key in keys(), version in versions()) {
            let name = version_name(&key, &version);
            prop_assert_eq!(parse_version_name(&name), Some((key, version)));
        }

        #[test]
        fn versions_come_back(key in keys(), version in versions(), value: Vec<u8>) {
            let value = Bytes::from(value);
            let mut encoder = VersionEncoder::new(&version);
            for value in [value.clone(), Bytes::new(), value] {
                let stored = Bytes::copy_from_slice(encoder.encode(&key, &value));
                prop_assert_eq!(decode_version(&key, &version, stored), Ok(value));
            }
        }

        #[test]
        fn commits_and_outcomes_come_back(commit in commits()) {
            let id = commit.version.writer.transaction_id();
            let commit = Arc::new(commit);
            prop_assert_eq!(decode_commit(encode_commit(&commit).into()), Ok(commit.clone()));
            for outcome in [Outcome::Committed(commit), Outcome::Aborted] {
                let stored = encode_outcome(&id, &outcome);
                prop_assert_eq!(decode_outcome(&id, stored.into()), Ok(outcome));
            }
        }

        #[test]
        fn any_bytes_are_decoded_without_a_panic(bytes: Vec<u8>, version in versions(), key in keys()) {
            let bytes = Bytes::from(bytes);
            let _ = decode_commit(bytes.clone());
            let _ = decode_outcome(&version.writer.transaction_id(), bytes.clone());
            prop_assert!(is_damaged(decode_version(&key, &version, bytes)));
        }

        #[test]
        fn a_version_or_outcome_of_another_name_is_damage(
            key in keys(), other in keys(), version in versions(), commit in commits(),
        ) {
            prop_assume!(key != other && commit.version.writer.transaction_id() != version.writer.transaction_id());
            let mut encoder = VersionEncoder::new(&version);
            let stored = Bytes::copy_from_slice(encoder.encode(&key, &Bytes::new()));
            prop_assert!(is_damaged(decode_version(&other, &version, stored)));
            let stored = encode_commit(&commit);
            prop_assert!(is_damaged(decode_outcome(&version.writer.transaction_id(), stored.into())));
        }
    }

    #[test]
    fn damage_says_what_is_wrong() {
        let record = TransactionRecord {
            id: "a".into(),
            status: TransactionStatus::Committed.into(),
            write_set: vec!["k".into()],
            ..Default::default()
        };
        let with = |change: fn(&mut TransactionRecord)| {
            let mut record = record.clone();
            change(&mut record);
            decode_commit(record.encode_to_vec().into()).unwrap_err().to_string()
        };
        let what = [
            with(|r| r.fresh = vec![1]),
            with(|r| r.timestamp = -1),
            with(|r| r.write_set.push(String::new())),
            with(|r| r.id.push('/')),
            with(|r| r.set_status(TransactionStatus::Running)),
            with(|r| r.set_status(TransactionStatus::Aborted)),
        ];
        let expected = [
            "no key 1",
            "-1 is negative",
            "the key is empty",
            "is not a valid name of a transaction id",
            "no outcome",
            "aborted transaction a",
        ];
        for (what, expected) in what.iter().zip(expected) {
            assert!(what.contains(expected), "{what}");
        }
    }

    #[test]
    fn a_batch_that_cannot_be_stored_is_refused() {
        let key = WrittenKey::new(Key::parse("k").unwrap(), false);
        let batch = |timestamp, values| {
            let writer = AttemptId::parse("a").unwrap();
            let version = Version { timestamp: Timestamp(timestamp), writer };
            let commit = Arc::new(Commit::new(version, vec![key.clone()], "".into()));
            check(&CommitBatch { commit, values, fast_ballot: false, guards: None })
        };
        let value = Bytes::from_static(b"v");
        assert_eq!(batch(Timestamp::LAST.0, vec![value.clone()]), Ok(()));
        assert!(batch(Timestamp::LAST.0 + 1, vec![value.clone()]).is_err());
        assert!(batch(1, vec![]).is_err());
        assert!(batch(1, vec![value.clone(), value]).is_err());
        assert!(batch(1, vec![vec![0; VALUE_BYTES_MAX + 1].into()]).is_err());
    }
}
