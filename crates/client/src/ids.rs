//! The texts of transaction ids in requests, and the ids that follow aborted ones.

use std::time::{SystemTime, UNIX_EPOCH};

use aft_core::TransactionId;
use rustix::rand::{GetRandomFlags, getrandom};
use sha2::{Digest, Sha256};
use uuid::Uuid;

use crate::{Error, ErrorCode};

/// How many successors of an aborted id a client follows.
pub(crate) const SUCCESSORS_MAX: usize = 100;

/// Checks an id. The result is displayed as the name of the id.
pub(crate) fn name_of(id: &str) -> Result<TransactionId, Error> {
    TransactionId::of(id).map_err(|why| Error::new(ErrorCode::Invalid, why.to_string()))
}

/// Makes an id that tells its age.
#[allow(clippy::disallowed_methods)] // A client is no part of the simulated protocol.
pub(crate) fn new_id() -> Result<String, Error> {
    let mut random = [0_u8; 10];
    getrandom(&mut random[..], GetRandomFlags::empty()).map_err(|why| {
        Error::new(ErrorCode::Internal, format!("the system gives no random bytes: {why}"))
    })?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let unix_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
    Ok(uuid7(unix_ms, random).hyphenated().to_string())
}

/// Escapes an id, as `docs/calls.md` describes it.
pub(crate) fn escaped(id: &str) -> String {
    let mut text = String::with_capacity(id.len());
    for byte in id.bytes() {
        match byte {
            b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' | b'_' | b':' | b'-' => text.push(byte.into()),
            _ => text.push_str(&format!("={byte:02X}")),
        }
    }
    text
}

/// The id under which work goes on after `id` was aborted. All clients compute the same one, so the work still takes
/// effect once. The successor has the age of `id`, so the sidecar forgets both at the same time.
pub(crate) fn successor(id: &str) -> String {
    let digest = Sha256::new().chain_update("aft successor ").chain_update(id).finalize();
    derived("next", TransactionId::of(id).ok().and_then(|id| id.created_ns()), &digest.into())
}

/// An id that is made from the digest of another id. It keeps the age of that id, or else begins with `kind`.
pub(crate) fn derived(kind: &str, created_ns: Option<u64>, digest: &[u8; 32]) -> String {
    let random: [u8; 10] = std::array::from_fn(|at| digest[at]);
    match created_ns {
        Some(created_ns) => uuid7(created_ns / 1_000_000, random).hyphenated().to_string(),
        None => {
            let digits = digest.iter().take(16).map(|byte| format!("{byte:02x}"));
            format!("{kind}-{}", digits.collect::<String>())
        }
    }
}

/// A UUID of version 7: 48 bits of time, 4 of version, 12 random ones, 2 of variant, 62 random ones.
fn uuid7(unix_ms: u64, random: [u8; 10]) -> Uuid {
    let random = random.iter().fold(0, |number: u128, byte| number << 8 | u128::from(*byte));
    let time = u128::from(unix_ms & 0xFFFF_FFFF_FFFF);
    let (first, last) = (random >> 62 & 0xFFF, random & ((1 << 62) - 1));
    Uuid::from_u128(time << 80 | 7 << 76 | first << 64 | 0b10 << 62 | last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_with_a_meaning_are_escaped() {
        assert_eq!(escaped("evt.1~=é"), "evt=2E1=7E=3D=C3=A9");
        assert_eq!(escaped("a_b:c-D9"), "a_b:c-D9");
    }

    /// The expected ids are those of the Python client.
    #[test]
    fn all_clients_go_on_with_the_same_id() {
        assert_eq!(successor("order-17"), "next-e624ff33f5fc8140276cd55b181bd29d");
        let dated = successor("0193f2a4-5b6c-7d8e-9f01-23456789abcd");
        assert_eq!(dated, "0193f2a4-5b6c-702c-a991-b05dcf4ccfac");
    }
}
