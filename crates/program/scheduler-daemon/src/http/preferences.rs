//! The header `Prefer` (RFC 7240), which says whether and for how long a caller waits.

use std::time::Duration;

use aft_api::ErrorCode;
use aft_grpc_http::http::Problem;
use axum::http::HeaderMap;

/// A longer wait is cut to this.
const WAIT_MAX: Duration = Duration::from_secs(3_600);

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Preferences {
    /// The call is stored, and the response may be the URL of its result.
    pub(super) responds_async: bool,
    /// Never zero.
    pub(super) wait: Option<Duration>,
}

impl Preferences {
    pub(super) fn of(headers: &HeaderMap) -> Result<Self, Problem> {
        let mut found = Self::default();
        let lists = headers.get_all("prefer").iter().filter_map(|list| list.to_str().ok());
        for preference in lists.flat_map(|list| list.split(',')) {
            // The standard wants parameters and unknown preferences to be ignored.
            let preference = preference.split(';').next().unwrap_or_default();
            let (name, value) = preference.split_once('=').unwrap_or((preference, ""));
            match name.trim().to_ascii_lowercase().as_str() {
                "respond-async" => found.responds_async = true,
                "wait" => found.wait = Some(seconds(value)?).filter(|wait| !wait.is_zero()),
                _ => {}
            }
        }
        Ok(found)
    }
}

fn seconds(text: &str) -> Result<Duration, Problem> {
    let seconds = text.trim().trim_matches('"').parse().map_err(|_| {
        let why = "in the header Prefer, wait must be a whole number of seconds, as in wait=30";
        Problem::of(ErrorCode::Invalid, "bad_header", why)
    })?;
    Ok(Duration::from_secs(seconds).min(WAIT_MAX))
}
