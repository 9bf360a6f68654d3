//! Reads, writes and deletes the sidecar's objects in Anna.

use bytes::Bytes;
use prost::Message;

use super::kv::KeyValue;
use aft_storage::StorageError;
use aft_wire::lattice::Lattice;

/// Timestamp of deletions. It is greater than the timestamp of every write, so no later write can restore the object.
const FOR_GOOD: u64 = u64::MAX >> 1;
/// Maximum number of objects that are deleted concurrently.
pub(super) const DELETED_AT_ONCE: usize = 64;

/// Returns the timestamp and the value of a last-writer-wins object. `None` if the object is missing or deleted.
pub(super) fn lww(found: Option<Lattice>) -> Result<Option<(u64, Bytes)>, StorageError> {
    match found {
        None => Ok(None),
        Some(Lattice::Lww { value, .. }) if value.is_empty() => Ok(None),
        Some(Lattice::Lww { timestamp, value }) => Ok(Some((timestamp, value))),
        Some(other) => Err(StorageError::Damaged(format!(
            "an object of the sidecar has the wrong lattice type {}",
            other.kind().as_str_name()
        ))),
    }
}

/// Reads the newest value of an object that contains a message. Returns the message with the object's timestamp.
pub(super) async fn read_message<M: Message + Default>(
    kv: &dyn KeyValue,
    name: &str,
) -> Result<Option<(u64, M)>, StorageError> {
    let Some((timestamp, stored)) = lww(kv.get_newest(name).await?)? else { return Ok(None) };
    match M::decode(stored) {
        Ok(message) => Ok(Some((timestamp, message))),
        Err(error) => Err(StorageError::Damaged(format!("the object {name:?}: {error}"))),
    }
}

/// Returns the elements of a set of names, sorted.
pub(super) fn string_set(found: Option<Lattice>) -> Result<Vec<String>, StorageError> {
    let damaged = |what: String| StorageError::Damaged(format!("a set of names: {what}"));
    match found {
        None => Ok(Vec::new()),
        Some(Lattice::Set(values)) => {
            let names = values.into_iter().map(|value| String::from_utf8(value.into()));
            let mut names: Vec<_> =
                names.collect::<Result<_, _>>().map_err(|error| damaged(error.to_string()))?;
            // A set has no order, and two replicas may return its elements in different orders.
            names.sort();
            Ok(names)
        }
        Some(other) => {
            Err(damaged(format!("it has the wrong lattice type {}", other.kind().as_str_name())))
        }
    }
}

/// Deletes objects permanently. A write that arrives later has a lower timestamp and changes nothing.
pub(super) async fn delete(
    kv: &dyn KeyValue,
    names: impl IntoIterator<Item = String>,
) -> Result<(), StorageError> {
    let nothing = || Lattice::Lww { timestamp: FOR_GOOD, value: Bytes::new() };
    let deletions = names.into_iter().map(async |name| kv.put(&name, nothing()).await);
    aft_storage::together(DELETED_AT_ONCE, deletions).await.map(drop)
}

/// An object for a number that only grows. The number is the object's timestamp, so the greatest number stays, also if
/// the writes arrive in another order.
pub(super) fn max_register(number: u64) -> Lattice {
    // The value must not be empty, because Anna treats an empty value as no value.
    Lattice::Lww { timestamp: number, value: Bytes::from_static(b"1") }
}

/// Writes a number that only grows, such as the first bucket of a log. The buckets before this number are deleted
/// afterwards, so every live replica must know the number.
pub(super) async fn write_max(
    kv: &dyn KeyValue,
    name: &str,
    number: u64,
) -> Result<(), StorageError> {
    kv.put_everywhere(name, max_register(number)).await
}

/// Returns the greatest number that was written, or 0 if there is none.
pub(super) async fn read_max(kv: &dyn KeyValue, name: &str) -> Result<u64, StorageError> {
    Ok(lww(kv.get_newest(name).await?)?.map_or(0, |(number, _)| number))
}
