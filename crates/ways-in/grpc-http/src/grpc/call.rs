//! What holds for all calls: the client's deadline, and the limits of a message, which are checked before it is decoded.

use std::sync::Arc;
use std::time::Duration;

use aft_api::ErrorCode;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Uri};
use prost::encoding::{DecodeContext, decode_key, skip_field};
use tokio::time::{Instant, timeout_at};

use crate::caller::Caller;
use crate::error::Error;
use crate::options::Options;
use crate::shared::Shared;
use crate::transfer::read_whole;

/// The header with the client's deadline.
const TIMEOUT: &str = "grpc-timeout";
/// Before each message: one byte that says whether it is compressed, and four with its length.
const PREFIX_BYTES: usize = 5;
/// The method whose message is handed on in the extensions of its request.
const TRANSACT: &str = "/aft.v1.Aft/Transact";
/// How many fields a message may have beside its keys: session tokens, nodes, and single fields.
const OTHER_FIELDS_MAX: usize = 2_048;

/// Whether a request is one of gRPC.
pub(crate) fn is_call<B>(request: &http::Request<B>) -> bool {
    let sent = request.headers().get(CONTENT_TYPE).map(|sent| sent.as_bytes());
    let rest = sent.and_then(|sent| sent.strip_prefix(b"application/grpc"));
    matches!(rest, Some([] | [b'+' | b';', ..]))
}

/// Whether a path belongs to a service that uses keys. Anybody may call the others.
pub(crate) fn needs_caller(uri: &Uri) -> bool {
    ["/aft.v1.Aft/", "/Aft/"].iter().any(|service| uri.path().starts_with(service))
}

/// The response to a call that fails before its method.
pub(crate) fn refusal(why: Error) -> Response {
    tonic::Status::from(why).into_http()
}

/// Serves a call, at most until its deadline.
pub(super) async fn serve(
    State(shared): State<Arc<Shared>>,
    request: Request,
    method: Next,
) -> Response {
    let within = deadline(request.headers());
    let response = async {
        match admit(request, &shared.options).await {
            Ok(request) => method.run(request).await,
            Err(why) => refusal(why),
        }
    };
    let Some(within) = within else { return response.await };
    let until = Instant::now() + within;
    match timeout_at(until, response).await {
        // The timer counts whole milliseconds, so a late response can come before it.
        Ok(response) if Instant::now() <= until => response,
        _ => {
            let why =
                format!("the sidecar had no reply within the client's deadline of {within:?}");
            refusal(Error::new(ErrorCode::DeadlineExceeded, "deadline", why))
        }
    }
}

/// Reads and checks the message of a call. The library would reserve all the memory that a stranger announces, and would
/// decode any number of empty fields.
async fn admit(request: Request, options: &Options) -> Result<Request, Error> {
    if !needs_caller(request.uri()) {
        return Ok(request);
    }
    Caller::of(request.extensions())?;
    let (mut head, body) = request.into_parts();
    let limit = (options.message_bytes_max + PREFIX_BYTES, "message-bytes-max, and 5 of gRPC");
    let mut body = read_whole(body, limit, announced).await?;
    if body.len() < PREFIX_BYTES || body.len() != announced(&body) {
        return Err(Error::invalid("bad_body", "the call must have exactly one message"));
    }
    if body.first() != Some(&0) {
        let why = "the sidecar takes no compressed messages";
        return Err(Error::new(ErrorCode::Unsupported, "compressed", why));
    }
    let message = body.slice(PREFIX_BYTES..);
    if head.uri.path() == TRANSACT {
        head.extensions.insert(aft_door::decode(message, options.keys_max)?);
        body = Bytes::from_static(&[0; PREFIX_BYTES]);
    } else {
        check_count(&message, options.keys_max)?;
    }
    Ok(Request::from_parts(head, body.into()))
}

/// The length of the first message with its prefix. 0 if the prefix is incomplete.
fn announced(body: &[u8]) -> usize {
    let Some([_, length @ ..]) = body.first_chunk::<PREFIX_BYTES>() else { return 0 };
    PREFIX_BYTES.saturating_add(u32::from_be_bytes(*length) as usize)
}

/// Counts the fields of a message. The messages inside of those of these methods have no lists.
fn check_count(mut message: &[u8], keys_max: usize) -> Result<(), Error> {
    for _ in 0..keys_max.saturating_add(OTHER_FIELDS_MAX) {
        if message.is_empty() {
            return Ok(());
        }
        let skipped = decode_key(&mut message)
            .and_then(|(tag, kind)| skip_field(kind, tag, &mut message, DecodeContext::default()));
        skipped.map_err(|why| Error::invalid("bad_body", why))?;
    }
    let why = format!("the request has more than {keys_max} keys (keys-max)");
    Err(Error::new(ErrorCode::TooLarge, "too_many_keys", why))
}

/// The deadline that a client has set.
fn deadline(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(TIMEOUT)?.to_str().ok()?;
    let (number, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    // The protocol allows at most 8 digits.
    let number = number.parse().ok().filter(|_| number.len() <= 8)?;
    match unit {
        "H" => Some(Duration::from_secs(number * 3600)),
        "M" => Some(Duration::from_secs(number * 60)),
        "S" => Some(Duration::from_secs(number)),
        "m" => Some(Duration::from_millis(number)),
        "u" => Some(Duration::from_micros(number)),
        "n" => Some(Duration::from_nanos(number)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadlines_have_a_unit() {
        for (text, deadline_ms) in [
            ("2H", Some(7_200_000)),
            ("3M", Some(180_000)),
            ("4S", Some(4_000)),
            ("99999999m", Some(99_999_999)),
            ("6000u", Some(6)),
            ("7000000n", Some(7)),
            ("999999999m", None),
            ("m", None),
            ("", None),
            ("5", None),
            ("5é", None),
            ("-5m", None),
        ] {
            let value = text.as_bytes().try_into().unwrap();
            let header = (http::HeaderName::from_static(TIMEOUT), value);
            let found = deadline(&HeaderMap::from_iter([header]));
            assert_eq!(found, deadline_ms.map(Duration::from_millis), "{text:?}");
        }
    }
}
