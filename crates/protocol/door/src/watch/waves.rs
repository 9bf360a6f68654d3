//! Wakes watchers in waves, so that a key with many watchers does not hold the other requests up.

use std::collections::VecDeque;
use std::time::Duration;

/// About the number of keys that one wave reads.
const WAVE_KEYS: usize = 1_024;
/// What a watcher costs beside its keys, in keys.
const WATCHER_KEYS: usize = 16;
/// The pause between two waves. It only lets the driver look at its other work.
const PAUSE: Duration = Duration::from_micros(1);
/// While this many watchers wait for the store, the pause is longer. Most often they fetch the value that the next ones need, too.
const READERS_MAX: usize = 256;
const LONG_PAUSE: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct Waves {
    /// The watches that have news, each with the number of keys that it will read.
    due: VecDeque<(u64, usize)>,
    began: Duration,
    /// The cost of the present wave so far.
    keys: usize,
}

impl Waves {
    pub(super) fn push(&mut self, watch: u64, keys: usize) {
        self.due.push_back((watch, keys));
    }

    /// When the next wave may begin, if a watch waits for it.
    pub(super) fn next_at(&self, readers: usize) -> Option<Duration> {
        let pause = if readers < READERS_MAX { PAUSE } else { LONG_PAUSE };
        (!self.due.is_empty()).then(|| self.began + pause)
    }

    /// The next watch that may read now.
    pub(super) fn pop(&mut self, now: Duration, readers: usize) -> Option<u64> {
        if self.next_at(readers)? <= now {
            (self.began, self.keys) = (now, 0);
        }
        if self.keys >= WAVE_KEYS {
            return None;
        }
        let (watch, keys) = self.due.pop_front()?;
        self.keys += WATCHER_KEYS + keys;
        Some(watch)
    }
}
