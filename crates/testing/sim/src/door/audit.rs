//! The last client of a run. When the faults have ended, it asks one node for all open outcomes, reads what the works have
//! written, and lets each group consume the rest.

use std::time::Duration;

use aft_api::ErrorCode;
use aft_api::reserved::{ACKNOWLEDGED, MESSAGES};
use aft_api::v1::step::Step;
use aft_api::v1::transact_request::End;
use aft_api::v1::{Entry, Outcome, Scan, State, TransactRequest};

use super::consumers::Consumer;
use super::line::Line;
use super::record::{COUNTER, Exchange, GroupKind, REGISTER, Record, own_key, second_key};
use super::requests::{about, get, with_steps};

/// Longer than the promised time of any reply.
const PATIENCE: Duration = Duration::from_secs(15);
/// Number of tries of a request that needs no commit.
const TRIES: usize = 4;
/// Number of failures of one group. With their pauses, they take longer than nodes remember a wrong clock.
const FAILURES_MAX: usize = 50;
/// The most requests of one group for each try in the run. A dead letter takes some.
const REQUESTS_PER_TRY: usize = 5;
/// Number of rounds in which groups consume the rest. A commit that lands late may undo a round.
const ROUNDS: usize = 3;

pub(super) struct Audit {
    pub(super) line: Line,
    pub(super) site: usize,
    /// Whether the node must accept commits before long.
    pub(super) expects_commits: bool,
}

impl Audit {
    pub(super) async fn run(self) {
        let works = self.line.record(|record| record.works.len());
        for work in 0..works {
            self.settle(work).await;
        }
        for work in 0..works {
            self.read(self.line.record(|record| last_read_of(record, work))).await;
        }
        for key in [COUNTER, REGISTER] {
            self.read(with_steps([get([key.to_owned()])])).await;
        }
        for _ in 0..ROUNDS {
            let are_done = self.consume().await;
            let left = self.list_queue().await;
            let is_empty = left.as_ref().is_some_and(Vec::is_empty);
            self.line.record(|record| record.queue_left = left);
            if is_empty || !are_done || !self.expects_commits {
                break;
            }
        }
    }

    /// Sends a request again while that may help.
    pub(super) async fn insist(&self, request: TransactRequest) -> Exchange {
        let mut tries = 0;
        loop {
            let exchange = self.line.ask_within(PATIENCE, self.site, request.clone()).await;
            tries += 1;
            let may_pass =
                |code: ErrorCode| code.is_retryable() || code == ErrorCode::OutcomeUnknown;
            if tries == TRIES || !exchange.code().is_some_and(may_pass) {
                return exchange;
            }
            self.line.pause(1_000..2_000).await;
        }
    }

    async fn settle(&self, work: usize) {
        let mut is_settled = !self.line.record(|record| record.is_in_doubt(work));
        if !is_settled {
            let once = self.line.record(|record| record.works[work].once.clone());
            let exchange = self.insist(about(once, End::Outcome(Outcome::default()))).await;
            is_settled = exchange.settles() || exchange.state() == State::Committed;
            self.line.record(|record| record.works[work].questions.push(exchange));
        }
        self.line.record(|record| record.works[work].is_settled = is_settled);
    }

    async fn read(&self, request: TransactRequest) {
        let exchange = self.insist(request).await;
        self.line.record(|record| record.last_reads.extend(exchange.entries().cloned()));
    }

    /// Lets all groups consume until no message is left. Returns whether all of them got there.
    async fn consume(&self) -> bool {
        let mut are_done = true;
        for group in 0..self.line.record(|record| record.groups.len()) {
            let is_done = self.finish(Consumer::of(&self.line, group)).await;
            self.line.record(|record| record.groups[group].is_done = is_done);
            are_done &= is_done;
        }
        // A node removes messages after its next scan of the log.
        self.line.pause(2_500..2_501).await;
        are_done
    }

    async fn finish(&self, mut consumer: Consumer) -> bool {
        let mut failures_left = if self.expects_commits { FAILURES_MAX } else { 2 };
        let tries = self.line.record(|record| record.tries.len());
        let is_leaving = consumer.kind == GroupKind::Leaving;
        // A declaration makes the node look for acknowledgements that have outlived their messages.
        let mut declares = self.expects_commits && consumer.kind != GroupKind::Undeclared;
        for _ in 0..FAILURES_MAX + REQUESTS_PER_TRY * tries {
            let exchange = match is_leaving || declares {
                true => consumer.declare(self.site, is_leaving).await,
                false => consumer.go_on(self.site, 0).await,
            };
            let has_received = exchange.steps().any(|step| matches!(step, Step::Receive(_)));
            match exchange.success().and_then(|response| response.results.first()) {
                Some(result) if is_leaving || has_received && result.next.is_empty() => {
                    return true;
                }
                Some(_) => declares = false,
                None if exchange.code() == Some(ErrorCode::Unsupported) => {
                    self.line.record(|record| record.is_unlisted = true);
                    break;
                }
                None if failures_left == 0 => break,
                None => {
                    failures_left -= 1;
                    self.line.pause(2_000..4_000).await;
                }
            }
        }
        false
    }

    /// The keys of messages and acknowledgements that would stay for ever.
    async fn list_queue(&self) -> Option<Vec<Entry>> {
        let mut left = Vec::new();
        for prefix in [MESSAGES, ACKNOWLEDGED] {
            let mut scan = Scan { prefix: prefix.to_owned(), values: true, ..Scan::default() };
            loop {
                let request = with_steps([Step::Scan(scan.clone())]);
                let exchange = self.insist(TransactRequest { reserved: true, ..request }).await;
                left.extend(exchange.entries().filter(|entry| entry.expires_ms == 0).cloned());
                scan.start_after.clone_from(&exchange.success()?.results.first()?.next);
                if scan.start_after.is_empty() {
                    break;
                }
            }
        }
        Some(left)
    }
}

/// Reads the keys of all tries of a work, after the commit that replies have named.
fn last_read_of(record: &Record, work: usize) -> TransactRequest {
    let keys = record.tries_of(work).flat_map(|(number, _)| [own_key(number), second_key(number)]);
    let exchanges = record.tries_of(work).flat_map(|(_, one)| &one.exchanges);
    let responses = exchanges.chain(&record.works[work].questions).filter_map(Exchange::response);
    let tokens = responses.map(|response| response.token.clone());
    let after = tokens.filter(|token| !token.is_empty()).take(1).collect();
    TransactRequest { after, ..with_steps([get(keys)]) }
}
