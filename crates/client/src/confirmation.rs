//! An error of the work stands only if its reasons stand.

use aft_api::v1::TransactResponse;

use crate::retries::Refusal;
use crate::{Error, ErrorCode, SessionToken};

/// The sidecar's answer to the question whether the reasons of a failure stand.
pub(crate) enum Confirmation {
    Stands,
    /// The id has taken effect meanwhile.
    Replay(Box<TransactResponse>),
    /// A read is outdated, or the sidecar cannot tell.
    Refused(Refusal),
}

impl Confirmation {
    /// `has_id`: the caller has chosen the id.
    pub(crate) fn of(reply: Result<TransactResponse, Error>, has_id: bool) -> Self {
        match reply.map_err(Refusal::from).and_then(Refusal::check) {
            Ok(reply) => Self::of_success(reply, has_id),
            Err(refusal) => Self::of_refusal(refusal),
        }
    }

    fn of_success(reply: TransactResponse, has_id: bool) -> Self {
        match (has_id && reply.replayed, &reply.result) {
            (false, _) => Self::Stands,
            (true, Some(_)) => Self::Replay(Box::new(reply)),
            // The id has committed between the check and the abort. The next beginning gets the result.
            (true, None) => {
                Self::Refused(Error::already_committed(SessionToken::of(&reply.token)).into())
            }
        }
    }

    fn of_refusal(mut refusal: Refusal) -> Self {
        let error = &mut refusal.error;
        // The work, or a function to which it has handed the attempt, has decided on the abort.
        if error.code == ErrorCode::Aborted && error.reason() == "client" {
            return Self::Stands;
        }
        // The work has sent no commit, so nothing took effect.
        if matches!(error.code, ErrorCode::OutcomeUnknown | ErrorCode::DeadlineExceeded) {
            error.code = ErrorCode::StoreTimeout;
        }
        error.detail.insert_str(0, "the work has failed, and its reads are not confirmed: ");
        Self::Refused(refusal)
    }
}
