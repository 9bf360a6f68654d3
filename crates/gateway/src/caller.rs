//! Who has sent a request.

use std::sync::Arc;

use aft_client::grpc::BRANCH;
use aft_client::{Client, Error, ErrorCode, Outcome};
use axum::extract::FromRequestParts;
use http::request::Parts;
use http::{Extensions, HeaderMap};

use crate::Rights;
use crate::http::Problem;

/// The sender of a request: what it may do, and its connection to the sidecar.
#[derive(Clone)]
pub struct Caller {
    /// The client of the sidecar for this caller. Each network connection has one, so the sidecar serves all network
    /// connections in turns, and limits what each may have. The client reaches only the transactions of the caller.
    pub client: Client,
    /// What the caller may do. The handler checks each key.
    pub rights: Arc<Rights>,
}

/// What the server has found out about the sender of a request.
#[derive(Clone)]
pub(crate) struct Identified(pub(crate) Result<Caller, Error>);

impl Caller {
    /// The sender of a request with these headers. `client` is that of the request's connection.
    pub(crate) fn new(
        client: &Client,
        rights: Arc<Rights>,
        headers: &HeaderMap,
    ) -> Result<Self, Error> {
        let client = client.with_owner(rights.owner.clone());
        let Some(branch) = headers.get(BRANCH) else { return Ok(Self { client, rights }) };
        let number = branch.to_str().ok().and_then(|text| text.parse().ok()).ok_or_else(|| {
            let why = format!("the header {BRANCH} must be a decimal number below 2^64");
            Error::new(ErrorCode::Invalid, why)
        })?;
        Ok(Self { client: client.in_branch(number), rights })
    }

    /// The sender of the request with these extensions.
    ///
    /// # Errors
    /// If the request has no valid token, and needs one.
    pub fn of(extensions: &Extensions) -> Result<Self, Error> {
        let missing = || Error::new(ErrorCode::Unauthenticated, "");
        extensions.get::<Identified>().ok_or_else(missing)?.0.clone()
    }

    /// Whether the work under a transaction id has taken effect. With `keep_open`, the question changes nothing.
    pub(crate) async fn outcome(&self, id: &str, keep_open: bool) -> Result<Outcome, Error> {
        if keep_open {
            return Ok(self.client.peek(id).await?.unwrap_or(Outcome::Aborted));
        }
        self.client.outcome(id).await
    }
}

impl<S: Sync> FromRequestParts<S> for Caller {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        Self::of(&parts.extensions).map_err(Problem::from)
    }
}
