//! A platform that runs chains of functions, with forks and joins. The transactions travel in tokens.
//!
//! The platform repeats single functions, also after a success, and goes on with the token of any run. It delays some functions
//! until their versions are collected or their tokens are too old. A writer changes what the functions read.
//! Named chains and plain transactions sell from one stock, with additions.

pub(super) mod flawed;
mod function;
mod probes;
pub(crate) mod record;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use aft_api::v1::transact_request::End;
use aft_api::v1::{Isolation, LimitsResponse, Once, Outcome, State, TransactRequest};

use self::function::{Function, Role};
use self::probes::Probe;
use self::record::{ACCOUNT, Chain, REVENUE, SOLD, STOCK, TWINS, mark_of, pair_of, sum_of};
use super::audit::Audit;
use super::line::Line;
use super::requests::{about, get, put, with_steps};
use crate::Flaw;
use aft_node::{Event, TokenRequest};

const PLATFORMS: usize = 3;
/// The chains of each platform.
const CHAINS: usize = 2;
/// The plain transactions that sell at the same time, in each of two rushes.
const BUYERS: usize = 2;
/// How often a platform tries a chain, and a function within a try.
const TRIES: usize = 3;
/// The most branches of a fork.
const WIDTH_MAX: usize = 3;
/// How often each probe runs. Few of them meet a commit in flight in two tries in a row.
const PROBES: usize = 6;
/// The commits of the writer beside the chains.
const CHANGES: usize = 25;
/// A platform begins no further try after this time.
const CHAIN_TIME_MAX: Duration = Duration::from_secs(12);

pub(super) fn set_out(line: &Line, flaw: Option<Flaw>) {
    line.spawn(change_twins(line.clone()));
    line.spawn(sell(line.clone()));
    line.spawn(probe(line.clone()));
    for _ in 0..PLATFORMS {
        let line = line.clone();
        line.clone().spawn(async move {
            for _ in 0..CHAINS {
                line.pause(0..400).await;
                Platform::draw(&line, flaw).await.run_chain().await;
            }
        });
    }
}

async fn limits(line: &Line) -> LimitsResponse {
    let hello = TransactRequest { wants_limits: true, ..TransactRequest::default() };
    let hello = line.ask(line.any_site(), hello).await;
    hello.response().and_then(|reply| reply.limits.clone()).unwrap_or_default()
}

async fn sell(line: Line) {
    for pause in [0..800, 500..2_500] {
        line.pause(pause).await;
        if limits(&line).await.isolation() == Isolation::ReadAtomic {
            continue;
        }
        for _ in 0..BUYERS {
            let buyer = Platform { sells: true, ..Platform::new(&line, Isolation::UpdateAtomic) };
            buyer.register();
            line.spawn(async move {
                buyer.deliver(Role::Last { also: Vec::new() }, Vec::new()).await;
            });
        }
    }
}

async fn probe(line: Line) {
    line.pause(0..1_500).await;
    let may_scan = limits(&line).await.scans;
    for number in 0..PROBES {
        Probe::new(&line, format!("job.{number}"), may_scan).look_for_job().await;
        if Probe::new(&line, format!("report.{number}"), may_scan).report().await.is_none() {
            line.pause(0..800).await;
        }
    }
}

async fn change_twins(line: Line) {
    let site = line.any_site();
    for change in 0..CHANGES {
        let steps = TWINS.map(|key| put(key.to_owned(), change));
        line.ask(line.here_or_elsewhere(site), with_steps(steps)).await;
        line.pause(0..200).await;
    }
}

/// Asks for the outcome of each chain, and reads what the chain has written.
pub(super) async fn finish(audit: Audit) {
    let line = &audit.line;
    for chain in 0..line.record(|record| record.chains.chains.len()) {
        let once = line.record(|record| record.chains.chains[chain].once.clone());
        let outcome = audit.insist(about(once, End::Outcome(Outcome::default()))).await;
        let marks: Vec<_> =
            line.record(|record| record.chains.runs_of(chain).map(mark_of).collect());
        let tokens = outcome.response().map(|response| response.token.clone());
        let after = tokens.into_iter().filter(|token| !token.is_empty()).collect();
        let pair = pair_of(chain, 0).map(|(key, _)| key);
        let read = with_steps([get(marks.into_iter().chain([sum_of(chain)]).chain(pair))]);
        let read = audit.insist(TransactRequest { after, ..read }).await;
        line.record(|record| record.chains.chains[chain].audit = Some((outcome, read)));
    }
    if line.record(|record| record.chains.chains.iter().any(|chain| chain.sells)) {
        let read = with_steps([get([REVENUE, SOLD, STOCK].map(str::to_owned))]);
        let totals = audit.insist(TransactRequest { fresh: true, ..read }).await;
        line.record(|record| record.chains.totals = Some(totals));
    }
}

/// Runs the functions of one chain.
#[derive(Clone)]
struct Platform {
    line: Line,
    chain: usize,
    isolation: Isolation,
    is_named: bool,
    sells: bool,
    flaw: Option<Flaw>,
}

impl Platform {
    /// The platform for the next chain that is [registered](Self::register).
    fn new(line: &Line, isolation: Isolation) -> Self {
        let chain = line.record(|record| record.chains.chains.len());
        Self { line: line.clone(), chain, isolation, is_named: false, sells: false, flaw: None }
    }

    async fn draw(line: &Line, flaw: Option<Flaw>) -> Self {
        let highest = limits(line).await.isolation;
        let isolation = Isolation::try_from(line.rng().i32(0..=highest)).unwrap_or_default();
        let is_named = line.chance(55);
        let sells = is_named && isolation > Isolation::ReadAtomic;
        let platform = Self { is_named, sells, flaw, ..Self::new(line, isolation) };
        platform.register();
        platform
    }

    fn register(&self) {
        let Self { isolation, is_named, sells, .. } = *self;
        let once = Once { id: format!("chain.{}", self.chain), ..Once::default() };
        let chain = Chain { once, isolation, is_named, sells, began: self.line.now(), audit: None };
        self.line.record(|record| record.chains.chains.push(chain));
    }

    async fn run_chain(self) {
        let until = self.line.now() + CHAIN_TIME_MAX;
        for _ in 0..TRIES {
            if self.try_chain().await.is_some() || self.line.now() >= until {
                return;
            }
            self.line.pause(0..400).await;
        }
    }

    /// Returns the run that has learned of the commit.
    async fn try_chain(&self) -> Option<usize> {
        let mut last = vec![self.deliver(Role::First, Vec::new()).await?];
        if self.line.chance(50) {
            let role = Role::Straggler { is_cleanup: self.line.chance(40) };
            self.line.spawn(Function::new(self, role, last.clone(), false).straggle());
        }
        let depths = self.line.rng().usize(1..4);
        for depth in 0..depths {
            let width =
                if self.line.chance(50) { 1 } else { self.line.rng().usize(2..WIDTH_MAX + 1) };
            last = self.fork(last, depth, width).await?;
        }
        if self.is_named && self.line.chance(15) {
            last.extend(self.duplicate_in(&last));
        }
        // The last function is stuck, while another run of the first one fails.
        if self.line.chance(6) {
            Function::new(self, Role::First, Vec::new(), true).abort().await;
        }
        let also = if self.line.chance(30) { last.split_off(1) } else { Vec::new() };
        self.deliver(Role::Last { also }, last).await
    }

    /// Finds a successful run of the same try that does not count. A careless platform hands its token on, too.
    fn duplicate_in(&self, last: &[usize]) -> Option<usize> {
        self.line.record(|record| {
            let all = &record.chains;
            let counted = all.lineage(last);
            let first = all.runs[*last.first()?].first;
            let mut others = all.runs_of(self.chain).filter(|run| !counted.contains(run));
            others.find(|run| all.runs[*run].first == first && all.runs[*run].token().is_some())
        })
    }

    /// Runs parallel functions after `earlier`. Some follow only one of those runs, which leaves the others open.
    async fn fork(&self, earlier: Vec<usize>, depth: usize, width: usize) -> Option<Vec<usize>> {
        let ends = Rc::new(RefCell::new(Vec::new()));
        let follows_all = self.line.chance(70);
        for branch in 0..width {
            let one = vec![earlier[branch % earlier.len()]];
            let taken = if follows_all { earlier.clone() } else { one };
            let (platform, ends) = (self.clone(), ends.clone());
            self.line.spawn(async move {
                let end = platform.deliver(Role::Middle { depth, branch }, taken).await;
                ends.borrow_mut().push(end);
            });
        }
        while ends.borrow().len() < width {
            self.line.pause(1..20).await;
        }
        let mut last: Vec<_> = ends.take().into_iter().collect::<Option<_>>()?;
        last.extend(earlier.into_iter().filter(|_| !follows_all));
        Some(last)
    }

    /// Runs a function until it has succeeded, and at times once more. Returns the run that counts.
    async fn deliver(&self, role: Role, earlier: Vec<usize>) -> Option<usize> {
        let mut successes: Vec<usize> = Vec::new();
        for number in 0..TRIES {
            self.line.pause(if self.line.chance(4) { 2_000..14_000 } else { 0..60 }).await;
            let mut function = Function::new(self, role.clone(), earlier.clone(), number > 0);
            if self.flaw == Some(Flaw::RepeatsAfterWrites) && matches!(role, Role::Middle { .. }) {
                successes.last().into_iter().for_each(|run| function.take_token_of(*run));
            }
            let (run, state) = function.run().await;
            successes.extend(run);
            if state == State::Aborted || (!successes.is_empty() && self.line.chance(70)) {
                break;
            }
        }
        self.line.rng().choice(successes)
    }
}

/// Takes reads out of what the tokens hand to an attempt.
pub(super) fn spoil(flaw: Flaw, event: &mut Event) {
    let Event::Token { asked: TokenRequest::Unpack { unpacking, .. }, .. } = event else { return };
    let is_kept = |key: &str| match flaw {
        Flaw::UnpacksNoReads => !TWINS.contains(&key),
        Flaw::UnpacksNoGuard => key != ACCOUNT,
        _ => true,
    };
    unpacking.reads.pins.retain(|(key, _)| is_kept(key.as_str()));
    unpacking.reads.missing.retain(|key| is_kept(key.as_str()));
}
