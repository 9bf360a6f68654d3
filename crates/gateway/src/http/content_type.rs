//! The content types of values.
//!
//! A value is the same bytes for all clients, so its content type is stored apart: under a key of its own, in the same
//! transaction. A read of both keys is atomic, so a value never comes with the type of another version.
//!
//! Other clients change a value and leave its type behind. Therefore the type is stored with a checksum of the value, and
//! counts only for that value.

use aft_client::{Change, Client, Error, ErrorCode, Value};
use aft_core::key::KEY_BYTES_MAX;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue};
use xxhash_rust::xxh3::xxh3_64;

/// The type of a key's value is stored under this text and the key. Clients hide such keys from their users.
const PREFIX: &str = "_aft.types/";
/// The length of a checksum in hexadecimal digits.
const CHECKSUM_DIGITS: usize = 16;
/// The longest content type, in bytes.
const TYPE_BYTES_MAX: usize = 1024;
/// `curl` and `urllib` send this type with every body, unless their user names another one. So it says nothing.
const FORM: &str = "application/x-www-form-urlencoded";
const UNKNOWN: HeaderValue = HeaderValue::from_static("application/octet-stream");

/// The content type in the headers of a request, if they name one.
pub(super) fn sent(headers: &HeaderMap) -> Result<Option<HeaderValue>, Error> {
    match headers.get(CONTENT_TYPE) {
        None => Ok(None),
        Some(sent) if sent.is_empty() || sent == FORM => Ok(None),
        Some(sent) if sent.len() <= TYPE_BYTES_MAX => Ok(Some(sent.clone())),
        Some(_) => {
            let why = format!("the header Content-Type has more than {TYPE_BYTES_MAX} bytes");
            Err(Error::new(ErrorCode::TooLarge, why))
        }
    }
}

/// The change that stores the type of a new value, with the value's own change.
pub(super) fn changes(
    key: String,
    change: Change,
    content_type: Option<&HeaderValue>,
) -> Result<Vec<(String, Change)>, Error> {
    let typed = |value: &Bytes| content_type.map(|sent| Bytes::from(record(sent, value)));
    let of_type = match &change {
        Change::Value(value) => typed(value).map(Change::Value),
        Change::ValueFor(value, ttl) => typed(value).map(|typed| Change::ValueFor(typed, *ttl)),
        Change::ValueUntil(value, at) => typed(value).map(|typed| Change::ValueUntil(typed, *at)),
        Change::Delete => Some(Change::Delete),
    };
    let name = name(&key);
    let is_value = !matches!(change, Change::Delete);
    let mut changes = vec![(key, change)];
    match (of_type, name) {
        (Some(of_type), Some(name)) => changes.push((name, of_type)),
        (Some(_), None) if is_value => {
            let bytes_max = KEY_BYTES_MAX - PREFIX.len();
            let why = format!(
                "the value of a key of more than {bytes_max} bytes cannot have a Content-Type"
            );
            return Err(Error::new(ErrorCode::TooLarge, why));
        }
        _ => {}
    }
    Ok(changes)
}

/// Reads a value with its content type.
pub(super) async fn read(
    client: &Client,
    attempt: Option<&str>,
    key: &str,
) -> Result<Option<(Value, HeaderValue)>, Error> {
    let name = name(key);
    let keys: Vec<_> = [Some(key), name.as_deref()].into_iter().flatten().collect();
    let mut found = client.get(attempt, &keys).await?.into_iter();
    let (value, stored) = (found.next().flatten(), found.next().flatten());
    Ok(value.map(|value| {
        let stored = stored.and_then(|stored| parse(&stored.bytes, &value.bytes));
        (value, stored.unwrap_or(UNKNOWN))
    }))
}

/// The key of a type. `None` if there is no room for it: such a key has no type.
fn name(key: &str) -> Option<String> {
    (key.len() + PREFIX.len() <= KEY_BYTES_MAX).then(|| format!("{PREFIX}{key}"))
}

fn record(content_type: &HeaderValue, value: &[u8]) -> Vec<u8> {
    [checksum(value).as_bytes(), content_type.as_bytes()].concat()
}

/// The type in a record, if the record was written for this value.
fn parse(record: &[u8], value: &[u8]) -> Option<HeaderValue> {
    let (of_value, content_type) = record.split_at_checked(CHECKSUM_DIGITS)?;
    let is_current = of_value == checksum(value).as_bytes();
    is_current.then(|| HeaderValue::from_bytes(content_type).ok())?
}

fn checksum(value: &[u8]) -> String {
    format!("{:0CHECKSUM_DIGITS$x}", xxh3_64(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_type_counts_only_for_its_value() {
        let png = HeaderValue::from_static("image/png");
        let stored = record(&png, b"pixels");
        assert_eq!(parse(&stored, b"pixels"), Some(png));
        for (record, value) in [(&stored[..], &b"text"[..]), (b"", b""), (b"0123", b"")] {
            assert_eq!(parse(record, value), None);
        }
    }

    #[test]
    fn a_long_key_is_written_without_a_type() {
        let change = || Change::Value("value".into());
        let text = HeaderValue::from_static("text/plain");
        let long = "k".repeat(KEY_BYTES_MAX);
        assert_eq!(changes("k".into(), change(), Some(&text)).unwrap().len(), 2);
        assert_eq!(changes(long.clone(), change(), None).unwrap().len(), 1);
        assert_eq!(changes(long.clone(), Change::Delete, None).unwrap().len(), 1);
        let error = changes(long, change(), Some(&text)).unwrap_err();
        assert_eq!(error.code, ErrorCode::TooLarge);
    }
}
