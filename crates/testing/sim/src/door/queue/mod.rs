//! The clients of the queue's run. One topic has an ordered group and a shared one, each with several consumers.
//!
//! - `senders` emit and cancel messages. The payload of a message is its place in the record.
//! - `workers` consume them. They are slow, fail, pause for longer than their lease, and die. `reads` has what they read.
//! - `sql` sends messages without a node, `operator` pauses groups and drops messages, and in `lists` the store loses entries.
//! - `sleeper`, `poison`, `hanging` and `letter` have topics of their own, and begin when the faults have ended.
//! - `record` is what they saw. `flawed` has the canaries.

mod flawed;
mod hanging;
mod letter;
pub(super) mod lists;
mod operator;
mod poison;
mod reads;
pub(crate) mod record;
mod senders;
mod sleeper;
pub(super) mod sql;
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
use crate::{Flaw, Options, StoreKind};

const TOPIC: &str = "jobs";
const WORKERS_OF_A_GROUP: usize = 2;
/// Number of tries to declare a group.
const DECLARATIONS_MAX: usize = 8;

pub(super) fn set_out(line: &Line, options: &Options) {
    let line = line.clone();
    let flaw = options.flaw;
    // Gossip keeps the ids of nodes in order, as a rule. The ids from SQL have another clock.
    let needing_sql = [Flaw::IgnoresRollbacks, Flaw::LosesSqlCommits, Flaw::OrdersByIds];
    let has_sql = options.store == StoreKind::Postgres && has_part(&line, 50, flaw, &needing_sql);
    line.clone().spawn(async move {
        declare(&line, false, 0).await;
        let has_limit = has_part(&line, 30, flaw, &[Flaw::IgnoresLimits]);
        let limit = if has_limit { line.rng().u32(1..=3) } else { 0 };
        declare(&line, true, limit).await;
        let has_backlog = line.chance(25);
        if has_backlog {
            senders::send_backlog(&line).await;
        }
        for group in 0..line.record(|record| record.queue.groups.len()) {
            if has_backlog {
                line.spawn(workers::hurry(line.clone(), group));
            }
            (0..WORKERS_OF_A_GROUP).for_each(|_| line.spawn(workers::work(line.clone(), group)));
            set_out_operator(&line, group, flaw);
        }
        line.spawn(senders::send(line.clone()));
        match has_sql {
            true => line.spawn(sql::send(line.clone())),
            false => line.spawn(senders::send(line.clone())),
        }
    });
}

/// Whether a run has a part that only this percentage of the runs has. The canaries of the part always have it.
fn has_part(line: &Line, percent: u32, flaw: Option<Flaw>, canaries: &[Flaw]) -> bool {
    line.chance(percent) || flaw.is_some_and(|flaw| canaries.contains(&flaw))
}

fn set_out_operator(line: &Line, group: usize, flaw: Option<Flaw>) {
    if has_part(line, 20, flaw, &[Flaw::IgnoresPausedGroups]) {
        line.spawn(operator::pause_and_resume(line.clone(), group));
    }
    if has_part(line, 20, flaw, &[Flaw::IgnoresDrops]) {
        line.spawn(operator::drop_some(line.clone(), group));
    }
    if has_part(line, 10, flaw, &[Flaw::IgnoresPurges]) {
        line.spawn(operator::purge(line.clone(), group));
    }
}

/// Lets each group handle the rest, and starts the clients that need a time without faults.
pub(super) fn finish(Audit { line, site, expects_commits }: &Audit, flaw: Option<Flaw>) {
    if !*expects_commits {
        return;
    }
    for group in 0..line.record(|record| record.queue.groups.len()) {
        line.spawn(Worker::new(line, group, *site).drain());
    }
    line.spawn(sleeper::sleep_until_woken(line.clone(), *site));
    if has_part(line, 35, flaw, &[Flaw::KeepsPlaces]) {
        line.spawn(poison::send_and_consume(line.clone(), *site));
    }
    if has_part(line, 25, flaw, &[Flaw::ShowsStoredIds]) {
        line.spawn(letter::fail_and_redrive(line.clone(), *site));
    }
    if has_part(line, 30, flaw, &[Flaw::ForgetsOverdueJobs]) {
        line.spawn(hanging::send_and_work(line.clone(), *site));
    }
}

/// Adds the group to the record, if a node confirms it.
async fn declare(line: &Line, is_shared: bool, limit: u32) {
    let name = if is_shared { "shared" } else { "ordered" };
    let pause_ms = millis(PAUSE);
    let declare = Declare {
        topic: TOPIC.to_owned(),
        group: name.to_owned(),
        shared: is_shared,
        pause_ms,
        pause_max_ms: 4 * pause_ms,
        limit,
        ..Declare::default()
    };
    let from = line.now();
    for _ in 0..DECLARATIONS_MAX {
        let mut request = with_steps([Step::Declare(declare.clone())]);
        request.wants_limits = true;
        let exchange = line.ask(line.any_site(), request).await;
        if exchange.success().is_some() {
            let declared = Span { from, until: line.now() };
            let group =
                Group { limit, ..Group::new(name, is_shared, has_guards(&exchange), declared) };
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
