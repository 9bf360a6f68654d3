//! Protects a port without tokens against web pages.
//!
//! A web page can make the user's browser send requests to this machine. The browser then names the page's site in the
//! headers `Origin` or `Sec-Fetch-Site`. The site can also give its own host name the address of this machine (DNS
//! rebinding). Then the browser takes the server for a part of the page's site, but the header `Host` shows that name.
//! Names of web sites have a dot, and names such as `localhost` have none.

use std::net::IpAddr;

use aft_api::ErrorCode;
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::header::{HOST, ORIGIN};
use http::{HeaderMap, Uri};

use crate::error::Error;
use crate::host::host;
use crate::http::Problem;

/// A layer for other servers on loopback: refuses the requests of web pages.
pub async fn refuse(request: Request, next: Next) -> Response {
    match check(request.uri(), request.headers()) {
        Ok(()) => next.run(request).await,
        Err(why) => Problem::from(why).into_response(),
    }
}

/// A layer for servers that other machines reach by name: refuses only the requests of pages of another origin.
pub async fn refuse_other_origins(request: Request, next: Next) -> Response {
    match check_origin(request.uri(), request.headers()) {
        Ok(()) => next.run(request).await,
        Err(why) => Problem::from(why).into_response(),
    }
}

/// Both checks below.
pub(crate) fn check(uri: &Uri, headers: &HeaderMap) -> Result<(), Error> {
    check_origin(uri, headers).and_then(|()| check_host(uri, headers))
}

/// Refuses a request that a page of another origin has made. Such a page may link to this server.
pub(crate) fn check_origin(uri: &Uri, headers: &HeaderMap) -> Result<(), Error> {
    let text = |name| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let is_foreign = match text(ORIGIN.as_str()) {
        Some(origin) => {
            let named = origin.split_once("://").map(|(_, named)| named);
            named.zip(host(uri, headers)).is_none_or(|(named, own)| own != named)
        }
        None => {
            let is_link = text("sec-fetch-dest") == Some("document");
            !is_link && !matches!(text("sec-fetch-site"), None | Some("none" | "same-origin"))
        }
    };
    if is_foreign {
        return Err(refused("a web page of another origin has made this request"));
    }
    Ok(())
}

/// Refuses a request that names a host that a web site can own.
pub(crate) fn check_host(uri: &Uri, headers: &HeaderMap) -> Result<(), Error> {
    let is_local = host(uri, headers).map_or(!headers.contains_key(HOST), |named| {
        let address = named.host().trim_start_matches('[').trim_end_matches(']');
        !address.contains('.') || address.parse::<IpAddr>().is_ok()
    });
    if is_local {
        return Ok(());
    }
    Err(refused(
        "the header Host could be that of a web site: use \"localhost\" or an IP address in the URL",
    ))
}

fn refused(why: &str) -> Error {
    Error::new(ErrorCode::Forbidden, "web_page", why)
}

#[cfg(test)]
mod tests {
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
            let request = http::Request::builder().header(HOST, host).body(()).unwrap();
            assert_eq!(check_host(request.uri(), request.headers()).is_ok(), expected, "{host}");
        }
    }
}
