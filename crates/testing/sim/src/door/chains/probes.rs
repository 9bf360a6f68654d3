//! Short chains that place a commit exactly between their steps, so that the right answer is known. Each gives up at a fault.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use aft_api::v1::step::Step;
use aft_api::v1::transact_request::End;
use aft_api::v1::{self, Begin, Commit, Mark, Once, Resume, Seal, TransactRequest};
use bytes::Bytes;

use super::record::{JOB_STATES, Lookup, REPORT_TRIES, Report};
use crate::door::line::Line;
use crate::door::record::Exchange;
use crate::door::requests::{get, put, with_steps};

/// Longer than a read may wait for commits in flight.
const PATIENCE: Duration = Duration::from_secs(4);
/// A pause that is longer than the difference of two exact clocks.
const BEYOND_SKEW_MS: Range<u64> = 30..40;

/// Where the writer leaves the answer to an order.
type PendingOrder = Rc<Cell<Option<Exchange>>>;

/// One chain, and the writer beside it.
pub(super) struct Probe {
    line: Line,
    /// The site of the first step, and usually of the writer.
    home: usize,
    /// The id, and the prefix of all keys.
    id: String,
    is_named: bool,
    scans: bool,
    /// The writer's commits.
    session: Vec<Bytes>,
    slowest_order: Duration,
}

impl Probe {
    pub(super) fn new(line: &Line, id: String, may_scan: bool) -> Self {
        Self {
            line: line.clone(),
            home: line.any_site(),
            id,
            is_named: line.chance(60),
            scans: may_scan && line.chance(70),
            session: Vec::new(),
            slowest_order: Duration::ZERO,
        }
    }

    /// A job moves twice after the first step. Then the second step looks for it.
    pub(super) async fn look_for_job(mut self) -> Option<()> {
        let keys = JOB_STATES.map(|state| format!("{}/{state}", self.id));
        self.write(vec![put(keys[0].clone(), 0)]).await?;
        let first = token_in(&self.ask(self.home, sealing(self.beginning())).await)?;
        self.write(move_job(&keys[0], &keys[1])).await?;
        let moved = self.write(move_job(&keys[1], &keys[2])).await?;
        let read = if self.scans { self.scan() } else { get(keys) };
        let mut request = self.later("look", vec![first], [read]);
        let mut site = self.home;
        if self.line.chance(40) {
            request.resume.as_mut()?.session = self.session.clone();
            site = self.line.any_site();
        }
        let read = self.ask(site, sealing(request)).await;
        self.line.record(|record| record.chains.lookups.push(Lookup { moved, read }));
        Some(())
    }

    /// One branch counts orders, and the other one lists them. In each try, one order is in flight when the first step ends, and
    /// another one arrives between the two branches.
    pub(super) async fn report(mut self) -> Option<()> {
        let count = format!("{}.count", self.id);
        self.place_order(&count).await?;
        let began = self.line.now();
        for tries in 1..=REPORT_TRIES {
            let running = self.ask(self.home, self.beginning()).await;
            let attempt = running.success()?.attempt.clone();
            let concurrent = self.start_order(&count);
            self.line.pause(0..2).await;
            let ending = sealing(TransactRequest { attempt, ..with_steps([]) });
            let first = token_in(&self.ask(self.home, ending).await)?;
            let counting = self.later("count", vec![first.clone()], [get([count.clone()])]);
            let site = self.line.here_or_elsewhere(self.home);
            let counted = self.ask(site, sealing(counting)).await;
            self.await_order(concurrent).await?;
            self.place_order(&count).await?;
            // The promise excepts a version that is dated ahead of its reader's clock.
            self.line.pause(BEYOND_SKEW_MS).await;
            let read = if self.scans { self.scan() } else { get([count.clone()]) };
            let listing = self.later("list", vec![first], [read]);
            let listed = self.ask(self.home, sealing(listing)).await;
            let mut joining = self.later("join", vec![token_in(&counted)?, token_in(&listed)?], []);
            joining.resume.as_mut()?.is_alone = true;
            joining.end = Some(End::Commit(Commit::default()));
            let joined = self.ask(self.line.here_or_elsewhere(self.home), joining).await;
            let has_disagreed = joined.reason() == "fractured";
            let slowest_order = self.slowest_order;
            let report = Report { began, tries, slowest_order, counted, listed, joined };
            self.line.record(|record| record.chains.reports.push(report));
            if !has_disagreed {
                break;
            }
        }
        Some(())
    }

    async fn ask(&self, site: usize, request: TransactRequest) -> Exchange {
        self.line.ask_within(PATIENCE, site, request).await
    }

    async fn place_order(&mut self, count: &str) -> Option<()> {
        let order = self.start_order(count);
        self.await_order(order).await
    }

    /// Lets a client of its own send the next order, to any node.
    fn start_order(&self, count: &str) -> PendingOrder {
        let number = self.session.len() + 1;
        let order = put(format!("{}/{number}", self.id), number);
        let request =
            self.writing(vec![get([count.to_owned()]), put(count.to_owned(), number), order]);
        let site = self.line.here_or_elsewhere(self.home);
        let pending = PendingOrder::default();
        let answer = pending.clone();
        let line = self.line.clone();
        self.line
            .spawn(async move { answer.set(Some(line.ask_within(PATIENCE, site, request).await)) });
        pending
    }

    async fn await_order(&mut self, pending: PendingOrder) -> Option<()> {
        loop {
            if let Some(written) = pending.take() {
                self.slowest_order = self.slowest_order.max(written.ended() - written.sent);
                self.session.push(written.success()?.token.clone());
                return Some(());
            }
            self.line.pause(1..5).await;
        }
    }

    async fn write(&mut self, steps: Vec<Step>) -> Option<Exchange> {
        let written = self.ask(self.home, self.writing(steps)).await;
        self.session.push(written.success()?.token.clone());
        Some(written)
    }

    fn writing(&self, steps: Vec<Step>) -> TransactRequest {
        TransactRequest {
            begin: Some(Begin::default()),
            after: self.session.clone(),
            end: Some(End::Commit(Commit::default())),
            ..with_steps(steps)
        }
    }

    fn beginning(&self) -> TransactRequest {
        TransactRequest {
            begin: Some(Begin::default()),
            once: Some(Once { id: self.id.clone(), ..Once::default() }),
            after: self.session.clone(),
            function: self.function("begin"),
            ..with_steps([])
        }
    }

    fn later(
        &self,
        name: &str,
        tokens: Vec<String>,
        steps: impl IntoIterator<Item = Step>,
    ) -> TransactRequest {
        let resume = Some(Resume { tokens, ..Resume::default() });
        TransactRequest { resume, function: self.function(name), ..with_steps(steps) }
    }

    fn function(&self, name: &str) -> Option<v1::Function> {
        self.is_named.then(|| v1::Function { name: name.to_owned(), ..v1::Function::default() })
    }

    fn scan(&self) -> Step {
        Step::Scan(v1::Scan {
            prefix: format!("{}/", self.id),
            values: true,
            ..v1::Scan::default()
        })
    }
}

/// The read makes the move newer than the job, whatever the clocks say.
fn move_job(from: &str, to: &str) -> Vec<Step> {
    let changes = vec![v1::Change { key: from.to_owned(), deletes: true, ..v1::Change::default() }];
    vec![get([from.to_owned()]), Step::Put(v1::Put { changes }), put(to.to_owned(), 0)]
}

fn sealing(request: TransactRequest) -> TransactRequest {
    TransactRequest { end: Some(End::HandOn(Mark {})), seal: Some(Seal::default()), ..request }
}

fn token_in(exchange: &Exchange) -> Option<String> {
    Some(exchange.success()?.next_token.clone()).filter(|token| !token.is_empty())
}
