//! When the faults have ended, one message fails, becomes a dead letter, and is sent again. Its client notes each id that it sees.

use std::time::Duration;

use aft_api::v1::step::Step;
use aft_api::v1::{Consume, Declare, Emit, Peek, Redrive, StepResult};

use super::senders;
use crate::door::line::Line;
use crate::door::requests::with_steps;

const TOPIC: &str = "letters";
const GROUP: &str = "readers";
const PATIENCE: Duration = Duration::from_secs(30);
/// The second redrive begins with a message that has been a dead letter before.
const REDRIVES: usize = 2;

pub(super) async fn fail_and_redrive(line: Line, site: usize) {
    line.pause(20_000..25_000).await;
    follow(&line, site).await;
}

/// Ends at the first request that fails.
async fn follow(line: &Line, site: usize) -> Option<()> {
    let declare = Declare {
        topic: TOPIC.to_owned(),
        group: GROUP.to_owned(),
        shared: line.chance(50),
        deliveries_max: 1,
        dead_letter_topic: "dead letters".to_owned(),
        ..Declare::default()
    };
    ask(line, site, Step::Declare(declare)).await?;
    let key = if line.chance(50) { "a" } else { "" }.to_owned();
    let delay_ms = u64::from(line.chance(30));
    let emit = Step::Emit(Emit { topic: TOPIC.to_owned(), key, delay_ms, ..Emit::default() });
    let (_, emitted) = senders::commit(line, "letter".to_owned(), [emit]).await;
    let id = emitted?.result()?.message_id.clone();
    line.record(|record| record.queue.letter.id = id);
    for _ in 0..REDRIVES {
        fail(line, site).await?;
        redrive(line, site).await?;
    }
    Some(())
}

async fn fail(line: &Line, site: usize) -> Option<()> {
    let consume = Consume {
        topic: TOPIC.to_owned(),
        group: GROUP.to_owned(),
        consumer: format!("reader at {}", line.now().as_micros()),
        ..Consume::default()
    };
    let taking = Consume { limit: 1, wait_ms: 15_000, ..consume.clone() };
    let message = ask(line, site, Step::Consume(taking)).await?.messages.pop()?;
    line.record(|record| record.queue.letter.delivered.push(message.id));
    let failing = Consume { failed: vec![message.receipt], closes: true, ..consume };
    ask(line, site, Step::Consume(failing)).await.map(drop)
}

/// Names the dead letter by the id that a peek shows.
async fn redrive(line: &Line, site: usize) -> Option<()> {
    let peek = Peek {
        topic: TOPIC.to_owned(),
        group: GROUP.to_owned(),
        dead_letters: true,
        ..Peek::default()
    };
    let letter = ask(line, site, Step::Peek(peek)).await?.messages.pop()?;
    line.record(|record| record.queue.letter.peeked.push(letter.id.clone()));
    let redrive = Redrive {
        topic: TOPIC.to_owned(),
        group: GROUP.to_owned(),
        message_ids: vec![letter.id],
        ..Redrive::default()
    };
    let redriven = ask(line, site, Step::Redrive(redrive)).await?.redriven;
    line.record(|record| record.queue.letter.redriven.push(redriven));
    Some(())
}

async fn ask(line: &Line, site: usize, step: Step) -> Option<StepResult> {
    let exchange = line.ask_within(PATIENCE, site, with_steps([step])).await;
    Some(exchange.success()?.results.first().cloned().unwrap_or_default())
}
