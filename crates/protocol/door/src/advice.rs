//! Tells a client when to try failed work again, so that all clients behave alike. No promise depends on this.

use aft_api::ErrorCode;
use aft_api::v1::transact_request::End;
use aft_api::v1::{Failure, Retry, TransactRequest};
use aft_node::Refusal;
use fastrand::Rng;

use crate::config::WAIT_MAX;
use crate::failure::is_fault_of_program;

/// The longest pause doubles with each try, from the first value to the second.
const FIRST_PAUSE_MS: u32 = 20;
const PAUSE_MAX_MS: u32 = 2_000;
/// The number of conflicts that are retried without a pause, because the door lets the losers take turns.
const TURN_TRIES: u32 = 10;
/// After a conflict the rival is done, so a pause only spreads the next tries.
const CONFLICT_PAUSE_MAX_MS: u32 = 200;
/// The pauses between two looks for the next sidecar do not grow. So a client stalls hardly longer than its sidecar is away.
const RESTART_PAUSES_MS: std::ops::RangeInclusive<u32> = 50..=250;

/// What the advice needs to know of a request.
#[derive(Clone, Copy)]
pub(crate) struct Try {
    earlier_tries: u32,
    /// The wait for a duplicate, if the request is a beginning.
    wait_ms: Option<u32>,
    commits: bool,
}

impl Try {
    pub(crate) fn of(request: &TransactRequest) -> Self {
        Self {
            earlier_tries: request.tries,
            wait_ms: request.begin.map(|begin| begin.wait_ms),
            commits: matches!(request.end, Some(End::Commit(_))),
        }
    }

    /// Completes the failure of the request. `seed` keeps the pauses of clients apart that failed together.
    pub(crate) fn advise(self, failure: &mut Failure, seed: u64) {
        let code = failure.error_code();
        // No attempt begins before the outcome of the earlier ones is known, so this request has done nothing.
        let has_not_begun =
            code == ErrorCode::OutcomeUnknown && self.wait_ms.is_some() && !self.commits;
        let can_succeed = code.is_retryable() && !is_fault_of_program(failure);
        failure.retry = (can_succeed || has_not_begun).then(|| Retry {
            pause_ms: self.pause_ms(code, &mut Rng::with_seed(seed)),
            wait_ms: self.next_wait_ms(failure),
        });
    }

    fn pause_ms(self, code: ErrorCode, random: &mut Rng) -> u32 {
        let grown = |tries: u32| FIRST_PAUSE_MS.saturating_mul(2_u32.saturating_pow(tries));
        match (code, self.earlier_tries.checked_sub(TURN_TRIES)) {
            (ErrorCode::Conflict, None) => 0,
            (ErrorCode::Conflict, Some(further)) => {
                random.u32(..=grown(further).min(CONFLICT_PAUSE_MAX_MS))
            }
            (ErrorCode::SidecarUnavailable, _) => random.u32(RESTART_PAUSES_MS),
            _ => random.u32(..=grown(self.earlier_tries).min(PAUSE_MAX_MS)),
        }
    }

    fn next_wait_ms(self, failure: &Failure) -> u32 {
        // The duplicate that has replaced this attempt is alive. If the two replaced each other in turn, neither would commit.
        if failure.reason == Refusal::Fenced.label() {
            return u32::try_from(WAIT_MAX.as_millis()).unwrap_or(u32::MAX);
        }
        // After a later request, the attempt that runs may be the client's own.
        self.wait_ms.unwrap_or(0)
    }
}
