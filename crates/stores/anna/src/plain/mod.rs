//! Plain keys: user keys that other programs read and write directly in Anna.
//!
//! A Cloudburst client reads results directly from Anna. So the sidecar publishes the newest committed value of each
//! key under the key itself. The value is in a last-writer-wins object. The object's timestamp is that of the commit, so
//! the newest value stays, also if the writes arrive in another order.
//!
//! Each [`PublishedForm`] has a mark, so that no node takes a published value for a foreign value. ALGORITHM.md has the
//! argument in "Publishing plain values".

pub(crate) mod cache_report;
pub(crate) mod direct;
pub(crate) mod foreign;
pub(crate) mod initial;
pub(crate) mod original;
pub(crate) mod overwritten;
pub(crate) mod publish;
pub(crate) mod used_names;

use bytes::Bytes;
use prost::Message;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::names::RESERVED;
use aft_anna::client::KEY_BYTES_MAX;
use aft_core::{Key, Timestamp, Version};
use aft_storage::{PlainValue, codec};
use aft_wire::KeyValuePair;
use aft_wire::anna::LatticeType;
use aft_wire::lattice::Lattice;

/// Common prefix of the names that Anna uses for itself.
pub(super) const ANNAS_OWN: &str = "ANNA_METADATA";
/// Common prefix of the keys in which the sidecar and its clients keep their own data.
const SIDECARS_OWN: &str = "_aft.";
/// The beginning of a mark: the tag of the protobuf field 2047, its length of 12 bytes, and a constant.
const MARK_PREFIX: &[u8] = b"\xfa\x7f\x0caft1";

/// The form of published values. A sidecar reads both forms.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum PublishedForm {
    /// The bytes of the value, and then a mark. Protobuf parsers skip the mark as an unknown field.
    #[default]
    Bytes,
    /// A `KeyValuePair` that contains the value, as the original AFT wrote it.
    KeyValuePair,
}

/// Selects the user keys whose committed values are published as plain values, and the form of these values.
#[derive(Debug, Clone, Default)]
pub struct Publication {
    /// Prefixes of the keys that are not published. Default: none.
    pub except: Vec<String>,
    /// The form in which this sidecar publishes values.
    pub form: PublishedForm,
}

impl Publication {
    /// Whether committed values of this key are published.
    pub fn covers(&self, key: &Key) -> bool {
        let begins = |prefix: &str| key.as_str().starts_with(prefix);
        may_be_written(key)
            && !begins(SIDECARS_OWN)
            && !self.except.iter().any(|prefix| begins(prefix))
    }
}

/// Whether the sidecar may read this user key as a plain key. This includes Anna's own names, because Cloudburst's
/// scheduler reads some of them through the sidecar.
pub(super) fn may_be_read(key: &Key) -> bool {
    !key.as_str().starts_with(RESERVED) && key.as_str().len() <= KEY_BYTES_MAX
}

/// Whether the sidecar may write this user key as a plain key.
pub(super) fn may_be_written(key: &Key) -> bool {
    may_be_read(key) && !key.as_str().starts_with(ANNAS_OWN)
}

/// Encodes a committed value as a plain value.
pub(super) fn published(
    form: PublishedForm,
    key: &Key,
    version: &Version,
    value: &Bytes,
) -> Lattice {
    let timestamp = version.timestamp.0;
    let value = match form {
        PublishedForm::Bytes => [&value[..], &mark(key, timestamp)[..]].concat(),
        PublishedForm::KeyValuePair => {
            codec::VersionEncoder::new(version).encode(key, value).to_vec()
        }
    };
    Lattice::Lww { timestamp, value: value.into() }
}

/// The plain object of a key without a value. Anna reads it as missing.
pub(super) fn emptied(at: Timestamp) -> Lattice {
    Lattice::Lww { timestamp: at.0, value: Bytes::new() }
}

/// The end of a value in the form [`PublishedForm::Bytes`]. The mark depends on key and timestamp. So a copy that
/// another program makes of the value is a foreign value.
fn mark(key: &Key, timestamp: u64) -> Vec<u8> {
    let hash = xxh3_64_with_seed(key.as_str().as_bytes(), timestamp);
    [MARK_PREFIX, &hash.to_be_bytes()[..]].concat()
}

/// The contents of a plain key.
pub(super) enum PlainObject {
    /// A value that the sidecar can return to clients.
    Value(PlainValue),
    /// A pair that the original AFT stored, with its last-writer-wins timestamp. Its transaction may not have
    /// committed.
    ByOriginal(u64, KeyValuePair),
}

/// Decodes the contents of a plain key.
pub(super) fn found(key: &Key, lattice: Lattice) -> PlainObject {
    let (timestamp, value) = match lattice {
        Lattice::Lww { timestamp, value } => (timestamp, value),
        other => {
            let (lattice, value) = (other.kind(), other.to_payload());
            return PlainObject::Value(PlainValue::foreign(0, lattice, value));
        }
    };
    let plain = |value, published| {
        PlainObject::Value(PlainValue {
            published,
            ..PlainValue::foreign(timestamp, LatticeType::Lww, value)
        })
    };
    // The mark comes first, because the bytes of a user may be a pair.
    if let Some(bytes) = value.strip_suffix(&mark(key, timestamp)[..]) {
        return plain(value.slice(..bytes.len()), true);
    }
    match KeyValuePair::decode(value.clone()) {
        Ok(pair) if pair.mark == codec::SIDECAR_MAGIC && pair.key == key.as_str() => {
            plain(pair.value, true)
        }
        Ok(pair) if original::is_by_original(&pair, key) => {
            PlainObject::ByOriginal(timestamp, pair)
        }
        // The value of another program may happen to parse as a pair.
        _ => plain(value, false),
    }
}
