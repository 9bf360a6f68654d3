//! The node's refusals, as clients see them.

use std::fmt::Display;

use aft_api::ErrorCode;
use aft_api::reserved::{ACKNOWLEDGED, MESSAGES};
use aft_api::v1::Failure;
use aft_core::{Key, abbreviated};
use aft_node::{Advice, Refusal};
use aft_storage::GuardSupport;

/// The code of a refusal.
pub fn code_of(why: &Refusal) -> ErrorCode {
    use Refusal as R;
    match (why, why.advice()) {
        (R::AlreadyCommitted, _) => ErrorCode::AlreadyCommitted,
        (R::Draining, _) => ErrorCode::SidecarUnavailable,
        (R::NotGuarded(_) | R::RangeNotGuarded | R::NotListed | R::Ephemeral, _) => {
            ErrorCode::Unsupported
        }
        (
            R::ValueTooLarge { .. }
            | R::TransactionTooLarge { .. }
            | R::TooManyKeys { .. }
            | R::TooManyReads { .. }
            | R::ReplyTooLarge { .. }
            | R::TooManyGuards { .. },
            _,
        ) => ErrorCode::TooLarge,
        (R::Storage(_) | R::NotReadable(_), _) => ErrorCode::StoreUnavailable,
        (_, Advice::Later) => ErrorCode::Overloaded,
        (_, Advice::Retry) => ErrorCode::Aborted,
        (_, Advice::RetryAfterConflict) => ErrorCode::Conflict,
        (_, Advice::Correct) => ErrorCode::Invalid,
        (_, Advice::Repeat) => ErrorCode::StoreTimeout,
        (_, Advice::AskAgain) => ErrorCode::OutcomeUnknown,
    }
}

pub(crate) fn refused(why: &Refusal) -> Failure {
    use Refusal as R;
    let mut failure = Failure::new(code_of(why), why.label(), why.to_string());
    match why {
        R::NoConsistentVersion(key)
        | R::Collected(key)
        | R::ValueLost(key)
        | R::ForeignChanged(key)
        | R::Conflict(key)
        | R::BusySum(key)
        | R::LostUpdate(key)
        | R::ParallelWrites(key)
        | R::Fractured(key)
        | R::LostWrite(key, _)
        | R::OtherLattice(key, _) => return failure.about(key.as_str()),
        // The node's text is for the original's protocol, whose clients must choose the next id themselves.
        R::SettledAborted => {
            failure.detail = "the transaction was aborted earlier, for example by a step that failed or by a question for its \
                              outcome; nothing took effect, start it again from its beginning"
                .to_owned()
        }
        R::TooOld(_) => {
            failure.detail += "; if the id is that of an event, give it a scope (scope=), in which an id has no age"
        }
        _ => {}
    }
    failure
}

/// Lets a conflict on the keys of an acknowledgement name the message, since no user knows these keys.
pub(crate) fn name_acknowledged_message(failure: &mut Failure) {
    // The topic and the id follow each of the prefixes.
    let below = [ACKNOWLEDGED, MESSAGES].iter().find_map(|prefix| failure.key.strip_prefix(prefix));
    let Some(id) = below.and_then(|below| below.split('/').nth(1)).map(abbreviated) else { return };
    if is_fault_of_program(failure) {
        failure.detail = format!(
            "parallel functions of this transaction have each acknowledged the message {id}; it was not committed, and a \
             retry cannot help: let only one function acknowledge the message"
        );
        failure.key.clear();
    } else if failure.reason == Refusal::Conflict(Key::unknown()).label() {
        failure.detail = format!(
            "the delivery of the message {id}, which this transaction acknowledges, has changed meanwhile; the transaction \
             was not committed, start it again. A job or a loop acknowledges its message when it returns, and the message then \
             does not come again: a chain must commit before that"
        );
    }
}

pub(crate) fn invalid(reason: &str, why: impl Display) -> Failure {
    Failure::new(ErrorCode::Invalid, reason, why.to_string())
}

pub(crate) fn too_large(reason: &str, why: String) -> Failure {
    Failure::new(ErrorCode::TooLarge, reason, why)
}

/// Refuses a feature on a store without isolation levels.
pub(crate) fn require_guards(guards: GuardSupport, feature: &str) -> Result<(), Failure> {
    let GuardSupport::Nothing(why) = guards else { return Ok(()) };
    let why = format!("{feature} needs a store with isolation levels: {why}");
    Err(Failure::new(ErrorCode::Unsupported, "not_guarded", why))
}

/// The outcome of a change is unknown, and repeating its request does no harm.
pub(crate) fn unconfirmed(reason: &str, subject: &str) -> Failure {
    let why =
        format!("the store has not confirmed the change of the {subject}; send the request again");
    Failure::new(ErrorCode::StoreTimeout, reason, why)
}

/// The node's answer does not fit the event.
pub(crate) fn mismatch() -> Failure {
    let why = "the node's reply does not fit the request, which is a fault of this program; please report it";
    tracing::error!(event = "request.reply_mismatch", code = "INTERNAL", "{why}");
    Failure::new(ErrorCode::Internal, "internal", why)
}

/// Whether a conflict would be the same in each try.
pub(crate) fn is_fault_of_program(failure: &Failure) -> bool {
    aft_api::FAULTS_OF_PROGRAM.contains(&failure.reason.as_str())
}
