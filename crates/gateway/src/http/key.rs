//! The key in the path of a request.

use aft_client::{Error, ErrorCode};
use axum::extract::{FromRequestParts, RawPathParams};
use http::request::Parts;

use super::Problem;
use crate::{Caller, reserved};

/// A key from the path. The path has the key percent-encoded, and slashes may stay as they are.
pub(super) struct Key(pub(super) String);

impl<S: Send + Sync> FromRequestParts<S> for Key {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        Ok(Self(path_part(parts, state, "key").await?.unwrap_or_default()))
    }
}

/// A decoded part of the path, if the route has a part of this name.
pub(super) async fn path_part<S: Send + Sync>(
    parts: &mut Parts,
    state: &S,
    name: &str,
) -> Result<Option<String>, Problem> {
    let found = RawPathParams::from_request_parts(parts, state).await;
    let found = found.map_err(|why| Problem::invalid(format!("the path: {}", why.body_text())))?;
    Ok(found.iter().find(|(found, _)| *found == name).map(|(_, text)| text.to_owned()))
}

/// Refuses the keys that belong to clients, and prefixes of these keys only.
pub(super) fn check_reserved(key: &str) -> Result<(), Error> {
    let Some(prefix) = reserved::prefix_of(key) else { return Ok(()) };
    let why = format!("keys that begin with {prefix:?} are reserved: use another key");
    Err(Error::new(ErrorCode::Invalid, why))
}

pub(super) fn is_reserved(key: &str) -> bool {
    reserved::prefix_of(key).is_some()
}

/// Where a listing goes on after a page that ends with the key `next`. Skips the rest of a reserved prefix.
pub(super) fn next_start(next: String) -> String {
    match reserved::prefix_of(&next) {
        Some(prefix) => next.max(format!("{prefix}{}", char::MAX)),
        None => next,
    }
}

impl Caller {
    /// Checks that the caller may read a key, and that the key is not reserved.
    pub(super) fn may_read(&self, key: &str) -> Result<(), Error> {
        check_reserved(key)?;
        self.rights.check_read(key)
    }

    /// Checks that the caller may change a key, and that the key is not reserved.
    pub(super) fn may_write(&self, key: &str) -> Result<(), Error> {
        check_reserved(key)?;
        self.rights.check_write(key)
    }
}
