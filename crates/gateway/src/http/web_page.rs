//! Protects a port on loopback against web pages.
//!
//! A web page can make the user's browser send requests to this machine. The page of another site cannot read the
//! responses, and cannot send JSON or change keys without the consent of the server. But its site can give its own host
//! name the address of this machine (DNS rebinding). Then the browser takes the server for a part of the page's site. The
//! header `Host` shows that name. Names of web sites have a dot, and names such as `localhost` have none.

use std::net::IpAddr;

use aft_client::{Error, ErrorCode};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::header::HOST;
use http::uri::Authority;
use http::{HeaderMap, Uri};

use super::Problem;

/// Refuses requests that name a host that a web site can own.
pub(super) async fn refuse(request: Request, next: Next) -> Response {
    if is_local(request.uri(), request.headers()) {
        return next.run(request).await;
    }
    let why = "the header Host could be that of a web site: use \"localhost\" or an IP address in the URL, or start the \
               sidecar with --tokens";
    Problem::from(Error::new(ErrorCode::Forbidden, why)).into_response()
}

/// Whether no web site can own the host that a request names.
pub(crate) fn is_local(uri: &Uri, headers: &HeaderMap) -> bool {
    let header = headers.get(HOST).and_then(|host| host.to_str().ok());
    // HTTP/2 has the host in the URI.
    let host = uri.authority().cloned().or_else(|| header?.parse().ok());
    let Some(host) = host.as_ref().map(Authority::host) else { return header.is_none() };
    let address = host.trim_start_matches('[').trim_end_matches(']');
    !host.contains('.') || address.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    #[test]
    fn a_web_site_cannot_own_the_host() {
        for (host, expected) in [
            ("127.0.0.1:8080", true),
            ("[::1]:8080", true),
            ("localhost", true),
            ("localhost.", false),
            ("evil.example:8080", false),
            ("127.0.0.1.evil.example", false),
            ("localhost.evil.example", false),
            ("?", false),
        ] {
            let request = Request::builder().header(HOST, host).body(Body::empty()).unwrap();
            assert_eq!(is_local(request.uri(), request.headers()), expected, "{host}");
        }
    }
}
