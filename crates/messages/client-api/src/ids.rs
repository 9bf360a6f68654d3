//! Ids that follow from other ids. Each sidecar and each client derives the same ones, so work still takes effect once.

use aft_core::TransactionId;
use sha2::{Digest, Sha256};
use uuid::Uuid;

/// Escapes a text as the name of an id is escaped, at any length.
pub fn escaped(text: &str) -> String {
    let mut name = String::with_capacity(text.len());
    for byte in text.bytes() {
        match byte {
            b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' | b'_' | b':' | b'-' => name.push(byte.into()),
            _ => name.push_str(&format!("={byte:02X}")),
        }
    }
    name
}

/// The text that [`escaped`] has made this name of.
pub fn unescaped(name: &str) -> String {
    let mut parts = name.split('=');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2).unwrap_or(("", part));
        bytes.extend(u8::from_str_radix(digits, 16));
        bytes.extend(rest.as_bytes());
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// The id under which work goes on after `id` was aborted. It has the age of `id`, so the sidecar forgets both at once.
pub fn successor(id: &str) -> String {
    let digest = Sha256::new().chain_update("aft successor ").chain_update(id).finalize();
    derived("next", TransactionId::of(id).ok().and_then(|id| id.created_ns()), &digest.into())
}

/// The id that stands for `id` in a scope. It has no age.
pub fn scoped(scope: &str, id: &str) -> String {
    derived("scoped", None, &digest_of_pair("aft scope ", scope, id))
}

/// A UUID of version 7: 48 bits of time, 4 of version, 12 random ones, 2 of variant, 62 random ones.
pub fn uuid7(unix_ms: u64, random: [u8; 10]) -> String {
    let random = random.iter().fold(0, |number: u128, byte| number << 8 | u128::from(*byte));
    let time = u128::from(unix_ms & 0xFFFF_FFFF_FFFF);
    let (first, last) = (random >> 62 & 0xFFF, random & ((1 << 62) - 1));
    Uuid::from_u128(time << 80 | 7 << 76 | first << 64 | 0b10 << 62 | last).hyphenated().to_string()
}

/// An id that is made from the digest of another id. It keeps the age of that id, or else begins with `kind`.
pub(crate) fn derived(kind: &str, created_ns: Option<u64>, digest: &[u8; 32]) -> String {
    match created_ns {
        Some(created_ns) => uuid7(created_ns / 1_000_000, std::array::from_fn(|at| digest[at])),
        None => {
            format!("{kind}-{:032x}", u128::from_be_bytes(std::array::from_fn(|at| digest[at])))
        }
    }
}

pub(crate) fn digest_of_pair(purpose: &str, first: &str, second: &str) -> [u8; 32] {
    // The inner hash has a fixed length, so no two pairs give the same input.
    let first = Sha256::digest(first);
    Sha256::new().chain_update(purpose).chain_update(first).chain_update(second).finalize().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DATED: &str = "0193f2a4-5b6c-7d8e-9f01-23456789abcd";

    #[test]
    fn bytes_with_a_meaning_are_escaped() {
        assert_eq!(escaped("evt.1~=é"), "evt=2E1=7E=3D=C3=A9");
        assert_eq!(escaped("a_b:c-D9"), "a_b:c-D9");
    }

    #[test]
    fn successors_are_those_of_released_clients() {
        assert_eq!(successor("order-17"), "next-e624ff33f5fc8140276cd55b181bd29d");
        assert_eq!(successor(DATED), "0193f2a4-5b6c-702c-a991-b05dcf4ccfac");
    }

    #[test]
    fn an_id_in_a_scope_is_another_id_without_an_age() {
        assert_ne!(scoped("a", "bc"), scoped("ab", "c"));
        assert_eq!(TransactionId::of(&scoped("mail", DATED)).unwrap().created_ns(), None);
    }
}
