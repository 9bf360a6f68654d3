//! The sender of a request to the routes of a daemon that has no door.

use std::sync::Arc;

use aft_api::ErrorCode;
use aft_door::Rights;
use axum::extract::{FromRequestParts, Request};
use bytes::Bytes;
use http::request::Parts;

use super::{Problem, body};
use crate::connections::OpenRequest;
use crate::error::Error;

/// A handler with this argument runs only for a request that the guards of the port have admitted.
#[derive(Clone)]
pub struct Guest {
    rights: Option<Arc<Rights>>,
    request: Arc<OpenRequest>,
}

impl Guest {
    pub(crate) fn new(rights: Option<Arc<Rights>>, request: Arc<OpenRequest>) -> Self {
        Self { rights, request }
    }

    /// The rights of the request's token. `None` on a port without tokens.
    pub fn rights(&self) -> Option<&Rights> {
        self.rights.as_deref()
    }

    /// Reads the text of a JSON object. An empty body counts as an object without members.
    pub async fn json_object(&self, request: Request, bytes_max: usize) -> Result<Bytes, Problem> {
        body::json_object(request, (bytes_max, "the limit of this path")).await
    }

    /// Waits until there is memory for a response of this size.
    pub async fn make_room(&self, bytes: usize) -> Result<(), Problem> {
        // The response may tell an effect, so it is never refused.
        Ok(self.request.make_room(bytes, false).await?)
    }
}

impl<S: Sync> FromRequestParts<S> for Guest {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let missing = || Error::new(ErrorCode::Unauthenticated, "no_token", "");
        Ok(parts.extensions.remove::<Result<Self, Error>>().ok_or_else(missing)??)
    }
}
