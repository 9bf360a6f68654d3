//! The name by which a client has reached this server.

use http::header::HOST;
use http::uri::Authority;
use http::{HeaderMap, Uri};

/// The host that a request names, with its port.
pub(crate) fn host(uri: &Uri, headers: &HeaderMap) -> Option<Authority> {
    // HTTP/2 has the host in the URI.
    let host = uri.authority().cloned().or_else(|| headers.get(HOST)?.to_str().ok()?.parse().ok());
    host.filter(|host| !host.as_str().contains('@'))
}
