//! The headers that describe a value: its content type and its lifetime.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aft_api::ErrorCode;
use aft_api::v1::{Change, Entry};
use axum::extract::FromRequestParts;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderMap, HeaderValue};

use super::Problem;
use crate::error::Error;

/// How many seconds the key keeps its value.
const TTL: &str = "aft-ttl";
/// When the key loses its value, in milliseconds since the Unix epoch.
const EXPIRES: &str = "aft-expires-ms";
/// Whether the new value ends when the old one would have ended.
const KEEP_TTL: &str = "aft-keep-ttl";
/// The longest content type, in bytes.
const TYPE_BYTES_MAX: usize = 1024;
/// `curl` and `urllib` send this type with every body, unless their user names another one. So it says nothing.
const FORM: &str = "application/x-www-form-urlencoded";
const UNKNOWN: HeaderValue = HeaderValue::from_static("application/octet-stream");

/// What the headers of a request say about a new value. The change lacks the key and the value.
pub(super) struct Described(pub(super) Change);

impl<S: Send + Sync> FromRequestParts<S> for Described {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let headers = &parts.headers;
        let seconds = parsed(headers, TTL, "a number of seconds")?;
        let expires_ms = parsed(headers, EXPIRES, "a number of milliseconds since the Unix epoch")?;
        Ok(Self(Change {
            ttl_ms: seconds.map_or(Ok(0), lifetime_ms)?,
            expires_ms: expires_ms.map_or(0, end_ms),
            keep_ttl: parsed(headers, KEEP_TTL, "true or false")?.unwrap_or_default(),
            content_type: content_type(headers)?,
            ..Change::default()
        }))
    }
}

/// Describes a value in a response.
#[allow(clippy::disallowed_methods)] // The time that is left only informs the client.
pub(super) fn describe(entry: &Entry, headers: &mut HeaderMap) {
    // A stored type can be any UTF-8, and `from_str` takes only ASCII.
    let stored = HeaderValue::from_bytes(entry.content_type.as_bytes()).ok();
    headers.insert(CONTENT_TYPE, stored.filter(|stored| !stored.is_empty()).unwrap_or(UNKNOWN));
    if entry.expires_ms != 0 {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let left = Duration::from_millis(entry.expires_ms).saturating_sub(now);
        headers.insert(EXPIRES, entry.expires_ms.into());
        if let Ok(left) = format!("{:.3}", left.as_secs_f64().max(0.001)).parse() {
            headers.insert(TTL, left);
        }
    }
}

/// A lifetime in seconds, as the sidecar counts it.
pub(super) fn lifetime_ms(seconds: f64) -> Result<u64, Error> {
    let lifetime_ms = Duration::try_from_secs_f64(seconds).map_or(0, |ttl| ttl.as_millis());
    if lifetime_ms == 0 {
        let why = "a lifetime is a number of seconds, at least 0.001: leave it out for a value that stays";
        return Err(Error::invalid("bad_lifetime", why));
    }
    Ok(u64::try_from(lifetime_ms).unwrap_or(u64::MAX))
}

/// The end of a lifetime. To the door, 0 would mean that the value stays.
fn end_ms(named_ms: u64) -> u64 {
    named_ms.max(1)
}

fn parsed<T: std::str::FromStr>(
    headers: &HeaderMap,
    name: &str,
    expected: &str,
) -> Result<Option<T>, Error> {
    let Some(header) = headers.get(name) else { return Ok(None) };
    let value = header.to_str().ok().and_then(|text| text.trim().parse().ok());
    let wrong = || Error::invalid("bad_header", format!("the header {name} must be {expected}"));
    value.map(Some).ok_or_else(wrong)
}

fn content_type(headers: &HeaderMap) -> Result<String, Error> {
    let sent = headers.get(CONTENT_TYPE).filter(|sent| *sent != FORM);
    let sent = sent.map(HeaderValue::as_bytes).unwrap_or_default();
    if sent.len() > TYPE_BYTES_MAX {
        let why = format!("the header Content-Type has more than {TYPE_BYTES_MAX} bytes");
        return Err(Error::new(ErrorCode::TooLarge, "too_large", why));
    }
    let wrong = |_| Error::invalid("bad_header", "the header Content-Type is not UTF-8");
    String::from_utf8(sent.to_vec()).map_err(wrong)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lifetime_is_at_least_a_millisecond() {
        assert_eq!(lifetime_ms(1.5).unwrap(), 1500);
        for wrong in [0.0, -1.0, 0.000_9, f64::NAN, f64::INFINITY, 1e300] {
            assert_eq!(lifetime_ms(wrong).unwrap_err().code(), ErrorCode::Invalid, "{wrong}");
        }
    }
}
