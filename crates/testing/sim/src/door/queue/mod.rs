//! The clients of the queue's run. One topic has an ordered group and a shared one, each with several consumers.
//!
//! - `senders` emit and cancel messages. The payload of a message is its place in the record.
//! - `workers` consume them. They are slow, fail, pause for longer than their lease, and die.
//! - `sleeper` waits for a message on a topic of its own.
//! - `record` is what they saw. `flawed` has the canaries.

mod flawed;
pub(crate) mod record;
mod senders;
mod sleeper;
mod workers;

use std::time::Duration;

use aft_api::ErrorCode;
use aft_api::v1::Declare;
use aft_api::v1::step::Step;

pub(super) use self::flawed::spoil;
use self::record::{Group, PAUSE, Span};
use self::workers::Worker;
use super::audit::Audit;
use super::line::Line;
use super::record::Exchange;
use super::requests::with_steps;

const TOPIC: &str = "jobs";
const SENDERS: usize = 2;
const WORKERS_OF_A_GROUP: usize = 2;
/// Number of tries to declare a group.
const DECLARATIONS_MAX: usize = 8;

pub(super) fn set_out(line: &Line) {
    let line = line.clone();
    line.clone().spawn(async move {
        for is_shared in [false, true] {
            declare(&line, is_shared).await;
        }
        let has_backlog = line.chance(25);
        if has_backlog {
            senders::send_backlog(&line).await;
        }
        let has_trickle = !has_backlog && line.chance(20);
        if has_trickle {
            line.spawn(senders::send_trickle(line.clone()));
        }
        for group in 0..line.record(|record| record.queue.groups.len()) {
            if has_backlog || has_trickle {
                let wait_ms = if has_backlog { 100 } else { 1_000 };
                line.spawn(workers::hurry(line.clone(), group, wait_ms));
            }
            (0..WORKERS_OF_A_GROUP).for_each(|_| line.spawn(workers::work(line.clone(), group)));
        }
        (0..SENDERS).for_each(|_| line.spawn(senders::send(line.clone())));
    });
}

/// Lets each group handle the rest.
pub(super) fn finish(Audit { line, site, expects_commits }: &Audit) {
    let groups = line.record(|record| record.queue.groups.len());
    for group in (0..groups).filter(|_| *expects_commits) {
        line.spawn(Worker::new(line, group, *site).drain());
    }
    if *expects_commits {
        line.spawn(sleeper::sleep_until_woken(line.clone(), *site));
    }
    if *expects_commits && groups == 2 && line.chance(25) {
        line.spawn(race_for_offers(line.clone()));
    }
}

/// A node gets an offer only after a prompt delivery, which faults make rare. So a rival also joins the last consumer of the
/// shared group.
async fn race_for_offers(line: Line) {
    line.pause(20_000..22_000).await;
    line.spawn(workers::hurry(line.clone(), 1, 200));
    senders::send_trickle(line).await;
}

/// Adds the group to the record, if a node confirms it.
async fn declare(line: &Line, is_shared: bool) {
    let name = if is_shared { "shared" } else { "ordered" };
    let pause_ms = millis(PAUSE);
    let declare = Declare {
        topic: TOPIC.to_owned(),
        group: name.to_owned(),
        shared: is_shared,
        pause_ms,
        pause_max_ms: 4 * pause_ms,
        ..Declare::default()
    };
    let from = line.now();
    for _ in 0..DECLARATIONS_MAX {
        let mut request = with_steps([Step::Declare(declare.clone())]);
        request.wants_limits = true;
        let exchange = line.ask(line.any_site(), request).await;
        if exchange.success().is_some() {
            let declared = Span { from, until: line.now() };
            let group = Group::new(name, is_shared, has_guards(&exchange), declared);
            return line.record(|record| record.queue.groups.push(group));
        }
        if exchange.code() == Some(ErrorCode::Unsupported) {
            return;
        }
        line.pause(100..1_000).await;
    }
}

fn has_guards(exchange: &Exchange) -> bool {
    let limits = exchange.response().and_then(|response| response.limits.as_ref());
    limits.is_some_and(|limits| limits.isolation_detail.is_empty())
}

fn millis(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}
