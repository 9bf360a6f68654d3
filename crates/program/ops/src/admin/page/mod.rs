//! The page at `/`: one response with its style and its script. The page loads nothing but `/events`, and what its user looks up.

use axum::http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY};
use axum::response::{Html, IntoResponse};

const PAGE: &str = concat!(
    include_str!("index.html"),
    "<style>\n",
    include_str!("style.css"),
    "</style>\n<script>\n\"use strict\";\n",
    include_str!("format.js"),
    include_str!("charts.js"),
    include_str!("queue.js"),
    include_str!("panels.js"),
    include_str!("lookup.js"),
    include_str!("main.js"),
    "</script>\n",
);

/// The page shows names that clients have chosen. Even a fault of the page must not send them, or the token, to another site.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; connect-src 'self'; \
                      img-src data:; form-action 'none'; base-uri 'none'; frame-ancestors 'none'";

pub(super) async fn show() -> impl IntoResponse {
    ([(CONTENT_SECURITY_POLICY, POLICY), (CACHE_CONTROL, "no-cache")], Html(PAGE))
}
