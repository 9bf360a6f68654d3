//! The parts of a request that an older sidecar would ignore, or not know.

use aft_api::v1::{TransactRequest, step::Step};

/// The words that the sidecar must have in its `features`.
pub(crate) fn needed_by(request: &TransactRequest) -> Vec<&'static str> {
    let remembers = request.once.as_ref().is_some_and(|once| once.remember_ms != 0);
    let of_steps = request.steps.iter().filter_map(|step| of_step(step.step.as_ref()?));
    let of_request = [
        request.fresh.then_some("fresh"),
        remembers.then_some("remember"),
        request.resume.as_ref().map(|_| "tokens"),
        request.function.as_ref().filter(|function| !function.name.is_empty()).map(|_| "steps"),
    ];
    of_request.into_iter().flatten().chain(of_steps).collect()
}

fn of_step(step: &Step) -> Option<&'static str> {
    match step {
        Step::Scan(it) => (it.reverse || !it.end_before.is_empty()).then_some("ranges"),
        Step::Accumulate(_) => Some("additions"),
        Step::Watch(_) => Some("watch"),
        Step::Manage(_) => Some("jobs"),
        Step::Declare(it) if it.limit != 0 => Some("jobs"),
        Step::Peek(it) if !it.message_id.is_empty() => Some("jobs"),
        Step::Locks(_) => Some("workers"),
        Step::Release(it) if it.token != 0 => Some("workers"),
        Step::Groups(it) if it.without_group => Some("workers"),
        Step::Consume(it)
            if it.held_max != 0 || it.job_timeout_ms != 0 || it.consumer.is_empty() =>
        {
            Some("workers")
        }
        Step::Acquire(_) | Step::Release(_) | Step::Fence(_) => Some("locks"),
        Step::Emit(it) => {
            (!it.key.is_empty() || it.delay_ms != 0 || it.at_ms != 0).then_some("queue")
        }
        Step::Declare(it) => {
            (it.shared || it.pause_ms != 0 || it.pause_max_ms != 0).then_some("queue")
        }
        Step::Consume(_) | Step::Ack(_) | Step::Cancel(_) => Some("queue"),
        Step::Groups(_) | Step::Peek(_) | Step::Redrive(_) => Some("queue"),
        _ => None,
    }
}
