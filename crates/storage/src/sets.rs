//! How a store holds a set: in two reserved keys beside the key of the set. docs/formats.md describes them, and ALGORITHM.md has
//! the argument in "Sets".

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;

use super::{LatticeType, StorageError};
use aft_core::Key;
use aft_core::reserved::{self, SETS};

/// The folder of the guards, below [`SETS`].
const GUARDS: &str = "guard/";
/// The folder of the records, below [`SETS`].
const RECORDS: &str = "members/";

/// The reserved keys of one set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetKeys {
    /// Has an empty value. Each get of the set reads it, and each update of the set writes it.
    pub guard: Key,
    /// Has the [`SetRecord`]. No transaction has it in its read set, so that merges do not conflict with each other.
    pub record: Key,
}

impl SetKeys {
    /// `None` if the key cannot have a set, because it is reserved or too long.
    pub fn of(set: &Key) -> Option<Self> {
        if reserved::prefix_of(set.as_str()).is_some() {
            return None;
        }
        let below = |folder| Key::parse(&[SETS, folder, set.as_str()].concat()).ok();
        Some(Self { guard: below(GUARDS)?, record: below(RECORDS)? })
    }
}

/// The key of the set whose record has this key.
pub fn set_of_record(key: &Key) -> Option<Key> {
    Key::parse(key.as_str().strip_prefix(SETS)?.strip_prefix(RECORDS)?).ok()
}

/// Replaces the key of a guard or a record by the key of its set, wherever a text has one.
pub fn with_keys_of_sets(text: &str) -> String {
    text.replace(&[SETS, GUARDS].concat(), "").replace(&[SETS, RECORDS].concat(), "")
}

/// The lattice type of a set or of an ordered set.
pub fn lattice_of(is_ordered: bool) -> LatticeType {
    if is_ordered { LatticeType::OrderedSet } else { LatticeType::Set }
}

/// The committed members of a set, as far as no plain key holds them.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SetRecord {
    /// In the order of their bytes. Anna's sets have their members in the same field.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub members: Vec<Bytes>,
    /// Whether this is an ordered set.
    #[prost(bool, tag = "2")]
    pub is_ordered: bool,
    /// Whether the record must keep all members. Otherwise it has those of its own commit, and the plain key has the earlier ones.
    #[prost(bool, tag = "3")]
    pub is_whole: bool,
}

impl SetRecord {
    /// Decodes the value of a record.
    ///
    /// # Errors
    /// [`StorageError::Damaged`] if the value is no record.
    pub fn parse(value: Bytes) -> Result<Self, StorageError> {
        Self::decode(value).map_err(|why| StorageError::Damaged(format!("a stored set: {why}")))
    }

    /// The value of the record's key.
    pub fn to_value(&self) -> Bytes {
        self.encode_to_vec().into()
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
        let keys = SetKeys::of(&set).unwrap();
        assert_eq!(set_of_record(&keys.record), Some(set));
        assert_eq!(set_of_record(&keys.guard), None);
        assert_eq!(with_keys_of_sets(keys.guard.as_str()), "paid");
        assert_eq!(SetKeys::of(&keys.guard), None);
    }
}
