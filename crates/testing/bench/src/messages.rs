//! Encodes the requests of a client, and checks the replies.

use bytes::Bytes;
use prost::Message;

use aft_unix_zeromq::RequestKind;
use aft_wire::anna::{
    AnnaError, KeyRequest, KeyResponse, KeyTuple, LatticeType, LwwValue, RequestType,
};
use aft_wire::{
    CommitRequest, Isolation, MetadataRequest, TransactionStatus, TransactionTag, scan,
};

use crate::{BenchError, cannot};

/// As long as the timestamps of a clock.
const TIMESTAMP: u64 = 1_790_000_000_000_000_000;

/// The name of a key. All names have the same length.
pub(crate) fn key(number: usize) -> String {
    format!("bench-{number:08}")
}

pub(crate) fn commit(txn: &str, isolation: Isolation, reply_to: &str) -> Vec<u8> {
    let (tid, response_address) = (txn.to_owned(), reply_to.to_owned());
    let isolation = isolation.into();
    CommitRequest { tid, response_address, isolation, ..CommitRequest::default() }.encode_to_vec()
}

/// Continues a transaction that has run on the node `from`.
pub(crate) fn continue_from(txn: &str, from: &str, reply_to: &str) -> Vec<u8> {
    let (tid, response_address) = (txn.to_owned(), reply_to.to_owned());
    MetadataRequest {
        tid,
        response_address,
        address: from.to_owned(),
        ..MetadataRequest::default()
    }
    .encode_to_vec()
}

/// Reads or writes keys. A request without a transaction commits by itself.
pub(crate) fn keys(
    kind: RequestType,
    txn: Option<&str>,
    mut tuples: Vec<KeyTuple>,
    reply_to: &str,
) -> Vec<u8> {
    tuples.extend(txn.map(|txn| KeyTuple {
        key: "TRANSACTION_ID".to_owned(),
        payload: Bytes::copy_from_slice(txn.as_bytes()),
        ..KeyTuple::default()
    }));
    KeyRequest {
        r#type: kind as i32,
        tuples,
        response_address: reply_to.to_owned(),
        request_id: "1".to_owned(),
        ..KeyRequest::default()
    }
    .encode_to_vec()
}

/// A key with a value, or without one if the key is to be read.
pub(crate) fn tuple(key: &str, value: Option<&Bytes>) -> KeyTuple {
    let encode = |value: &Bytes| LwwValue { timestamp: TIMESTAMP, value: value.clone() };
    KeyTuple {
        key: key.to_owned(),
        lattice_type: value.map_or(LatticeType::None, |_| LatticeType::Lww) as i32,
        payload: value.map(|value| encode(value).encode_to_vec().into()).unwrap_or_default(),
        ..KeyTuple::default()
    }
}

/// Checks the reply to a start, a commit or an abort. Returns the transaction's id.
pub(crate) fn transaction(reply: Bytes, hoped: TransactionStatus) -> Result<String, BenchError> {
    let tag = TransactionTag::decode(reply).map_err(cannot("decode a reply"))?;
    if tag.status() != hoped || tag.id.is_empty() {
        return Err(BenchError::Refused(tag.detail));
    }
    Ok(tag.id)
}

/// The values in the reply to a get or a put. A key without a value has an empty one.
pub(crate) fn values(reply: Bytes) -> Result<Vec<Bytes>, BenchError> {
    let reply = KeyResponse::decode(reply).map_err(cannot("decode a reply"))?;
    if reply.error() != AnnaError::NoError {
        return Err(BenchError::Refused(reply.detail));
    }
    let value = |tuple: KeyTuple| match tuple.error() {
        AnnaError::NoError => {
            LwwValue::decode(tuple.payload).map(|lww| lww.value).map_err(cannot("decode a value"))
        }
        AnnaError::KeyDne => Ok(Bytes::new()),
        error => Err(BenchError::Refused(format!("{error:?} for {}", tuple.key))),
    };
    reply.tuples.into_iter().map(value).collect()
}

/// A reply that a client accepts for any request of this kind.
pub(crate) fn prepared_reply(kind: RequestKind, value: &Bytes) -> Vec<u8> {
    let tag = |status| TransactionTag {
        id: "01890a5d-ac96-774b-bcce-b302099a8057".to_owned(),
        status: status as i32,
        address: "127.0.0.1".to_owned(),
        ..TransactionTag::default()
    };
    let keys = |kind, value| KeyResponse {
        r#type: kind as i32,
        tuples: vec![tuple(&key(0), value)],
        response_id: "1".to_owned(),
        ..KeyResponse::default()
    };
    match kind {
        RequestKind::Start => tag(TransactionStatus::Running).encode_to_vec(),
        RequestKind::Commit => tag(TransactionStatus::Committed).encode_to_vec(),
        RequestKind::Abort => tag(TransactionStatus::Aborted).encode_to_vec(),
        RequestKind::Get => keys(RequestType::Get, Some(value)).encode_to_vec(),
        RequestKind::Put => keys(RequestType::Put, None).encode_to_vec(),
        RequestKind::Continue | RequestKind::Scan => Vec::new(),
    }
}

/// The endpoint at which the client waits for the reply to a request.
pub(crate) fn reply_to(kind: RequestKind, request: &[u8]) -> String {
    let field = match kind {
        RequestKind::Start => return String::from_utf8_lossy(request).into_owned(),
        RequestKind::Abort => {
            let text = String::from_utf8_lossy(request);
            return text.split_once('~').map(|(_, address)| address.to_owned()).unwrap_or_default();
        }
        RequestKind::Get | RequestKind::Put => 3,
        _ => 2,
    };
    scan::text(&scan::fields(Bytes::copy_from_slice(request)), field)
}
