//! Errors as problem details (RFC 9457).

use std::fmt::Display;

use aft_api::{ErrorCode, v1};
use axum::Json;
use axum::response::{IntoResponse, Response};
use http::header::{CONTENT_TYPE, LOCATION, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderValue, StatusCode};
use serde::Serialize;
use serde_json::{Map, Value};
use utoipa::ToSchema;

use super::once::mark_replay;
use crate::error::Error;
use crate::token;

/// The content type of problem details.
pub(super) const PROBLEM_TYPE: &str = "application/problem+json";

/// An error as the response of HTTP.
#[derive(Debug)]
pub struct Problem(Box<Parts>);

#[derive(Debug)]
struct Parts {
    status: StatusCode,
    error: Error,
    url: Option<String>,
    members: Map<String, Value>,
    /// A title and an advice in place of those of the code.
    words: Option<(&'static str, &'static str)>,
}

/// Why a request has failed, as RFC 9457 describes errors.
#[derive(Serialize, ToSchema)]
#[schema(as = Problem)]
pub(super) struct Details {
    /// A name of the kind of error. It contains the code.
    #[schema(example = "urn:aft:error:CONFLICT")]
    r#type: String,
    /// What the code means.
    title: &'static str,
    /// The HTTP status.
    #[schema(minimum = 400, maximum = 599)]
    status: u16,
    /// What went wrong in this request.
    detail: String,
    /// The error code. `docs/errors.md` lists all codes.
    #[schema(example = "CONFLICT")]
    code: &'static str,
    /// Tells the causes of one code apart.
    reason: String,
    /// What the caller should do.
    advice: &'static str,
    /// Only with the code `WRONG_NODE`: the URL of this request at the node that runs the transaction.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    url: Option<String>,
    /// Only with the code `ALREADY_COMMITTED`: the session token of the commit, if it is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    session_token: Option<String>,
    /// With the code `ALREADY_COMMITTED` at a start: the transaction id that has taken effect.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    id: Option<String>,
    /// Only if the work may succeed when it runs again.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    retry: Option<Retry>,
    /// The key that is the cause, if there is one. A long key is cut.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    key: Option<String>,
    /// Only if no further run with the request's tokens can commit. A retry must then begin with the first function.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    culprit: Option<Culprit>,
}

/// The function that has made the tokens of a try useless.
#[derive(Serialize, ToSchema)]
pub(super) struct Culprit {
    /// The name of the step. Empty if the step has no name, or if no single step is the cause.
    name: String,
    /// The number of the call in a plan, or 0.
    call: u32,
}

impl Culprit {
    pub(super) fn of(failure: &v1::Failure) -> Option<Self> {
        let culprit = failure.culprit.as_ref()?;
        Some(Self { name: culprit.name.clone(), call: culprit.call })
    }
}

/// How to try the work again.
#[derive(Serialize, ToSchema)]
pub(super) struct Retry {
    /// The pause before the next try, in milliseconds. It grows with the `tries` of a request to `/v1/transact`.
    pause_ms: u32,
    /// How long the next beginning should wait for a running attempt of the id, in milliseconds.
    wait_ms: u32,
}

impl From<v1::Retry> for Retry {
    fn from(v1::Retry { pause_ms, wait_ms }: v1::Retry) -> Self {
        Self { pause_ms, wait_ms }
    }
}

/// A problem with what else its route tells.
#[derive(Serialize)]
struct Extended {
    #[serde(flatten)]
    details: Details,
    #[serde(flatten)]
    members: Map<String, Value>,
}

impl Problem {
    /// An error with the status and the advice of its code. `reason` is for programs, and `detail` is for people.
    pub fn of(code: ErrorCode, reason: &str, detail: impl Display) -> Self {
        Error::new(code, reason, detail).into()
    }

    /// The same problem with another status, title and advice. Those of the codes are about a sidecar and its transactions.
    #[must_use]
    pub fn reworded(
        mut self,
        status: StatusCode,
        title: &'static str,
        advice: &'static str,
    ) -> Self {
        self.0.status = status;
        self.0.words = Some((title, advice));
        self
    }

    /// An error with another status than that of its code.
    pub(super) fn new(status: StatusCode, error: Error) -> Self {
        Self(Box::new(Parts { status, error, url: None, members: Map::new(), words: None }))
    }

    /// The body has a type or an encoding that the port does not take.
    pub(crate) fn unsupported_type(why: &str) -> Self {
        Self::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, Error::invalid("bad_type", why))
    }

    /// The transaction runs on another node, which serves the request at this URL.
    pub(super) fn wrong_node(url: String) -> Self {
        let mut problem = Self::from(Error::new(ErrorCode::WrongNode, "wrong_node", ""));
        problem.0.url = Some(url);
        problem
    }

    /// The same problem with further members in its body.
    #[must_use]
    pub fn with_members(mut self, members: Map<String, Value>) -> Self {
        self.0.members = members;
        self
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let status = StatusCode::from_u16(error.code().http_status());
        Self::new(status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), error)
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let Parts { status, error, url, mut members, words } = *self.0;
        let (code, failure, reply) = (error.code(), error.failure(), error.reply());
        let location = url.as_deref().and_then(|url| HeaderValue::from_bytes(url.as_bytes()).ok());
        members.remove("id");
        let (title, advice) = words.unwrap_or_else(|| {
            (code.meaning_for(&failure.reason), code.advice_for(&failure.reason))
        });
        let details = Details {
            r#type: format!("urn:aft:error:{code}"),
            title,
            status: status.as_u16(),
            detail: failure.detail.clone(),
            code: code.name(),
            reason: failure.reason.clone(),
            advice,
            url,
            session_token: token::text(&reply.token),
            id: Some(reply.id.clone()).filter(|id| !id.is_empty()),
            retry: failure.retry.map(Retry::from),
            key: Some(failure.key.clone()).filter(|key| !key.is_empty()),
            culprit: Culprit::of(failure),
        };
        let mut response = (status, Json(Extended { details, members })).into_response();
        mark_replay(&mut response, reply.replayed && code != ErrorCode::IdReused);
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(PROBLEM_TYPE));
        headers.extend(location.map(|url| (LOCATION, url)));
        match status {
            StatusCode::UNAUTHORIZED => {
                headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
            }
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => {
                let pause_ms = failure.retry.map_or(0, |retry| retry.pause_ms);
                headers.insert(RETRY_AFTER, pause_ms.div_ceil(1_000).max(1).into());
            }
            _ => {}
        }
        response
    }
}
