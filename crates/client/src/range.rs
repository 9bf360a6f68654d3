//! Ranges of keys, in both directions.

use aft_api::v1::{self, step::Step};

use crate::Page;

/// The keys that [`Client::scan_range`](crate::Client::scan_range) and
/// [`Transaction::scan_range`](crate::Transaction::scan_range) list. The default is all keys, in ascending order.
///
/// ```
/// let ten_newest = aft_client::Range::prefix("order/ada/").reverse().limit(10).with_values();
/// ```
#[derive(Debug, Clone, PartialEq, Default)]
#[must_use]
pub struct Range(v1::Scan);

impl Range {
    /// The keys that begin with this text. Only a prefix that begins with `_aft.` can list the sidecar's own keys.
    pub fn prefix(prefix: impl Into<String>) -> Self {
        Self(v1::Scan { prefix: prefix.into(), ..v1::Scan::default() })
    }

    /// Only keys that are greater than this one, in either direction. An empty text is no bound.
    pub fn start_after(self, key: impl Into<String>) -> Self {
        Self(v1::Scan { start_after: key.into(), ..self.0 })
    }

    /// Only keys that are less than this one, in either direction. An empty text is no bound.
    pub fn end_before(self, key: impl Into<String>) -> Self {
        Self(v1::Scan { end_before: key.into(), ..self.0 })
    }

    /// Lists the greatest key first.
    pub fn reverse(self) -> Self {
        Self(v1::Scan { reverse: true, ..self.0 })
    }

    /// The most keys in a page. 0 stands for the default, which is 1,000.
    pub fn limit(self, limit: u32) -> Self {
        Self(v1::Scan { limit, ..self.0 })
    }

    /// The pages hold the values, too.
    pub fn with_values(self) -> Self {
        Self(v1::Scan { values: true, ..self.0 })
    }

    /// The part of this range that follows one of its pages. `None` after the last page.
    pub fn rest(self, page: &Page) -> Option<Self> {
        let next = page.next.as_deref()?;
        Some(if self.0.reverse { self.end_before(next) } else { self.start_after(next) })
    }

    pub(crate) fn step(&self) -> Step {
        Step::Scan(self.0.clone())
    }
}
