//! The bodies of requests, within the limits of the sidecar.

use std::sync::Arc;

use axum::extract::{FromRequest, Request};
use bytes::Bytes;
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use serde::de::DeserializeOwned;
use utoipa::ToSchema;

use super::{Problem, Site, json};
use crate::error::Error;
use crate::transfer::read_whole;

/// A value, as raw bytes.
#[derive(ToSchema)]
#[schema(value_type = String, format = Binary)]
pub(super) struct RawValue(pub(super) Bytes);

impl FromRequest<Arc<Site>> for RawValue {
    type Rejection = Problem;

    async fn from_request(request: Request, site: &Arc<Site>) -> Result<Self, Problem> {
        let limit = (site.options.value_bytes_max, "value-bytes-max");
        Ok(Self(read_whole(request.into_body(), limit, |_| 0).await?))
    }
}

/// A JSON document. An empty body counts as an object without members.
pub(super) struct Json<T>(pub(super) T);

impl<T: DeserializeOwned> FromRequest<Arc<Site>> for Json<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, site: &Arc<Site>) -> Result<Self, Problem> {
        let limit = (site.options.message_bytes_max, "message-bytes-max");
        Ok(Self(json::parse(&json_object(request, limit).await?, site.options.keys_max)?))
    }
}

/// The text of a JSON object. `limit` is as for [`read_whole`].
pub(super) async fn json_object(request: Request, limit: (usize, &str)) -> Result<Bytes, Problem> {
    let is_json = has_type(request.headers(), "application/json");
    let body = read_whole(request.into_body(), limit, |_| 0).await?;
    if body.is_empty() {
        return Ok(Bytes::from_static(b"{}"));
    }
    // A web page of another site cannot send this type without the consent of this server.
    if !is_json {
        let why = "the body must be JSON, with the header Content-Type: application/json";
        return Err(Problem::unsupported_type(why));
    }
    if !body.trim_ascii_start().starts_with(b"{") {
        return Err(Error::invalid("bad_body", "the body must be a JSON object").into());
    }
    Ok(body)
}

/// A body that is more than one value.
pub(super) async fn message(request: Request, site: &Site) -> Result<Bytes, Error> {
    let limit = (site.options.message_bytes_max, "message-bytes-max");
    read_whole(request.into_body(), limit, |_| 0).await
}

pub(super) fn has_type(headers: &HeaderMap, media_type: &str) -> bool {
    let sent = headers.get(CONTENT_TYPE).and_then(|sent| sent.to_str().ok()).unwrap_or_default();
    sent.split(';').next().unwrap_or_default().trim().eq_ignore_ascii_case(media_type)
}
