//! What an error of the client means: whether the statement may have taken effect, and whether to try again.
//!
//! Two rules decide:
//!
//! - The server undoes a transaction before it reports an `ERROR`. After a `FATAL` error, which ends the session, the
//!   transaction may have been committed.
//! - Only the codes in these tables are certainly from the server. Other codes may come from a pooler that has passed the
//!   statement on.

use tokio_postgres::Error;
use tokio_postgres::error::Severity;

use crate::call::Failure;

/// The code that the function `decide` gives to a commit that arrives too late.
const LATE: &str = "LATE1";
/// A write on a standby, or on a server that takes no writes at present (`read_only_sql_transaction`).
const READ_ONLY: &str = "25006";
/// A function is missing (`undefined_function`).
const NO_FUNCTION: &str = "42883";
/// Codes of errors whose cause ends by itself: the transaction met another one, the server lacks a resource, or it takes
/// no writes at present.
const PASSING: &[&str] = &[
    "40001", // serialization_failure
    "40P01", // deadlock_detected
    "55P03", // lock_not_available
    "53000", // insufficient_resources
    "53100", // disk_full
    "53200", // out_of_memory
    "53400", // configuration_limit_exceeded
    "57014", // query_canceled, also by statement_timeout
    READ_ONLY,
];
/// Classes of errors that stay until somebody changes the server: a constraint or trigger that the operator added, a
/// missing table, function or right.
const LASTING: &[&str] = &["0A", "23", "3F", "42", "P0"];
/// Classes of errors that the same data always meets.
const LIMITS: &[&str] = &["22", "54"];
/// Errors of a new session that end by themselves: no connection behind a pooler, a lack of memory or of free connections,
/// and a server that starts or stops.
const PASSING_IN_STARTUP: &[&str] =
    &["08000", "08001", "08006", "53000", "53200", "53300", "57P01", "57P02", "57P03"];
/// The same errors of poolers, in lower case. Poolers have one code for these errors and for a wrong password.
const PASSING_IN_POOLERS: &[&str] = &[
    "no more connections allowed",
    "max client connections",
    "max clients reached",
    "query_wait_timeout",
    "client_login_timeout",
    "server login has been failing",
    "server conn crashed",
    "cannot connect to server",
    "shutting down",
];
/// The server has no rule that lets this user in on such a connection (`invalid_authorization_specification`).
const NOT_ADMITTED: &str = "28000";
/// Beginning of the error of the function `decide` in another isolation than "read committed".
const WRONG_ISOLATION: &str = "the transaction isolation is not";
/// The index that keeps the numbers of log entries apart.
const LOG_INDEX: &str = "outcomes_log";

/// How a statement failed.
#[derive(Debug)]
pub(crate) struct Fault {
    pub failure: Failure,
    pub remedy: Remedy,
}

/// What to do before a statement is sent again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Remedy {
    Nothing,
    /// Make new sessions. Another server may be the primary by now, or the server has other settings.
    Reconnect,
    /// Make the numbers of new log entries greater than the stored ones, which another server has given.
    RaiseLogBase,
    /// Send the statements that need no function of the amendment.
    DoWithoutFunctions,
}

impl Fault {
    /// The fault for an answer that does not fit the statement.
    pub fn unexpected(what: &str) -> Self {
        let why = format!("unexpected answer of the PostgreSQL server: {what}");
        Self { failure: Failure::Unknown(why), remedy: Remedy::Reconnect }
    }

    /// The fault for a statement whose server is silent, while another one answers.
    pub fn replaced() -> Self {
        let why = "the PostgreSQL server is silent, and the primary answers elsewhere".to_owned();
        Self { failure: Failure::Unknown(why), remedy: Remedy::Reconnect }
    }

    /// The fault for a statement whose connection may have died without a sign. A pause of this process looks the same.
    pub fn silent() -> Self {
        let why = "this process was paused, or the connection to PostgreSQL is silent".to_owned();
        Self { failure: Failure::Unknown(why), remedy: Remedy::Reconnect }
    }

    /// The fault for a log with numbers that this server has not given yet.
    pub fn copied_log() -> Self {
        let why = "the commit log was copied from another PostgreSQL server".to_owned();
        Self { failure: Failure::NotDone(why), remedy: Remedy::RaiseLogBase }
    }
}

impl From<Error> for Fault {
    /// The meaning of an error after a statement was sent.
    fn from(error: Error) -> Self {
        let why = text(&error);
        let undone = error.as_db_error().filter(|e| e.parsed_severity() == Some(Severity::Error));
        let Some(error) = undone else {
            return Self { failure: Failure::Unknown(why), remedy: Remedy::Reconnect };
        };
        let code = error.code().code();
        if error.constraint() == Some(LOG_INDEX) {
            Self::copied_log()
        } else if code == READ_ONLY || error.message().starts_with(WRONG_ISOLATION) {
            Self { failure: Failure::NotDone(why), remedy: Remedy::Reconnect }
        } else if code == NO_FUNCTION {
            Self { failure: of_code(code, why), remedy: Remedy::DoWithoutFunctions }
        } else {
            Self { failure: of_code(code, why), remedy: Remedy::Nothing }
        }
    }
}

fn of_code(code: &str, why: String) -> Failure {
    let class = code.get(..2).unwrap_or_default();
    match code {
        LATE => Failure::Late,
        _ if PASSING.contains(&code) => Failure::NotDone(why),
        _ if LASTING.contains(&class) => Failure::Refused(why),
        _ if LIMITS.contains(&class) => Failure::Unsuitable(why),
        _ => Failure::Unknown(why),
    }
}

/// The meaning of an error before a session was ready: no statement was sent.
pub(crate) fn in_startup(error: &Error) -> Failure {
    let why = text(error);
    let may_pass = match error.as_db_error() {
        Some(error) => {
            let message = error.message().to_lowercase();
            PASSING_IN_STARTUP.contains(&error.code().code())
                || PASSING_IN_POOLERS.iter().any(|text| message.contains(text))
        }
        // Other causes are in the configuration, such as a missing password.
        None => std::error::Error::source(error).is_none_or(|cause| cause.is::<std::io::Error>()),
    };
    if may_pass { Failure::NotDone(why) } else { Failure::Refused(why) }
}

/// Whether the server failed a statement because it takes no writes.
pub(crate) fn is_read_only(error: &Error) -> bool {
    error.code().is_some_and(|code| code.code() == READ_ONLY)
}

/// Whether a new session that failed with TLS may succeed without TLS, or the other way round.
pub(crate) fn may_depend_on_tls(error: &Error) -> bool {
    let cause = std::error::Error::source(error).and_then(|e| e.downcast_ref::<std::io::Error>());
    cause.and_then(std::io::Error::get_ref).is_some_and(|cause| cause.is::<rustls::Error>())
        || error.code().is_some_and(|code| code.code() == NOT_ADMITTED)
}

/// The message with its code, and the cause if the error is one of the client.
fn text(error: &Error) -> String {
    match error.as_db_error() {
        Some(error) => format!("{} (SQLSTATE {})", error.message(), error.code().code()),
        None => match std::error::Error::source(error) {
            Some(cause) => format!("{error}: {cause}"),
            None => error.to_string(),
        },
    }
}
