//! What an attempt has read, for a caller that checks whether these reads are still the latest.

use crate::{Node, ReadValue, ValueSource};
use aft_core::{AttemptId, Key, KeyRange, Pinned, Version};

/// What an attempt was shown for one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SeenValue {
    /// The value of this version.
    Of(Version),
    /// No value.
    Missing,
    /// First no value, and later that of this version. No state of the store explains both reads.
    Appeared(Version),
}

impl SeenValue {
    /// Whether a new read of the key shows no other write. The end of a lifetime is no write.
    pub fn still_holds(&self, now: &ReadValue) -> bool {
        match self {
            Self::Of(seen) => {
                matches!(&now.source, ValueSource::Committed(latest) if latest == seen)
            }
            Self::Missing => now.value.is_none(),
            Self::Appeared(_) => false,
        }
    }
}

/// The reads of an attempt.
#[derive(Debug, Default)]
pub struct ReadsToCheck {
    /// The keys that were read from the store, in key order.
    pub keys: Vec<(Key, SeenValue)>,
    /// The listed ranges. In them, only `keys` and `written` had a value.
    pub ranges: Vec<KeyRange>,
    /// The keys in `keys` or `ranges` that the attempt has written, in key order.
    pub written: Vec<Key>,
}

impl ReadsToCheck {
    /// The reads as the default level checks them: without generated futures, and each polled key at the value that was found.
    pub fn by_default(mut self) -> Self {
        self.keys.retain(|(key, _)| !key.is_future() && !key.is_expiring_future());
        for (key, seen) in &mut self.keys {
            if let SeenValue::Appeared(version) = seen
                && self.written.binary_search(key).is_err()
                && !self.ranges.iter().any(|range| range.contains(key))
            {
                *seen = SeenValue::Of(version.clone());
            }
        }
        self
    }
}

impl Node {
    /// What an attempt has read. `None` if the attempt does not run here.
    pub fn reads_to_check(&self, attempt: &AttemptId) -> Option<ReadsToCheck> {
        let attempt = self.parts.transactions.attempts.get(attempt)?;
        let reads = &attempt.reads;
        let appeared: Vec<_> = reads.appeared().collect();
        let seen = |(key, pinned): (&Key, &Pinned)| {
            let seen = match pinned.commit()? {
                commit if appeared.binary_search(&key).is_ok() => {
                    SeenValue::Appeared(commit.version.clone())
                }
                commit if reads.has_value(key) => SeenValue::Of(commit.version.clone()),
                _ => SeenValue::Missing,
            };
            Some((key.clone(), seen))
        };
        let mut keys: Vec<_> = reads.pins().into_iter().filter_map(seen).collect();
        keys.extend(reads.missing().into_iter().map(|key| (key.clone(), SeenValue::Missing)));
        keys.sort_by(|(one, _), (other, _)| one.cmp(other));
        let ranges = reads.listed().to_vec();
        let written = attempt.writes.keys().chain(attempt.branch_clock.held.keys());
        let is_read =
            |key: &&Key| reads.has_read(key) || ranges.iter().any(|range| range.contains(key));
        let mut written: Vec<_> = written.filter(is_read).cloned().collect();
        written.sort_unstable();
        Some(ReadsToCheck { keys, ranges, written })
    }
}
