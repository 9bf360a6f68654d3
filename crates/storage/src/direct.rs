//! Values that were written to a store directly, outside of any transaction, and the records that hold them in a copy.
//!
//! Cloudburst keeps its functions, DAGs and sets in Anna as direct writes. A copy must not turn them into commits of their keys,
//! because a commit would hide each later direct write. So it wraps each one in a *record*: a commit of one reserved key. Every
//! store and every export can hold such a commit, and an import into a store with plain keys unwraps it.
//! docs/formats.md describes the record.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use xxhash_rust::xxh3::xxh3_128;

use super::{CommitBatch, LatticeType, StorageError};
use aft_core::{AttemptId, Commit, Key, Timestamp, Version, WrittenKey};
use aft_wire::anna::KeyTuple;
use aft_wire::lattice;

/// Begins the key of each record. Scans hide the keys below `_aft.cloudburst/`, in earlier releases too.
const PREFIX: &str = "_aft.cloudburst/backup/";
/// The timestamp of each record. No sidecar gives it to a commit, so a client cannot forge a record by writing such a key.
const TIMESTAMP: Timestamp = Timestamp(1);

/// What a directly written value is to the application.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Role {
    /// The code of a registered function.
    Function,
    /// The definition of a registered DAG.
    Dag,
    /// A set or an ordered set.
    Set,
    /// Any other value of the application.
    Value,
    /// A list of the keys of functions, DAGs or sets.
    Index,
}

impl Role {
    const ALL: [Self; 5] = [Self::Function, Self::Dag, Self::Set, Self::Value, Self::Index];

    fn name(self) -> &'static str {
        match self {
            Self::Function => "function",
            Self::Dag => "dag",
            Self::Set => "set",
            Self::Value => "value",
            Self::Index => "index",
        }
    }

    /// The role of the value in a record. `None` if the commit is no record.
    pub fn of_record(commit: &Commit) -> Option<Self> {
        let [written] = &commit.keys[..] else { return None };
        let (name, _hash) = written.key.as_str().strip_prefix(PREFIX)?.split_once('/')?;
        let role = Self::ALL.into_iter().find(|role| role.name() == name);
        role.filter(|_| commit.version.timestamp == TIMESTAMP)
    }
}

/// The keys that may have a directly written value.
#[derive(Debug, Clone, Default)]
pub struct DirectKeys {
    /// Each key, with the role that its list suggests.
    pub keys: BTreeMap<String, Role>,
    /// The lists of keys for which the store has not responded. Their keys are missing.
    pub unread_lists: Vec<String>,
}

/// A value that was written outside of any transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DirectWrite {
    /// The key, as the store's own clients see it.
    pub key: String,
    /// What the value is to the application.
    pub role: Role,
    /// The kind of the value: last-writer-wins, set, ordered set, or another lattice type of Anna.
    pub lattice: LatticeType,
    /// The serialized lattice. That of a last-writer-wins value includes its timestamp.
    pub payload: Bytes,
}

impl DirectWrite {
    /// Wraps the value in a record. Key and id follow from the contents, so a repeated copy writes the same commit.
    ///
    /// # Errors
    /// [`StorageError::Unsuitable`] if the record's key or id is not valid.
    pub fn to_record(&self) -> Result<CommitBatch, StorageError> {
        let tuple = KeyTuple {
            key: self.key.clone(),
            lattice_type: self.lattice.into(),
            payload: self.payload.clone(),
            ..KeyTuple::default()
        };
        let value = Bytes::from(tuple.encode_to_vec());
        let role = self.role.name();
        let hash = xxh3_128(&value);
        let key = Key::parse(&format!("{PREFIX}{role}/{hash:032x}")).map_err(unsuitable)?;
        let writer =
            AttemptId::parse(&format!("direct-{role}-{hash:032x}.0")).map_err(unsuitable)?;
        let version = Version { timestamp: TIMESTAMP, writer };
        let commit = Commit::new(version, vec![WrittenKey::new(key, false)], "".into());
        Ok(CommitBatch {
            commit: Arc::new(commit),
            values: vec![value],
            fast_ballot: false,
            guards: None,
        })
    }

    /// Unwraps a record. Returns `None` if the commit is no record.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] if the record's value cannot be decoded.
    pub fn from_record(batch: &CommitBatch) -> Result<Option<Self>, StorageError> {
        let Some(role) = Role::of_record(&batch.commit) else { return Ok(None) };
        let value = batch.values.first().cloned().unwrap_or_default();
        let tuple = KeyTuple::decode(value).map_err(damaged)?;
        let lattice = tuple.lattice_type();
        lattice::check(lattice, &tuple.payload).map_err(damaged)?;
        Ok(Some(Self { key: tuple.key, role, lattice, payload: tuple.payload }))
    }
}

fn unsuitable(why: impl std::fmt::Display) -> StorageError {
    StorageError::Unsuitable(format!("cannot make the record of a directly written value: {why}"))
}

fn damaged(why: impl std::fmt::Display) -> StorageError {
    StorageError::Damaged(format!("the record of a directly written value: {why}"))
}

#[cfg(test)]
mod tests {
    use aft_wire::lattice::Lattice;

    use super::*;

    fn ordered_set() -> DirectWrite {
        let payload = Lattice::Set(vec!["a".into(), "b".into()]).to_payload();
        DirectWrite { key: "k".into(), role: Role::Set, lattice: LatticeType::OrderedSet, payload }
    }

    #[test]
    fn a_record_keeps_the_role_and_the_kind_of_its_value() {
        for role in Role::ALL {
            let write = DirectWrite { role, ..ordered_set() };
            assert_eq!(DirectWrite::from_record(&write.to_record().unwrap()), Ok(Some(write)));
        }
    }

    #[test]
    fn a_client_that_writes_the_key_of_a_record_makes_no_record() {
        let mut batch = ordered_set().to_record().unwrap();
        let version = Version { timestamp: Timestamp(1 << 60), ..batch.commit.version.clone() };
        batch.commit = Arc::new(Commit::new(version, batch.commit.keys.to_vec(), "".into()));
        assert_eq!(DirectWrite::from_record(&batch), Ok(None));
    }

    #[test]
    fn a_record_without_a_lattice_is_damaged() {
        let batch =
            CommitBatch { values: vec![Bytes::new()], ..ordered_set().to_record().unwrap() };
        assert!(matches!(DirectWrite::from_record(&batch), Err(StorageError::Damaged(_))));
    }
}
