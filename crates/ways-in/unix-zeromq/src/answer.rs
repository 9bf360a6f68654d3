//! Encodes replies to clients.
//!
//! The reply to a get is encoded by hand: a small value is copied once, and a large value becomes a part of the reply
//! without a copy. All other replies are encoded by prost.

use bytes::{BufMut, Bytes};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};

use super::request::{BadRequest, PendingReply, ReplyContext, ReplyTuple};
use super::{RequestLimits, token};
use aft_core::{IdError, Key};
use aft_node::{Advice, ClientReply, ReadValue, Refusal, SessionToken, ValueSource};
use aft_storage::GuardSupport;
use aft_transport::MessageParts;
use aft_wire::anna::{AnnaError, KeyResponse, KeyTuple, LatticeType, Limits, RequestType};
use aft_wire::{Isolation, ScanResponse, ScannedKey, TransactionStatus, TransactionTag};

/// The most bytes of values in one reply. The request is refused before memory is allocated for more.
const ANSWER_BYTES_MAX: usize = 512 << 20;

/// Values of at least this size, in bytes, become a part of the reply without a copy.
const SHARED_BYTES_MIN: usize = 16 << 10;

fn bytes_of(values: &[ReadValue]) -> usize {
    values.iter().filter_map(|read| read.value.as_ref()).map(Bytes::len).sum()
}

pub(super) fn encode(
    pending: &PendingReply,
    answer: ClientReply,
    address: &str,
    wall_ns: u64,
) -> MessageParts {
    match (&pending.context, answer) {
        (ReplyContext::Keys { request_id, reply_tuples, .. }, ClientReply::Values(values))
            if bytes_of(&values) <= ANSWER_BYTES_MAX =>
        {
            values_response(request_id, reply_tuples, &values, wall_ns)
        }
        (_, answer) => encode_small(pending, answer, address).into(),
    }
}

fn encode_small(pending: &PendingReply, answer: ClientReply, address: &str) -> Vec<u8> {
    match &pending.context {
        ReplyContext::Keys { request_id, reply_tuples, .. } => match answer {
            ClientReply::Values(values) => {
                let detail = format!(
                    "the requested values have {} bytes, at most {ANSWER_BYTES_MAX} fit into one reply; request fewer keys at once",
                    bytes_of(&values)
                );
                refused_keys(&pending.context, AnnaError::Invalid, &detail)
            }
            ClientReply::Written(results) => {
                written_response(request_id, reply_tuples, &results, None)
            }
            ClientReply::Autocommitted { results, token } => {
                written_response(request_id, reply_tuples, &results, token.as_ref())
            }
            ClientReply::Refused(why) => {
                refused_keys(&pending.context, code(&why), &why.to_string())
            }
            other => mismatch(&pending.context, &other, address),
        },
        ReplyContext::Continue => match answer {
            ClientReply::Continued => address.as_bytes().to_vec(),
            ClientReply::Refused(why) => not_continued(address, code(&why), &why.to_string()),
            other => mismatch(&pending.context, &other, address),
        },
        ReplyContext::Scan { with_values } => match answer {
            ClientReply::Listed { keys, next } => listed(keys, next, *with_values),
            ClientReply::Refused(why) => not_listed(code(&why), why.to_string()),
            other => mismatch(&pending.context, &other, address),
        },
        ReplyContext::Start | ReplyContext::Commit { .. } | ReplyContext::Abort { .. } => {
            tag(&pending.context, answer, address)
        }
    }
}

/// The reply to a client that asks for the limits on requests.
pub(super) fn limits(limits: &RequestLimits) -> Vec<u8> {
    let (strongest, isolation_detail) = match limits.guards {
        GuardSupport::Nothing(why) => (Isolation::ReadAtomic, why.to_owned()),
        _ => (Isolation::Serializable, String::new()),
    };
    let told = Limits {
        message_bytes: limits.message_bytes_max as u64,
        value_bytes: limits.value_bytes_max as u64,
        keys: limits.keys_max as u64,
        isolation: strongest as u32,
        isolation_detail,
        scans: true,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        retry_window_ms: u64::try_from(limits.retry_window.as_millis()).unwrap_or(u64::MAX),
    };
    KeyResponse { r#type: RequestType::Get as i32, limits: Some(told), ..KeyResponse::default() }
        .encode_to_vec()
}

/// The reply to a request that did not reach the node.
pub(super) fn bad_request(pending: &PendingReply, why: &BadRequest, address: &str) -> Vec<u8> {
    let detail = why.to_string();
    match &pending.context {
        ReplyContext::Keys { .. } => refused_keys(&pending.context, AnnaError::Invalid, &detail),
        ReplyContext::Continue => not_continued(address, AnnaError::Invalid, &detail),
        ReplyContext::Scan { .. } => not_listed(AnnaError::Invalid, detail),
        ReplyContext::Start => {
            invalid_tag(String::new(), TransactionStatus::Running, detail, address)
        }
        ReplyContext::Commit { id } | ReplyContext::Abort { id } => {
            // An empty id names no transaction, so ABORTED is true. In all other cases the outcome is unknown: the text
            // may be an id that was not escaped and that has committed, or the message may be only partly readable.
            let status = match why {
                BadRequest::Id(IdError::Empty) => TransactionStatus::Aborted,
                _ => TransactionStatus::Running,
            };
            invalid_tag(id.clone(), status, detail, address)
        }
    }
}

/// The reply to a scan. Keys without a value are left out.
fn listed(keys: Vec<(Key, ReadValue)>, next: Option<Key>, with_values: bool) -> Vec<u8> {
    let found = keys.into_iter().filter_map(|(key, read)| Some((key, read.value?)));
    let found: Vec<_> = found.collect();
    let bytes: usize = found.iter().map(|(_, value)| value.len()).sum();
    if with_values && bytes > ANSWER_BYTES_MAX {
        let detail = format!(
            "the values of this page have {bytes} bytes, at most {ANSWER_BYTES_MAX} fit into one reply; set a lower limit"
        );
        return not_listed(AnnaError::Invalid, detail);
    }
    let keys = found.into_iter().map(|(key, value)| ScannedKey {
        key: key.to_string(),
        value: if with_values { value } else { Bytes::new() },
    });
    let next = next.map(|key| key.to_string()).unwrap_or_default();
    ScanResponse { keys: keys.collect(), next, ..ScanResponse::default() }.encode_to_vec()
}

fn not_listed(error: AnnaError, detail: String) -> Vec<u8> {
    ScanResponse { error: error as i32, detail, ..ScanResponse::default() }.encode_to_vec()
}

/// The text `<node>~<error>~<reason>`. After a success, the reply is only `<node>`. The reply is text because
/// Cloudburst's client accepts any text and nothing else.
fn not_continued(address: &str, error: AnnaError, why: &str) -> Vec<u8> {
    format!("{address}~{}~{why}", error as i32).into_bytes()
}

fn invalid_tag(id: String, status: TransactionStatus, detail: String, address: &str) -> Vec<u8> {
    let error = AnnaError::Invalid as i32;
    let address = address.to_owned();
    TransactionTag {
        id,
        status: status as i32,
        address,
        error,
        detail,
        ..TransactionTag::default()
    }
    .encode_to_vec()
}

fn tag(context: &ReplyContext, answer: ClientReply, address: &str) -> Vec<u8> {
    let token = match &answer {
        ClientReply::Decided { token: Some(token), .. } => token::encode(token),
        _ => Vec::new(),
    };
    let (id, status, why) = match answer {
        ClientReply::Started(id) => (id.to_string(), TransactionStatus::Running, None),
        ClientReply::Decided { id, committed: true, .. } => {
            (id, TransactionStatus::Committed, None)
        }
        ClientReply::Decided { id, committed: false, why, .. } => {
            (id, TransactionStatus::Aborted, why)
        }
        ClientReply::Undecided { id, why } => (id, TransactionStatus::Running, Some(why)),
        other => return mismatch(context, &other, address),
    };
    let error = why.as_ref().map_or(AnnaError::NoError, code) as i32;
    let detail = why.map(|why| why.to_string()).unwrap_or_default();
    let (status, address) = (status as i32, address.to_owned());
    TransactionTag { id, status, address, error, detail, token: token.into() }.encode_to_vec()
}

/// The kind of a node's reply, for the log. The reply itself may hold values of users.
fn reply_name(answer: &ClientReply) -> &'static str {
    match answer {
        ClientReply::Started(_) => "started",
        ClientReply::Decided { .. } => "decided",
        ClientReply::Undecided { .. } => "undecided",
        ClientReply::Values(_) => "values",
        ClientReply::Written(_) | ClientReply::Autocommitted { .. } => "written",
        ClientReply::Listed { .. } => "listed",
        ClientReply::Continued => "continued",
        ClientReply::Packed(_) => "packed",
        ClientReply::Report(_) => "report",
        ClientReply::Refused(_) => "refused",
    }
}

/// The error reply for a node's reply that does not belong to the request. This is a bug of the sidecar, not of the
/// client.
fn mismatch(context: &ReplyContext, answer: &ClientReply, address: &str) -> Vec<u8> {
    tracing::error!(
        event = "request.reply_mismatch",
        code = "INTERNAL",
        request = context.name(),
        reply = reply_name(answer),
        "the node's reply does not fit the request, which is a fault of this program; please report it"
    );
    let detail = "internal error: the node's reply does not fit the request".to_owned();
    match context {
        ReplyContext::Keys { .. } => refused_keys(context, AnnaError::Timeout, &detail),
        ReplyContext::Continue => not_continued(address, AnnaError::Timeout, &detail),
        ReplyContext::Scan { .. } => not_listed(AnnaError::Timeout, detail),
        _ => invalid_tag(String::new(), TransactionStatus::Running, detail, address),
    }
}

fn code(why: &Refusal) -> AnnaError {
    match why.advice() {
        Advice::Retry => AnnaError::Retry,
        Advice::RetryAfterConflict => AnnaError::Conflict,
        Advice::Correct => AnnaError::Invalid,
        Advice::Later => AnnaError::NoServers,
        Advice::Repeat => AnnaError::Timeout,
        Advice::AskAgain => AnnaError::Undecided,
    }
}

fn refused_keys(context: &ReplyContext, error: AnnaError, detail: &str) -> Vec<u8> {
    let ReplyContext::Keys { is_put, request_id, reply_tuples } = context else {
        return Vec::new();
    };
    let tuples = reply_tuples.iter().map(|reply_tuple| failed_tuple(reply_tuple, error));
    let request_type = if *is_put { RequestType::Put } else { RequestType::Get };
    KeyResponse {
        r#type: request_type as i32,
        tuples: tuples.collect(),
        response_id: request_id.clone(),
        error: error as i32,
        detail: detail.to_owned(),
        ..KeyResponse::default()
    }
    .encode_to_vec()
}

fn failed_tuple(reply_tuple: &ReplyTuple, otherwise: AnnaError) -> KeyTuple {
    let error = reply_tuple.refused.as_ref().map_or(otherwise, |(error, _)| *error);
    KeyTuple { key: reply_tuple.key.clone(), error: error as i32, ..KeyTuple::default() }
}

fn written_response(
    request_id: &str,
    reply_tuples: &[ReplyTuple],
    results: &[Result<(), Refusal>],
    commit: Option<&SessionToken>,
) -> Vec<u8> {
    let mut results = results.iter();
    let mut detail = String::new();
    let mut note = |text: &str| {
        if detail.is_empty() {
            text.clone_into(&mut detail);
        }
    };
    let tuples = reply_tuples.iter().map(|reply_tuple| {
        let result = if reply_tuple.refused.is_some() { None } else { results.next() };
        let error = match (&reply_tuple.refused, result) {
            (Some((error, why)), _) => {
                note(why);
                *error
            }
            (None, Some(Err(why))) => {
                note(&why.to_string());
                code(why)
            }
            (None, _) => AnnaError::NoError,
        };
        let lattice_type = reply_tuple.lattice as i32;
        KeyTuple {
            key: reply_tuple.key.clone(),
            lattice_type,
            error: error as i32,
            ..KeyTuple::default()
        }
    });
    let tuples = tuples.collect();
    KeyResponse {
        r#type: RequestType::Put as i32,
        tuples,
        response_id: request_id.to_owned(),
        error: AnnaError::NoError as i32,
        detail,
        token: commit.map(token::encode).unwrap_or_default().into(),
        ..KeyResponse::default()
    }
    .encode_to_vec()
}

/// Encodes a `KeyResponse` with one `KeyTuple` per entry of `reply_tuples`. Each payload is an `LWWValue`, or a value
/// of another lattice.
fn values_response(
    request_id: &str,
    reply_tuples: &[ReplyTuple],
    values: &[ReadValue],
    wall_ns: u64,
) -> MessageParts {
    let mut values = values.iter();
    let tuples: Vec<ReadTuple<'_>> = reply_tuples
        .iter()
        .map(|reply_tuple| {
            let value = if reply_tuple.refused.is_some() { None } else { values.next() };
            ReadTuple::new(reply_tuple, value, wall_ns)
        })
        .collect();
    let detail = reply_tuples
        .iter()
        .find_map(|reply_tuple| reply_tuple.refused.as_ref())
        .map(|(_, why)| why.clone());
    let frame = KeyResponse {
        r#type: RequestType::Get as i32,
        response_id: request_id.to_owned(),
        detail: detail.unwrap_or_default(),
        ..KeyResponse::default()
    };
    let tuples_len: usize =
        tuples.iter().map(|tuple| nested_len(2, tuple.len()) - tuple.shared_len()).sum();
    let mut whole = MessageParts::default();
    let mut buffer = Vec::with_capacity(frame.encoded_len() + tuples_len);
    for tuple in &tuples {
        begin_nested(2, tuple.len(), &mut buffer);
        tuple.encode(&mut buffer);
        if let Some(value) = tuple.shared() {
            whole.push(std::mem::take(&mut buffer));
            whole.share(value);
        }
    }
    // The fields of a protobuf message may come in any order.
    frame.encode_raw(&mut buffer);
    whole.push(buffer);
    whole
}

/// One `KeyTuple` of the reply to a get.
struct ReadTuple<'a> {
    /// All fields except the payload.
    head: KeyTuple,
    payload: Option<Payload<'a>>,
}

/// The payload of a `KeyTuple`.
#[derive(Clone, Copy)]
enum Payload<'a> {
    /// An `LWWValue`: its timestamp and value.
    Lww(u64, &'a Bytes),
    /// A serialized value of another lattice type, as the store returned it.
    Other(&'a Bytes),
}

impl<'a> Payload<'a> {
    /// The value, which is the last part of the payload.
    fn value(self) -> &'a Bytes {
        match self {
            Self::Lww(_, value) | Self::Other(value) => value,
        }
    }

    fn len(self) -> usize {
        match self {
            Self::Lww(timestamp, value) => lww_len(timestamp, value),
            Self::Other(bytes) => bytes.len(),
        }
    }
}

impl<'a> ReadTuple<'a> {
    fn new(reply_tuple: &ReplyTuple, value: Option<&'a ReadValue>, wall_ns: u64) -> Self {
        let Some(value) = value else {
            return Self { head: failed_tuple(reply_tuple, AnnaError::Timeout), payload: None };
        };
        let Some(bytes) = &value.value else {
            return Self { head: failed_tuple(reply_tuple, AnnaError::KeyDne), payload: None };
        };
        let tuple = |lattice_type: LatticeType, payload| {
            let lattice_type = lattice_type as i32;
            let head =
                KeyTuple { key: reply_tuple.key.clone(), lattice_type, ..KeyTuple::default() };
            Self { head, payload: Some(payload) }
        };
        let timestamp = match &value.source {
            ValueSource::Lattice(kind) => return tuple(*kind, Payload::Other(bytes)),
            ValueSource::Committed(version) => version.timestamp.0,
            ValueSource::Foreign(timestamp) => *timestamp,
            ValueSource::OwnWrite | ValueSource::Nothing => wall_ns,
        };
        tuple(LatticeType::Lww, Payload::Lww(timestamp, bytes))
    }

    fn len(&self) -> usize {
        let payload = self.payload.map_or(0, |payload| nested_len(4, payload.len()));
        self.head.encoded_len() + payload
    }

    /// The value, if it is large enough to be sent without a copy.
    fn shared(&self) -> Option<&'a Bytes> {
        self.payload.map(Payload::value).filter(|value| value.len() >= SHARED_BYTES_MIN)
    }

    fn shared_len(&self) -> usize {
        self.shared().map_or(0, Bytes::len)
    }

    /// Writes the tuple, without the value if that is [`shared`](Self::shared).
    fn encode(&self, buffer: &mut Vec<u8>) {
        self.head.encode_raw(buffer);
        let Some(payload) = self.payload else { return };
        begin_nested(4, payload.len(), buffer);
        if let Payload::Lww(timestamp, value) = payload {
            encode_key(1, WireType::Varint, buffer);
            encode_varint(timestamp, buffer);
            begin_nested(2, value.len(), buffer);
        }
        if self.shared().is_none() {
            buffer.put_slice(payload.value());
        }
    }
}

fn lww_len(timestamp: u64, value: &Bytes) -> usize {
    key_len(1) + encoded_len_varint(timestamp) + nested_len(2, value.len())
}

fn nested_len(tag: u32, len: usize) -> usize {
    key_len(tag) + encoded_len_varint(len as u64) + len
}

fn begin_nested(tag: u32, len: usize, buffer: &mut Vec<u8>) {
    encode_key(tag, WireType::LengthDelimited, buffer);
    encode_varint(len as u64, buffer);
}

#[cfg(test)]
mod tests {
    use super::*;
    use aft_core::{AttemptId, Timestamp, Version};
    use aft_wire::anna::LwwValue;

    fn reply_tuple(key: &str) -> ReplyTuple {
        ReplyTuple { key: key.to_owned(), lattice: LatticeType::Lww, refused: None }
    }

    #[test]
    fn values_are_wrapped_once_and_echo_the_request() {
        let version =
            Version { timestamp: Timestamp(77), writer: AttemptId::parse("t").expect("valid") };
        let large = Bytes::from(vec![7; 100_000]);
        let values = vec![
            ReadValue::new(Some(large.clone()), ValueSource::Committed(version)),
            ReadValue::new(None, ValueSource::Nothing),
            ReadValue::new(Some(Bytes::new()), ValueSource::OwnWrite),
        ];
        let mut reply_tuples =
            vec![reply_tuple("a"), reply_tuple("b"), reply_tuple(""), reply_tuple("c")];
        reply_tuples[2].refused = Some((AnnaError::Invalid, "empty".to_owned()));
        let answer = values_response("id-1", &reply_tuples, &values, 5);
        assert!(answer.copied() < 200, "a large value is not copied");
        let bytes = answer.into_vec();

        let response = KeyResponse::decode(&bytes[..]).expect("valid");
        assert_eq!(response.response_id, "id-1");
        assert_eq!(response.r#type(), RequestType::Get);
        assert_eq!(response.detail, "empty");
        let errors: Vec<_> = response.tuples.iter().map(|t| (t.key.as_str(), t.error())).collect();
        let expected = [
            ("a", AnnaError::NoError),
            ("b", AnnaError::KeyDne),
            ("", AnnaError::Invalid),
            ("c", AnnaError::NoError),
        ];
        assert_eq!(errors, expected);
        let first = LwwValue::decode(response.tuples[0].payload.clone()).expect("valid");
        assert_eq!((first.timestamp, first.value), (77, large));
        assert_eq!(response.tuples[1].lattice_type(), LatticeType::None);
        let last = LwwValue::decode(response.tuples[3].payload.clone()).expect("valid");
        assert_eq!((last.timestamp, last.value.len()), (5, 0));
    }
}
