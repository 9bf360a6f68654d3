//! Reads, writes and deletes one key. Values are raw bytes.

use aft_api::v1::step::Step;
use aft_api::v1::{Change, Entry, Get, Put, TransactRequest};
use axum::response::{IntoResponse, Response};
use http::header::{
    ACCEPT_RANGES, CACHE_CONTROL, CONTENT_SECURITY_POLICY, IF_RANGE, X_CONTENT_TYPE_OPTIONS,
};
use http::{HeaderMap, HeaderValue, StatusCode};

use super::Problem;
use super::api::Api;
use super::body::RawValue;
use super::conditions::{Conditions, Fresh, etag};
use super::headers::{Described, describe};
use super::once::{Named, written};
use super::path::Key;
use super::range::Wanted;
use super::running::Running;
use crate::caller::Caller;
use crate::error::Error;
use crate::single_steps::Place;

/// Caches ask again before each use, and a browser neither guesses the type of a value nor runs it.
const VALUE_HEADERS: [(http::HeaderName, HeaderValue); 4] = [
    (CACHE_CONTROL, HeaderValue::from_static("no-cache")),
    (X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
    (CONTENT_SECURITY_POLICY, HeaderValue::from_static("default-src 'none'; sandbox")),
    (ACCEPT_RANGES, HeaderValue::from_static("bytes")),
];
/// Room for all headers of a value, so that their table grows only once.
const HEADERS_MAX: usize = 10;
/// How much of a key names an operation. The door compares the whole key with the steps.
const NAME_CHARACTERS_MAX: usize = 100;

pub(super) fn add_to(api: Api) -> Api {
    api.route(__path_get_value, get_value)
        .route(__path_put_value, put_value)
        .route(__path_delete_value, delete_value)
        .route(__path_get_in_transaction, get_in_transaction)
        .route(__path_put_in_transaction, put_in_transaction)
        .route(__path_delete_in_transaction, delete_in_transaction)
}

/// Read a value
///
/// The response has the content type with which the value was written.
#[utoipa::path(get, path = "/v1/keys/{key}", tag = "Keys",
    params(
        ("key" = String, Path, min_length = 1, description = "The key, percent-encoded. Slashes may stay as they are."),
        ("If-Match" = Option<String>, Header, description = "Read only one of these versions"),
        ("If-None-Match" = Option<String>, Header, description = "Versions that the client has already"),
        ("If-Modified-Since" = Option<String>, Header, description = "The client has the value if it is older than this date"),
        ("Range" = Option<String>, Header, description = "One range of bytes, such as `bytes=0-99`"),
        ("If-Range" = Option<String>, Header, description = "The range counts only for the version with this ETag"),
    ),
    responses(
        (status = 200, description = "The value", body = inline(RawValue), content_type = "*/*", headers(
            ("ETag" = String, description = "The version of the value"),
            ("Aft-TTL" = String, description = "Only if the value ends: in how many seconds"),
            ("Aft-Expires-Ms" = String, description = "Only if the value ends: when, in milliseconds since the Unix epoch"))),
        (status = 206, description = "The range", body = inline(RawValue), content_type = "*/*"),
        (status = 304, description = "The client has the value already"),
        (status = 404, description = "The key has no value", body = super::problem::Details, content_type = "application/problem+json"),
    ))]
pub(super) async fn get_value(
    caller: Caller,
    Key(key): Key,
    conditions: Conditions,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let range = Wanted::of(&headers)?;
    // Conditions are judged on the store's version, and this node's may be older.
    let entry = read(&caller, Place::default(), &key, !conditions.is_empty()).await?;
    if entry.value.is_none() {
        return Err(Error::no_value(&key).into());
    }
    let etag = etag(entry.timestamp_ns);
    let is_same = |known| etag.as_ref().is_some_and(|(_, etag)| etag == known);
    let range = range.filter(|_| headers.get(IF_RANGE).is_none_or(is_same));
    let mut response = match conditions.check_read(entry.timestamp_ns)? {
        Fresh::Wanted => value_response(&entry, range)?,
        Fresh::NotModified => (StatusCode::NOT_MODIFIED, VALUE_HEADERS).into_response(),
    };
    response.headers_mut().extend(etag);
    Ok(response)
}

/// Write a value
///
/// The write is a transaction of its own. It is durable when the response arrives.
#[utoipa::path(put, path = "/v1/keys/{key}", tag = "Keys",
    params(
        ("key" = String, Path, min_length = 1, description = "The key, percent-encoded. Slashes may stay as they are."),
        ("If-Match" = Option<String>, Header, description = "Write only if the key has one of these versions. `*` stands for any version."),
        ("If-None-Match" = Option<String>, Header, description = "Write only if the key has none of these versions. `*` stands for any version."),
        ("Idempotency-Key" = Option<String>, Header, description = "Requests with the same text take effect once"),
        ("Aft-Scope" = Option<String>, Header, description = "An Idempotency-Key takes effect once in each scope"),
        ("Aft-TTL" = Option<f64>, Header, description = "How many seconds the key keeps the value"),
        ("Aft-Expires-Ms" = Option<u64>, Header, description = "When the key loses the value, in milliseconds since the Unix epoch"),
        ("Aft-Keep-TTL" = Option<bool>, Header, description = "If the key has a value, the new one ends when that one would have ended"),
    ),
    request_body(content = inline(RawValue), description = "The value. Its content type is kept.", content_type = "application/octet-stream"),
    responses(
        (status = 204, description = "The value is durable", headers(
            ("ETag" = String, description = "The version of the value"),
            ("Aft-Session-Token" = String, description = "Names the commit. A request with this header sees the value on every node."),
            ("Idempotent-Replayed" = String, description = "`true` if the Idempotency-Key had taken effect before"))),
        (status = 412, description = "The key has another version", body = super::problem::Details, content_type = "application/problem+json"),
        (status = 422, description = "The Idempotency-Key has taken effect for another request", body = super::problem::Details, content_type = "application/problem+json"),
    ))]
async fn put_value(
    caller: Caller,
    Key(key): Key,
    named: Named,
    conditions: Conditions,
    Described(change): Described,
    RawValue(value): RawValue,
) -> Result<Response, Problem> {
    write(&caller, named, &conditions, Change { key, value, ..change }).await
}

/// Delete a value
///
/// The response is the same if the key had no value.
#[utoipa::path(delete, path = "/v1/keys/{key}", tag = "Keys",
    params(
        ("key" = String, Path, min_length = 1, description = "The key, percent-encoded. Slashes may stay as they are."),
        ("If-Match" = Option<String>, Header, description = "Delete only if the key has one of these versions. `*` stands for any version."),
        ("If-None-Match" = Option<String>, Header, description = "Delete only if the key has none of these versions"),
        ("Idempotency-Key" = Option<String>, Header, description = "Requests with the same text take effect once"),
        ("Aft-Scope" = Option<String>, Header, description = "An Idempotency-Key takes effect once in each scope"),
    ),
    responses(
        (status = 204, description = "The key has no value", headers(
            ("Aft-Session-Token" = String, description = "Names the commit"),
            ("Idempotent-Replayed" = String, description = "`true` if the Idempotency-Key had taken effect before"))),
        (status = 412, description = "The key has another version", body = super::problem::Details, content_type = "application/problem+json"),
    ))]
async fn delete_value(
    caller: Caller,
    Key(key): Key,
    named: Named,
    conditions: Conditions,
) -> Result<Response, Problem> {
    write(&caller, named, &conditions, Change { key, deletes: true, ..Change::default() }).await
}

/// Read a value in a transaction
#[utoipa::path(get, path = "/v1/transactions/{transaction}/keys/{key}", tag = "Transactions",
    params(
        ("key" = String, Path, min_length = 1, description = "The key, percent-encoded. Slashes may stay as they are."),
        ("Range" = Option<String>, Header, description = "One range of bytes, such as `bytes=0-99`"),
    ),
    responses(
        (status = 200, description = "The value", body = inline(RawValue), content_type = "*/*"),
        (status = 206, description = "The range", body = inline(RawValue), content_type = "*/*"),
        (status = 404, description = "The key has no value", body = super::problem::Details, content_type = "application/problem+json"),
    ))]
async fn get_in_transaction(
    caller: Caller,
    running: Running,
    Key(key): Key,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let range = Wanted::of(&headers)?;
    Ok(value_response(&read(&caller, running.place(false), &key, false).await?, range)?)
}

/// Write a value in a transaction
///
/// Other transactions see the value after the commit.
#[utoipa::path(put, path = "/v1/transactions/{transaction}/keys/{key}", tag = "Transactions",
    params(
        ("key" = String, Path, min_length = 1, description = "The key, percent-encoded. Slashes may stay as they are."),
        ("Aft-TTL" = Option<f64>, Header, description = "How many seconds the key keeps the value"),
        ("Aft-Expires-Ms" = Option<u64>, Header, description = "When the key loses the value, in milliseconds since the Unix epoch"),
        ("Aft-Keep-TTL" = Option<bool>, Header, description = "If the key has a value, the new one ends when that one would have ended"),
    ),
    request_body(content = inline(RawValue), description = "The value. Its content type is kept.", content_type = "application/octet-stream"),
    responses((status = 204, description = "The transaction has the value")))]
async fn put_in_transaction(
    caller: Caller,
    running: Running,
    Key(key): Key,
    named: Named,
    Described(change): Described,
    RawValue(value): RawValue,
) -> Result<StatusCode, Problem> {
    running.write(&caller, named, vec![Change { key, value, ..change }], false).await
}

/// Delete a value in a transaction
#[utoipa::path(delete, path = "/v1/transactions/{transaction}/keys/{key}", tag = "Transactions",
    params(("key" = String, Path, min_length = 1, description = "The key, percent-encoded. Slashes may stay as they are.")),
    responses((status = 204, description = "The key has no value in the transaction")))]
async fn delete_in_transaction(
    caller: Caller,
    running: Running,
    Key(key): Key,
    named: Named,
) -> Result<StatusCode, Problem> {
    let change = Change { key, deletes: true, ..Change::default() };
    running.write(&caller, named, vec![change], false).await
}

async fn read(caller: &Caller, place: Place, key: &str, fresh: bool) -> Result<Entry, Error> {
    let get = Step::Get(Get { keys: vec![key.to_owned()], content_types: true, ..Get::default() });
    let request = TransactRequest { fresh, ..place.request([get]) };
    Ok(caller.read(request).await?.entries.pop().unwrap_or_default())
}

async fn write(
    caller: &Caller,
    named: Named,
    conditions: &Conditions,
    change: Change,
) -> Result<Response, Problem> {
    let has_value = !change.deletes;
    let name: String = change.key.chars().take(NAME_CHARACTERS_MAX).collect();
    let operation = format!("{} /v1/keys/{name}", if has_value { "PUT" } else { "DELETE" });
    let check = conditions.of_write(&change.key).map(Step::Check);
    let steps = check.into_iter().chain([Step::Put(Put { changes: vec![change] })]);
    Ok(written(&named.write(caller, (operation, false), steps).await?, has_value))
}

fn value_response(entry: &Entry, range: Option<Wanted>) -> Result<Response, Error> {
    let value = entry.value.as_ref().ok_or_else(|| Error::no_value(&entry.key))?;
    let mut response =
        range.map_or_else(|| value.clone().into_response(), |part| part.part_of(value));
    if response.status().is_success() {
        response.headers_mut().reserve(HEADERS_MAX);
        describe(entry, response.headers_mut());
        response.headers_mut().extend(VALUE_HEADERS);
    }
    Ok(response)
}
