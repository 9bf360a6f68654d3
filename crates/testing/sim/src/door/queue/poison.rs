//! When the faults have ended, a shared group gets messages that always fail, ahead of good ones.
//!
//! A job takes longer than the pause, so a failed message is due again before its consumer asks for the next one.

use std::time::Duration;

use aft_api::v1::step::Step;
use aft_api::v1::{Consume, Declare, Emit, QueuedMessage};

use super::record::{POISONED_KEYS, POISONS};
use super::senders;
use crate::door::line::Line;
use crate::door::record::number_in;
use crate::door::requests::with_steps;

const TOPIC: &str = "poisoned";
const GROUP: &str = "tasters";
const PAUSE_MS: u32 = 10;
const JOB_TIMEOUT_MS: u32 = 50;
/// Enough for a turn of all failing messages before each good one.
const REQUESTS_MAX: usize = (POISONS + 1) * POISONED_KEYS.len();
const PATIENCE: Duration = Duration::from_secs(20);

/// How the consumer ends the delivery of a failing message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Failure {
    WithPause,
    WithoutDelay,
    ByTimeOut,
}

pub(super) async fn send_and_consume(line: Line, site: usize) {
    line.pause(15_000..20_000).await;
    if !send(&line, site).await {
        return;
    }
    // By each right clock, the messages have then waited.
    line.pause(25_000..26_000).await;
    consume(&line, site).await;
}

async fn send(line: &Line, site: usize) -> bool {
    let declare = Declare {
        topic: TOPIC.to_owned(),
        group: GROUP.to_owned(),
        shared: true,
        pause_ms: PAUSE_MS,
        pause_max_ms: PAUSE_MS,
        ..Declare::default()
    };
    let declared = line.ask_within(PATIENCE, site, with_steps([Step::Declare(declare)])).await;
    if declared.success().is_none() {
        return false;
    }
    let emits = POISONED_KEYS.iter().enumerate().map(|(number, key)| {
        let payload = number.to_string().into();
        let key = (*key).to_owned();
        Step::Emit(Emit { topic: TOPIC.to_owned(), payload, key, ..Emit::default() })
    });
    let (fate, _) = senders::commit(line, "poison".to_owned(), emits).await;
    fate.confirmed().is_some()
}

async fn consume(line: &Line, home: usize) {
    let failures = [Failure::WithPause, Failure::WithoutDelay, Failure::ByTimeOut];
    let failure = line.rng().choice(failures).unwrap_or(Failure::WithPause);
    let mut step = next_step(failure, None);
    for _ in 0..REQUESTS_MAX {
        // By the clock of another node, a time-out may be many seconds ahead.
        let moves = failure != Failure::ByTimeOut && line.chance(20);
        let site = if moves { line.any_site() } else { home };
        let request = with_steps([Step::Consume(step.clone())]);
        let exchange = line.ask_within(PATIENCE, site, request).await;
        let Some(result) = exchange.result() else { return };
        let Some(message) = result.messages.first() else { continue };
        step = next_step(failure, Some(message));
        let has_all_good = line.record(|record| {
            record.queue.poisoned.deliveries.extend(number_in(&message.payload));
            record.queue.poisoned.has_all_good()
        });
        if has_all_good {
            break;
        }
        line.pause(70..120).await;
    }
    line.record(|record| record.queue.poisoned.has_ended = true);
    let last = Consume { limit: 0, wait_ms: 0, closes: true, holding: Vec::new(), ..step };
    line.ask(home, with_steps([Step::Consume(last)])).await;
}

/// The request that reports on the last message, and takes the next one.
fn next_step(failure: Failure, last: Option<&QueuedMessage>) -> Consume {
    let mut step = Consume {
        topic: TOPIC.to_owned(),
        group: GROUP.to_owned(),
        consumer: "taster".to_owned(),
        limit: 1,
        wait_ms: 1_000,
        lease_ms: 60_000,
        ..Consume::default()
    };
    let is_good = last.is_some_and(|last| number_in(&last.payload) >= Some(POISONS));
    let receipts = last.iter().map(|last| last.receipt.clone()).collect();
    match failure {
        _ if is_good => step.handled = receipts,
        Failure::WithPause | Failure::WithoutDelay => step.failed = receipts,
        Failure::ByTimeOut => step.holding = receipts,
    }
    match failure {
        Failure::WithPause => step,
        Failure::WithoutDelay => Consume { delay_ms: Some(0), ..step },
        Failure::ByTimeOut => Consume { held_max: 1, job_timeout_ms: JOB_TIMEOUT_MS, ..step },
    }
}
