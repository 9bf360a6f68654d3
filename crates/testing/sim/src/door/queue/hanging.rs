//! When the faults have ended, workers on several nodes get a message whose jobs hang far beyond their time-outs.
//!
//! The leases outlast the run. So the group knows of each job from its delivery until its worker's next request for a message.

use std::time::Duration;

use aft_api::v1::step::Step;
use aft_api::v1::{Action, Consume, Declare, Emit, Manage, Peek, QueuedMessage, StepResult};

use super::record::{HANGING_KEYS, HANGING_PAUSE, HANGING_TIMEOUT, Job, Span};
use super::{millis, senders};
use crate::door::line::Line;
use crate::door::record::number_in;
use crate::door::requests::with_steps;

const TOPIC: &str = "hanging";
const GROUP: &str = "callers";
const WORKERS: usize = 4;
const TRIES: u32 = 4;
/// The jobs of the first message end this long after the start of the workers. The workers then go on for the second time.
const HANG: Duration = Duration::from_secs(20);
const AFTERMATH: Duration = Duration::from_secs(10);
const PATIENCE: Duration = Duration::from_secs(20);

pub(super) async fn send_and_work(line: Line, site: usize) {
    line.pause(20_000..22_000).await;
    follow(&line, site).await;
}

/// Ends at the first request that fails.
async fn follow(line: &Line, site: usize) -> Option<()> {
    let limit = line.rng().choice([0, 0, 1, 3])?;
    let declare = Declare {
        topic: TOPIC.to_owned(),
        group: GROUP.to_owned(),
        shared: true,
        limit,
        pause_ms: millis(HANGING_PAUSE),
        pause_max_ms: millis(HANGING_PAUSE),
        deliveries_max: TRIES,
        dead_letter_topic: "hung".to_owned(),
        ..Declare::default()
    };
    ask(line, site, Step::Declare(declare)).await?;
    let emits = HANGING_KEYS.iter().enumerate().map(|(number, key)| {
        let payload = number.to_string().into();
        Step::Emit(Emit {
            topic: TOPIC.to_owned(),
            payload,
            key: (*key).to_owned(),
            ..Emit::default()
        })
    });
    let (_, emitted) = senders::commit(line, "hanging".to_owned(), emits).await;
    let id = emitted?.success()?.results.first()?.message_id.clone();
    let hang_end = line.now() + HANG;
    line.record(|record| record.queue.hanging.limit = limit);
    for worker in 0..WORKERS {
        let line = line.clone();
        line.clone().spawn(async move { _ = work(&line, worker, hang_end).await });
    }
    if line.chance(30) {
        line.pause(200..3_000).await;
        let manage = Manage {
            topic: TOPIC.to_owned(),
            group: GROUP.to_owned(),
            action: Action::Drop.into(),
            message_ids: vec![id],
            ..Manage::default()
        };
        return ask(line, line.any_site(), Step::Manage(manage)).await.map(drop);
    }
    line.pause(19_000..19_500).await;
    let peek = Peek {
        topic: TOPIC.to_owned(),
        group: GROUP.to_owned(),
        dead_letters: true,
        message_id: id,
        ..Peek::default()
    };
    let letters = ask(line, site, Step::Peek(peek)).await?.messages;
    // When the jobs end, the letter goes back to its group.
    let still_hangs = line.now() < hang_end;
    line.record(|record| {
        record.queue.hanging.lacks_dead_letter = still_hangs && letters.is_empty();
        record.queue.hanging.hang_end = Some(hang_end);
    });
    Some(())
}

async fn work(line: &Line, worker: usize, hang_end: Duration) -> Option<()> {
    let site = line.any_site();
    let plain = Consume {
        topic: TOPIC.to_owned(),
        group: GROUP.to_owned(),
        consumer: format!("caller {worker}"),
        lease_ms: 3_600_000,
        job_timeout_ms: millis(HANGING_TIMEOUT),
        counts_overdue: true,
        is_worker: true,
        ..Consume::default()
    };
    let mut handled = Vec::new();
    while line.now() < hang_end + AFTERMATH {
        let asked = line.now();
        let taking = Consume {
            limit: 1,
            wait_ms: 3_000,
            handled: std::mem::take(&mut handled),
            ..plain.clone()
        };
        let Some(message) = ask(line, site, Step::Consume(taking)).await?.messages.pop() else {
            continue;
        };
        let QueuedMessage { payload, receipt, .. } = message;
        let message = number_in(&payload)?;
        let from = line.now();
        line.pause(20..100).await;
        while message == 0 && line.now() < hang_end {
            line.pause(500..1_500).await;
            ask(
                line,
                site,
                Step::Consume(Consume { holding: vec![receipt.clone()], ..plain.clone() }),
            )
            .await;
        }
        let job = Job { message, asked, ran: Span { from, until: line.now() } };
        line.record(|record| record.queue.hanging.jobs.push(job));
        handled.push(receipt);
    }
    ask(line, site, Step::Consume(Consume { closes: true, handled, ..plain })).await?;
    line.record(|record| record.queue.hanging.has_ended = true);
    Some(())
}

async fn ask(line: &Line, site: usize, step: Step) -> Option<StepResult> {
    let exchange = line.ask_within(PATIENCE, site, with_steps([step])).await;
    line.record(|record| record.queue.hanging.has_failed_request |= exchange.success().is_none());
    Some(exchange.success()?.results.first().cloned().unwrap_or_default())
}
