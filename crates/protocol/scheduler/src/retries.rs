//! What follows a failure that has had no effect: another attempt, another run of one function, or an error.

use std::collections::BTreeMap;
use std::time::Duration;

use aft_api::v1::Failure;
use aft_api::{ErrorCode, FAULTS_OF_PROGRAM};
use aft_calls::FaultKind;
use aft_core::abbreviated;
use aft_storage::StorageError;
use fastrand::Rng;

use crate::answering::Answer;
use crate::call::{Call, CallNumber, CallState};
use crate::orders::{Placement, silence};
use crate::scheduler::{Scheduler, Timer};

/// A call that crashes this many executors would crash them all.
const CRASHES_MAX: u32 = 3;
/// The executors of a machine or a pod end at about the same time, and a call would meet them one after the other. So its last
/// chance comes only when they are gone.
const PAUSE_BEFORE_LAST_CRASH: Duration = Duration::from_secs(3);
/// However slow a call is, it fails only after this many conflicts, or this many other failures.
const CONFLICTS_MIN: u32 = 10;
const FAILURES_MIN: u32 = 3;
/// The longest backoff doubles with each failure, from the first value to the second.
const FIRST_BACKOFF: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// After a conflict the rival is done, so a backoff only keeps a call from spinning.
const CONFLICT_BACKOFF_MAX: Duration = Duration::from_millis(200);

/// The setbacks of one kind that a call has had.
#[derive(Default)]
struct Setbacks {
    count: u32,
    first_at: Duration,
}

impl Setbacks {
    /// Counts one more. Returns whether the call has run out of time.
    fn add(&mut self, now: Duration, deadline: Duration, count_min: u32) -> bool {
        if self.count == 0 {
            self.first_at = now;
        }
        self.count += 1;
        self.count >= count_min && now >= self.first_at + deadline
    }
}

/// What the earlier attempts of a call mean for the next one.
#[derive(Default)]
pub(crate) struct Retries {
    pub(crate) attempts: u32,
    pub(crate) longest_attempt: Duration,
    /// The sidecar of the last failure.
    pub(crate) avoided: Option<u64>,
    /// Parallel branches have updated one key.
    pub(crate) is_sequential: bool,
    /// A function has sent a message or written outside of the transaction, so it may wait for a parallel one.
    pub(crate) has_side_effects: bool,
    /// A batch with this call has failed.
    pub(crate) runs_alone: bool,
    /// The id of the call has committed, and the attempts only fetch its result.
    pub(crate) has_committed: bool,
    // By step, because the death of one machine can hit many branches. The commit counts for the last step.
    crashes: BTreeMap<usize, u32>,
    losses: BTreeMap<usize, u32>,
    // Apart from each other, because a call may wait in the line for longer than its deadline.
    conflicts: Setbacks,
    failures: Setbacks,
}

impl Retries {
    /// How often the orders of a step were lost.
    pub(crate) fn losses_of(&self, step: usize) -> u32 {
        self.losses.get(&step).copied().unwrap_or_default()
    }

    pub(crate) fn count_loss(&mut self, step: usize) {
        *self.losses.entry(step).or_default() += 1;
    }

    pub(crate) fn has_had_conflict(&self) -> bool {
        self.conflicts.count > 0
    }

    /// Whether the line has not helped, so that somebody else writes the call's keys. No session token names such commits.
    pub(crate) fn has_unknown_rival(&self) -> bool {
        self.conflicts.count > 1
    }
}

/// Whether the same work may succeed later.
pub(crate) fn is_temporary(failure: &Failure) -> bool {
    let code = failure.error_code();
    let is_unclear = matches!(code, ErrorCode::OutcomeUnknown | ErrorCode::AlreadyCommitted);
    // The store may have lost the secret of a token, and the next attempt makes a new one.
    let has_lost_secret = failure.reason == "foreign_token";
    is_unclear
        || has_lost_secret
        || (code.is_retryable() && !is_overlap(failure) && !is_unsuitable(failure))
}

/// Whether the store will never take the commit. Only its words tell that from a refusal that passes.
fn is_unsuitable(failure: &Failure) -> bool {
    failure.detail.contains(&StorageError::Unsuitable(String::new()).to_string())
}

fn is_overlap(failure: &Failure) -> bool {
    FAULTS_OF_PROGRAM.contains(&failure.reason.as_str())
}

/// Whether another transaction is the cause. An abort names a key if no version of it fits the other reads.
fn is_conflict(failure: &Failure) -> bool {
    match failure.error_code() {
        ErrorCode::Conflict => !is_overlap(failure),
        ErrorCode::Aborted => !failure.key.is_empty(),
        _ => false,
    }
}

/// Describes the failure of an attempt whose outcome is settled. The door's words may still call that outcome unknown.
fn cause_of(failure: &Failure) -> &str {
    match failure.reason.as_str() {
        "undecided" => "the store or a sidecar did not answer in time",
        _ => &failure.detail,
    }
}

/// A random pause after a number of failures, so that work which has failed together does not come back together.
pub(crate) fn backoff(random: &mut Rng, failures: u32) -> Duration {
    let longest = FIRST_BACKOFF.saturating_mul(2_u32.saturating_pow(failures.saturating_sub(1)));
    longest.min(BACKOFF_MAX).mul_f64(random.f64())
}

fn log_retry(call: &Call, why: &str) {
    tracing::info!(
        event = "call.retried",
        call = call.id,
        client_id = ?abbreviated(&call.client_id),
        "a call is retried after attempt {}: {why:?}",
        call.retries.attempts
    );
}

impl Scheduler {
    /// Ends an attempt that the door has refused. No commit of the call may be in doubt.
    pub(crate) fn fail_attempt(&mut self, number: CallNumber, sidecar: u64, failure: &Failure) {
        if self.end_if_cancelled(number) {
            return;
        }
        let Some(call) = self.calls.get_mut(number) else { return };
        call.note_setback(&failure.detail, if is_conflict(failure) { &failure.key } else { "" });
        if is_overlap(failure) && !call.retries.is_sequential {
            self.retry_in_sequence(number, &failure.key);
        } else if is_conflict(failure) {
            self.count_conflict(number, &failure.detail);
        } else if is_temporary(failure) {
            call.retries.avoided = Some(sidecar);
            self.back_off(number, cause_of(failure));
        } else if failure.error_code() == ErrorCode::IdReused {
            let why = "a call with other arguments has taken effect under this client_id; unless this call repeats that one, give \
                       each call an id of its own, or start the schedulers with --client-id client";
            self.answer(number, Answer::Failed(FaultKind::IdReused, why.to_owned()));
        } else {
            self.answer(number, Answer::Error(failure.detail.clone()));
        }
    }

    /// Runs the functions of a call one after the other, because parallel branches have updated one key.
    fn retry_in_sequence(&mut self, number: CallNumber, key: &str) {
        let Some(call) = self.calls.get_mut(number) else { return };
        // A branch that is not taken would hand its writes on, and functions that wait for each other would wait in vain.
        if call.dag.has_conditions || call.retries.has_side_effects {
            let why = format!(
                "parallel branches update the key {:?}, and a call with conditional functions, messages or puts outside of its \
                 transaction cannot run them in sequence; connect the two functions",
                abbreviated(key)
            );
            return self.answer(number, Answer::Error(why));
        }
        call.retries.is_sequential = true;
        self.stop(number, CallState::Pausing);
        self.wait_for_turn(number);
    }

    fn count_conflict(&mut self, number: CallNumber, why: &str) {
        let Some(call) = self.calls.get_mut(number) else { return };
        let conflicts = &mut call.retries.conflicts;
        if conflicts.add(self.now, self.config.deadline, CONFLICTS_MIN) {
            return self.give_up(number, FaultKind::Conflict, why);
        }
        let is_spinning = conflicts.count >= CONFLICTS_MIN;
        self.join_line(number);
        if is_spinning {
            let pause = CONFLICT_BACKOFF_MAX.mul_f64(self.random.f64());
            self.timers.set(self.now + pause, Timer::Retry(number));
        } else {
            self.wait_for_turn(number);
        }
    }

    /// Ends an attempt, and puts its call into the line with the attempt's keys.
    pub(crate) fn join_line(&mut self, number: CallNumber) {
        // Before the attempt stops, since that starts younger calls which wait for its commit.
        match self.calls.get(number).map(|call| &call.state) {
            Some(CallState::Running(attempt)) => self.line.join(number, &attempt.keys),
            Some(CallState::Committing(commit)) => self.line.join(number, &commit.keys),
            _ => {}
        }
        self.stop(number, CallState::Pausing);
    }

    /// Retries a call after a failure that no other call has caused.
    pub(crate) fn back_off(&mut self, number: CallNumber, why: &str) {
        let Some(failures) = self.count_failure(number, why) else { return };
        let pause = backoff(&mut self.random, failures);
        self.retry_after(number, pause);
    }

    fn retry_after(&mut self, number: CallNumber, pause: Duration) {
        self.stop(number, CallState::Pausing);
        self.give_up_keys(number);
        self.timers.set(self.now + pause, Timer::Retry(number));
    }

    /// Returns the number of the call's failures, or `None` if this one has ended the call.
    fn count_failure(&mut self, number: CallNumber, why: &str) -> Option<u32> {
        let call = self.calls.get_mut(number)?;
        if call.retries.failures.add(self.now, self.config.deadline, FAILURES_MIN) {
            self.give_up(number, FaultKind::Unavailable, why);
            return None;
        }
        call.note_setback(why, "");
        log_retry(call, why);
        Some(call.retries.failures.count)
    }

    /// Sends a function again whose sidecar has been silent about it. Its tokens serve any number of runs.
    pub(crate) fn lose_run(&mut self, placement: Placement) {
        let Some(call) = self.calls.get_mut(placement.call) else { return };
        call.retries.count_loss(placement.step);
        call.retries.avoided = Some(placement.executor.sidecar);
        if self.count_failure(placement.call, &silence().detail).is_some() {
            self.make_ready(placement.call, placement.step);
        }
    }

    /// Repeats a run whose executor has died in the function of `step`.
    pub(crate) fn count_crash(&mut self, placement: Placement, step: usize, function: &str) {
        let Some(call) = self.calls.get_mut(placement.call) else { return };
        let crashes = call.retries.crashes.entry(step).or_default();
        *crashes += 1;
        let why = format!("an executor has died in the function {:?}", abbreviated(function));
        if *crashes >= CRASHES_MAX {
            return self.give_up(placement.call, FaultKind::Other, &why);
        }
        let has_one_left = *crashes + 1 == CRASHES_MAX;
        call.note_setback(&why, "");
        log_retry(call, &why);
        if has_one_left {
            self.retry_after(placement.call, PAUSE_BEFORE_LAST_CRASH);
        } else {
            self.make_ready(placement.call, placement.step);
        }
    }

    fn give_up(&mut self, number: CallNumber, kind: FaultKind, why: &str) {
        let Some(Retries { crashes, conflicts, failures, .. }) =
            self.calls.get(number).map(|call| &call.retries)
        else {
            return;
        };
        let attempts = crashes.values().sum::<u32>() + conflicts.count + failures.count;
        self.answer(
            number,
            Answer::Failed(kind, format!("gave up after {attempts} attempts: {why}")),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_settled_attempt_is_not_called_unknown() {
        let late = Failure::new(ErrorCode::OutcomeUnknown, "undecided", "the outcome is not known");
        assert!(!cause_of(&late).contains("not known"));
        assert_eq!(cause_of(&silence()), silence().detail);
    }
}
