//! The finished buckets that this incarnation has stored last. A collection soon rewrites most of them, and needs no read for that.

use std::collections::BTreeMap;

use prost::Message;

use aft_wire::LogEntry;

/// Most bytes of the entries that are kept.
const BYTES_MAX: usize = 16 << 20;

/// Buckets as they are in the store, each with its generation, by their numbers.
#[derive(Default)]
pub(crate) struct RecentBuckets {
    buckets: BTreeMap<u64, (u64, Vec<LogEntry>)>,
    bytes: usize,
}

impl RecentBuckets {
    /// Keeps a bucket if it holds outcomes. The oldest buckets make room.
    pub(crate) fn keep(&mut self, number: u64, generation: u64, entries: Vec<LogEntry>) {
        self.take(number);
        if entries.iter().all(|entry| entry.outcome.is_empty()) {
            return;
        }
        self.bytes += size(&entries);
        self.buckets.insert(number, (generation, entries));
        while self.bytes > BYTES_MAX
            && let Some((_, (_, oldest))) = self.buckets.pop_first()
        {
            self.bytes -= size(&oldest);
        }
    }

    pub(crate) fn take(&mut self, number: u64) -> Option<(u64, Vec<LogEntry>)> {
        let (generation, entries) = self.buckets.remove(&number)?;
        self.bytes -= size(&entries);
        Some((generation, entries))
    }
}

fn size(entries: &[LogEntry]) -> usize {
    entries.iter().map(|entry| size_of::<LogEntry>() + entry.encoded_len()).sum()
}
