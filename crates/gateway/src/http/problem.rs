//! Errors as problem details (RFC 9457).

use aft_client::{Error, ErrorCode, SessionToken};
use axum::Json;
use axum::response::{IntoResponse, Response};
use http::header::{CONTENT_TYPE, LOCATION, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderValue, StatusCode};
use serde::Serialize;
use utoipa::ToSchema;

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
    id: Option<String>,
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
    /// Only with the code `ALREADY_COMMITTED` at a start: the transaction id that has taken effect.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    id: Option<String>,
}

impl Problem {
    /// An error with another status than that of its code.
    pub(super) fn new(status: StatusCode, error: Error) -> Self {
        Self(Box::new(Parts { status, error, url: None, id: None }))
    }

    /// The request is invalid.
    pub(super) fn invalid(why: impl Into<String>) -> Self {
        Error::new(ErrorCode::Invalid, why).into()
    }

    /// The transaction runs on another node, which serves the request at this URL.
    pub(super) fn wrong_node(url: String) -> Self {
        let mut problem = Self::from(Error::new(ErrorCode::WrongNode, ""));
        problem.0.url = Some(url);
        problem
    }

    /// The transaction id has taken effect before.
    pub(super) fn already_committed(id: String, token: Option<SessionToken>) -> Self {
        let mut problem = Self::from(Error::already_committed(token));
        problem.0.id = Some(id);
        problem
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let status = StatusCode::from_u16(error.code.http_status());
        Self::new(status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), error)
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let Parts { status, error: Error { code, detail, session_token }, url, id } = *self.0;
        let location = url.as_deref().and_then(|url| HeaderValue::from_str(url).ok());
        let details = Details {
            r#type: format!("urn:aft:error:{code}"),
            title: code.meaning(),
            status: status.as_u16(),
            detail,
            code: code.name(),
            advice: code.advice(),
            url,
            session_token: session_token.map(|token| token.to_string()),
            id,
        };
        let mut response = (status, Json(details)).into_response();
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(PROBLEM_TYPE));
        headers.extend(location.map(|url| (LOCATION, url)));
        match status {
            StatusCode::UNAUTHORIZED => {
                headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
            }
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => {
                headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
            }
            _ => {}
        }
        response
    }
}
