//! The identity of a shared store: a random number by which sidecars find out whether they use the same store.
//!
//! Each sidecar of a cluster replaces the number when it starts, so a copy of a store does not keep the identity of its original.
//! ALGORITHM.md explains the comparison in "Peers of another store".

use std::num::NonZeroU64;

use bytes::Bytes;

/// The random number by which sidecars find out whether they use the same store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreIdentity(pub NonZeroU64);

impl StoreIdentity {
    /// The identity for a random number.
    pub fn of_random(number: u64) -> Self {
        Self(NonZeroU64::new(number).unwrap_or(NonZeroU64::MIN))
    }

    /// The stored form: 16 hexadecimal digits.
    pub fn encode(self) -> Bytes {
        format!("{:016x}", self.0).into()
    }

    /// Returns `None` for damaged bytes, so that the next sidecar replaces them as it would a missing identity.
    pub fn decode(stored: &[u8]) -> Option<Self> {
        let number = u64::from_str_radix(std::str::from_utf8(stored).ok()?, 16).ok()?;
        NonZeroU64::new(number).map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_bytes_are_no_identity() {
        for number in [0, 1, u64::MAX] {
            let identity = StoreIdentity::of_random(number);
            assert_eq!(StoreIdentity::decode(&identity.encode()), Some(identity));
        }
        for damaged in [&b""[..], b"0000000000000000", b"staging", b"\xff", &[b'f'; 17]] {
            assert_eq!(StoreIdentity::decode(damaged), None);
        }
    }
}
