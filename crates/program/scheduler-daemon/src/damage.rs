//! Damaged messages for tests. Most purely random bytes fail at the first field, so these start from a valid message.

use bytes::Bytes;
use fastrand::Rng;

/// Changes, inserts or removes a few bytes, or returns only random ones.
pub(crate) fn damaged(random: &mut Rng, message: &[u8]) -> Bytes {
    if random.u8(..10) == 0 {
        let length = random.usize(..40);
        return std::iter::repeat_with(|| random.u8(..)).take(length).collect();
    }
    let mut bytes = message.to_vec();
    for _ in 0..random.usize(..4) {
        let at = random.usize(..=bytes.len());
        match random.u8(..4) {
            0 => bytes.truncate(at),
            1 => bytes.insert(at, random.u8(..)),
            _ => bytes.iter_mut().skip(at).take(1).for_each(|byte| *byte = random.u8(..)),
        }
    }
    bytes.into()
}
