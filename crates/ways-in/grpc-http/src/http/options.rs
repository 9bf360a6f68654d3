//! Refuses each header and query parameter that would change what is stored or read, unless the route obeys it.
//!
//! A route obeys what its description in `/openapi.json` names. So nothing is ignored, and nothing is left undescribed.

use std::sync::Arc;

use axum::extract::{FromRequestParts, Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::header::{
    ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE, HeaderName, IF_MATCH, IF_NONE_MATCH,
    TRANSFER_ENCODING,
};
use http::request::Parts;
use http::{HeaderMap, HeaderValue};
use utoipa::openapi::RefOr;
use utoipa::openapi::path::{Operation, ParameterIn};

use super::running::Running;
use super::{Problem, Site};
use crate::caller::Caller;
use crate::error::Error;
use crate::token;

/// The standard and customary headers that ask for another effect. All that begin with `aft-` do so, too.
const DECISIVE: [&str; 14] = [
    "content-range",
    "expires",
    "if",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "if-unmodified-since",
    "range",
    "isolation",
    "x-http-method",
    "x-http-method-override",
    "x-idempotency-key",
    "x-method-override",
];

/// What one route obeys.
pub(super) struct Obeyed {
    headers: Vec<String>,
    query: Vec<String>,
    has_transaction: bool,
}

impl Obeyed {
    pub(super) fn by(operation: &Operation) -> Arc<Self> {
        let names = |place: ParameterIn| -> Vec<String> {
            let all = operation.parameters.iter().flatten().filter_map(|one| match one {
                RefOr::T(parameter) => Some(parameter),
                RefOr::Ref(_) => None,
            });
            all.filter(|one| one.parameter_in == place).map(|one| one.name.to_lowercase()).collect()
        };
        Arc::new(Self {
            headers: names(ParameterIn::Header),
            query: names(ParameterIn::Query),
            has_transaction: names(ParameterIn::Path).iter().any(|name| name == "transaction"),
        })
    }

    fn check_headers(&self, headers: &HeaderMap) -> Result<(), Error> {
        for name in headers.keys() {
            let is_decisive = is_decisive(name);
            if is_decisive && !self.headers.iter().any(|obeyed| obeyed == name.as_str()) {
                let why = format!(
                    "this request takes no header {name}: /openapi.json lists the headers of each request"
                );
                return Err(Error::invalid("header_not_obeyed", why));
            }
            let is_single = (is_decisive || name == CONTENT_TYPE) && !is_list(name);
            if is_single
                && headers.get_all(name).iter().any(|value| Some(value) != headers.get(name))
            {
                let why = format!("the request has the header {name} twice, with different values");
                return Err(Error::invalid("bad_header", why));
            }
        }
        Ok(())
    }

    fn check_query(&self, query: &str) -> Result<(), Error> {
        let pairs: Vec<(String, String)> = serde_urlencoded::from_str(query).unwrap_or_default();
        // The library replaces bytes that are not UTF-8, and so would name other keys.
        let replaced =
            pairs.iter().map(|(_, text)| text.matches('\u{fffd}').count()).sum::<usize>();
        let sent =
            query.to_uppercase().replace("%EF%BF%BD", "\u{fffd}").matches('\u{fffd}').count();
        if replaced > sent {
            return Err(Error::invalid("bad_query", "the query of the URL is not UTF-8"));
        }
        match pairs.iter().find(|(name, _)| !self.query.contains(name)) {
            None => Ok(()),
            Some((name, _)) => Err(Error::invalid(
                "parameter_not_obeyed",
                format_args!("this request takes no parameter {name:?}; a key has \"?\" as %3F"),
            )),
        }
    }
}

/// Runs before each handler, and so before the body is read.
pub(super) async fn check(
    State((obeyed, site)): State<(Arc<Obeyed>, Arc<Site>)>,
    request: Request,
    handler: Next,
) -> Response {
    let (mut head, body) = request.into_parts();
    if let Err(problem) = check_head(&obeyed, &site, &mut head).await {
        return problem.into_response();
    }
    if let Some(name) = encoded_by(&head.headers) {
        let why = format!("the sidecar does not decode bodies: send the body without {name}");
        let taken = [(ACCEPT_ENCODING, HeaderValue::from_static("identity"))];
        return (taken, Problem::unsupported_type(&why)).into_response();
    }
    handler.run(Request::from_parts(head, body)).await
}

async fn check_head(obeyed: &Obeyed, site: &Arc<Site>, head: &mut Parts) -> Result<(), Problem> {
    Caller::of(&head.extensions)?;
    if obeyed.has_transaction {
        // The node of the transaction judges its requests.
        Running::from_request_parts(head, site).await?;
    }
    obeyed.check_headers(&head.headers)?;
    Ok(obeyed.check_query(head.uri.query().unwrap_or_default())?)
}

fn is_decisive(name: &HeaderName) -> bool {
    name.as_str().starts_with("aft-") || DECISIVE.contains(&name.as_str())
}

/// Whether a request has nothing that [`check`] looks at.
pub(super) fn has_no_options<B>(request: &http::Request<B>) -> bool {
    let is_option = |name: &HeaderName| {
        is_decisive(name) || [CONTENT_TYPE, CONTENT_ENCODING, TRANSFER_ENCODING].contains(name)
    };
    request.uri().query().is_none() && !request.headers().keys().any(is_option)
}

fn is_list(name: &HeaderName) -> bool {
    name == IF_MATCH || name == IF_NONE_MATCH || name == token::HEADER
}

/// The header by which the body is more than the bytes that it stands for. The library only removes `chunked`.
fn encoded_by(headers: &HeaderMap) -> Option<HeaderName> {
    let is_other = |name: &HeaderName, plain: &[u8]| {
        let is_plain = |value: &HeaderValue| value.as_bytes().eq_ignore_ascii_case(plain);
        headers.get_all(name).iter().any(|value| !value.is_empty() && !is_plain(value))
    };
    [(CONTENT_ENCODING, &b"identity"[..]), (TRANSFER_ENCODING, b"chunked")]
        .into_iter()
        .find_map(|(name, plain)| is_other(&name, plain).then_some(name))
}
