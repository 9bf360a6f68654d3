//! What holds for all calls: the client's deadline, and the statuses that the gRPC library chooses itself.

use std::convert::Infallible;
use std::time::Duration;

use aft_client::{Error, ErrorCode};
use axum::body::Body;
use http::{HeaderMap, Response, Uri};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::status::{failed, late};

/// The header with the client's deadline.
const TIMEOUT: &str = "grpc-timeout";
/// The header with the status of a call that has failed before it had a reply.
const STATUS: &str = "grpc-status";
/// The library's status for a message above the limit, OUT_OF_RANGE. No method uses this status.
const ABOVE_LIMIT: &str = "11";

/// The deadline that a client has set.
pub(crate) fn deadline(headers: &HeaderMap) -> Option<Duration> {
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

/// The response to a stranger who calls one of the sidecar's own services. The library would read and keep the whole message
/// before a method could refuse it.
pub(crate) fn refusal(uri: &Uri, why: &Error) -> Option<Response<Body>> {
    let is_own = ["/aft.v1.Aft/", "/Aft/"].iter().any(|service| uri.path().starts_with(service));
    is_own.then(|| ended(failed(why.clone())))
}

/// Waits for the response, at most until the deadline.
pub(crate) async fn finish(
    deadline: Option<Duration>,
    message_bytes_max: usize,
    response: impl Future<Output = Result<Response<Body>, Infallible>>,
) -> Result<Response<Body>, Infallible> {
    let response = match deadline {
        None => response.await?,
        Some(within) => {
            let until = Instant::now() + within;
            match timeout_at(until, response).await {
                // The timer counts whole milliseconds, so a late response can come before it.
                Ok(response) if Instant::now() <= until => response?,
                _ => return Ok(ended(late(within))),
            }
        }
    };
    if response.headers().get(STATUS).is_some_and(|status| status == ABOVE_LIMIT) {
        let why = format!(
            "the request has more than --message-bytes-max ({message_bytes_max} bytes) allows"
        );
        return Ok(ended(failed(Error::new(ErrorCode::TooLarge, why))));
    }
    Ok(response)
}

fn ended(status: Status) -> Response<Body> {
    status.into_http()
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
            let header = (http::HeaderName::from_static(TIMEOUT), text.parse().unwrap());
            let found = deadline(&HeaderMap::from_iter([header]));
            assert_eq!(found, deadline_ms.map(Duration::from_millis), "{text:?}");
        }
    }
}
