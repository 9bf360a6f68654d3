//! The hashes that identify foreign values. A store may keep a large value in memory, and return the same buffer to many
//! reads. Such a buffer is hashed once.

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::time::Duration;

use bytes::Bytes;
use foldhash::fast::FixedState;

/// A smaller value is hashed faster than it is sent to a client.
const REMEMBERED_BYTES_MIN: usize = 256 << 10;
/// Most bytes of the remembered buffers.
const BYTES_MAX: usize = 128 << 20;
const REMEMBERED_FOR: Duration = Duration::from_secs(2);

/// The latest large buffers, each with its hash and the time of its first use. No other buffer can have the address of one that is
/// kept here.
#[derive(Debug, Default)]
pub(super) struct ForeignHashes(VecDeque<(Bytes, u64, Duration)>);

/// The hash of a value. The seed is fixed because the hash is sent to other nodes.
pub(super) fn hash(value: &[u8]) -> u64 {
    FixedState::with_seed(0).hash_one(value)
}

impl ForeignHashes {
    /// The hash of a large value. `None` for a small one.
    pub(super) fn of_large(&mut self, value: &Bytes, now: Duration) -> Option<u64> {
        self.0.retain(|(.., since)| now < *since + REMEMBERED_FOR);
        if value.len() < REMEMBERED_BYTES_MIN {
            return None;
        }
        if let Some((_, hash, _)) =
            self.0.iter().find(|(kept, ..)| std::ptr::eq(&kept[..], &value[..]))
        {
            return Some(*hash);
        }
        let hash = hash(value);
        self.0.push_back((value.clone(), hash, now));
        while self.0.iter().map(|(kept, ..)| kept.len()).sum::<usize>() > BYTES_MAX {
            self.0.pop_front();
        }
        Some(hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_is_remembered_once_and_not_for_long() {
        let mut hashes = ForeignHashes::default();
        let [one, other] = [1, 2].map(|byte| Bytes::from(vec![byte; REMEMBERED_BYTES_MIN]));
        for value in [&one, &other, &one] {
            assert_eq!(hashes.of_large(value, Duration::ZERO), Some(hash(value)));
        }
        assert_eq!(hashes.0.len(), 2);
        assert_eq!(hashes.of_large(&Bytes::new(), REMEMBERED_FOR), None);
        assert!(hashes.0.is_empty());
    }
}
