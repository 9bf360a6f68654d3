//! Why a request has failed: at the door, or on its way there.

use std::fmt::{self, Display, Write};

use aft_api::ErrorCode;
use aft_api::v1::{Failure, TransactResponse};

/// The longest text in an error, in bytes. Errors quote their requests, and gRPC clients take only 8 KiB of headers.
const TEXT_BYTES_MAX: usize = 600;

/// A failure, with what else the reply says.
#[derive(Debug, Clone)]
pub(crate) struct Error(Box<(Failure, TransactResponse)>);

impl Error {
    /// `reason` is for programs, and `detail` is for people. An empty detail stands for the meaning of the code.
    pub(crate) fn new(code: ErrorCode, reason: &str, detail: impl Display) -> Self {
        Failure::new(code, reason, shortened(detail)).into()
    }

    pub(crate) fn invalid(reason: &str, detail: impl Display) -> Self {
        Self::new(ErrorCode::Invalid, reason, detail)
    }

    /// The id in a reply has taken effect, but not by the request.
    pub(crate) fn already_committed(reply: TransactResponse) -> Self {
        Self::of(Failure::new(ErrorCode::AlreadyCommitted, "already_committed", ""), reply)
    }

    pub(crate) fn no_value(key: &str) -> Self {
        let shown: String = key.chars().take(100).collect();
        Self::new(ErrorCode::KeyNotFound, "no_value", format!("the key {shown:?} has no value"))
    }

    /// Tells the failed replies from the others.
    pub(crate) fn check(mut reply: TransactResponse) -> Result<TransactResponse, Self> {
        match reply.error.take() {
            Some(failure) => Err(Self::of(failure, reply)),
            None => Ok(reply),
        }
    }

    fn of(mut failure: Failure, mut reply: TransactResponse) -> Self {
        if failure.detail.is_empty() {
            failure.detail = failure.error_code().meaning().to_owned();
        }
        for text in [&mut failure.detail, &mut failure.key, &mut failure.node] {
            *text = shortened(&text);
        }
        (reply.results, reply.result) = (Vec::new(), None);
        reply.warnings.clear();
        Self(Box::new((failure, reply)))
    }

    pub(crate) fn code(&self) -> ErrorCode {
        self.failure().error_code()
    }

    pub(crate) fn failure(&self) -> &Failure {
        &self.0.0
    }

    /// The other fields of the reply.
    pub(crate) fn reply(&self) -> &TransactResponse {
        &self.0.1
    }

    /// The whole reply.
    pub(crate) fn to_reply(&self) -> TransactResponse {
        TransactResponse { error: Some(self.failure().clone()), ..self.reply().clone() }
    }

    /// The same error with another code.
    pub(crate) fn with_code(mut self, code: ErrorCode) -> Self {
        code.name().clone_into(&mut self.0.0.code);
        self.0.0.retry.take_if(|_| !code.is_retryable());
        self
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        Self::of(failure, TransactResponse::default())
    }
}

/// The beginning of a text. The rest is never written to memory.
fn shortened(text: impl Display) -> String {
    struct Beginning(String);

    impl Write for Beginning {
        fn write_str(&mut self, part: &str) -> fmt::Result {
            for character in part.chars() {
                if self.0.len() >= TEXT_BYTES_MAX {
                    return Err(fmt::Error);
                }
                self.0.push(character);
            }
            Ok(())
        }
    }

    let mut beginning = Beginning(String::new());
    if write!(beginning, "{text}").is_err() {
        beginning.0.push_str("...");
    }
    beginning.0
}
