//! Decides when an idle store frees the memory of its memtables.
//!
//! That takes two flushes. fjall keeps a flushed memtable for snapshots, and drops it only when it begins to flush another one.

use std::time::Duration;

/// How often the writer looks whether the store is idle.
const PERIOD: Duration = Duration::from_secs(5);
/// A store that writes fewer bytes in a period is idle. Sweeps and health checks never stop writing.
const IDLE_BYTES_MAX: u64 = 64 << 10;
/// Fewer bytes than this are not worth a flush.
const FLUSHED_BYTES_MIN: u64 = 8 << 20;

/// What the writer has added to the memtables. Times count from the machine's start.
#[derive(Debug, Default)]
pub(super) struct Memtables {
    /// The engine's unflushed bytes at the last look.
    unflushed: u64,
    /// Bytes that were added since the last flush of an idle store.
    added: u64,
    added_before_period: u64,
    period_began: Duration,
    needs_second_flush: bool,
}

impl Memtables {
    /// Notes the engine's unflushed bytes. Returns whether to flush now.
    pub fn is_flush_due(&mut self, unflushed: u64, now: Duration) -> bool {
        self.added += unflushed.saturating_sub(std::mem::replace(&mut self.unflushed, unflushed));
        if now < self.period_began + PERIOD {
            return false;
        }
        let is_due =
            self.look_at().is_some() && self.added - self.added_before_period <= IDLE_BYTES_MAX;
        if is_due {
            self.needs_second_flush = std::mem::take(&mut self.added) >= FLUSHED_BYTES_MIN;
        }
        (self.period_began, self.added_before_period) = (now, self.added);
        is_due
    }

    /// When a flush may be due without another write. `None` if there is nothing to free.
    pub fn look_at(&self) -> Option<Duration> {
        let has_memory = self.needs_second_flush || self.added >= FLUSHED_BYTES_MIN;
        has_memory.then_some(self.period_began + PERIOD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which a store flushes, if it adds `added(second)` bytes in each second.
    fn flushes(added: impl Fn(u64) -> u64) -> Vec<u64> {
        let (mut memtables, mut unflushed) = (Memtables::default(), 0);
        let flushes = |second: &u64| {
            unflushed += added(*second);
            let is_due = memtables.is_flush_due(unflushed, Duration::from_secs(*second));
            unflushed *= u64::from(!is_due);
            is_due
        };
        (1..100).filter(flushes).collect()
    }

    #[test]
    fn two_flushes_follow_a_bulk_load_although_small_writes_go_on() {
        assert_eq!(flushes(|second| if second < 8 { 4 << 20 } else { 500 }), [15, 20]);
    }

    #[test]
    fn neither_a_busy_store_nor_a_small_one_is_flushed() {
        assert_eq!(flushes(|_| 1 << 20), [0; 0]);
        assert_eq!(flushes(|_| 500), [0; 0]);
    }
}
