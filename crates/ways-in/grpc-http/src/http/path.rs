//! The parts of the path of a request.

use axum::extract::{FromRequestParts, RawPathParams};
use http::request::Parts;

use super::Problem;
use crate::error::Error;

/// A key from the path. The path has the key percent-encoded, and slashes may stay as they are.
pub(super) struct Key(pub(super) String);

impl<S: Send + Sync> FromRequestParts<S> for Key {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        Ok(Self(part(parts, state, "key").await?))
    }
}

/// A decoded part of the path. Empty if the route has no part of this name.
pub(super) async fn part<S: Send + Sync>(
    parts: &mut Parts,
    state: &S,
    name: &str,
) -> Result<String, Error> {
    let found = RawPathParams::from_request_parts(parts, state).await;
    let found = found.map_err(|why| Error::invalid("bad_path", format!("the path: {why}")))?;
    let found = found.iter().find(|(found, _)| *found == name);
    Ok(found.map(|(_, text)| text.to_owned()).unwrap_or_default())
}
