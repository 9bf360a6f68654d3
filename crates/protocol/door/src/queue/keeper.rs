//! Renews the lease of a local consumer that has fallen silent while its process runs. One call that keeps Python's interpreter lock
//! stops the client's own renewals. A process that is stopped or has ended still loses its lease.

use std::time::Duration;

use super::dispatcher;
use super::group::Group;
use super::registry::Job;
use super::request::Call;
use crate::task::Task;

/// A consumer that has a keeper.
pub(super) struct Kept {
    /// `None` if the consumer wants no more renewals.
    process: Option<u32>,
    lease: Duration,
    /// The time of the last request or renewal.
    seen_at: Duration,
}

pub(super) fn note_request(task: &Task, group: &Group, call: &Call) {
    let mut state = task.state();
    let (seen_at, lease) = (state.now.elapsed, Duration::from_millis(call.lease_ms.into()));
    let kept = &mut state.queues.of(group).kept;
    if call.process.is_none() && !kept.contains_key(&call.consumer) || call.consumer.is_empty() {
        return;
    }
    if kept.insert(call.consumer.clone(), Kept { process: call.process, lease, seen_at }).is_none()
    {
        state.queues.jobs.push(Job::Keep(group.clone(), call.consumer.clone()));
    }
}

pub(super) async fn run(mut task: Task, group: Group, consumer: String) {
    while let Some((process, due_at)) = next_renewal(&task, &group, &consumer) {
        if task.now().elapsed < due_at {
            task.wait(due_at, |_| false).await;
            continue;
        }
        task.restart_deadline();
        let began = task.asked_at;
        let goes_on = renew(&task, &group, &consumer, process).await;
        let mut state = task.state();
        // A request that has come meanwhile knows better.
        if let Some(kept) =
            state.queues.of(&group).kept.get_mut(&consumer).filter(|it| it.seen_at < began)
        {
            kept.seen_at = began;
            kept.process = kept.process.filter(|_| goes_on);
        }
    }
    task.state().queues.of(&group).kept.remove(&consumer);
}

/// The process, and the time of its next renewal. `None` ends the keeper.
fn next_renewal(task: &Task, group: &Group, consumer: &str) -> Option<(u32, Duration)> {
    let mut state = task.state();
    let is_draining = state.is_draining;
    let kept = state.queues.of(group).kept.get(consumer).filter(|_| !is_draining)?;
    Some((kept.process?, kept.seen_at + kept.lease / 2))
}

/// Returns whether the consumer may need a further renewal.
async fn renew(task: &Task, group: &Group, consumer: &str, process: u32) -> bool {
    let Some(is_running) = (task.shared.config.is_running)(process) else { return false };
    let waits = |has_messages: bool| {
        let mut state = task.state();
        let mut calls = state.queues.of(group).waiting.values().map(|waiting| &waiting.call);
        calls.any(|call| {
            call.consumer == consumer && call.reports.holding.is_empty() != has_messages
        })
    };
    if !is_running || waits(false) {
        return true;
    }
    let call = Call { consumer: consumer.to_owned(), is_from_keeper: true, ..Call::default() };
    // The result says whether the group still has the consumer. After a failure, the next renewal tries again.
    dispatcher::ask(task, group, &call).await.map_or(true, |result| result.is_pending)
        || waits(true)
}
