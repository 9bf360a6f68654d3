//! The keys and ids that the scheduler makes up or derives.

use std::time::Duration;

use fastrand::Rng;
use sha2::{Digest, Sha256};

/// The key of a future with a lifetime begins with this. On Anna, the sidecar takes such keys out of its log when they expire.
const EXPIRING_FUTURES: &str = "aft-future-";

/// Makes the id of a call, which is also the key of its future. The sidecar knows a future by the form of its key.
pub(crate) fn new_call_id(random: &mut Rng, lifetime: Option<Duration>) -> String {
    let id = format!(
        "{:08x}-{:04x}-8af7-8{:03x}-{:012x}",
        random.u32(..),
        random.u16(..),
        random.u16(..1 << 12),
        random.u64(..1 << 48)
    );
    match lifetime {
        Some(lifetime) => format!("{EXPIRING_FUTURES}{}-{id}", lifetime.as_millis()),
        None => id,
    }
}

/// The transaction id of a call with a `client_id`. Stores have the outcomes of these ids, so the rule must never change.
pub(crate) fn transaction_id(dag: &str, client_id: &str) -> String {
    let named = format!("[\"dag\", {}, {}]", quoted(dag), quoted(client_id));
    format!("cloudburst-{}-0", hex::encode(&Sha256::digest(named)[..16]))
}

/// The key of a result that is too large to be stored with the outcome of its id.
pub(crate) fn result_key(transaction_id: &str) -> String {
    format!("_aft.cloudburst/{}", stem_of(transaction_id))
}

/// The part of a transaction id that its result key has. It is also the `client_id` of a continuation that has none.
pub(crate) fn stem_of(transaction_id: &str) -> &str {
    transaction_id.strip_suffix("-0").unwrap_or(transaction_id)
}

/// A string as Python's `json.dumps` writes it, which is in ASCII.
fn quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for unit in text.encode_utf16() {
        match u8::try_from(unit).map(char::from) {
            Ok(special @ ('"' | '\\')) => quoted.extend(['\\', special]),
            Ok('\n') => quoted.push_str("\\n"),
            Ok('\r') => quoted.push_str("\\r"),
            Ok('\t') => quoted.push_str("\\t"),
            Ok('\u{8}') => quoted.push_str("\\b"),
            Ok('\u{c}') => quoted.push_str("\\f"),
            Ok(plain @ ' '..='~') => quoted.push(plain),
            _ => quoted.push_str(&format!("\\u{unit:04x}")),
        }
    }
    quoted + "\""
}

#[cfg(test)]
mod tests {
    use aft_core::Key;

    use super::*;

    #[test]
    fn a_client_id_has_the_transaction_id_of_the_last_release() {
        assert_eq!(
            transaction_id("pay", "order 17"),
            "cloudburst-4ea899dfc14262cac75e3f248cce90e3-0"
        );
        let id = transaction_id("zähl\"en\\", "\u{1F600}\n\r\t\u{8}\u{c}\u{7f}\0/");
        assert_eq!(id, "cloudburst-406b6fa44ce148df2e1eaf36f537ae3d-0");
    }

    #[test]
    fn the_sidecar_knows_the_key_of_each_future() {
        let mut random = Rng::with_seed(1);
        for _ in 0..100 {
            assert!(Key::parse(&new_call_id(&mut random, None)).unwrap().is_future());
            let expiring = new_call_id(&mut random, Some(Duration::from_secs(5)));
            assert!(Key::parse(&expiring).unwrap().is_expiring_future());
        }
    }
}
