//! `TransactResponse` in JSON.

use aft_api::v1::{self, ResultFormat, TransactResponse};
use bytes::Bytes;
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use utoipa::ToSchema;

use super::request::{Encoding, Format};
use crate::http::json::{Base64, is_default};
use crate::http::limits::Limits;
use crate::http::problem::{Culprit, Retry};
use crate::http::transactions::Level;
use crate::token;

/// What a request has done. Members that are empty, 0 or false are left out. A problem has these members, too.
#[derive(Serialize, ToSchema)]
pub(super) struct Reply<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Failure<'a>>,
    state: State,
    results: Vec<StepResult<'a>>,
    #[serde(skip_serializing_if = "is_default")]
    attempt: &'a str,
    #[serde(skip_serializing_if = "is_default")]
    id: &'a str,
    #[serde(skip_serializing_if = "is_default")]
    node: &'a str,
    /// The session token of the commit
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timestamp_ns: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    replayed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<FirstResult<'a>>,
    #[serde(skip_serializing_if = "is_default")]
    isolation: Level,
    #[serde(skip_serializing_if = "Option::is_none")]
    limits: Option<Limits>,
    #[serde(skip_serializing_if = "is_default")]
    next_id: &'a str,
    /// After `seal`: the transaction, for `resume` in the next functions
    #[serde(skip_serializing_if = "is_default")]
    next_token: &'a str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<Warning<'a>>,
}

/// What the client should log: the request has succeeded, and its program probably has a fault.
#[derive(Serialize, ToSchema)]
struct Warning<'a> {
    reason: &'a str,
    detail: &'a str,
    #[serde(skip_serializing_if = "is_default")]
    key: &'a str,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
enum State {
    None,
    Running,
    Committed,
    Aborted,
    Unknown,
}

#[derive(Serialize, ToSchema)]
struct Failure<'a> {
    code: &'a str,
    reason: &'a str,
    detail: &'a str,
    #[serde(skip_serializing_if = "is_default")]
    key: &'a str,
    #[serde(skip_serializing_if = "is_default")]
    node: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    retry: Option<Retry>,
    #[serde(skip_serializing_if = "Option::is_none")]
    culprit: Option<Culprit>,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct StepResult<'a> {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    entries: Vec<Entry<'a>>,
    #[serde(skip_serializing_if = "is_default")]
    next: &'a str,
    #[serde(skip_serializing_if = "is_default")]
    total: &'a str,
    #[serde(skip_serializing_if = "is_default")]
    message_id: &'a str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    messages: Vec<Message<'a>>,
    #[serde(skip_serializing_if = "is_default")]
    is_pending: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    lost: Vec<&'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ended: Vec<&'a str>,
    #[serde(skip_serializing_if = "is_default")]
    is_held_up: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    locks: Vec<LockStatus<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    groups: Vec<Group<'a>>,
    #[serde(skip_serializing_if = "is_default")]
    redriven: u32,
    #[serde(skip_serializing_if = "is_default")]
    dropped: u32,
    #[serde(skip_serializing_if = "is_default")]
    cursor: &'a str,
    #[serde(skip_serializing_if = "is_default")]
    resets: bool,
    #[serde(skip_serializing_if = "is_default")]
    is_complete: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<Lease>,
}

#[derive(Serialize, ToSchema)]
struct Message<'a> {
    id: &'a str,
    /// The transaction id under which the handling takes effect once. It is `id`, but each dead letter has a key of its own
    idempotency_key: &'a str,
    #[serde(skip_serializing_if = "is_default")]
    must_run_alone: bool,
    #[serde(flatten)]
    payload: Payload<'a>,
    #[serde(skip_serializing_if = "is_default")]
    key: &'a str,
    deliveries: u32,
    #[serde(skip_serializing_if = "is_default")]
    receipt: &'a str,
    due_ms: u64,
    #[serde(skip_serializing_if = "is_default")]
    consumer: &'a str,
    /// In a peek: the last deliveries that have ended without an acknowledgement, oldest first
    #[serde(skip_serializing_if = "Vec::is_empty")]
    history: Vec<PastDelivery<'a>>,
}

#[derive(Serialize, ToSchema)]
struct PastDelivery<'a> {
    host: &'a str,
    began_ms: u64,
    ended_ms: u64,
    error: &'a str,
}

/// A payload in one of its forms.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum Payload<'a> {
    #[serde(rename = "payload")]
    Encoded(Base64),
    Text(&'a str),
    #[schema(value_type = Value)]
    Json(&'a RawValue),
}

#[derive(Serialize, ToSchema)]
struct Group<'a> {
    topic: &'a str,
    group: &'a str,
    backlog: u64,
    oldest_age_ms: u64,
    dead_letters: u64,
    delayed: u64,
    held: u64,
    /// The jobs that still run, although they have timed out or have lost their messages
    overdue: u64,
    is_partial: bool,
    is_declared: bool,
    shared: bool,
    deliveries_max: u32,
    dead_letter_topic: &'a str,
    pause_ms: u32,
    pause_max_ms: u32,
    limit: u32,
    is_paused: bool,
}

#[derive(Serialize, ToSchema)]
struct LockStatus<'a> {
    name: &'a str,
    /// The fencing token of the holder, as a string. A free lock has none
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    lease_left_ms: u32,
    waiters: u32,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct Lease {
    /// The fencing token. It is a string, because many languages round large numbers
    token: String,
    valid_ms: u32,
    renew_ms: u32,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct Entry<'a> {
    key: &'a str,
    #[serde(flatten)]
    value: Content<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timestamp_ns: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    expires_ms: u64,
    #[serde(skip_serializing_if = "is_default")]
    content_type: &'a str,
    #[serde(skip_serializing_if = "is_default")]
    lattice: u32,
}

#[derive(Serialize, ToSchema)]
struct FirstResult<'a> {
    format: Format,
    #[serde(flatten)]
    value: Content<'a>,
}

/// A value in one of its forms. `value` is `null` if there is none.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum Content<'a> {
    Value(Option<Base64>),
    Text(&'a str),
    #[schema(value_type = Value)]
    Json(&'a RawValue),
}

impl<'a> Reply<'a> {
    pub(super) fn new(reply: &'a TransactResponse, encoding: Encoding) -> Self {
        Self {
            error: reply.error.as_ref().map(Failure::new),
            state: match reply.state() {
                v1::State::None => State::None,
                v1::State::Running => State::Running,
                v1::State::Committed => State::Committed,
                v1::State::Aborted => State::Aborted,
                v1::State::Unknown => State::Unknown,
            },
            results: reply.results.iter().map(|result| StepResult::new(result, encoding)).collect(),
            attempt: &reply.attempt,
            id: &reply.id,
            node: &reply.node,
            token: token::text(&reply.token),
            timestamp_ns: version(reply.timestamp_ns),
            replayed: reply.replayed,
            result: reply.result.as_ref().map(|result| FirstResult::new(result, encoding)),
            isolation: reply.isolation().into(),
            limits: reply.limits.clone().map(Limits::from),
            next_id: &reply.next_id,
            next_token: &reply.next_token,
            warnings: reply.warnings.iter().map(Warning::new).collect(),
        }
    }

    /// The members of a reply without values.
    pub(super) fn members(&self) -> Map<String, Value> {
        match serde_json::to_value(self) {
            Ok(Value::Object(members)) => members,
            _ => Map::new(),
        }
    }
}

impl<'a> Failure<'a> {
    fn new(failure: &'a v1::Failure) -> Self {
        let v1::Failure { code, reason, detail, key, node, retry, .. } = failure;
        let retry = retry.map(Retry::from);
        Self { code, reason, detail, key, node, retry, culprit: Culprit::of(failure) }
    }
}

impl<'a> Warning<'a> {
    fn new(v1::Warning { reason, detail, key }: &'a v1::Warning) -> Self {
        Self { reason, detail, key }
    }
}

impl<'a> StepResult<'a> {
    pub(crate) fn new(result: &'a v1::StepResult, encoding: Encoding) -> Self {
        let group =
            |(place, status): (usize, _)| Group::new(status, result.group_details.get(place));
        Self {
            entries: result.entries.iter().map(|entry| Entry::new(entry, encoding)).collect(),
            next: &result.next,
            total: &result.total,
            message_id: &result.message_id,
            messages: result.messages.iter().map(|it| Message::new(it, encoding)).collect(),
            is_pending: result.is_pending,
            lost: result.lost.iter().map(String::as_str).collect(),
            ended: result.ended.iter().map(String::as_str).collect(),
            is_held_up: result.is_held_up,
            locks: result.locks.iter().map(LockStatus::new).collect(),
            groups: result.groups.iter().enumerate().map(group).collect(),
            redriven: result.redriven,
            dropped: result.dropped,
            cursor: &result.cursor,
            resets: result.resets,
            is_complete: result.is_complete,
            lease: result.lease.map(Lease::from),
        }
    }
}

impl<'a> Entry<'a> {
    pub(crate) fn new(entry: &'a v1::Entry, encoding: Encoding) -> Self {
        Self {
            key: &entry.key,
            value: Content::new(entry.value.as_ref(), encoding),
            timestamp_ns: version(entry.timestamp_ns),
            expires_ms: entry.expires_ms,
            content_type: &entry.content_type,
            lattice: entry.lattice,
        }
    }
}

impl<'a> Message<'a> {
    fn new(message: &'a v1::QueuedMessage, encoding: Encoding) -> Self {
        let payload = match Content::new(Some(&message.payload), encoding) {
            Content::Value(_) => Payload::Encoded(Base64(message.payload.clone())),
            Content::Text(text) => Payload::Text(text),
            Content::Json(json) => Payload::Json(json),
        };
        let v1::QueuedMessage { id, idempotency_key, key, receipt, consumer, .. } = message;
        let must_run_alone = message.must_run_alone;
        let (deliveries, due_ms) = (message.deliveries, message.due_ms);
        let history = message.history.iter().map(PastDelivery::new).collect();
        Self {
            id,
            idempotency_key,
            must_run_alone,
            payload,
            key,
            deliveries,
            receipt,
            due_ms,
            consumer,
            history,
        }
    }
}

impl<'a> PastDelivery<'a> {
    fn new(delivery: &'a v1::PastDelivery) -> Self {
        let v1::PastDelivery { ref host, began_ms, ended_ms, ref error } = *delivery;
        Self { host, began_ms, ended_ms, error }
    }
}

impl<'a> Group<'a> {
    fn new(status: &'a v1::GroupStatus, details: Option<&v1::GroupDetails>) -> Self {
        Self {
            topic: &status.topic,
            group: &status.group,
            backlog: status.backlog,
            oldest_age_ms: status.oldest_age_ms,
            dead_letters: status.dead_letters,
            delayed: status.delayed,
            held: status.held,
            overdue: details.map_or(0, |details| details.overdue),
            is_partial: status.is_partial,
            is_declared: status.is_declared,
            shared: status.shared,
            deliveries_max: status.deliveries_max,
            dead_letter_topic: &status.dead_letter_topic,
            pause_ms: status.pause_ms,
            pause_max_ms: status.pause_max_ms,
            limit: status.limit,
            is_paused: status.is_paused,
        }
    }
}

impl<'a> LockStatus<'a> {
    fn new(status: &'a v1::LockStatus) -> Self {
        let v1::LockStatus { ref name, token, lease_left_ms, waiters } = *status;
        Self { name, token: version(token), lease_left_ms, waiters }
    }
}

impl From<v1::Lease> for Lease {
    fn from(v1::Lease { token, valid_ms, renew_ms }: v1::Lease) -> Self {
        Self { token: token.to_string(), valid_ms, renew_ms }
    }
}

impl<'a> FirstResult<'a> {
    fn new(result: &'a v1::StoredResult, encoding: Encoding) -> Self {
        let value = Some(&result.value);
        let (format, value, encoding) = match result.format() {
            ResultFormat::Json => (Format::Json, value, Encoding::Json),
            ResultFormat::TaggedJson => (Format::TaggedJson, value, Encoding::Json),
            ResultFormat::Bytes => (Format::Bytes, value, encoding),
            ResultFormat::Pickle => (Format::Pickle, value, Encoding::Base64),
            ResultFormat::None => (Format::None, None, encoding),
            ResultFormat::NotStored => (Format::NotStored, None, encoding),
            ResultFormat::Pending => (Format::Pending, None, encoding),
            ResultFormat::Gone => (Format::Gone, None, encoding),
        };
        Self { format, value: Content::new(value, encoding) }
    }
}

impl<'a> Content<'a> {
    fn new(value: Option<&'a Bytes>, encoding: Encoding) -> Self {
        let is_binary = |byte: &u8| *byte < b' ' && !matches!(byte, b'\t' | b'\n' | b'\r');
        let readable = value.and_then(|value| match encoding {
            Encoding::Base64 => None,
            Encoding::Text if value.iter().any(is_binary) => None,
            Encoding::Text => std::str::from_utf8(value).ok().map(Self::Text),
            Encoding::Json => serde_json::from_slice(value).ok().map(Self::Json),
        });
        readable.unwrap_or_else(|| Self::Value(value.cloned().map(Base64)))
    }
}

/// In a string, because many languages round large numbers of JSON.
fn version(timestamp_ns: u64) -> Option<String> {
    (timestamp_ns != 0).then(|| timestamp_ns.to_string())
}
