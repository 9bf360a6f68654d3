//! The most frequent request: a get of one key, without options. It needs no routing and no checks, which would cost more than the
//! read itself.

use axum::response::{IntoResponse, Response};
use http::{HeaderMap, Method, Request};
use percent_encoding::percent_decode_str;

use super::conditions::Conditions;
use super::path::Key;
use super::{keep_private, options, values};
use crate::caller::Caller;

/// The key of a plain get. `None` for all other requests.
pub(crate) fn key_of<B>(request: &Request<B>) -> Option<String> {
    let encoded = request.uri().path().strip_prefix("/v1/keys/").filter(|key| !key.is_empty())?;
    let is_plain = request.method() == Method::GET && options::has_no_options(request);
    Some(is_plain.then(|| percent_decode_str(encoded).decode_utf8())?.ok()?.into_owned())
}

pub(crate) async fn serve(caller: Caller, key: String) -> Response {
    let value = values::get_value(caller, Key(key), Conditions::default(), HeaderMap::new());
    keep_private(value.await.into_response()).await
}
