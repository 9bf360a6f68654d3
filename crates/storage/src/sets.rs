//! How a store holds a set: in a *head* beside the key of the set, and in the *segments* that the head names. docs/formats.md
//! describes them, and ALGORITHM.md has the argument in "Sets".

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;

use super::{LatticeType, StorageError};
use aft_core::Key;
use aft_core::reserved::{self, SETS};

/// The folder of the heads, below [`SETS`].
const HEADS: &str = "members/";
/// The folder of the segments, below [`SETS`].
const SEGMENTS: &str = "segments/";
/// The folder of the empty values with which release 0.9.0 has checked updates, below [`SETS`].
const OLD_GUARDS: &str = "guard/";
/// Begins a head that names segments. No protobuf message begins so, and release 0.9.0 therefore reports the head as damaged. It
/// would otherwise show a part of the members, and drop the rest with its next merge.
const WITH_SEGMENTS: &[u8] = &[0];

/// The key of a set's head. `None` if the key cannot have a set, because it is reserved or too long.
pub fn head_of(set: &Key) -> Option<Key> {
    below(HEADS, set)
}

/// The key that release 0.9.0 may have written beside a head. It is only ever deleted.
pub fn old_guard_of(set: &Key) -> Option<Key> {
    below(OLD_GUARDS, set)
}

fn below(folder: &str, set: &Key) -> Option<Key> {
    if reserved::prefix_of(set.as_str()).is_some() {
        return None;
    }
    Key::parse(&[SETS, folder, set.as_str()].concat()).ok()
}

/// The key of the segment with this id.
///
/// # Errors
/// [`StorageError::Damaged`] if no key can have the id.
pub fn segment_key(id: &str) -> Result<Key, StorageError> {
    Key::parse(&[SETS, SEGMENTS, id].concat()).map_err(damaged)
}

/// The key of the set whose head has this key.
pub fn set_of_head(key: &str) -> Option<&str> {
    key.strip_prefix(SETS)?.strip_prefix(HEADS)
}

/// Whether this is the key of a head.
pub fn is_head(key: &Key) -> bool {
    set_of_head(key.as_str()).is_some()
}

/// Whether the value of this key is a [`SetRecord`].
pub fn has_record(key: &Key) -> bool {
    let name = key.as_str().strip_prefix(SETS).unwrap_or_default();
    name.starts_with(HEADS) || name.starts_with(SEGMENTS)
}

/// Replaces the key of a head by the key of its set, wherever a text has one.
pub fn with_keys_of_sets(text: &str) -> String {
    text.replace(&[SETS, HEADS].concat(), "")
}

/// The lattice type of a set or of an ordered set.
pub fn lattice_of(is_ordered: bool) -> LatticeType {
    if is_ordered { LatticeType::OrderedSet } else { LatticeType::Set }
}

/// The value of a head or of a segment.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SetRecord {
    /// Anna's sets have their members in the same field.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub members: Vec<Bytes>,
    /// Whether this is an ordered set.
    #[prost(bool, tag = "2")]
    pub is_ordered: bool,
    /// In a head: whether it leads to all committed members. Otherwise Anna's set has those of earlier commits.
    #[prost(bool, tag = "3")]
    pub is_whole: bool,
    /// In a head: the segments with the other members, the largest one first.
    #[prost(message, repeated, tag = "4")]
    pub segments: Vec<Segment>,
    /// In a segment: the key of its set.
    #[prost(string, tag = "5")]
    pub set: String,
}

/// How a head names a segment.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Segment {
    /// No two segments have the same id.
    #[prost(string, tag = "1")]
    pub id: String,
    /// About the size of its value.
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
    /// Whether it has what was in Anna's set before the first whole head. Such a segment is never merged.
    #[prost(bool, tag = "3")]
    pub is_adopted: bool,
}

impl SetRecord {
    /// Decodes the value of a record.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] if the value is no record.
    pub fn parse(value: Bytes) -> Result<Self, StorageError> {
        let start = if value.starts_with(WITH_SEGMENTS) { WITH_SEGMENTS.len() } else { 0 };
        Self::decode(value.slice(start..)).map_err(damaged)
    }

    /// The value of the record's key.
    pub fn to_value(&self) -> Bytes {
        match self.segments.is_empty() {
            true => self.encode_to_vec().into(),
            false => [WITH_SEGMENTS, &self.encode_to_vec()].concat().into(),
        }
    }

    /// The lattice type of the set.
    pub fn lattice(&self) -> LatticeType {
        lattice_of(self.is_ordered)
    }
}

/// Decodes the payload of a set or of an ordered set.
///
/// # Errors
/// [`StorageError::Damaged`] if the payload is neither.
pub fn members_in(payload: Bytes) -> Result<BTreeSet<Bytes>, StorageError> {
    Ok(SetRecord::parse(payload)?.members.into_iter().collect())
}

/// Encodes members as the payload of a set or of an ordered set.
pub fn payload_of(members: impl IntoIterator<Item = Bytes>) -> Bytes {
    SetRecord { members: members.into_iter().collect(), ..SetRecord::default() }.to_value()
}

fn damaged(why: impl std::fmt::Display) -> StorageError {
    StorageError::Damaged(format!("a stored set: {why}"))
}

#[cfg(test)]
mod tests {
    use aft_wire::lattice::Lattice;

    use super::*;

    #[test]
    fn members_are_encoded_as_in_annas_sets() {
        let members = vec![Bytes::from("a"), Bytes::new()];
        assert_eq!(payload_of(members.clone()), Lattice::Set(members).to_payload());
    }

    #[test]
    fn the_keys_of_a_set_are_reserved_and_lead_back_to_it() {
        let set = Key::parse("paid").unwrap();
        let head = head_of(&set).unwrap();
        assert_eq!(set_of_head(head.as_str()), Some("paid"));
        assert_eq!(with_keys_of_sets(head.as_str()), "paid");
        assert!(!has_record(&old_guard_of(&set).unwrap()));
        assert_eq!(head_of(&head), None);
    }

    #[test]
    fn a_head_with_segments_is_no_record_for_a_reader_that_would_miss_them() {
        let head = SetRecord { segments: vec![Segment::default()], ..SetRecord::default() };
        assert!(SetRecord::decode(head.to_value()).is_err());
        assert_eq!(SetRecord::parse(head.to_value()).unwrap(), head);
    }
}
