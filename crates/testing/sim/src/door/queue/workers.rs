//! Consumers that follow the loop of `Consume`, and may change their node between any two requests.

use std::time::Duration;

use aft_api::ErrorCode;
use aft_api::v1::step::Step;
use aft_api::v1::transact_request::End;
use aft_api::v1::{self, Ack, Begin, Commit, Consume, State, StepResult, TransactRequest};

use super::record::{Delivery, Fate, Group, PAUSE, Span, effect_key};
use super::senders::BACKLOG;
use super::{TOPIC, millis, operator, reads};
use crate::clock::EXACT_TO;
use crate::door::line::Line;
use crate::door::record::{Exchange, number_in};
use crate::door::requests::{put, with_steps};

/// How often a worker asks for messages while faults happen.
const ROUNDS: usize = 14;
/// The last consumer ends when it has found nothing for this long. That is more than a delay, a lease and a pause, with the
/// difference between two right clocks.
const DRAINED_AFTER: Duration = Duration::from_secs(45);
/// The requests of the last consumer. With their pauses, they take longer than nodes remember a wrong clock.
const LAST_REQUESTS_MAX: usize = 100 + 2 * BACKLOG;

/// One consumer, from its first request to its end.
pub(super) struct Worker {
    line: Line,
    group: usize,
    site: usize,
    /// The chance that a request goes to any node.
    moves_percent: u32,
    number: usize,
    lease: Duration,
    /// The `held_max` of a pool, which reports no message that a transaction has acknowledged. Otherwise 0.
    held_max: u32,
    /// The `delay_ms` of its failures.
    delay_ms: Option<u32>,
    /// When the first request was sent that may have taken messages without a reply.
    first_lost_take: Option<Duration>,
    /// The messages for which no report is confirmed.
    held: Vec<Held>,
}

struct Held {
    /// The place of the delivery in the record.
    place: usize,
    receipt: String,
    report: Report,
}

/// What the next request says about a message.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Report {
    Holding,
    Handled,
    Failed,
    Returned,
    /// A transaction of a pool has acknowledged it. The request names it as held, until the sidecar says that it has ended.
    Committed,
}

/// Consumes, and replaces the consumer whenever it has closed or died.
pub(super) async fn work(line: Line, group: usize) {
    let mut worker = Worker::new(&line, group, line.any_site());
    for _ in 0..ROUNDS {
        let limit = if line.chance(70) { 1 } else { 3 };
        let wait_ms = if line.chance(80) { 1_000 } else { 0 };
        let is_answered = worker.ask(Consume { limit, wait_ms, ..worker.step() }).await;
        let ends = line.chance(12);
        if ends && line.chance(50) {
            worker.close().await;
        }
        if ends {
            worker = Worker::new(&line, group, line.any_site());
        }
        worker.handle_all().await;
        line.pause(if is_answered { 0..30 } else { 50..600 }).await;
    }
    worker.close().await;
}

/// Does mostly short jobs on one node, which therefore picks messages ahead.
pub(super) async fn hurry(line: Line, group: usize) {
    let mut worker = Worker::new(&line, group, line.any_site());
    worker.moves_percent = 8;
    for _ in 0..BACKLOG {
        if !worker.ask(Consume { limit: 1, wait_ms: 100, ..worker.step() }).await {
            worker.site = line.any_site();
            line.pause(50..300).await;
        }
        let Some(next) = worker.next_to_handle() else { continue };
        let dice = line.rng().u32(..100);
        match dice {
            0..5 => worker.handle_all().await,
            5..15 => worker.report(next, Report::Failed),
            15..35 if worker.in_record(|group| group.has_guards) => worker.ack(next).await,
            _ => worker.report(next, Report::Handled),
        }
    }
    worker.close().await;
}

impl Worker {
    pub(super) fn new(line: &Line, group: usize, site: usize) -> Self {
        let number = line.record(|record| {
            record.queue.consumers += 1;
            record.queue.consumers
        });
        let lease = Duration::from_millis(line.rng().u64(400..3_000));
        let held_max = if line.chance(25) { 2 } else { 0 };
        Self {
            line: line.clone(),
            group,
            site,
            moves_percent: 30,
            number,
            lease,
            held_max,
            delay_ms: line.chance(15).then_some(0),
            first_lost_take: None,
            held: Vec::new(),
        }
    }

    /// Handles all messages that are left, on one node.
    pub(super) async fn drain(mut self) {
        let line = self.line.clone();
        let mut idle_since = line.now();
        for _ in 0..LAST_REQUESTS_MAX {
            if self.held.is_empty() {
                operator::resume_again(&line, self.group, self.site).await;
            }
            let step = Consume { limit: 1, wait_ms: 15_000, ..self.step() };
            let request = with_steps([Step::Consume(step)]);
            let exchange = line.ask_within(Duration::from_secs(40), self.site, request).await;
            if exchange.code() == Some(ErrorCode::Unsupported) {
                // Neither the store nor the node can list keys.
                return self.in_record(|group| group.end = None);
            }
            if !self.note(&exchange) {
                line.pause(2_000..4_000).await;
                idle_since = line.now();
            } else if !self.held.is_empty() {
                self.report(0, Report::Handled);
                idle_since = line.now();
            } else if exchange.sent > idle_since + DRAINED_AFTER {
                self.in_record(|group| group.end = Some(Ok(())));
                return self.close().await;
            }
            self.in_record(|group| group.end = Some(Err(format!("{:?}", exchange.response()))));
        }
    }

    fn in_record<T>(&self, change: impl FnOnce(&mut Group) -> T) -> T {
        self.line.record(|record| change(&mut record.queue.groups[self.group]))
    }

    /// A request that reports on all messages, and takes none.
    fn step(&self) -> Consume {
        let receipts = |report: Report| -> Vec<String> {
            let held = self.held.iter().filter(|held| held.report == report);
            held.map(|held| held.receipt.clone()).collect()
        };
        Consume {
            topic: TOPIC.to_owned(),
            group: self.in_record(|group| group.name.to_owned()),
            consumer: format!("consumer {}", self.number),
            lease_ms: millis(self.lease),
            handled: receipts(Report::Handled),
            failed: receipts(Report::Failed),
            returned: receipts(Report::Returned),
            holding: [receipts(Report::Holding), receipts(Report::Committed)].concat(),
            held_max: self.held_max,
            delay_ms: self.delay_ms,
            ..Consume::default()
        }
    }

    /// Returns whether the request has succeeded.
    async fn ask(&mut self, step: Consume) -> bool {
        if self.line.chance(self.moves_percent) {
            self.site = self.line.any_site();
        }
        let exchange = self.line.ask(self.site, with_steps([Step::Consume(step)])).await;
        let is_answered = self.note(&exchange);
        let has_message = exchange.result().is_some_and(|result| !result.messages.is_empty());
        if let Some(last) = self.held.last().filter(|_| has_message && self.line.chance(60)) {
            reads::read(&self.line, exchange.site, self.group, last.place).await;
        }
        is_answered
    }

    async fn close(&mut self) {
        while let Some(next) = self.next_to_handle() {
            self.report(next, Report::Returned);
        }
        self.ask(Consume { closes: true, ..self.step() }).await;
    }

    /// Writes down what a reply says. Returns whether the request has succeeded.
    fn note(&mut self, exchange: &Exchange) -> bool {
        let Some(result) = exchange.result() else {
            if exchange.steps().any(|step| matches!(step, Step::Consume(one) if one.limit > 0)) {
                self.first_lost_take.get_or_insert(exchange.sent);
            }
            return false;
        };
        let span = Span { from: exchange.sent, until: self.line.now() };
        for held in &self.held {
            let is_lost = result.lost.contains(&held.receipt);
            self.in_record(|group| {
                note_answer(
                    &mut group.deliveries[held.place],
                    held.report,
                    is_lost,
                    span,
                    self.lease,
                )
            });
        }
        self.held.retain(|held| {
            let has_ended =
                result.lost.contains(&held.receipt) || result.ended.contains(&held.receipt);
            matches!(held.report, Report::Holding | Report::Committed) && !has_ended
        });
        self.note_messages(result, span);
        true
    }

    fn note_messages(&mut self, result: &StepResult, got: Span) {
        for message in &result.messages {
            let delivery = Delivery {
                message: number_in(&message.payload),
                id: message.id.clone(),
                consumer: self.number,
                count: message.deliveries,
                got,
                began_after: self.first_lost_take.unwrap_or(got.from),
                pause: self.delay_ms.map_or(PAUSE, |delay| Duration::from_millis(delay.into())),
                reading: None,
                lease_ends: got.from + self.lease,
                held_until: got.from + self.lease,
                is_renewed: false,
                is_lost: false,
                handled: Fate::Unasked,
                acked: Fate::Unasked,
                is_refused: false,
                is_called_acknowledged: false,
                failed: Fate::Unasked,
            };
            let place = self.in_record(|group| {
                group.deliveries.push(delivery);
                group.deliveries.len() - 1
            });
            let receipt = message.receipt.clone();
            self.held.push(Held { place, receipt, report: Report::Holding });
        }
    }

    fn next_to_handle(&self) -> Option<usize> {
        self.held.iter().position(|held| held.report == Report::Holding)
    }

    /// Runs the loop's body for each message.
    async fn handle_all(&mut self) {
        let line = self.line.clone();
        while let Some(next) = self.next_to_handle() {
            let lease_ms = u64::from(millis(self.lease));
            let dice = line.rng().u32(..100);
            match dice {
                0..15 => {
                    line.pause(lease_ms / 3..lease_ms / 2).await;
                    self.ask(self.step()).await;
                }
                15..25 => {
                    line.pause(lease_ms..lease_ms + 1_500).await;
                    if dice < 20 && self.in_record(|group| group.has_guards) {
                        self.ack(next).await;
                    }
                }
                25..40 => self.report(next, Report::Failed),
                40..45 => self.report(next, Report::Returned),
                _ => {
                    line.pause(0..200).await;
                    if dice < 70 && self.in_record(|group| group.has_guards) {
                        self.ack(next).await;
                    } else {
                        if line.chance(40) {
                            reads::write_note(&line).await;
                        }
                        self.report(next, Report::Handled);
                    }
                }
            }
        }
    }

    /// Decides what the next request says about a message. From now on, the consumer does not rely on holding it.
    fn report(&mut self, index: usize, report: Report) {
        self.held[index].report = report;
        let now = self.line.now();
        self.in_record(|group| {
            let delivery = &mut group.deliveries[self.held[index].place];
            match report {
                Report::Handled => delivery.handled = Fate::Asked(now),
                Report::Failed => delivery.failed = Fate::Asked(now),
                Report::Holding | Report::Returned | Report::Committed => {}
            }
            delivery.held_until = delivery.held_until.min(now);
        });
    }

    /// Acknowledges a message in a transaction with a write. Some transactions pause between the step and the commit.
    async fn ack(&mut self, index: usize) {
        let (line, place) = (self.line.clone(), self.held[index].place);
        let Consume { topic, group, .. } = self.step();
        let key = effect_key(&group, place);
        let ack = Step::Ack(Ack { topic, group, receipt: self.held[index].receipt.clone() });
        // Without an id, the copy of a request could commit, and the request itself be refused.
        let once = Some(v1::Once { id: key.clone(), ..v1::Once::default() });
        let put = put(key.clone(), place);
        let site = line.here_or_elsewhere(self.site);
        let mut request =
            TransactRequest { begin: Some(Begin::default()), once, ..with_steps([ack, put]) };
        if line.chance(40) {
            let begun = line.ask(site, request).await;
            let Some(running) = begun.success() else { return self.note_refusal(index, &begun) };
            line.pause(0..u64::from(millis(self.lease)) * 2).await;
            request = TransactRequest { attempt: running.attempt.clone(), ..with_steps([]) };
        }
        let now = line.now();
        self.in_record(|group| {
            let delivery = &mut group.deliveries[place];
            delivery.acked = Fate::Asked(now);
            delivery.held_until = delivery.held_until.min(now);
        });
        request.end = Some(End::Commit(Commit::default()));
        let exchange = line.ask(site, request).await;
        if exchange.state() != State::Committed {
            return self.note_refusal(index, &exchange);
        }
        let now = line.now();
        line.record(|record| {
            let acked = &mut record.queue.groups[self.group].deliveries[place].acked;
            acked.confirm(now);
            let commit = *acked;
            record.queue.note_write(key, commit);
        });
        self.report(index, if self.held_max == 0 { Report::Handled } else { Report::Committed });
    }

    /// After `message_lost`, a loop goes on, and so reports the message as handled. Any other error leaves the loop.
    fn note_refusal(&mut self, index: usize, exchange: &Exchange) {
        let failure = exchange.response().and_then(|response| response.error.as_ref());
        let reason = failure.map(|failure| failure.reason.as_str());
        let is_lost = reason == Some("message_lost");
        self.in_record(|group| {
            let delivery = &mut group.deliveries[self.held[index].place];
            delivery.is_refused = is_lost;
            delivery.is_called_acknowledged = reason == Some("message_acknowledged");
        });
        self.report(index, if is_lost { Report::Handled } else { Report::Failed });
    }
}

fn note_answer(
    delivery: &mut Delivery,
    report: Report,
    is_lost: bool,
    span: Span,
    lease: Duration,
) {
    delivery.is_lost |= is_lost;
    // After its lease, another consumer may have handled the message. The reply does not name such a message as lost.
    let is_in_time = span.until + EXACT_TO < delivery.lease_ends;
    match report {
        _ if is_lost => {}
        Report::Holding if is_in_time => {
            delivery.lease_ends = span.from + lease;
            delivery.held_until = delivery.lease_ends;
            delivery.is_renewed = true;
        }
        Report::Handled => delivery.handled.confirm(span.until),
        Report::Failed if is_in_time => delivery.failed.confirm(span.until),
        Report::Holding | Report::Failed | Report::Returned | Report::Committed => {}
    }
}
