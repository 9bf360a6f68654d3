//! Reads, writes and lists many keys at once, as JSON with values in base64.

use std::borrow::Cow;
use std::sync::Arc;

use aft_client::{Change, Error, ErrorCode, Scan};
use axum::extract::{FromRequestParts, State};
use axum::response::IntoResponse;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::StatusCode;
use http::request::Parts;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use utoipa::{IntoParams, ToSchema};

use super::api::Api;
use super::body::Json;
use super::conditions::Conditions;
use super::headers::{Id, lifetime};
use super::key::{check_reserved, is_reserved, next_start};
use super::running::Running;
use super::{Problem, Site, commit, values};
use crate::Caller;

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

/// The bytes of a value. In JSON, they are in base64 with the standard alphabet and padding.
#[derive(Debug, Clone, ToSchema)]
#[schema(value_type = String, content_encoding = "base64", example = "aGVsbG8=")]
struct Base64(Bytes);

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&base64::display::Base64Display::new(&self.0, &BASE64_STANDARD))
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Cow::<str>::deserialize(deserializer)?;
        let bytes = BASE64_STANDARD.decode(text.as_bytes());
        bytes
            .map(|bytes| Self(bytes.into()))
            .map_err(|why| D::Error::custom(format!("a value is not base64: {why}")))
    }
}

/// The keys to read.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Keys {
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
}

/// Changes that take effect together.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Changes {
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
        query.map_err(|why| Problem::invalid(format!("the query of the URL: {why}")))
    }
}

/// A page of keys, in the order of their bytes.
#[derive(Serialize, ToSchema)]
struct Page {
    keys: Vec<ListedKey>,
    /// The next page begins after this key. Missing on the last page.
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
async fn read(caller: Caller, Json(keys): Json<Keys>) -> Result<axum::Json<Values>, Problem> {
    read_keys(&caller, None, keys).await
}

/// Read several keys in a transaction
#[utoipa::path(post, path = "/v1/transactions/{transaction}/read", tag = "Transactions", request_body = Keys,
    params(("transaction" = String, Path, description = "The transaction, from the response to its start")),
    responses((status = 200, description = "The values", body = Values)))]
async fn read_in_transaction(
    caller: Caller,
    running: Running,
    Json(keys): Json<Keys>,
) -> Result<axum::Json<Values>, Problem> {
    read_keys(&caller, Some(&running.attempt), keys).await
}

async fn read_keys(
    caller: &Caller,
    attempt: Option<&str>,
    Keys { keys, reserved }: Keys,
) -> Result<axum::Json<Values>, Problem> {
    for key in &keys {
        if reserved { caller.rights.check_read(key) } else { caller.may_read(key) }?;
    }
    check_count(keys.len())?;
    let names: Vec<_> = keys.iter().map(String::as_str).collect();
    let found = caller.client.get(attempt, &names).await?;
    let bytes = found.into_iter().map(|value| value.map(|value| Base64(value.bytes)));
    let values = keys.into_iter().zip(bytes).map(|(key, value)| KeyValue { key, value }).collect();
    Ok(axum::Json(Values { values }))
}

/// Write several keys
///
/// The changes are one transaction. They are durable when the response arrives.
#[utoipa::path(post, path = "/v1/write", tag = "Keys", request_body = Changes,
    params(("Idempotency-Key" = Option<String>, Header, description = "Requests with the same text take effect once")),
    responses((status = 204, description = "All changes are durable", headers(
        ("Aft-Session-Token" = String, description = "Names the commit")))))]
async fn write(
    State(site): State<Arc<Site>>,
    caller: Caller,
    Id(id): Id,
    Json(changes): Json<Changes>,
) -> Result<impl IntoResponse, Problem> {
    let changes = allowed(&caller, changes)?;
    let committed =
        commit::commit(&site, &caller.client, id, &Conditions::default(), changes).await?;
    Ok(values::written(committed, false))
}

/// Write several keys in a transaction
#[utoipa::path(post, path = "/v1/transactions/{transaction}/write", tag = "Transactions", request_body = Changes,
    params(("transaction" = String, Path, description = "The transaction, from the response to its start")),
    responses((status = 204, description = "The transaction has the changes")))]
async fn write_in_transaction(
    caller: Caller,
    running: Running,
    Json(changes): Json<Changes>,
) -> Result<StatusCode, Problem> {
    let changes = allowed(&caller, changes)?;
    caller.client.put(Some(&running.attempt), changes).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn allowed(caller: &Caller, asked: Changes) -> Result<Vec<(String, Change)>, Error> {
    let Changes { changes, reserved } = asked;
    check_count(changes.len())?;
    let change = |KeyChange { key, value, ttl, expires_ms }| {
        if reserved { caller.rights.check_write(&key) } else { caller.may_write(&key) }?;
        let invalid = |why| Error::new(ErrorCode::Invalid, format!("the change of {key:?} {why}"));
        let change = match (value, ttl.map(lifetime).transpose()?, expires_ms) {
            (Some(Base64(value)), None, None) => Change::Value(value),
            (Some(Base64(value)), Some(ttl), None) => Change::ValueFor(value, ttl),
            (Some(Base64(value)), None, Some(at_ms)) => Change::ValueUntil(value, at_ms),
            (Some(_), ..) => return Err(invalid("has ttl and expires_ms: send one of them")),
            (None, None, None) => Change::Delete,
            (None, ..) => return Err(invalid("deletes the key, so it has no ttl or expires_ms")),
        };
        Ok((key, change))
    };
    changes.into_iter().map(change).collect()
}

fn check_count(keys: usize) -> Result<(), Error> {
    if keys > 0 { Ok(()) } else { Err(Error::new(ErrorCode::Invalid, "the request names no keys")) }
}

/// List keys
#[utoipa::path(get, path = "/v1/keys", tag = "Keys", params(Listing),
    responses((status = 200, description = "A page of keys", body = Page)))]
async fn list(caller: Caller, listing: Listing) -> Result<axum::Json<Page>, Problem> {
    list_keys(&caller, None, listing).await
}

/// List keys in a transaction
///
/// All pages belong to one state of the store.
#[utoipa::path(get, path = "/v1/transactions/{transaction}/keys", tag = "Transactions",
    params(("transaction" = String, Path, description = "The transaction, from the response to its start"), Listing),
    responses((status = 200, description = "A page of keys", body = Page)))]
async fn list_in_transaction(
    caller: Caller,
    running: Running,
    listing: Listing,
) -> Result<axum::Json<Page>, Problem> {
    list_keys(&caller, Some(&running.attempt), listing).await
}

async fn list_keys(
    caller: &Caller,
    attempt: Option<&str>,
    listing: Listing,
) -> Result<axum::Json<Page>, Problem> {
    let Listing { prefix, start_after, limit: keys_max, values: with_values, reserved } = listing;
    if !reserved {
        check_reserved(&prefix)?;
    }
    caller.rights.check_scan(&prefix)?;
    let scan = Scan { prefix, start_after, keys_max, with_values };
    let page = caller.client.scan(attempt, &scan).await?;
    let found = page.keys.into_iter().filter(|(key, _)| reserved || !is_reserved(key));
    let keys =
        found.map(|(key, value)| ListedKey { key, value: with_values.then_some(Base64(value)) });
    let next = if reserved { page.next } else { page.next.map(next_start) };
    Ok(axum::Json(Page { keys: keys.collect(), next }))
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
