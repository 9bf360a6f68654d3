//! The errors of requests to a sidecar.

use aft_api::ErrorCode;
use aft_api::v1::TransactResponse;

use crate::SessionToken;

/// What went wrong, and what the caller can do about it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{detail} ({})", .code.advice())]
pub struct Error {
    /// Decides what the caller should do.
    pub code: ErrorCode,
    /// What went wrong, in words. The [reason](Self::reason) follows in square brackets.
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

    /// Tells the causes of one code apart, such as `draining`. `docs/errors.md` lists them. Empty if the sidecar gave none.
    // A further field would break the programs that take an error apart.
    pub fn reason(&self) -> &str {
        let last = self.detail.strip_suffix(']').and_then(|text| text.rsplit_once(" ["));
        last.map_or("", |(_, reason)| reason)
    }

    pub(crate) fn in_reply(reply: &TransactResponse) -> Option<Self> {
        let failure = reply.error.as_ref()?;
        let mut error = Self::new(failure.error_code(), &failure.detail);
        if !failure.reason.is_empty() {
            error.detail = format!("{} [{}]", error.detail, failure.reason);
        }
        Some(Self { session_token: SessionToken::of(&reply.token), ..error })
    }

    /// The reply, or the error in it.
    pub(crate) fn check(reply: TransactResponse) -> Result<TransactResponse, Self> {
        Self::in_reply(&reply).map_or(Ok(reply), Err)
    }

    pub(crate) fn incomplete_reply() -> Self {
        Self::new(ErrorCode::Internal, "the reply of the sidecar lacks a part")
    }
}
