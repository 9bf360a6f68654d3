//! Refusals of the node, as logs, metrics and traces name them.

use aft_client::ErrorCode;
use aft_node::{Advice, ClientReply, Refusal};

/// The error in a reply. An abort that the client wanted is no error, and neither is the answer that an id has no outcome.
pub fn refusal(answer: &ClientReply) -> Option<&Refusal> {
    let why = match answer {
        ClientReply::Refused(why) | ClientReply::Undecided { why, .. } => Some(why),
        ClientReply::Decided { why, .. } => why.as_ref(),
        ClientReply::Written(results) => {
            let mut errors = results.iter().filter_map(|result| result.as_ref().err());
            errors.find(|why| **why != Refusal::Sibling)
        }
        _ => None,
    };
    why.filter(|why| !matches!(why, Refusal::AbortedByClient | Refusal::NothingKnown))
}

/// The code that clients give a refusal.
pub fn code(why: &Refusal) -> ErrorCode {
    match why.advice() {
        Advice::Retry => ErrorCode::Aborted,
        Advice::RetryAfterConflict => ErrorCode::Conflict,
        // The request is a duplicate, and its user has nothing to correct.
        _ if matches!(why, Refusal::AlreadyCommitted) => ErrorCode::AlreadyCommitted,
        Advice::Correct => ErrorCode::Invalid,
        Advice::Later => ErrorCode::StoreUnavailable,
        Advice::Repeat => ErrorCode::StoreTimeout,
        Advice::AskAgain => ErrorCode::OutcomeUnknown,
    }
}
