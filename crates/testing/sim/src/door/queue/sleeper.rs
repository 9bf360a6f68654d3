//! When the faults have ended, a consumer waits on an empty topic until a sender on any node wakes it.

use std::time::Duration;

use aft_api::v1::step::Step;
use aft_api::v1::{Consume, Declare, Emit};

use super::record::Span;
use super::{millis, senders};
use crate::door::line::Line;
use crate::door::requests::with_steps;

const TOPIC: &str = "alarms";
const GROUP: &str = "sleepers";
/// The wait outlasts the time within which the judge expects the message.
const WAIT: Duration = Duration::from_secs(28);

pub(super) async fn sleep_until_woken(line: Line, sender_site: usize) {
    // Nodes and stores need some time to notice that all is well again.
    line.pause(20_000..25_000).await;
    let (topic, group) = (TOPIC.to_owned(), GROUP.to_owned());
    let declare = Declare {
        topic: topic.clone(),
        group: group.clone(),
        shared: line.chance(50),
        ..Declare::default()
    };
    if line.ask(sender_site, with_steps([Step::Declare(declare)])).await.success().is_none() {
        return;
    }
    line.pause(2_000..3_000).await;
    line.spawn(wake(line.clone()));
    let consume = Consume {
        topic,
        group,
        consumer: "sleeper".to_owned(),
        lease_ms: 60_000,
        ..Consume::default()
    };
    let waiting = Consume { limit: 1, wait_ms: millis(WAIT), ..consume.clone() };
    let site = line.any_site();
    let exchange = line.ask_within(WAIT * 2, site, with_steps([Step::Consume(waiting)])).await;
    let Some(result) = exchange.success().and_then(|response| response.results.first()) else {
        return;
    };
    let waited = Span { from: exchange.sent, until: line.now() };
    line.record(|record| record.queue.alarm.waited = Some(waited));
    let handled = result.messages.iter().map(|message| message.receipt.clone()).collect();
    line.ask(site, with_steps([Step::Consume(Consume { handled, closes: true, ..consume })])).await;
}

async fn wake(line: Line) {
    // The shortest pauses meet the consumer's first look, or its subscription.
    line.pause(if line.chance(50) { 0..30 } else { 30..6_000 }).await;
    let emit = Step::Emit(Emit { topic: TOPIC.to_owned(), ..Emit::default() });
    let (fate, _) = senders::commit(&line, "alarm".to_owned(), [emit]).await;
    line.record(|record| record.queue.alarm.emit = fate);
}
