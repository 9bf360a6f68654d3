//! The errors of requests to a sidecar.

use aft_api::ErrorCode;

use crate::SessionToken;

/// What went wrong, and what the caller can do about it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{detail} ({})", .code.advice())]
pub struct Error {
    /// Decides what the caller should do.
    pub code: ErrorCode,
    /// What went wrong, in words.
    pub detail: String,
    /// With [`ErrorCode::AlreadyCommitted`]: the session token of the commit, if it is known.
    pub session_token: Option<SessionToken>,
}

impl Error {
    /// Creates an error. An empty text stands for the general meaning of the code.
    pub fn new(code: ErrorCode, detail: impl Into<String>) -> Self {
        let detail = detail.into();
        let detail = if detail.is_empty() { code.meaning().to_owned() } else { detail };
        Self { code, detail, session_token: None }
    }

    /// The transaction id has taken effect before, in the commit with this token.
    pub fn already_committed(session_token: Option<SessionToken>) -> Self {
        Self { session_token, ..Self::new(ErrorCode::AlreadyCommitted, "") }
    }
}
