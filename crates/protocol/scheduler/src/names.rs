//! The keys and ids that the scheduler makes up or derives.

use std::time::Duration;

use fastrand::Rng;
use sha2::{Digest, Sha256};

/// The key of a future with a lifetime begins with this. On Anna, the sidecar takes such keys out of its log when they expire.
const EXPIRING_FUTURES: &str = "aft-future-";

const UUID_BYTES: usize = 36;

/// Makes the id of a call that is not stored.
pub(crate) fn new_call_id(random: &mut Rng, lifetime: Option<Duration>) -> String {
    call_id(uuid_of(random.u128(..)), lifetime)
}

/// The id of a call, which is also the key of its future.
pub(crate) fn call_id(uuid: String, lifetime: Option<Duration>) -> String {
    match lifetime {
        Some(lifetime) => format!("{EXPIRING_FUTURES}{}-{uuid}", lifetime.as_millis()),
        None => uuid,
    }
}

/// The UUID of a stored call. So the name of a journal leads to all its records, and the id of one call to no other.
pub(crate) fn uuid_in_journal(journal: &str, number: u64) -> String {
    let digest = Sha256::digest(format!("{journal}/{number}"));
    uuid_of(digest.first_chunk().copied().map(u128::from_be_bytes).unwrap_or_default())
}

/// The sidecar knows a future by the form of its key.
fn uuid_of(bits: u128) -> String {
    let digits = format!("{bits:032x}");
    format!("{}-{}-8af7-8{}-{}", &digits[..8], &digits[8..12], &digits[17..20], &digits[20..])
}

fn uuid_in(call_id: &str) -> &str {
    call_id.get(call_id.len().saturating_sub(UUID_BYTES)..).unwrap_or(call_id)
}

/// The key of a stored call's record.
pub(crate) fn record_key(call_id: &str) -> String {
    format!("_aft.cloudburst/call/{}", uuid_in(call_id))
}

/// The key that keeps a stage of a stored call from committing.
pub(crate) fn stop_key(call_id: &str, stage: u32) -> String {
    format!("_aft.cloudburst/stop/{}/{stage}", uuid_in(call_id))
}

/// The key that keeps a stage from committing in each copy of a call that its client has sent several times.
pub(crate) fn shared_stop_key(submission: &[u8], stage: u32) -> String {
    format!("_aft.cloudburst/stop/{}/{stage}", hex::encode(&Sha256::digest(submission)[..16]))
}

/// The transaction id that ends a stage of a stored call. It tells no age, so a call may wait for any time.
pub(crate) fn stage_id(call_id: &str, stage: u32) -> String {
    format!("call-{}-{stage}", uuid_in(call_id))
}

/// The keys of what the owner of a journal says of it, and of what a scheduler says that has taken it over.
pub(crate) fn journal_keys(journal: &str) -> [String; 2] {
    ["journal", "takeover"].map(|folder| format!("_aft.cloudburst/{folder}/{journal}"))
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
    fn the_keys_of_a_stored_call_never_change() {
        let uuid = uuid_in_journal("0123456789abcdef", 7);
        assert_eq!(uuid, "eef6c01e-67cb-8af7-8dc1-70296053c412");
        let id = call_id(uuid.clone(), Some(Duration::from_secs(5)));
        assert_eq!(record_key(&id), format!("_aft.cloudburst/call/{uuid}"));
        assert_eq!(stop_key(&id, 2), format!("_aft.cloudburst/stop/{uuid}/2"));
        assert_eq!(stage_id(&id, 2), format!("call-{uuid}-2"));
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
