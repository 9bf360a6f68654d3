//! Reads, writes and lists many keys at once, as JSON with values in base64.

use std::sync::Arc;

use aft_api::v1::step::Step;
use aft_api::v1::{Change, Entry, Get, Put, Scan, StepResult};
use axum::extract::FromRequestParts;
use axum::response::Response;
use http::StatusCode;
use http::request::Parts;
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::api::Api;
use super::body::Json;
use super::headers::lifetime_ms;
use super::json::{self, Base64, counted, is_default};
use super::once::{Named, written};
use super::running::Running;
use super::{Problem, Site};
use crate::caller::Caller;
use crate::error::Error;
use crate::single_steps::{Place, found};

/// The number of keys in a page, if the request does not say.
const PAGE_KEYS: u32 = 100;

pub(super) fn add_to(api: Api) -> Api {
    api.route(__path_read, read)
        .route(__path_write, write)
        .route(__path_list, list)
        .route(__path_read_in_transaction, read_in_transaction)
        .route(__path_write_in_transaction, write_in_transaction)
        .route(__path_list_in_transaction, list_in_transaction)
}

/// The keys to read.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Keys {
    #[serde(deserialize_with = "counted")]
    #[schema(min_items = 1)]
    keys: Vec<String>,
    /// For client libraries: allows their own keys, which begin with `_aft.`
    #[serde(default)]
    reserved: bool,
}

/// The values of keys, in the order of the request.
#[derive(Serialize, ToSchema)]
struct Values {
    values: Vec<KeyValue>,
}

/// A key with its value.
#[derive(Serialize, ToSchema)]
struct KeyValue {
    key: String,
    /// `null` if the key has no value.
    value: Option<Base64>,
    /// Only if the value ends: when, in milliseconds since the Unix epoch.
    #[serde(skip_serializing_if = "is_default")]
    expires_ms: u64,
}

/// Changes that take effect together.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Changes {
    #[serde(deserialize_with = "counted")]
    #[schema(min_items = 1)]
    changes: Vec<KeyChange>,
    /// For client libraries: allows their own keys, which begin with `_aft.`
    #[serde(default)]
    reserved: bool,
}

/// The change of one key.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct KeyChange {
    #[schema(min_length = 1)]
    key: String,
    /// `null` deletes the key.
    #[serde(deserialize_with = "nullable")]
    #[schema(required)]
    value: Option<Base64>,
    /// How many seconds the key keeps the value. Without this member, the value stays.
    #[serde(default)]
    #[schema(nullable = false, minimum = 0.001)]
    ttl: Option<f64>,
    /// When the key loses the value, in milliseconds since the Unix epoch. Not together with `ttl`.
    #[serde(default)]
    #[schema(nullable = false)]
    expires_ms: Option<u64>,
    /// If the key has a value, the new one ends when that one would have ended.
    #[serde(default)]
    keep_ttl: bool,
}

/// Deserializes `null` as `None`. A member with this function cannot be left out, so a wrong name deletes nothing.
fn nullable<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Base64>, D::Error> {
    Option::deserialize(deserializer)
}

/// The keys that a request lists.
#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Listing {
    /// Only keys that begin with this text
    #[serde(default)]
    prefix: String,
    /// Only keys after this one. Take it from `next` of the page before.
    start_after: Option<String>,
    /// Only keys before this one. With `reverse`, take it from `next` of the page before.
    end_before: Option<String>,
    /// Whether the greatest key comes first. The bounds keep their meaning.
    #[serde(default)]
    reverse: bool,
    /// The most keys in the page. A page may have fewer keys without being the last one.
    #[serde(default = "page_keys")]
    #[param(minimum = 1, default = 100)]
    limit: u32,
    /// Whether the page has the values, too
    #[serde(default)]
    values: bool,
    /// For client libraries: allows their own keys, which begin with `_aft.`
    #[serde(default)]
    reserved: bool,
}

fn page_keys() -> u32 {
    PAGE_KEYS
}

impl FromRequestParts<Arc<Site>> for Listing {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &Arc<Site>) -> Result<Self, Problem> {
        let query = serde_urlencoded::from_str(parts.uri.query().unwrap_or_default());
        Ok(query
            .map_err(|why| Error::invalid("bad_query", format!("the query of the URL: {why}")))?)
    }
}

/// A page of keys, in the order of their bytes.
#[derive(Serialize, ToSchema)]
struct Page {
    keys: Vec<ListedKey>,
    /// The next page begins after this key; with `reverse`, below it. Missing on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    next: Option<String>,
}

/// A key of a page.
#[derive(Serialize, ToSchema)]
struct ListedKey {
    key: String,
    /// Only if the request asks for values.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    value: Option<Base64>,
}

/// Read several keys
///
/// The values belong to one state of the store.
#[utoipa::path(post, path = "/v1/read", tag = "Keys", request_body = Keys,
    responses((status = 200, description = "The values", body = Values)))]
async fn read(caller: Caller, Json(keys): Json<Keys>) -> Result<Response, Problem> {
    read_keys(&caller, String::new(), keys).await
}

/// Read several keys in a transaction
#[utoipa::path(post, path = "/v1/transactions/{transaction}/read", tag = "Transactions", request_body = Keys,
    responses((status = 200, description = "The values", body = Values)))]
async fn read_in_transaction(
    caller: Caller,
    running: Running,
    Json(keys): Json<Keys>,
) -> Result<Response, Problem> {
    read_keys(&caller, running.attempt, keys).await
}

async fn read_keys(
    caller: &Caller,
    attempt: String,
    Keys { keys, reserved }: Keys,
) -> Result<Response, Problem> {
    check_count(keys.len())?;
    let get = Step::Get(Get { keys, ..Get::default() });
    let (result, bytes) = take(caller, Place { attempt, reserved }, get).await?;
    let value = |Entry { key, value, expires_ms, .. }| KeyValue {
        key,
        value: value.map(Base64),
        expires_ms,
    };
    Ok(json::response(&Values { values: result.entries.into_iter().map(value).collect() }, bytes))
}

/// Takes a step that reads. Returns its result, and the size of that in JSON.
async fn take(caller: &Caller, place: Place, step: Step) -> Result<(StepResult, usize), Error> {
    let mut bytes = 0;
    let reply = caller.call_for(place.request([step]), |reply| {
        bytes = json::bytes_of(reply, false);
        bytes
    });
    Ok((found(reply.await?)?, bytes))
}

/// Write several keys
///
/// The changes are one transaction. They are durable when the response arrives.
#[utoipa::path(post, path = "/v1/write", tag = "Keys", request_body = Changes,
    params(
        ("Idempotency-Key" = Option<String>, Header, description = "Requests with the same text take effect once"),
        ("Aft-Scope" = Option<String>, Header, description = "An Idempotency-Key takes effect once in each scope"),
    ),
    responses((status = 204, description = "All changes are durable", headers(
        ("Aft-Session-Token" = String, description = "Names the commit"),
        ("Idempotent-Replayed" = String, description = "`true` if the Idempotency-Key had taken effect before")))))]
async fn write(
    caller: Caller,
    named: Named,
    Json(Changes { changes, reserved }): Json<Changes>,
) -> Result<Response, Problem> {
    let put = Step::Put(Put { changes: decoded(changes)? });
    Ok(written(&named.write(&caller, ("POST /v1/write".to_owned(), reserved), [put]).await?, false))
}

/// Write several keys in a transaction
#[utoipa::path(post, path = "/v1/transactions/{transaction}/write", tag = "Transactions", request_body = Changes,
    responses((status = 204, description = "The transaction has the changes")))]
async fn write_in_transaction(
    caller: Caller,
    running: Running,
    named: Named,
    Json(Changes { changes, reserved }): Json<Changes>,
) -> Result<StatusCode, Problem> {
    running.write(&caller, named, decoded(changes)?, reserved).await
}

fn decoded(changes: Vec<KeyChange>) -> Result<Vec<Change>, Error> {
    check_count(changes.len())?;
    let change = |KeyChange { key, value, ttl, expires_ms, keep_ttl }| {
        Ok(Change {
            key,
            deletes: value.is_none(),
            value: value.map(|Base64(value)| value).unwrap_or_default(),
            ttl_ms: ttl.map_or(Ok(0), lifetime_ms)?,
            expires_ms: expires_ms.unwrap_or_default(),
            keep_ttl,
            ..Change::default()
        })
    };
    changes.into_iter().map(change).collect()
}

fn check_count(keys: usize) -> Result<(), Error> {
    if keys > 0 { Ok(()) } else { Err(Error::invalid("no_keys", "the request asks for no keys")) }
}

/// List keys
#[utoipa::path(get, path = "/v1/keys", tag = "Keys", params(Listing),
    responses((status = 200, description = "A page of keys", body = Page)))]
async fn list(caller: Caller, listing: Listing) -> Result<Response, Problem> {
    list_keys(&caller, String::new(), listing).await
}

/// List keys in a transaction
///
/// All pages belong to one state of the store.
#[utoipa::path(get, path = "/v1/transactions/{transaction}/keys", tag = "Transactions", params(Listing),
    responses((status = 200, description = "A page of keys", body = Page)))]
async fn list_in_transaction(
    caller: Caller,
    running: Running,
    listing: Listing,
) -> Result<Response, Problem> {
    list_keys(&caller, running.attempt, listing).await
}

async fn list_keys(
    caller: &Caller,
    attempt: String,
    listing: Listing,
) -> Result<Response, Problem> {
    let Listing { prefix, start_after, end_before, reverse, limit, values, reserved } = listing;
    check_count(limit as usize)?;
    let start_after = start_after.unwrap_or_default();
    let end_before = end_before.unwrap_or_default();
    let scan =
        Step::Scan(Scan { prefix, start_after, end_before, reverse, limit, values, bytes_max: 0 });
    let (StepResult { entries, next, .. }, bytes) =
        take(caller, Place { attempt, reserved }, scan).await?;
    let key =
        |Entry { key, value, .. }| ListedKey { key, value: value.filter(|_| values).map(Base64) };
    let next = Some(next).filter(|next| !next.is_empty());
    Ok(json::response(&Page { keys: entries.into_iter().map(key).collect(), next }, bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_names_its_value_or_null() {
        let parse = |text| serde_json::from_str::<KeyChange>(text);
        assert_eq!(parse(r#"{"key": "a", "value": "aGk="}"#).unwrap().value.unwrap().0, "hi");
        assert!(parse(r#"{"key": "a", "value": null}"#).unwrap().value.is_none());
        for (wrong, why) in [
            (r#"{"key": "a"}"#, "missing field `value`"),
            (r#"{"key": "a", "value": "hi!"}"#, "not base64"),
            (r#"{"key": "a", "value": null, "vale": "aGk="}"#, "unknown field"),
        ] {
            let error = parse(wrong).err().unwrap().to_string();
            assert!(error.contains(why), "{error}");
        }
    }
}
