//! Turns directly written values into commits of their own keys, for a store in which each value is a commit.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::direct::DirectWrite;
use super::sets::{self, SetRecord};
use super::{CommitBatch, LatticeType, StorageError};
use aft_core::{AttemptId, Commit, Key, Timestamp, Version, WrittenKey};
use aft_wire::lattice::Lattice;

/// Any commit is newer than a direct write.
const TIMESTAMP: Timestamp = Timestamp(2);

/// Sees all commits of a copy. Equal copies give equal commits, so an import can be repeated.
#[derive(Default)]
pub struct Conversion {
    /// The sets wait for the end of the copy, because a later commit may have their head. Each comes with the key of that head.
    sets: Vec<(Key, DirectWrite)>,
    /// The newest version of each head.
    heads: BTreeMap<Key, (Version, Bytes)>,
}

impl Conversion {
    /// Gives the commit that the new store gets in place of this one. `None` if it comes with [`Self::finish`].
    ///
    /// # Errors
    /// [`StorageError::Damaged`] if a direct write cannot be decoded.
    pub fn convert(&mut self, batch: CommitBatch) -> Result<Option<CommitBatch>, StorageError> {
        let Some(write) = DirectWrite::from_record(&batch)? else {
            self.note_heads(&batch);
            return Ok(Some(batch));
        };
        let key = Key::parse(&write.key).map_err(damaged)?;
        let is_set = matches!(write.lattice, LatticeType::Set | LatticeType::OrderedSet);
        if let Some(head) = sets::head_of(&key).filter(|_| is_set) {
            self.sets.push((head, write));
            return Ok(None);
        }
        match Lattice::from_payload(write.lattice, write.payload).map_err(damaged)? {
            Lattice::Lww { value, .. } => commit_of(key, value, TIMESTAMP).map(Some),
            // No transaction can read another kind of value. Its record stays, for a later export.
            _ => Ok(Some(batch)),
        }
    }

    /// Gives the commits of the sets.
    pub fn finish(self) -> impl Iterator<Item = Result<CommitBatch, StorageError>> {
        let Self { sets, mut heads } = self;
        sets.into_iter().map(move |(key, write)| {
            let mut members = sets::members_in(write.payload)?;
            let mut timestamp = TIMESTAMP;
            let mut segments = Vec::new();
            // The plain key may lack the members of the last commits, and the head lacks those of other programs.
            if let Some((version, value)) = heads.remove(&key) {
                let head = SetRecord::parse(value)?;
                members.extend(head.members);
                segments = head.segments;
                timestamp = Timestamp(version.timestamp.0 + 1);
            }
            let head = SetRecord {
                members: members.into_iter().collect(),
                is_ordered: write.lattice == LatticeType::OrderedSet,
                is_whole: true,
                segments,
                ..SetRecord::default()
            };
            commit_of(key, head.to_value(), timestamp)
        })
    }

    fn note_heads(&mut self, batch: &CommitBatch) {
        let version = &batch.commit.version;
        for (written, value) in batch.commit.keys.iter().zip(&batch.values) {
            let is_newest = self.heads.get(&written.key).is_none_or(|(known, _)| known < version);
            if sets::is_head(&written.key) && is_newest {
                self.heads.insert(written.key.clone(), (version.clone(), value.clone()));
            }
        }
    }
}

fn commit_of(key: Key, value: Bytes, timestamp: Timestamp) -> Result<CommitBatch, StorageError> {
    let id =
        format!("direct-{:032x}-{:032x}.0", xxh3_128(key.as_str().as_bytes()), xxh3_128(&value));
    let version = Version { timestamp, writer: AttemptId::parse(&id).map_err(damaged)? };
    let commit = Commit::new(version, vec![WrittenKey::new(key, false)], "".into());
    Ok(CommitBatch {
        commit: Arc::new(commit),
        values: vec![value],
        fast_ballot: false,
        guards: None,
    })
}

fn damaged(why: impl std::fmt::Display) -> StorageError {
    StorageError::Damaged(format!("a directly written value: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::direct::Role;

    fn direct(lattice: Lattice) -> CommitBatch {
        let (kind, payload) = (lattice.kind(), lattice.to_payload());
        DirectWrite { key: "k".into(), role: Role::Value, lattice: kind, payload }
            .to_record()
            .unwrap()
    }

    #[test]
    fn a_value_becomes_a_commit_of_its_key() {
        let written = direct(Lattice::Lww { timestamp: 77, value: "code".into() });
        let batch = Conversion::default().convert(written).unwrap().unwrap();
        assert_eq!((batch.commit.keys[0].key.as_str(), &batch.values[0][..]), ("k", &b"code"[..]));
    }

    #[test]
    fn a_set_replaces_its_last_head_and_keeps_the_members_of_both() {
        let mut conversion = Conversion::default();
        assert!(conversion.convert(direct(Lattice::Set(vec!["a".into()]))).unwrap().is_none());
        let head = sets::head_of(&Key::parse("k").unwrap()).unwrap();
        let segments = vec![sets::Segment::default()];
        let last = SetRecord {
            members: vec!["b".into()],
            is_whole: true,
            segments,
            ..SetRecord::default()
        };
        let last = commit_of(head.clone(), last.to_value(), Timestamp(1 << 60)).unwrap();
        assert!(conversion.convert(last.clone()).unwrap().is_some());

        let batch = conversion.finish().next().unwrap().unwrap();
        assert_eq!(batch.commit.keys[0].key, head);
        assert!(batch.commit.version > last.commit.version);
        let record = SetRecord::parse(batch.values[0].clone()).unwrap();
        assert_eq!(record.segments.len(), 1);
        assert_eq!((record.members, record.is_whole), (vec!["a".into(), "b".into()], true));
    }
}
