//! Serves the consumers of one group on this node. A round takes all requests that have come, so they share one commit.

use std::time::Duration;

use super::MESSAGES_MAX;
use super::access::{Context, Result};
use super::batch::{Batch, Outcome, Pending, Reply};
use super::idle::{Idle, RARE_POLL};
use super::registry::{Binding, Departure, Queue, Waiting};
use super::request::{Call, LOOP};
use super::round;
use super::source::Source;
use crate::failure::{refused, unconfirmed};
use crate::log_scans::STUCK_AFTER;
use crate::task::{State, Task};
use aft_api::v1::{Entry, Failure, StepResult};
use aft_node::Refusal;
use aft_storage::queue::Group;

/// A request without a wait still waits so long for a paused message.
const PAUSE_WAIT: Duration = Duration::from_secs(2);
/// The `next` of a Receive whose loop has nothing yet, and must ask again.
const ASK_AGAIN: &str = "again";

/// Serves a Consume or a Receive.
pub(super) async fn ask(cx: Context<'_>, call: &Call) -> Result<StepResult> {
    let (Context { task, group }, mut call) = (cx, call.clone());
    if call.begins_loop {
        call.consumer = format!("{LOOP}{:016x}", task.state().random.u64(..));
    }
    let deadline = task.asked_at + call.wait + task.shared.node.request_timeout;
    task.state().line_up_call(group, task.id, call);
    task.wait(deadline, |state| state.queues.results.contains_key(&task.id)).await;
    let queues = &mut task.state().queues;
    queues.results.remove(&task.id).unwrap_or_else(|| {
        queues.of(group).waiting.remove(&task.id);
        Err(unconfirmed("undecided", "group"))
    })
}

/// Runs rounds until no request waits.
pub(super) async fn run(mut task: Task, group: Group) {
    let kept = task.state().queues.of(&group).source.take();
    let mut kept = kept.unwrap_or_else(|| Box::new((Source::new(&task), None)));
    task.state().queues.of(&group).dispatcher = Some(task.id);
    let (source, idle) = &mut *kept;
    loop {
        let Some(batch) = next_batch(task.state().queues.of(&group)) else { break };
        task.restart_deadline();
        source.begin_batch(task.asked_at);
        task.state().queues.of(&group).outage.begin_batch(task.asked_at);
        let outcome = serve(Context { task: &task, group: &group }, source, idle, &batch).await;
        let has_polled = outcome.is_ok() && batch.has_taker();
        let has_none = outcome.iter().flat_map(|it| &it.replies).all(|it| it.messages.is_empty());
        let is_idle = has_none && batch.takers().any(|call| !call.wait.is_zero());
        let next_round = match outcome {
            Ok(outcome) => task.state().settle(&group, &batch, outcome),
            Err(failure) => task.state().fail(&group, &batch, &failure),
        };
        task.restart_deadline();
        let cx = Context { task: &task, group: &group };
        source.end_batch(cx, has_polled && next_round.is_none()).await;
        if has_polled && source.audit(cx, is_idle).await {
            *idle = None;
        } else if let Some(until) = next_round {
            let rare = idle.as_ref().map_or(RARE_POLL, |idle| idle.pause_at(task.now().elapsed));
            wait(cx, until, rare).await;
        }
    }
    let mut state = task.state();
    let queue = state.queues.of(&group);
    (queue.source, queue.dispatcher, queue.is_served) = (Some(kept), None, false);
}

/// Waits for a reason for the next round. A store that is away is one: the consumers must learn of that.
async fn wait(Context { task, group }: Context<'_>, until: Duration, rare: Duration) {
    let has_news = |state: &State| state.queues.has_news(group);
    if !task.shared.node.mode().hears_of_commits() {
        task.wait_for_news(until, rare, has_news).await;
        return;
    }
    loop {
        let look_at = until.min(task.now().elapsed + STUCK_AFTER);
        let has_news = task.wait_for_news(look_at, rare, has_news).await;
        if has_news || look_at == until || task.state().is_log_stuck() {
            return;
        }
    }
}

/// The work of the next round. `None` if there is none.
fn next_batch(queue: &mut Queue) -> Option<Batch> {
    queue.has_news = false;
    let mut requests = Vec::new();
    let mut ends = 0;
    for (task, waiting) in &queue.waiting {
        let is_new = waiting.reported_at.is_none();
        // The size of a commit is limited.
        if is_new && ends >= MESSAGES_MAX {
            queue.has_news = true;
            break;
        }
        ends += if is_new { waiting.call.reports.ends() } else { 0 };
        let takes = waiting.call.limit > 0 && !waiting.is_abandoned;
        let (call, until) = (waiting.call.clone(), waiting.until);
        requests.push(Pending { task: *task, call, is_new, takes, until });
    }
    let departures = std::mem::take(&mut queue.departures);
    if requests.is_empty() && departures.is_empty() {
        return None;
    }
    Some(Batch { requests, departures, has_changed: std::mem::take(&mut queue.has_changed) })
}

async fn serve(
    cx: Context<'_>,
    source: &mut Source,
    idle: &mut Option<Idle>,
    batch: &Batch,
) -> Result<Outcome> {
    if let Some(idle) = idle
        && !cx.task.state().is_log_stuck()
        && let Some(outcome) = idle.serve(cx, source, batch).await
    {
        return Ok(outcome);
    }
    let earlier = idle.take();
    let outcome = round::run(cx, source, batch).await?;
    *idle = Idle::after(cx.task, batch, &outcome, earlier);
    Ok(outcome)
}

impl State {
    /// Answers the requests that need not wait. Returns when the others need the next round at the latest.
    fn settle(&mut self, group: &Group, batch: &Batch, outcome: Outcome) -> Option<Duration> {
        let queue = self.queues.of(group);
        queue.bound.retain(|name, binding| {
            // The round knows nothing of a consumer whose record it has not looked for.
            let is_unknown = outcome.looked_for.as_ref().is_some_and(|names| !names.contains(name));
            outcome.consumers.contains(name) || is_unknown && !binding.is_receive
        });
        let mut next_round = None;
        for (request, reply) in batch.requests.iter().zip(outcome.replies) {
            let is_known = outcome.consumers.contains(&request.call.consumer);
            let until = self.settle_one(group, request, reply, is_known);
            next_round = next_round.into_iter().chain(until).min();
        }
        next_round.map(|until| outcome.next_change.map_or(until, |at| at.min(until)))
    }

    /// Returns the end of the request's wait, unless it is answered. `is_known`: the group's state has the consumer.
    fn settle_one(
        &mut self,
        group: &Group,
        request: &Pending,
        mut reply: Reply,
        is_known: bool,
    ) -> Option<Duration> {
        let now = self.now.elapsed;
        let queue = self.queues.of(group);
        let Some(mut waiting) = queue.waiting.remove(&request.task) else {
            queue.abandon(&request.call, &mut reply, false);
            return None;
        };
        if waiting.is_abandoned {
            queue.abandon(&request.call, &mut reply, waiting.is_disconnected && is_known);
        } else if is_known && request.is_new || !reply.messages.is_empty() {
            queue.bind(&request.call);
        }
        waiting.reported_at.get_or_insert(now);
        waiting.lost.append(&mut reply.lost);
        let Some(until) = waits_until(&waiting, &reply).filter(|until| now < *until) else {
            // Only the wait has kept this consumer active, if its lease is over.
            queue.has_news |= is_known && !request.is_new && reply.messages.is_empty();
            self.answer(request, Ok(result_of(waiting, reply, is_known)));
            return None;
        };
        if self.is_draining {
            self.answer(request, Err(refused(&Refusal::Draining)));
            return None;
        }
        self.queues.of(group).waiting.insert(request.task, waiting);
        Some(until)
    }

    fn fail(&mut self, group: &Group, batch: &Batch, failure: &Failure) -> Option<Duration> {
        self.queues.of(group).outage.note_failure(failure, self.now.elapsed);
        if !batch.departures.is_empty() {
            tracing::warn!(
                event = "outbox.not_released",
                code = failure.code,
                topic = group.topic,
                "the messages of a disconnected consumer come again when its lease ends: {}",
                failure.detail
            );
        }
        for request in &batch.requests {
            if self.queues.of(group).waiting.remove(&request.task).is_some() {
                self.answer(request, Err(failure.clone()));
            }
        }
        None
    }

    fn answer(&mut self, request: &Pending, result: Result<StepResult>) {
        self.queues.results.insert(request.task, result);
        self.ready.push_back(request.task);
    }
}

impl Queue {
    fn bind(&mut self, call: &Call) {
        if call.is_bound {
            let binding = Binding { connection: call.connection, is_receive: call.is_receive };
            self.bound.insert(call.consumer.clone(), binding);
        } else if call.limit > 0 {
            self.bound.remove(&call.consumer);
        }
    }

    /// Gives back the messages of a reply that will not be read.
    fn abandon(&mut self, call: &Call, reply: &mut Reply, is_disconnected: bool) {
        reply.messages.clear();
        reply.is_unfinished = true;
        let ends_lease = is_disconnected && call.is_bound && !call.is_receive;
        if ends_lease || !reply.receipts.is_empty() {
            let (consumer, connection) = (call.consumer.clone(), call.connection);
            let unseen = std::mem::take(&mut reply.receipts);
            self.departures.push(Departure { consumer, connection, unseen, ends_lease });
            self.has_news = true;
        }
    }
}

/// The end of a request's wait. `None` if the reply is complete.
fn waits_until(waiting: &Waiting, reply: &Reply) -> Option<Duration> {
    if waiting.call.limit == 0 || !reply.messages.is_empty() || reply.is_unfinished {
        return None;
    }
    match (reply.is_blocked || reply.is_held_up) && waiting.call.wait.is_zero() {
        true => waiting.reported_at.map(|at| at + PAUSE_WAIT),
        false => Some(waiting.until),
    }
}

/// `is_known`: the group's state has the consumer.
fn result_of(waiting: Waiting, reply: Reply, is_known: bool) -> StepResult {
    let Waiting { call, lost, .. } = waiting;
    let is_pending = reply.messages.is_empty() && (reply.is_blocked || reply.is_unfinished);
    if call.is_from_keeper {
        return StepResult { is_pending: is_known, ..StepResult::default() };
    }
    if !call.is_receive {
        let Reply { messages, ended, is_held_up, .. } = reply;
        let is_held_up = is_held_up && messages.is_empty();
        return StepResult { messages, is_pending, lost, ended, is_held_up, ..Default::default() };
    }
    let next = match (is_pending, is_known) {
        (true, false) => ASK_AGAIN.to_owned(),
        (false, _) if reply.messages.is_empty() && call.limit > 0 => String::new(),
        _ => call.consumer.clone(),
    };
    let entry = |(key, payload)| Entry { key, value: Some(payload), ..Entry::default() };
    let entries = reply.messages.into_iter().map(|it| entry((it.id, it.payload))).collect();
    StepResult { entries, next, ..StepResult::default() }
}
