//! Short chains that place a commit exactly between their steps, so that the right answer is known. Each gives up at a fault.

use std::ops::Range;
use std::time::Duration;

use aft_api::v1::step::Step;
use aft_api::v1::transact_request::End;
use aft_api::v1::{self, Begin, Commit, Mark, Once, Resume, Seal, TransactRequest};
use bytes::Bytes;

use super::record::{JOB_STATES, Lookup, REPORT_TRIES, Report};
use crate::door::line::Line;
use crate::door::record::Exchange;
use crate::door::requests::{get, put, with_steps};

const PATIENCE: Duration = Duration::from_secs(2);
/// A pause that is longer than the difference of two exact clocks.
const BEYOND_SKEW_MS: Range<u64> = 30..40;

/// One chain, and the writer beside it.
pub(super) struct Probe {
    line: Line,
    /// The site of the writer and of the first step.
    home: usize,
    /// The id, and the prefix of all keys.
    id: String,
    is_named: bool,
    scans: bool,
    /// The writer's commits.
    session: Vec<Bytes>,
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
        }
    }

    /// A job moves twice after the first step. Then the second step looks for it.
    pub(super) async fn look_for_job(mut self) -> Option<()> {
        let keys = JOB_STATES.map(|state| format!("{}/{state}", self.id));
        self.write(vec![put(keys[0].clone(), 0)]).await?;
        let first = self.begin().await?;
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

    /// One branch counts orders, and the other one lists them. In each try, an order arrives between the two.
    pub(super) async fn report(mut self) -> Option<()> {
        let count = format!("{}.count", self.id);
        self.place_order(&count).await?;
        let began = self.line.now();
        for tries in 1..=REPORT_TRIES {
            let first = self.begin().await?;
            let counting = self.later("count", vec![first.clone()], [get([count.clone()])]);
            let site = self.line.here_or_elsewhere(self.home);
            let counted = self.ask(site, sealing(counting)).await;
            self.place_order(&count).await?;
            let read = if self.scans { self.scan() } else { get([count.clone()]) };
            let listing = self.later("list", vec![first], [read]);
            let listed = self.ask(self.home, sealing(listing)).await;
            let mut joining = self.later("join", vec![token_in(&counted)?, token_in(&listed)?], []);
            joining.resume.as_mut()?.is_alone = true;
            joining.end = Some(End::Commit(Commit::default()));
            let joined = self.ask(self.line.here_or_elsewhere(self.home), joining).await;
            let has_disagreed = joined.reason() == "fractured";
            let report = Report { began, tries, counted, listed, joined };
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
        self.line.pause(BEYOND_SKEW_MS).await;
        let number = self.session.len() + 1;
        let order = put(format!("{}/{number}", self.id), number);
        self.write(vec![get([count.to_owned()]), put(count.to_owned(), number), order]).await?;
        self.line.pause(BEYOND_SKEW_MS).await;
        Some(())
    }

    async fn write(&mut self, steps: Vec<Step>) -> Option<Exchange> {
        let request = TransactRequest {
            begin: Some(Begin::default()),
            after: self.session.clone(),
            end: Some(End::Commit(Commit::default())),
            ..with_steps(steps)
        };
        let written = self.ask(self.home, request).await;
        self.session.push(written.success()?.token.clone());
        Some(written)
    }

    async fn begin(&self) -> Option<String> {
        let request = TransactRequest {
            begin: Some(Begin::default()),
            once: Some(Once { id: self.id.clone(), ..Once::default() }),
            after: self.session.clone(),
            function: self.function("begin"),
            ..with_steps([])
        };
        token_in(&self.ask(self.home, sealing(request)).await)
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
