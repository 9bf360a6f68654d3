//! The codes of errors: one for each thing that a caller can do next.
//!
//! Every way to reach a sidecar uses these codes. Their table in `docs/errors.md` is generated from [`ErrorCode::ALL`].

use std::fmt;
use std::time::Duration;

/// Declares the codes with everything that the ways into a sidecar say about them.
macro_rules! error_codes {
    ($($code:ident $name:literal, grpc $grpc:literal, http $http:literal, retry $retry:literal:
        $meaning:literal; $advice:literal.)*) => {
        /// The kind of an error.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum ErrorCode {
            $(#[doc = concat!($meaning, ".")] $code,)*
        }

        impl ErrorCode {
            /// All codes.
            pub const ALL: &'static [Self] = &[$(Self::$code,)*];

            /// The name in logs, problem details and error details, such as `CONFLICT`.
            pub fn name(self) -> &'static str {
                match self { $(Self::$code => $name,)* }
            }

            /// What has happened, in one sentence without a full stop.
            pub fn meaning(self) -> &'static str {
                match self { $(Self::$code => $meaning,)* }
            }

            /// What the caller should do, in one sentence without a full stop.
            pub fn advice(self) -> &'static str {
                match self { $(Self::$code => $advice,)* }
            }

            /// The number of the gRPC status.
            pub fn grpc_status(self) -> i32 {
                match self { $(Self::$code => $grpc,)* }
            }

            /// The HTTP status.
            pub fn http_status(self) -> u16 {
                match self { $(Self::$code => $http,)* }
            }

            /// Whether the transaction has no effect and may succeed if it runs again from its beginning.
            pub fn is_retryable(self) -> bool {
                match self { $(Self::$code => $retry,)* }
            }
        }
    };
}

error_codes! {
    Aborted "ABORTED", grpc 10, http 409, retry true:
        "the transaction was aborted, or the sidecar does not know it";
        "nothing took effect: run the transaction again from its beginning".
    Conflict "CONFLICT", grpc 10, http 409, retry true:
        "another transaction has changed a key on which this one relied";
        "nothing took effect: run the transaction again, and it reads the new value".
    StoreTimeout "STORE_TIMEOUT", grpc 14, http 503, retry true:
        "the store did not answer in time";
        "nothing took effect: run the transaction again a little later".
    StoreUnavailable "STORE_UNAVAILABLE", grpc 14, http 503, retry true:
        "the store cannot be reached";
        "nothing took effect: run the transaction again a little later".
    SidecarUnavailable "SIDECAR_UNAVAILABLE", grpc 14, http 503, retry true:
        "the sidecar does not answer";
        "start the sidecar, or wait until it has started, and run the transaction again".
    OutcomeUnknown "OUTCOME_UNKNOWN", grpc 4, http 504, retry false:
        "the outcome of the commit is not known yet";
        "send the same commit again: it takes effect at most once".
    DeadlineExceeded "DEADLINE_EXCEEDED", grpc 4, http 504, retry false:
        "the client's deadline has passed before the reply";
        "send a commit again: it takes effect at most once. Run other work again with a longer deadline".
    AlreadyCommitted "ALREADY_COMMITTED", grpc 6, http 409, retry false:
        "the transaction id has taken effect before";
        "do not run the transaction again: read its results".
    IdReused "ID_REUSED", grpc 9, http 422, retry false:
        "the transaction id has taken effect for other work";
        "nothing more took effect: send the first request again to get its result, or give each handler of an event a scope".
    KeyNotFound "KEY_NOT_FOUND", grpc 5, http 404, retry false:
        "the key has no value";
        "treat the key as missing".
    PreconditionFailed "PRECONDITION_FAILED", grpc 9, http 412, retry false:
        "the key does not have the expected version";
        "read the key, and decide again".
    LockHeld "LOCK_HELD", grpc 9, http 423, retry false:
        "another holder has the lock, or has waited longer for it";
        "wait for the lock, or do without it".
    LockLost "LOCK_LOST", grpc 9, http 412, retry false:
        "the lock has a later holder, or was released";
        "nothing took effect: stop the work, or take the lock again".
    WrongNode "WRONG_NODE", grpc 9, http 421, retry false:
        "the transaction runs on another node";
        "send the request to the node that the reply names".
    Invalid "INVALID", grpc 3, http 400, retry false:
        "the request is invalid";
        "correct the request: repeating it cannot help".
    TooLarge "TOO_LARGE", grpc 8, http 413, retry false:
        "the request is above a limit";
        "send less in one request, or raise the limit that the message names".
    Overloaded "OVERLOADED", grpc 8, http 429, retry true:
        "the sidecar has too many requests or connections";
        "wait a little, and send the request again".
    Unsupported "UNSUPPORTED", grpc 12, http 501, retry false:
        "this sidecar or its store cannot do this";
        "start the sidecars with the option that the message names, if it names one. Otherwise do without this feature, or use another store".
    Unauthenticated "UNAUTHENTICATED", grpc 16, http 401, retry false:
        "the request has no valid token or certificate";
        "send a token that the sidecar accepts".
    Forbidden "FORBIDDEN", grpc 7, http 403, retry false:
        "the token does not allow this request";
        "use a token with the right for these keys".
    Internal "INTERNAL", grpc 13, http 500, retry false:
        "the sidecar has a fault";
        "see its log, and report the fault".
}

/// The reasons of conflicts that the same functions would meet again.
pub const FAULTS_OF_PROGRAM: [&str; 3] = ["parallel_writes", "needs_row", "duplicate_step"];

impl ErrorCode {
    /// The code with this [name](Self::name).
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.name() == name)
    }

    /// What has happened in an error with this code and this reason.
    pub fn meaning_for(self, reason: &str) -> &'static str {
        match FAULTS_OF_PROGRAM.contains(&reason) {
            true => "functions of this transaction conflict with each other",
            false => self.meaning(),
        }
    }

    /// What the caller should do after an error with this code and this reason. For some reasons, a plain retry would fail alike.
    pub fn advice_for(self, reason: &str) -> &'static str {
        match (self, reason) {
            (Self::Conflict, "needs_row") => {
                "nothing took effect: run the functions sequentially, because a parallel retry would fail alike"
            }
            (Self::Conflict, _) if FAULTS_OF_PROGRAM.contains(&reason) => {
                "nothing took effect, and the same request cannot succeed: correct the cause that the message names"
            }
            (Self::Aborted, "lifetime") => {
                "nothing took effect: run the transaction again only if it can finish within --txn-lifetime"
            }
            _ => self.advice(),
        }
    }

    /// How long the caller should wait before it runs the transaction again. `None` if a retry cannot help.
    pub fn retry_delay(self) -> Option<Duration> {
        let delay = match self {
            Self::Aborted | Self::Conflict => Duration::from_millis(20),
            _ => Duration::from_millis(500),
        };
        self.is_retryable().then_some(delay)
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;
    use std::fs;
    use std::path::Path;

    use super::*;

    const HEAD: &str = "| code | gRPC | HTTP | retry | what has happened | what to do |
| --- | --- | --- | --- | --- | --- |
";
    /// The names of the gRPC statuses, by their numbers.
    const GRPC: [&str; 17] = [
        "OK",
        "CANCELLED",
        "UNKNOWN",
        "INVALID_ARGUMENT",
        "DEADLINE_EXCEEDED",
        "NOT_FOUND",
        "ALREADY_EXISTS",
        "PERMISSION_DENIED",
        "RESOURCE_EXHAUSTED",
        "FAILED_PRECONDITION",
        "ABORTED",
        "OUT_OF_RANGE",
        "UNIMPLEMENTED",
        "INTERNAL",
        "UNAVAILABLE",
        "DATA_LOSS",
        "UNAUTHENTICATED",
    ];

    fn sentence(text: &str) -> String {
        let mut letters = text.chars();
        letters
            .next()
            .map(|first| format!("{}{}.", first.to_uppercase(), letters.as_str()))
            .unwrap()
    }

    #[test]
    fn a_conflict_that_each_retry_would_meet_has_advice_of_its_own() {
        let code = ErrorCode::Conflict;
        assert_eq!(code.advice_for("conflict"), code.advice());
        for reason in FAULTS_OF_PROGRAM {
            assert!(!code.advice_for(reason).contains("again"), "{reason}");
            assert_ne!(code.meaning_for(reason), code.meaning());
        }
    }

    #[test]
    fn the_page_of_errors_is_current() {
        let mut table = HEAD.to_owned();
        for code in ErrorCode::ALL {
            let grpc = GRPC[usize::try_from(code.grpc_status()).unwrap()];
            let retry = if code.is_retryable() { "yes" } else { "no" };
            let (meaning, advice) = (sentence(code.meaning()), sentence(code.advice()));
            let http = code.http_status();
            writeln!(table, "| `{code}` | `{grpc}` | {http} | {retry} | {meaning} | {advice} |")
                .unwrap();
        }
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/errors.md");
        let written = fs::read_to_string(&path).unwrap();
        let (before, old_table) = written.split_once(HEAD).unwrap();
        let (_, after) = old_table.split_once("\n\n").unwrap();
        let page = format!("{before}{table}\n{after}");
        if std::env::var_os("AFT_WRITE_GENERATED").is_some() {
            fs::write(&path, &page).unwrap();
        }
        assert!(
            fs::read_to_string(&path).is_ok_and(|text| text == page),
            "docs/errors.md is old; write it with: AFT_WRITE_GENERATED=1 cargo test -p aft-api errors"
        );
    }
}
