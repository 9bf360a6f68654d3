//! Clients that consume the queue, one for each group. They change their node between any two requests.

use std::time::Duration;

use aft_api::v1::step::Step;
use aft_api::v1::{Declare, Receive};

use super::line::Line;
use super::record::{
    DEAD_LETTERS, DELIVERIES_MAX, Exchange, Group, GroupKind, TOPIC, is_poison, number_in,
};
use super::requests::with_steps;

/// The most requests of one consumer while the writers work.
const REQUESTS_MAX: usize = 14;
/// A consumer sends no request after this time of the run.
const CONSUMES_UNTIL: Duration = Duration::from_secs(15);

/// The client of one group.
pub(super) struct Consumer {
    line: Line,
    group: usize,
    pub(super) kind: GroupKind,
    /// The ids of the messages that the next request acknowledges.
    handled: Vec<String>,
    next: String,
}

/// Starts the consumers of a run. Each group but the first one is missing in some runs.
pub(super) fn set_out(line: &Line) {
    let others = [GroupKind::Declared, GroupKind::Undeclared, GroupKind::Leaving];
    let others: Vec<_> = others.into_iter().filter(|_| line.chance(40)).collect();
    let first = if line.chance(50) { GroupKind::Failing } else { GroupKind::Declared };
    // Dead letters wait for the first group of their topic, so this group may come late.
    let burying = (first == GroupKind::Failing).then_some(GroupKind::Burying);
    for (group, kind) in [first].into_iter().chain(others).chain(burying).enumerate() {
        let receives = Vec::new();
        let new = Group { kind, exists_since: None, receives, is_done: false };
        line.record(|record| record.groups.push(new));
        line.spawn(Consumer::of(line, group).consume());
    }
}

impl Consumer {
    pub(super) fn of(line: &Line, group: usize) -> Self {
        let kind = line.record(|record| record.groups[group].kind);
        Self { line: line.clone(), group, kind, handled: Vec::new(), next: String::new() }
    }

    async fn consume(mut self) {
        let line = self.line.clone();
        line.pause(if self.group == 0 { 0..1 } else { 0..1_200 }).await;
        let mut site = line.any_site();
        // Some groups only begin to consume in the end, when the others have long handled their messages.
        let requests = if self.group > 0 && line.chance(40) { 1 } else { REQUESTS_MAX };
        for _ in 0..requests {
            let wait_ms = if line.chance(50) { 600 } else { 0 };
            let exchange = self.go_on(site, wait_ms).await;
            if line.now() >= CONSUMES_UNTIL {
                break;
            }
            line.pause(if exchange.entries().next().is_some() { 0..30 } else { 0..400 }).await;
            site = line.here_or_elsewhere(site);
        }
        if self.kind == GroupKind::Leaving {
            self.declare(site, true).await;
        }
    }

    /// Declares the group if that is still to do. Otherwise acknowledges messages and receives further ones.
    pub(super) async fn go_on(&mut self, site: usize, wait_ms: u32) -> Exchange {
        let exists = self.line.record(|record| record.groups[self.group].exists_since.is_some());
        let exchange = match exists || self.kind == GroupKind::Undeclared {
            true => self.receive(site, wait_ms).await,
            false => self.declare(site, false).await,
        };
        if !exists && exchange.success().is_some() {
            let now = self.line.now();
            self.line.record(|record| record.groups[self.group].exists_since = Some(now));
        }
        exchange
    }

    fn names(&self) -> (String, String) {
        let topic = if self.kind == GroupKind::Burying { DEAD_LETTERS } else { TOPIC };
        (topic.to_owned(), format!("group {}", self.group))
    }

    pub(super) async fn declare(&self, site: usize, removes: bool) -> Exchange {
        let (topic, group) = self.names();
        let mut declare = Declare { topic, group, removes, ..Declare::default() };
        if self.kind == GroupKind::Failing {
            declare.deliveries_max = DELIVERIES_MAX;
            declare.dead_letter_topic = DEAD_LETTERS.to_owned();
        }
        self.line.ask(site, with_steps([Step::Declare(declare)])).await
    }

    async fn receive(&mut self, site: usize, wait_ms: u32) -> Exchange {
        let (topic, group) = self.names();
        let (acknowledge, start_after) = (self.handled.clone(), self.next.clone());
        let limit = self.line.rng().u32(1..8);
        let receive = Receive { topic, group, acknowledge, limit, start_after, wait_ms };
        let exchange = self.line.ask(site, with_steps([Step::Receive(receive)])).await;
        if let Some(result) = exchange.success().and_then(|response| response.results.first()) {
            let fails = |payload: &[u8]| {
                self.kind == GroupKind::Failing && number_in(payload).is_some_and(is_poison)
            };
            let handled =
                result.entries.iter().filter(|one| !one.value.as_deref().is_some_and(fails));
            self.handled = handled.map(|entry| entry.key.clone()).collect();
            self.next.clone_from(&result.next);
        }
        self.line.record(|record| record.groups[self.group].receives.push(exchange.clone()));
        exchange
    }
}
