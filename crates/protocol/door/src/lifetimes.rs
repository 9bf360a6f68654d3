//! How long a key keeps a value.

use std::ops::Range;
use std::time::Duration;

use aft_core::Timestamp;
use aft_node::Lifetime;

/// The longest time to live of a value: 100 years, in milliseconds.
const TTL_MS_MAX: u64 = 100 * 365 * 86_400_000;
/// As seconds, these times lie between 2001 and 5138. As milliseconds, they would delete the key at once.
const LIKE_SECONDS: Range<u64> = 1_000_000_000..100_000_000_000;

/// The lifetime that the fields of a write name.
///
/// # Errors
/// Why the fields are invalid.
pub fn lifetime(ttl_ms: u64, expires_ms: u64, deletes: bool) -> Result<Lifetime, String> {
    let latest_ms = Timestamp::LAST.0 / 1_000_000;
    match (ttl_ms, expires_ms, deletes) {
        (0, 0, false) => Ok(Lifetime::Unlimited),
        (0, 0, true) => Ok(Lifetime::Ended),
        (ttl, 0, false) if ttl <= TTL_MS_MAX => Ok(Lifetime::For(Duration::from_millis(ttl))),
        (0, at, false) if LIKE_SECONDS.contains(&at) => Err(format!(
            "expires_ms is {at}, which is before 1974: it counts milliseconds since the Unix epoch, not seconds"
        )),
        (0, at, false) if at <= latest_ms => Ok(Lifetime::Until(Timestamp(at * 1_000_000))),
        (ttl, 0, false) => {
            Err(format!("ttl_ms is {ttl}, at most {TTL_MS_MAX} are allowed, which is 100 years"))
        }
        (0, at, false) => Err(format!("expires_ms is {at}, which is beyond the year 2262")),
        _ => {
            Err("a write sets more than one of ttl_ms, expires_ms and deletes; set one".to_owned())
        }
    }
}
