//! Why a request has failed.

use crate::ErrorCode;
use crate::v1::{Failure, TransactResponse};

/// The most characters of a key in a failure. gRPC carries failures in headers, which clients limit to 8 KiB.
const KEY_CHARACTERS_MAX: usize = 256;

impl Failure {
    /// Creates a failure. `reason` is for programs, and `detail` is for people.
    pub fn new(code: ErrorCode, reason: &str, detail: impl Into<String>) -> Self {
        let (code, reason) = (code.name().to_owned(), reason.to_owned());
        Self { code, reason, detail: detail.into(), ..Self::default() }
    }

    /// The same failure with the key that is its cause.
    #[must_use]
    pub fn about(self, key: &str) -> Self {
        Self { key: key.chars().take(KEY_CHARACTERS_MAX).collect(), ..self }
    }

    /// The code. One that only a newer sidecar knows counts as [`ErrorCode::Internal`].
    pub fn error_code(&self) -> ErrorCode {
        ErrorCode::named(&self.code).unwrap_or(ErrorCode::Internal)
    }
}

impl From<Failure> for TransactResponse {
    /// The reply to a request that has changed nothing.
    fn from(failure: Failure) -> Self {
        Self { error: Some(failure), ..Self::default() }
    }
}
