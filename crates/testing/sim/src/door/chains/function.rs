//! One run of a function of a chain, on any node.

use aft_api::v1::step::Step;
use aft_api::v1::transact_request::End;
use aft_api::v1::{self, Begin, Commit, Isolation, Mark, Resume, Seal, State, TransactRequest};

use super::Platform;
use super::record::{ACCOUNT, Run, TWINS, mark_of, sum_of};
use crate::door::line::Line;
use crate::door::record::Exchange;
use crate::door::requests::{get, put, with_steps};

/// The shortest token that a door makes. A long mark does not fit, and waits in the store.
const SHORT_TOKEN_CHARS: u32 = 1_000;
const LONG_MARK_BYTES: usize = 900;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Role {
    First,
    Middle,
    /// Its commit names the tokens of these further runs.
    Last {
        also: Vec<usize>,
    },
}

pub(super) struct Function {
    line: Line,
    site: usize,
    role: Role,
    chain: usize,
    number: usize,
    isolation: Isolation,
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
        let (number, isolation) = line.record(|record| {
            let runs = &mut record.chains.runs;
            let first = earlier.first().map_or(runs.len(), |run| runs[*run].first);
            runs.push(Run { chain, first, earlier, also, is_repetition, exchanges: Vec::new() });
            (runs.len() - 1, record.chains.chains[chain].isolation)
        });
        Self { site: line.any_site(), line, role, chain, number, isolation, tokens }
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
                return self.fail(rest).await;
            }
            self.end(rest).await
        };
        self.result(&last)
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

    fn entry(&self) -> TransactRequest {
        if self.role == Role::First {
            let once = self.line.record(|record| record.chains.chains[self.chain].once.clone());
            let (begin, isolation) = (Some(Begin::default()), self.isolation.into());
            return TransactRequest { begin, once: Some(once), isolation, ..with_steps([]) };
        }
        let is_alone = self.role == Role::Last { also: Vec::new() };
        let resume = Some(Resume { tokens: self.tokens.clone(), is_alone, ..Resume::default() });
        TransactRequest { resume, ..with_steps([]) }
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
        let account = (self.role == Role::First && self.is_guarded()).then(|| ACCOUNT.to_owned());
        let keys: Vec<_> = twins.chain(marks).chain(account).collect();
        (!keys.is_empty()).then(|| get(keys)).into_iter().collect()
    }

    fn writes(&self) -> Vec<Step> {
        let width = if self.line.chance(10) { LONG_MARK_BYTES } else { 0 };
        let value = format!("{:0width$}", self.number).into();
        let changes =
            vec![v1::Change { key: mark_of(self.number), value, ..v1::Change::default() }];
        let mut steps = vec![Step::Put(v1::Put { changes })];
        if self.is_guarded() {
            let (key, amount) = (sum_of(self.chain), "1".to_owned());
            steps.push(Step::Add(v1::Add { key, amount, ..v1::Add::default() }));
        }
        if self.is_guarded() && matches!(self.role, Role::Last { .. }) {
            steps.push(put(ACCOUNT.to_owned(), self.number));
        }
        steps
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

    /// Acts as a function that raises after its writes. Most such functions leave the transaction open.
    async fn fail(&self, request: TransactRequest) -> (Option<usize>, State) {
        let (end, keep_open) = (Some(End::Abort(Mark {})), self.line.chance(75));
        self.send(TransactRequest { end, keep_open, ..request }).await;
        (None, if keep_open { State::None } else { State::Aborted })
    }

    async fn send(&self, request: TransactRequest) -> Exchange {
        let exchange = self.line.ask(self.site, request).await;
        self.line.record(|record| record.chains.runs[self.number].exchanges.push(exchange.clone()));
        exchange
    }
}

fn tokens_of(line: &Line, runs: &[usize]) -> Vec<String> {
    line.record(|record| {
        let tokens = runs.iter().filter_map(|run| record.chains.runs[*run].token());
        tokens.map(str::to_owned).collect()
    })
}
