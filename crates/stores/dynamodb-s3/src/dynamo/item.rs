//! Items: how objects are stored in the table.
//!
//! | object | partition key `pk` | sort key `sk` |
//! | --- | --- | --- |
//! | `l/<log>/<segment>`: a segment of a log | `l/<log>` | `<segment>` |
//! | `n/<log>`: the registration of a log | `n` | `<log>` |
//! | any other | the name | `-` |
//!
//! | attribute | meaning |
//! | --- | --- |
//! | `b` | the content: the same protobuf messages as in every store |
//! | `t` | a hash of the content. It identifies the state of the item, and shows damage |
//! | `w` | the time of the write by the service's clock as the writer knows it, in nanoseconds since the Unix epoch |
//!
//! The item `format` has the number of the table's format in the attribute `format`.

use std::collections::HashMap;

use aws_sdk_dynamodb::primitives::Blob;
use aws_sdk_dynamodb::types::AttributeValue;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use aft_store_objects::service::{ListedObject, Object, Tag};

/// An item, or some of its attributes.
pub(super) type Item = HashMap<String, AttributeValue>;

pub(super) const PK: &str = "pk";
pub(super) const SK: &str = "sk";
pub(super) const BYTES: &str = "b";
pub(super) const TAG: &str = "t";
pub(super) const WRITTEN: &str = "w";
pub(super) const FORMAT: &str = "format";

/// Partition of the registrations of logs.
const REGISTRATIONS: &str = "n";
/// Common beginning of the partitions of logs.
const LOGS: &str = "l/";
/// Sort key of items that are alone in their partition.
const ALONE: &str = "-";

/// Replaces content that is damaged. No field of a protobuf message begins like this.
const DAMAGED: &[u8] = &[0xff; 16];

/// The key of an item.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct ItemKey {
    pub pk: String,
    pub sk: String,
}

impl ItemKey {
    pub fn new(pk: &str, sk: &str) -> Self {
        Self { pk: pk.to_owned(), sk: sk.to_owned() }
    }

    /// The key of an object's item. Also divides the common beginning of several names.
    pub fn of(name: &str) -> Self {
        let segment = || name.strip_prefix(LOGS)?.find('/').map(|at| LOGS.len() + at);
        if let Some(at) = segment() {
            return Self::new(&name[..at], &name[at + 1..]);
        }
        match name.split_once('/') {
            Some((REGISTRATIONS, log)) => Self::new(REGISTRATIONS, log),
            _ => Self::new(name, ALONE),
        }
    }

    /// Name of the object that is stored under this key.
    pub fn name(&self) -> String {
        if self.pk == REGISTRATIONS || self.pk.starts_with(LOGS) {
            return format!("{}/{}", self.pk, self.sk);
        }
        self.pk.clone()
    }

    /// Reads the key of an item.
    pub fn read(item: &Item) -> Result<Self, String> {
        match (item.get(PK), item.get(SK)) {
            (Some(AttributeValue::S(pk)), Some(AttributeValue::S(sk))) => Ok(Self::new(pk, sk)),
            _ => Err("an item without a key".to_owned()),
        }
    }

    /// An item that holds nothing but its key.
    pub fn item(&self) -> Item {
        Item::from([(PK.to_owned(), text(&self.pk)), (SK.to_owned(), text(&self.sk))])
    }
}

pub(super) fn text(value: &str) -> AttributeValue {
    AttributeValue::S(value.to_owned())
}

pub(super) fn number(value: u64) -> AttributeValue {
    AttributeValue::N(value.to_string())
}

/// Reads a number attribute.
pub(super) fn number_of(item: &Item, attribute: &str) -> Option<u64> {
    match item.get(attribute) {
        Some(AttributeValue::N(digits)) => digits.parse().ok(),
        _ => None,
    }
}

/// The item of an object.
pub(super) fn encode(name: &str, bytes: &Bytes, written_ns: u64) -> Item {
    let mut item = ItemKey::of(name).item();
    item.insert(BYTES.to_owned(), AttributeValue::B(Blob::new(bytes.to_vec())));
    item.insert(TAG.to_owned(), text(&hash(bytes)));
    item.insert(WRITTEN.to_owned(), number(written_ns));
    item
}

/// Size of an item as DynamoDB charges for it, in bytes.
pub(super) fn size(item: &Item) -> usize {
    let of_value = |value: &AttributeValue| match value {
        AttributeValue::S(text) => text.len(),
        AttributeValue::B(blob) => blob.as_ref().len(),
        AttributeValue::N(digits) => digits.len().div_ceil(2) + 1,
        _ => 1,
    };
    item.iter().map(|(name, value)| name.len() + of_value(value)).sum()
}

/// The object in an item. If the content does not match its hash, the object holds bytes from which no message can be decoded.
/// The checksum of the answer has already shown that the answer was not changed on its way.
pub(super) fn decode(mut item: Item) -> Result<ListedObject, String> {
    let key = ItemKey::read(&item)?;
    let mut bytes: Bytes = match item.remove(BYTES) {
        Some(AttributeValue::B(blob)) => blob.into_inner().into(),
        _ => Bytes::new(),
    };
    let tag = match item.remove(TAG) {
        Some(AttributeValue::S(tag)) => tag,
        _ => String::new(),
    };
    if tag != hash(&bytes) {
        bytes = Bytes::from_static(DAMAGED);
    }
    Ok(ListedObject {
        name: key.name(),
        size: bytes.len() as u64,
        tag: Tag(tag),
        written_ns: number_of(&item, WRITTEN).unwrap_or_default(),
        bytes: Some(bytes),
    })
}

/// The object in an item that was read.
pub(super) fn object(item: Item) -> Result<Object, String> {
    let ListedObject { name, bytes, tag, .. } = decode(item)?;
    Ok(Object { name, bytes: bytes.unwrap_or_default(), tag })
}

fn hash(bytes: &[u8]) -> String {
    format!("{:032x}", xxh3_128(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_come_back_and_damage_is_noticed() {
        for name in ["o/1f/id", "l/log/0001.0001", "n/log", "format", "v/00/a.1/7.2.1", "h/ff"] {
            let item = encode(name, &Bytes::from_static(b"content"), 7);
            let listed = decode(item.clone()).unwrap();
            assert_eq!((&listed.name[..], listed.written_ns, listed.size), (name, 7, 7));
            let mut damaged = item;
            damaged.insert(BYTES.to_owned(), AttributeValue::B(Blob::new(b"contend")));
            assert_eq!(decode(damaged).unwrap().bytes, Some(Bytes::from_static(DAMAGED)));
        }
        assert_eq!(ItemKey::of("l/log/"), ItemKey::new("l/log", ""));
        assert_eq!(ItemKey::of("n/"), ItemKey::new("n", ""));
    }
}
