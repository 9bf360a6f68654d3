//! The headers `Idempotency-Key` and `Aft-Scope`, by which a repeated request takes effect once.

use aft_api::v1::step::Step;
use aft_api::v1::transact_request::End;
use aft_api::v1::{Begin, Commit, Once, TransactRequest, TransactResponse};
use axum::extract::FromRequestParts;
use axum::response::{IntoResponse, Response};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, StatusCode};

use super::Problem;
use super::conditions::etag;
use crate::caller::Caller;
use crate::error::Error;
use crate::single_steps::Place;
use crate::token;

const IDEMPOTENCY_KEY: &str = "idempotency-key";
const SCOPE: &str = "aft-scope";
/// Says in a response that the request has been answered before, and has changed nothing this time.
const REPLAYED: (&str, HeaderValue) = ("idempotent-replayed", HeaderValue::from_static("true"));
/// How long a duplicate waits for the attempt that runs under its id, in milliseconds.
const DUPLICATE_WAIT_MS: u32 = 10_000;

/// The id and the scope in the headers of a request. Each is empty if the request has none.
pub(super) struct Named {
    pub(super) id: String,
    pub(super) scope: String,
}

impl<S: Send + Sync> FromRequestParts<S> for Named {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let headers = &parts.headers;
        Ok(Self { id: text(headers, IDEMPOTENCY_KEY)?, scope: text(headers, SCOPE)? })
    }
}

impl Named {
    /// Adds the headers to what the body says. `None` if the request names no work.
    pub(super) fn with(self, mut once: Once) -> Result<Option<Once>, Error> {
        for (name, header, member) in
            [(IDEMPOTENCY_KEY, self.id, &mut once.id), (SCOPE, self.scope, &mut once.scope)]
        {
            if member.is_empty() {
                *member = header;
            } else if !header.is_empty() && header != *member {
                let why = format!("the header {name} and the body differ: send one of them");
                return Err(Error::invalid("bad_header", why));
            }
        }
        if once.id.is_empty() && !once.scope.is_empty() {
            return Err(Error::invalid("no_id", "a scope needs an id, such as an Idempotency-Key"));
        }
        Ok((once != Once::default()).then_some(once))
    }

    /// Takes steps as a transaction of its own, which takes effect once if the request has an id. `operation` names the
    /// route; the door compares it and the steps with those of a repeated request.
    pub(super) async fn write(
        self,
        caller: &Caller,
        (operation, reserved): (String, bool),
        steps: impl IntoIterator<Item = Step>,
    ) -> Result<TransactResponse, Error> {
        let mut request = Place { reserved, ..Place::default() }.request(steps);
        if let Some(once) = self.with(Once::default())? {
            request.once = Some(Once { operation, ..once });
            make_whole(&mut request);
        }
        caller.call(request).await
    }
}

/// Makes a request begin and commit under its id.
pub(super) fn make_whole(request: &mut TransactRequest) {
    request.begin = Some(Begin { wait_ms: DUPLICATE_WAIT_MS });
    request.end = Some(End::Commit(Commit::default()));
}

/// The response to a write. A repeated write gets the same one.
pub(super) fn written(reply: &TransactResponse, has_value: bool) -> Response {
    let mut response = StatusCode::NO_CONTENT.into_response();
    if has_value {
        response.headers_mut().extend(etag(reply.timestamp_ns));
    }
    add_session_token(&mut response, &reply.token);
    mark_replay(&mut response, reply.replayed);
    response
}

pub(super) fn add_session_token(response: &mut Response, token: &[u8]) {
    if let Some(token) = token::text(token).and_then(|token| token.parse().ok()) {
        response.headers_mut().insert(token::HEADER, token);
    }
}

pub(super) fn mark_replay(response: &mut Response, is_replay: bool) {
    if is_replay {
        let (name, value) = REPLAYED;
        response.headers_mut().insert(name, value);
    }
}

/// The header `Idempotency-Key` of a request. Empty if there is none.
pub fn idempotency_key(headers: &HeaderMap) -> Result<String, Problem> {
    Ok(text(headers, IDEMPOTENCY_KEY)?)
}

/// The IETF draft wants the key in double quotes. Many clients send it without.
fn text(headers: &HeaderMap, name: &str) -> Result<String, Error> {
    let invalid = |why: &str| Error::invalid("bad_header", format!("the header {name}: {why}"));
    let mut sent = headers.get_all(name).iter();
    let Some(header) = sent.next() else { return Ok(String::new()) };
    if sent.next().is_some() {
        return Err(invalid("the request has this header twice"));
    }
    let text = std::str::from_utf8(header.as_bytes()).map_err(|_| invalid("it is not UTF-8"))?;
    let text = text.trim();
    let text = match text.strip_prefix('"') {
        None => text.to_owned(),
        Some(rest) => unquoted(rest).ok_or_else(|| invalid("the quotes are not closed"))?,
    };
    if text.is_empty() { Err(invalid("it is empty")) } else { Ok(text) }
}

/// The text up to the closing quote, which must be at the end.
fn unquoted(text: &str) -> Option<String> {
    let mut found = String::with_capacity(text.len());
    let mut characters = text.chars();
    loop {
        match characters.next()? {
            '"' => return characters.next().is_none().then_some(found),
            '\\' => found.push(characters.next()?),
            character => found.push(character),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idempotency_key_may_have_quotes() {
        let id = |sent: &str| {
            let header = (IDEMPOTENCY_KEY.parse().unwrap(), sent.parse().unwrap());
            text(&HeaderMap::from_iter([header]), IDEMPOTENCY_KEY).ok()
        };
        for (sent, expected) in [
            ("\"order 7\"", "order 7"),
            (r#""a\"b\\c""#, r#"a"b\c"#),
            (" evt.1 ", "evt.1"),
            ("a\"b", "a\"b"),
        ] {
            assert_eq!(id(sent).as_deref(), Some(expected));
        }
        for wrong in ["", "\"", "\"\"", "\"a", "\"a\"b", "\"a\\"] {
            assert_eq!(id(wrong), None, "{wrong}");
        }
    }
}
