//! One run of a function of a chain, on any node.

use std::time::Duration;

use aft_api::v1::step::Step;
use aft_api::v1::transact_request::End;
use aft_api::v1::{self, Begin, Commit, Isolation, Mark, Resume, Seal, State, TransactRequest};

use super::record::{
    ACCOUNT, FAILING_STRAGGLER, REVENUE, Run, SOLD, STOCK, SUPPLY, TWINS, mark_of, pair_of, sum_of,
    tally_of,
};
use super::{Platform, WIDTH_MAX};
use crate::door::line::Line;
use crate::door::record::Exchange;
use crate::door::requests::{get, put, with_steps};

/// The shortest token that a door makes. A long mark does not fit, and waits in the store.
const SHORT_TOKEN_CHARS: u32 = 1_000;
const LONG_MARK_BYTES: usize = 900;
/// A straggler waits this long for a newer try.
const STRAGGLES_FOR: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Role {
    First,
    Middle {
        depth: usize,
        branch: usize,
    },
    /// Its commit names the tokens of these further runs. Without earlier runs, it is a plain transaction.
    Last {
        also: Vec<usize>,
    },
    /// It hangs until a newer try has begun. Then it aborts on purpose, or cleans up after a failure.
    Straggler {
        is_cleanup: bool,
    },
}

impl Role {
    fn name(&self) -> String {
        match self {
            Self::First => "first".to_owned(),
            Self::Middle { depth, branch } => format!("middle/{depth}/{branch}"),
            Self::Last { .. } => "last".to_owned(),
            Self::Straggler { is_cleanup: true } => FAILING_STRAGGLER.to_owned(),
            Self::Straggler { is_cleanup: false } => "cancelling straggler".to_owned(),
        }
    }
}

pub(super) struct Function {
    line: Line,
    site: usize,
    role: Role,
    chain: usize,
    number: usize,
    isolation: Isolation,
    is_named: bool,
    sells: bool,
    updates_tally: bool,
    tokens: Vec<String>,
}

impl Function {
    pub(super) fn new(
        platform: &Platform,
        role: Role,
        earlier: Vec<usize>,
        is_repetition: bool,
    ) -> Self {
        let (line, chain) = (platform.line.clone(), platform.chain);
        let tokens = tokens_of(&line, &earlier);
        let also = if let Role::Last { also } = &role { also.clone() } else { Vec::new() };
        let name = role.name();
        let number = line.record(|record| {
            let runs = &mut record.chains.runs;
            let first = earlier.first().map_or(runs.len(), |run| runs[*run].first);
            runs.push(Run {
                chain,
                name,
                first,
                earlier,
                also,
                is_repetition,
                exchanges: Vec::new(),
            });
            runs.len() - 1
        });
        Self {
            site: line.any_site(),
            isolation: platform.isolation,
            is_named: platform.is_named,
            sells: platform.sells && tokens.is_empty(),
            updates_tally: platform.is_named && line.chance(25),
            line,
            role,
            chain,
            number,
            tokens,
        }
    }

    /// Goes on after another run, without telling the judge.
    pub(super) fn take_token_of(&mut self, run: usize) {
        self.tokens = tokens_of(&self.line, &[run]);
    }

    /// Returns the run if it has a token or has learned of the commit, and the state in its last reply.
    pub(super) async fn run(self) -> (Option<usize>, State) {
        let (reads, writes) = (self.reads(), self.writes());
        let last = if self.line.chance(30) {
            let steps = with_steps(reads.into_iter().chain(writes)).steps;
            self.end(TransactRequest { steps, ..self.entry() }).await
        } else {
            let entered =
                self.send(TransactRequest { steps: with_steps(reads).steps, ..self.entry() }).await;
            let Some(running) = entered.success().filter(|it| it.state() == State::Running) else {
                return self.result(&entered);
            };
            self.line.pause(0..40).await;
            let rest = TransactRequest { attempt: running.attempt.clone(), ..with_steps(writes) };
            if self.line.chance(6) {
                return self.fail(rest, self.line.chance(75)).await;
            }
            self.end(rest).await
        };
        self.result(&last)
    }

    /// Acts as a run that gives the whole chain up.
    pub(super) async fn abort(self) {
        let entered = self.send(self.entry()).await;
        if let Some(running) = entered.success().filter(|reply| reply.state() == State::Running) {
            let attempt = running.attempt.clone();
            self.fail(TransactRequest { attempt, ..with_steps([]) }, false).await;
        }
    }

    /// Acts as a run that aborts only when a try under a successor of its id has begun. Otherwise it leaves the chain open.
    pub(super) async fn straggle(self) {
        let entered = self.send(self.entry()).await;
        let Some(running) = entered.success().filter(|reply| reply.state() == State::Running)
        else {
            return;
        };
        let until = self.line.now() + STRAGGLES_FOR;
        while !self.is_overtaken() && self.line.now() < until {
            self.line.pause(5..40).await;
        }
        let is_cleanup = self.role == Role::Straggler { is_cleanup: true };
        let request =
            TransactRequest { attempt: running.attempt.clone(), is_cleanup, ..with_steps([]) };
        self.fail(request, !self.is_overtaken()).await;
    }

    fn is_overtaken(&self) -> bool {
        self.line.record(|record| {
            let all = &record.chains;
            let mut later =
                all.runs_of(self.chain).filter(|run| all.runs[*run].first > self.number);
            later.any(|run| {
                all.runs[run].token().is_some() && all.id_of(run) != all.id_of(self.number)
            })
        })
    }

    fn result(&self, last: &Exchange) -> (Option<usize>, State) {
        let has_token = last.success().is_some_and(|it| !it.next_token.is_empty());
        let is_done = matches!(self.role, Role::Last { .. }) && last.state() == State::Committed;
        // No further run helps if the id has taken effect, or if the tokens are refused.
        let state = if last.state() == State::Committed && !is_done {
            State::Aborted
        } else {
            last.state()
        };
        ((has_token || is_done).then_some(self.number), state)
    }

    fn is_guarded(&self) -> bool {
        self.isolation > Isolation::ReadAtomic
    }

    fn is_plain(&self) -> bool {
        self.tokens.is_empty() && self.role != Role::First
    }

    fn function(&self) -> Option<v1::Function> {
        let named = v1::Function { name: self.role.name(), ..v1::Function::default() };
        match self.role {
            _ if self.is_named => Some(named),
            // A plan numbers its calls. Its first step and its commit have no name.
            Role::Middle { depth, branch } => {
                let call = (1 + depth * WIDTH_MAX + branch) as u32;
                Some(v1::Function { call, has_siblings: true, ..named })
            }
            _ => None,
        }
    }

    fn entry(&self) -> TransactRequest {
        let function = self.function();
        if self.tokens.is_empty() {
            let once = self.line.record(|record| record.chains.chains[self.chain].once.clone());
            // A chain of named steps that names no level gets all that update-atomic promises.
            let is_default =
                self.is_named && self.isolation == Isolation::UpdateAtomic && self.chain % 2 == 1;
            let isolation = (!is_default).then_some(self.isolation.into());
            let begin = Some(Begin::default());
            return TransactRequest {
                begin,
                once: Some(once),
                isolation,
                function,
                ..with_steps([])
            };
        }
        let is_alone = self.role == Role::Last { also: Vec::new() };
        let resume = Some(Resume { tokens: self.tokens.clone(), is_alone, ..Resume::default() });
        TransactRequest { resume, function, ..with_steps([]) }
    }

    /// Reads some of the twins, and the marks of some runs of the same try.
    fn reads(&self) -> Vec<Step> {
        let line = &self.line;
        // A serializable chain that reads them hardly ever commits beside their writer.
        let percent = if self.isolation == Isolation::Serializable { 8 } else { 35 };
        let twins = TWINS.into_iter().filter(|_| line.chance(percent)).map(str::to_owned);
        let relatives: Vec<_> = line.record(|record| {
            let runs = &record.chains.runs;
            (0..self.number).filter(|run| runs[*run].first == runs[self.number].first).collect()
        });
        let marks = relatives.into_iter().filter(|_| line.chance(60)).map(mark_of);
        // The account would let few named chains reach their additions.
        let may_read_account = self.role == Role::First && self.is_guarded();
        let reads_account = may_read_account && (!self.is_named || line.chance(30));
        let account = reads_account.then(|| ACCOUNT.to_owned());
        let tally = self.updates_tally.then(|| tally_of(self.chain));
        let keys: Vec<_> = twins.chain(marks).chain(account).chain(tally).collect();
        (!keys.is_empty()).then(|| get(keys)).into_iter().collect()
    }

    fn writes(&self) -> Vec<Step> {
        let width = if self.line.chance(10) { LONG_MARK_BYTES } else { 0 };
        let value = format!("{:0width$}", self.number).into();
        let changes =
            vec![v1::Change { key: mark_of(self.number), value, ..v1::Change::default() }];
        let mut steps = vec![Step::Put(v1::Put { changes })];
        if self.is_guarded() && self.is_named {
            steps.push(Step::Accumulate(addition(&sum_of(self.chain), "1")));
        } else if self.is_guarded() {
            let (key, amount) = (sum_of(self.chain), "1".to_owned());
            steps.push(Step::Add(v1::Add { key, amount, ..v1::Add::default() }));
        }
        if self.is_guarded() && matches!(self.role, Role::Last { .. }) && !self.is_plain() {
            steps.push(put(ACCOUNT.to_owned(), self.number));
        }
        if self.updates_tally {
            steps.push(put(tally_of(self.chain), self.number));
        }
        if matches!(self.role, Role::Middle { .. }) && self.line.chance(50) {
            steps.extend(pair_of(self.chain, self.number).map(|(key, value)| put(key, value)));
        }
        if self.sells {
            steps.extend(self.sale().map(Step::Accumulate));
        }
        steps
    }

    fn sale(&self) -> [v1::Accumulate; 3] {
        let mut sold = addition(SOLD, "1");
        let mut stock = addition(STOCK, "-1");
        if self.line.chance(50) {
            sold.at_most = SUPPLY.to_string();
        } else {
            stock.at_least = format!("-{SUPPLY}");
        }
        [sold, stock, addition(REVENUE, &format!("1{}", "0".repeat(self.chain)))]
    }

    /// Seals or commits. A commit is repeated a few times while its outcome is not known.
    async fn end(&self, request: TransactRequest) -> Exchange {
        let Role::Last { also } = &self.role else {
            let chars_max = if self.line.chance(40) { SHORT_TOKEN_CHARS } else { 0 };
            let (end, seal) =
                (Some(End::HandOn(Mark {})), Some(Seal { chars_max, insists: false }));
            return self.send(TransactRequest { end, seal, ..request }).await;
        };
        let mut commit = Commit { tokens: tokens_of(&self.line, also), ..Commit::default() };
        loop {
            let end = Some(End::Commit(commit.clone()));
            let exchange = self.send(TransactRequest { end, ..request.clone() }).await;
            if exchange.state() != State::Unknown
                || request.attempt.is_empty()
                || self.line.chance(40)
            {
                return exchange;
            }
            commit.is_repeated = true;
            self.line.pause(0..800).await;
        }
    }

    /// Acts as a function that raises after its writes.
    async fn fail(&self, request: TransactRequest, keep_open: bool) -> (Option<usize>, State) {
        let end = Some(End::Abort(Mark {}));
        let function = (!self.is_plain()).then(|| self.function().unwrap_or_default());
        self.send(TransactRequest { end, keep_open, function, ..request }).await;
        (None, if keep_open { State::None } else { State::Aborted })
    }

    async fn send(&self, request: TransactRequest) -> Exchange {
        let exchange = self.line.ask(self.site, request).await;
        self.line.record(|record| record.chains.runs[self.number].exchanges.push(exchange.clone()));
        exchange
    }
}

fn addition(key: &str, amount: &str) -> v1::Accumulate {
    v1::Accumulate { key: key.to_owned(), amount: amount.to_owned(), ..v1::Accumulate::default() }
}

fn tokens_of(line: &Line, runs: &[usize]) -> Vec<String> {
    line.record(|record| {
        let tokens = runs.iter().filter_map(|run| record.chains.runs[*run].token());
        tokens.map(str::to_owned).collect()
    })
}
