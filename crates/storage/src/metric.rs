//! Numbers that a store reports about its connection.

use std::borrow::Cow;

/// One number about the connection to a store, for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreMetric {
    /// The name: lower-case words joined by `_`. The daemon adds the prefix `aft_store_`, and `_total` to counters. It
    /// converts a gauge whose name ends in `_nanoseconds` to `_seconds`.
    pub name: Cow<'static, str>,
    /// What the number counts or measures, with its unit.
    pub help: Cow<'static, str>,
    /// The number.
    pub value: u64,
    /// Whether the number only grows while the process runs.
    pub is_counter: bool,
}

impl StoreMetric {
    /// A number that only grows while the process runs.
    pub fn counter(
        name: impl Into<Cow<'static, str>>,
        help: impl Into<Cow<'static, str>>,
        value: u64,
    ) -> Self {
        Self { name: name.into(), help: help.into(), value, is_counter: true }
    }

    /// A number that may also fall.
    pub fn gauge(
        name: impl Into<Cow<'static, str>>,
        help: impl Into<Cow<'static, str>>,
        value: u64,
    ) -> Self {
        Self { name: name.into(), help: help.into(), value, is_counter: false }
    }
}
