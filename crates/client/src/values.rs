//! Values, changes and scans, and their forms in requests.

use std::time::Duration;

use aft_api::reserved::STEM;
use aft_api::v1::{self, step::Step};
use bytes::Bytes;

/// A value with its version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Value {
    /// The bytes that were written.
    pub bytes: Bytes,
    /// The timestamp of the commit that wrote the value, in nanoseconds since the Unix epoch. If this transaction has
    /// written the value, it is the time of the read.
    pub timestamp: u64,
}

/// What a put does with a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// The key gets this value.
    Value(Bytes),
    /// The key gets this value, and loses it after the given time.
    ValueFor(Bytes, Duration),
    /// The key gets this value, and loses it at the given time, in milliseconds since the Unix epoch.
    ValueUntil(Bytes, u64),
    /// The key loses its value.
    Delete,
}

/// A page of a scan.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Page {
    /// Keys in the order of their bytes, or in reverse. The values are empty if the scan did not ask for them.
    pub keys: Vec<(String, Bytes)>,
    /// The next page begins beyond this key. `None` if this is the last page.
    pub next: Option<String>,
}

/// The keys that a scan lists.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Scan {
    /// The keys begin with this text. Only a prefix that begins with `_aft.` can list the sidecar's own keys.
    pub prefix: String,
    /// The keys come after this one. `None` if the scan begins with the first key.
    pub start_after: Option<String>,
    /// The most keys in the page, at least 1.
    pub keys_max: u32,
    /// Whether the page holds the values.
    pub with_values: bool,
}

/// How long a key keeps a new value. The default is for ever.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Lifetime {
    ttl_ms: u64,
    expires_ms: u64,
    keep_ttl: bool,
}

impl Lifetime {
    /// The key loses the value after this time.
    pub fn ttl(ttl: Duration) -> Self {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1);
        Self { ttl_ms, ..Self::default() }
    }

    /// The key loses the value at this time, in milliseconds since the Unix epoch.
    pub fn until(unix_ms: u64) -> Self {
        Self { expires_ms: unix_ms.max(1), ..Self::default() }
    }

    /// The new value ends when the present value would have ended. `self` counts only for a key without a value.
    #[must_use]
    pub fn keep_ttl(self) -> Self {
        Self { keep_ttl: true, ..self }
    }

    pub(crate) fn change(self, key: String, value: Bytes) -> v1::Change {
        let Self { ttl_ms, expires_ms, keep_ttl } = self;
        v1::Change { key, value, ttl_ms, expires_ms, keep_ttl, ..v1::Change::default() }
    }

    pub(crate) fn accumulate(self, key: &str, amount: i128) -> v1::Accumulate {
        let Self { ttl_ms, expires_ms, keep_ttl } = self;
        v1::Accumulate {
            key: key.to_owned(),
            amount: amount.to_string(),
            ttl_ms,
            expires_ms,
            keep_ttl,
            ..v1::Accumulate::default()
        }
    }

    pub(crate) fn add(self, key: &str, amount: i128) -> Step {
        let Self { ttl_ms, expires_ms, keep_ttl } = self;
        let (key, amount) = (key.to_owned(), amount.to_string());
        Step::Add(v1::Add { key, amount, ttl_ms, expires_ms, keep_ttl })
    }
}

/// The field `reserved` of a request whose caller may name the sidecar's own keys. A scan must ask for them by its prefix:
/// otherwise a program that deletes all its keys would delete waiting messages, too.
pub(crate) fn may_reach_reserved(step: &Step) -> bool {
    match step {
        Step::Scan(v1::Scan { prefix, .. })
        | Step::Watch(v1::Watch { prefix: Some(prefix), .. }) => prefix.starts_with(STEM),
        _ => true,
    }
}

pub(crate) fn get_step(keys: &[impl AsRef<str>]) -> Step {
    let keys = keys.iter().map(|key| key.as_ref().to_owned()).collect();
    Step::Get(v1::Get { keys, ..v1::Get::default() })
}

pub(crate) fn put_step(changes: Vec<(String, Change)>) -> Step {
    let change = |(key, change)| match change {
        Change::Value(value) => Lifetime::default().change(key, value),
        Change::ValueFor(value, ttl) => Lifetime::ttl(ttl).change(key, value),
        Change::ValueUntil(value, unix_ms) => Lifetime::until(unix_ms).change(key, value),
        Change::Delete => v1::Change { key, deletes: true, ..v1::Change::default() },
    };
    Step::Put(v1::Put { changes: changes.into_iter().map(change).collect() })
}

impl Scan {
    pub(crate) fn step(&self) -> Step {
        Step::Scan(v1::Scan {
            prefix: self.prefix.clone(),
            start_after: self.start_after.clone().unwrap_or_default(),
            limit: self.keys_max,
            values: self.with_values,
            ..v1::Scan::default()
        })
    }
}

impl Value {
    pub(crate) fn of(entry: v1::Entry) -> Option<Self> {
        entry.value.map(|bytes| Self { bytes, timestamp: entry.timestamp_ns })
    }
}

impl Page {
    pub(crate) fn of(result: v1::StepResult) -> Self {
        let pair = |entry: v1::Entry| (entry.key, entry.value.unwrap_or_default());
        let keys = result.entries.into_iter().map(pair).collect();
        Self { keys, next: Some(result.next).filter(|next| !next.is_empty()) }
    }
}
