//! Renews the lease of a local consumer that has fallen silent while its process runs. One call that keeps Python's interpreter lock
//! stops the client's own renewals. A process that is stopped or has ended still loses its lease.

use std::time::Duration;

use super::access::Context;
use super::dispatcher;
use super::registry::Job;
use super::request::Call;
use crate::task::Task;
use aft_storage::queue::Group;

/// A consumer that has a keeper.
pub(super) struct Kept {
    /// `None` if the consumer wants no more renewals.
    process: Option<u32>,
    lease: Duration,
    /// The time of the last request or renewal.
    seen_at: Duration,
}

pub(super) fn note_request(cx: Context<'_>, call: &Call) {
    let is_new = !cx.queue().kept.contains_key(&call.consumer);
    if call.process.is_none() && is_new || call.consumer.is_empty() {
        return;
    }
    let (seen_at, lease) = (cx.task.now().elapsed, Duration::from_millis(call.lease_ms.into()));
    cx.queue().kept.insert(call.consumer.clone(), Kept { process: call.process, lease, seen_at });
    if is_new {
        cx.task.state().queues.jobs.push(Job::Keep(cx.group.clone(), call.consumer.clone()));
    }
}

pub(super) async fn run(mut task: Task, group: Group, consumer: String) {
    let group = &group;
    while let Some((process, due_at)) = next_renewal(Context { task: &task, group }, &consumer) {
        if task.now().elapsed < due_at {
            task.wait(due_at, |_| false).await;
            continue;
        }
        task.restart_deadline();
        let (cx, began) = (Context { task: &task, group }, task.asked_at);
        let goes_on = renew(cx, &consumer, process).await;
        // A request that has come meanwhile knows better.
        if let Some(kept) = cx.queue().kept.get_mut(&consumer).filter(|it| it.seen_at < began) {
            kept.seen_at = began;
            kept.process = kept.process.filter(|_| goes_on);
        }
    }
    task.state().queues.of(group).kept.remove(&consumer);
}

/// The process, and the time of its next renewal. `None` ends the keeper.
fn next_renewal(cx: Context<'_>, consumer: &str) -> Option<(u32, Duration)> {
    let is_draining = cx.task.state().is_draining;
    let queue = cx.queue();
    let kept = queue.kept.get(consumer).filter(|_| !is_draining)?;
    Some((kept.process?, kept.seen_at + kept.lease / 2))
}

/// Returns whether the consumer may need a further renewal.
async fn renew(cx: Context<'_>, consumer: &str, process: u32) -> bool {
    let Some(is_running) = (cx.task.shared.config.is_running)(process) else { return false };
    let waits = |has_messages: bool| {
        let queue = cx.queue();
        let mut calls = queue.waiting.values().map(|waiting| &waiting.call);
        calls.any(|it| it.consumer == consumer && it.reports.holding.is_empty() != has_messages)
    };
    if !is_running || waits(false) {
        return true;
    }
    let call = Call { consumer: consumer.to_owned(), is_from_keeper: true, ..Call::default() };
    // The result says whether the group still has the consumer. After a failure, the next renewal tries again.
    dispatcher::ask(cx, &call).await.map_or(true, |result| result.is_pending) || waits(true)
}
