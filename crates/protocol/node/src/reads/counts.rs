//! Counts where the values of reads come from.

use crate::effect::{ReadValue, ValueSource};

/// Number of keys that were read since the node started, by the source of the answer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ReadCounts {
    /// Keys that the reading transaction had written itself.
    pub own_write: u64,
    /// Keys that were answered from the value cache, or listed without their values.
    pub cache: u64,
    /// Keys whose value came from the store.
    pub store: u64,
    /// Keys that have no value.
    pub missing: u64,
}

impl ReadCounts {
    /// Counts the keys of one get. `awaited` of `values` have no value yet, because the store will send it. The store has sent
    /// `fetched` values earlier.
    pub(super) fn add(&mut self, values: &[ReadValue], awaited: usize, fetched: usize) {
        let (mut in_memory, mut without_value) = (0, 0);
        for read in values {
            match (&read.source, &read.value) {
                (ValueSource::OwnWrite, _) => self.own_write += 1,
                (_, None) => without_value += 1,
                (ValueSource::Committed(_), Some(_)) => in_memory += 1,
                (_, Some(_)) => self.store += 1,
            }
        }
        let fetched = fetched.min(in_memory);
        self.cache += (in_memory - fetched) as u64;
        self.store += (awaited + fetched) as u64;
        self.missing += (without_value - awaited.min(without_value)) as u64;
    }
}
