//! What an error from Redis means: whether the command may have taken effect, and whether to try again.
//!
//! Two rules hold for every reply:
//!
//! - Only errors that Redis documents as "not done" mean that the command had no effect. Any other error may come from
//!   a proxy that has passed the request on.
//! - The reply to one attempt says nothing about earlier attempts of the same operation ([`Fault::after`]).

use aft_core::Timestamp;
use aft_storage::StorageError;

/// What is known after a failed operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    /// The request was not sent.
    NotSent,
    /// No reply came. The operation may have taken effect.
    Unanswered,
    /// The operation had no effect, and will have none until somebody changes the server's state or settings.
    Refused,
    /// The operation had no effect. The cause ends by itself, such as a server start or a failover.
    Transient,
    /// The operation had no effect: its slot is moving to another server, which may accept the operation (`ASK`). In a
    /// cluster the store follows the redirection. Otherwise the fault is a refusal.
    Redirected,
    /// The operation had no effect, because the server does not know the script.
    NoScript,
    /// The commit is too old to take effect; see `aft_storage::late`.
    TooLate,
    /// The commit is not above the floor of a key that it writes. No copy of the request can take effect later.
    Stale,
    /// The commit relies on a key that has another version. If that one leaves the store, an earlier copy of the request may pass.
    Conflict,
    /// The commit relies on a version that is on its way to the server. An earlier copy of the request may still take effect.
    Early,
    /// The script of a guarded commit has decided nothing, because the keys of many commits are not indexed yet.
    Behind,
    /// The script of a guarded commit has decided nothing, because it cannot check the ranges in its time.
    Wide,
    /// A key of this store holds another type of data. The operation had no effect.
    WrongType,
    /// An entry cannot be decoded.
    Damaged,
    /// The server sent any other error. The operation may have taken effect.
    Unknown,
    /// The reply has a form that the command never returns. The operation may have taken effect.
    Mismatch,
}

use FaultKind::{
    Behind, Conflict, Damaged, Early, Mismatch, NoScript, NotSent, Redirected, Refused, Stale,
    TooLate, Transient, Unanswered, Unknown, Wide, WrongType,
};

/// The error codes with a known meaning.
const CODES: &[(FaultKind, &[&str])] = &[
    (Refused, &["OOM", "NOAUTH", "WRONGPASS", "NOPERM", "MISCONF", "NOREPLICAS"]),
    (Refused, &["CROSSSLOT", "EXECABORT", "DENIED", "UNWRITTEN"]),
    (Transient, &["LOADING", "READONLY", "MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN", "BUSY", "MOVED"]),
    (Redirected, &["ASK"]),
    (NoScript, &["NOSCRIPT"]),
    (TooLate, &["TOOLATE"]),
    (Stale, &["STALE"]),
    (Conflict, &["CONFLICT"]),
    (Early, &["EARLY"]),
    (Behind, &["BEHIND"]),
    (Wide, &["WIDE"]),
    (WrongType, &["WRONGTYPE"]),
];
/// Beginning of an error inside a script in Redis 5 and 6. The original error follows.
const IN_SCRIPT: &str = "ERR Error running script";
/// Text that follows an error inside a script since Redis 7. The line of the script comes next.
const BEFORE_LINE: &str = ", on @user_script:";

/// The result of an operation on the servers.
pub(crate) type Result<T, E = Fault> = std::result::Result<T, E>;

/// How an operation failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// What is known about the operation.
    pub kind: FaultKind,
    /// The error message.
    pub why: String,
}

impl Fault {
    /// A fault with this message.
    pub fn new(kind: FaultKind, why: impl Into<String>) -> Self {
        Self { kind, why: why.into() }
    }

    /// The meaning of a server's error, whose text begins with its code.
    pub fn of_reply(text: &str) -> Self {
        let code = text.split(' ').next().unwrap_or_default();
        let kind = match CODES.iter().find(|(_, codes)| codes.contains(&code)) {
            Some((kind, _)) => *kind,
            None if text.contains("max number of clients") => Transient,
            None if text.starts_with(IN_SCRIPT) || text.contains(BEFORE_LINE) => {
                // Each script writes the decision last, so no error can come after a decision.
                let inner = text.strip_prefix(IN_SCRIPT).and_then(|text| text.rsplit_once(": -"));
                let known = inner.map(|(_, inner)| Self::of_reply(inner));
                return known.filter(|f| f.kind != Unknown).unwrap_or(Self::new(Refused, text));
            }
            None => Unknown,
        };
        Self::new(kind, text)
    }

    /// What this fault of the latest attempt means for the whole operation. `may_be_done` says whether an earlier
    /// attempt may have taken effect.
    pub(crate) fn after(self, may_be_done: bool) -> Self {
        match self.kind {
            Unanswered | Unknown | Mismatch | Stale => self,
            _ if may_be_done => Self { kind: Unanswered, ..self },
            Redirected => Self { kind: Refused, ..self },
            _ => self,
        }
    }

    /// A short text that similar faults share.
    pub(crate) fn group(&self) -> &str {
        match self.kind {
            NotSent => "not sent",
            Unanswered => "no answer",
            _ => self.why.split(' ').next().unwrap_or_default(),
        }
    }
}

impl From<Fault> for StorageError {
    fn from(Fault { kind, why }: Fault) -> Self {
        match kind {
            NotSent | Refused | Transient | NoScript => Self::Refused(why),
            WrongType | Damaged => Self::Damaged(why),
            TooLate => Self::Forgotten(why),
            Stale => match why.rsplit(' ').next().and_then(|floor| floor.parse().ok()) {
                Some(floor) => Self::Stale(Timestamp(floor)),
                None => Self::Unconfirmed(why),
            },
            // The store adds the newer commits.
            Conflict | Early => Self::Conflict(Vec::new()),
            // The node repeats a commit that is not confirmed, and the index catches up meanwhile.
            Unanswered | Redirected | Unknown | Mismatch | Behind | Wide => Self::Unconfirmed(why),
        }
    }
}

/// The error of a decoder.
impl From<StorageError> for Fault {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::Damaged(why) => Self::new(Damaged, why),
            other => Self::new(Unanswered, other.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_that_scripts_met_in_old_servers_count_as_themselves() {
        let text = "ERR Error running script (call to f_0a): @user_script:9: @user_script: 9: -OOM command not allowed";
        assert_eq!(Fault::of_reply(text), Fault::new(Refused, "OOM command not allowed"));
    }

    #[test]
    fn nothing_was_decided_by_a_script_that_failed() {
        for text in [
            "ERR Error running script (call to f_0a): @user_script:9: something",
            "ERR Error running script (call to f_0a): @user_script:9: @user_script: 9: -ERR something",
            "ERR The user executing the script can't run this command or subcommand script: 0a, on @user_script:9.",
        ] {
            assert_eq!(Fault::of_reply(text), Fault::new(Refused, text));
        }
        let text = "ERR upstream failure";
        assert_eq!(Fault::of_reply(text), Fault::new(Unknown, text));
    }

    #[test]
    fn nothing_is_not_done_after_a_sending_that_may_have_been() {
        for kind in [NotSent, Refused, Transient, WrongType, NoScript, Conflict] {
            let fault = Fault::new(kind, "why");
            assert_eq!(fault.clone().after(false), fault);
            assert_eq!(fault.after(true).kind, Unanswered);
        }
    }
}
