//! The errors of requests to a sidecar.

use aft_api::ErrorCode;
use aft_api::v1::TransactResponse;

use crate::SessionToken;

/// What went wrong, and what the caller can do about it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{detail} ({})", .code.advice_for(self.reason()))]
pub struct Error {
    /// Decides what the caller should do.
    pub code: ErrorCode,
    /// What went wrong, in words. The [reason](Self::reason) follows in square brackets.
    pub detail: String,
    /// With [`ErrorCode::AlreadyCommitted`]: the session token of the commit, if it is known.
    pub session_token: Option<SessionToken>,
}

/// Why [`Client::try_run_once`](crate::Client::try_run_once) has failed. `E` is the error of the work.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RunError<E> {
    /// The work has returned this error.
    #[error(transparent)]
    Work(E),
    /// The beginning or the commit has failed.
    #[error(transparent)]
    Sidecar(#[from] Error),
    /// The work has failed, maybe because of outdated values. The time for further tries is over.
    #[error("{error}")]
    Unconfirmed {
        /// Why the sidecar has not confirmed the reads of the work.
        error: Error,
        /// The error of the work.
        #[source]
        cause: E,
    },
}

impl<E: From<Error>> RunError<E> {
    /// The error as the type of the work, which has no room for a cause.
    pub(crate) fn flattened(self) -> E {
        match self {
            Self::Work(error) => error,
            Self::Sidecar(error) | Self::Unconfirmed { error, .. } => error.into(),
        }
    }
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

    /// Tells the causes of one code apart, such as `draining`. `docs/api.md` lists them under "Reasons". Empty if the sidecar gave none.
    // A further field would break the programs that take an error apart.
    pub fn reason(&self) -> &str {
        let last = self.detail.strip_suffix(']').and_then(|text| text.rsplit_once(" ["));
        last.map_or("", |(_, reason)| reason)
    }

    /// Whether nothing took effect, and a new try of the whole work may succeed. The code alone does not tell: the functions of
    /// a chain would meet some conflicts with each other in each try.
    pub fn is_retryable(&self) -> bool {
        self.code.is_retryable() && !self.is_among_functions()
    }

    pub(crate) fn is_among_functions(&self) -> bool {
        matches!(self.reason(), "parallel_writes" | "duplicate_step" | "needs_row")
    }

    pub(crate) fn invalid(reason: &str, why: &str) -> Self {
        Self::new(ErrorCode::Invalid, format!("{why} [{reason}]"))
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
