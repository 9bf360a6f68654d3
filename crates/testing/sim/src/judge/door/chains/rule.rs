//! Judges the three parts of the rule for chains in docs/guarantees.md.

use std::collections::BTreeSet;
use std::time::Duration;

use aft_api::v1::step::Step;
use aft_api::v1::transact_request::End;
use aft_api::v1::{Isolation, State};

use super::{Judge, entries};
use crate::clock::EXACT_TO;
use crate::door::chains::record::{
    Chains, FAILING_STRAGGLER, JOB_STATES, Lookup, REPORT_TRIES, Report, mark_of, pair_of, tally_of,
};
use crate::door::record::{Exchange, number_in};

const BLOCK: &str = "a chain behaves as one block";
const UPDATES: &str = "branches lose no update";
const AGREE: &str = "branches agree beside a busy writer";

/// Within this time, no node restarts and loses sight of its own commit.
const AT_ONCE: Duration = Duration::from_millis(100);
/// A probe has made its first writes within this time.
const PREPARES_WITHIN: Duration = Duration::from_secs(6);
/// A report that is slower, apart from its wait for commits in flight, may find the versions of its moment collected.
const QUICK_REPORT: Duration = Duration::from_secs(1);
/// The third try waits this long for commits that were in flight at its moment.
const WAIT_FOR_COMMITS: Duration = Duration::from_secs(2);

impl Judge<'_> {
    pub(super) fn rule(&mut self) {
        let all = &self.record.chains;
        for (number, run) in all.runs.iter().enumerate() {
            if let Some(commit) = run.commit() {
                self.abort_is_final(number, commit);
                self.named_branches(number);
            }
            self.survives_cleanup(number);
        }
        // These faults take acknowledged commits away.
        let around = self.circumstances;
        if !around.is_damaged && !around.had_wild_clock {
            all.lookups.iter().for_each(|lookup| self.lookup(lookup));
            all.reports.iter().for_each(|report| self.report(report));
        }
    }

    /// No step has aborted the id that has committed. Nor has a step of an earlier try aborted on purpose after this try began.
    fn abort_is_final(&mut self, last: usize, commit: &Exchange) {
        let all = &self.record.chains;
        let chain = all.runs[last].chain;
        let is_final = |exchange: &&Exchange| {
            let request = &exchange.request;
            let aborts = matches!(request.end, Some(End::Abort(_))) && request.function.is_some();
            let is_done = exchange.success().is_some_and(|reply| reply.state() == State::Aborted);
            aborts && is_done && !request.keep_open
        };
        let ends_last = |run: usize, abort: &Exchange| {
            let ends_newer_try =
                !abort.request.is_cleanup && all.has_begun_before(last, abort.sent);
            ends_newer_try || all.id_of(run) == all.id_of(last)
        };
        for run in all.runs_of(chain) {
            if let Some(abort) = all.runs[run].exchanges.iter().find(is_final)
                && ends_last(run, abort)
                && !self.may_lack_outcome(&all.chains[chain], abort.ended().max(commit.ended()))
            {
                self.broken(BLOCK, format!("run {run} has aborted, and run {last} has committed"));
            }
        }
    }

    /// The clean-up of a failed step ends no try under another id. The refusal of an aborted try names the step that has ended it.
    fn survives_cleanup(&mut self, number: usize) {
        let all = &self.record.chains;
        let run = &all.runs[number];
        let failures = run.exchanges.iter().filter_map(|it| it.response()?.error.as_ref());
        let is_ended =
            failures.filter_map(|it| it.culprit.as_ref()).any(|it| it.name == FAILING_STRAGGLER);
        let mut stragglers =
            all.runs_of(run.chain).filter(|it| all.runs[*it].name == FAILING_STRAGGLER);
        if is_ended && !stragglers.any(|straggler| all.id_of(straggler) == all.id_of(number)) {
            self.broken(BLOCK, format!("the clean-up of an earlier try has ended run {number}"));
        }
    }

    fn named_branches(&mut self, last: usize) {
        let all = &self.record.chains;
        let chain = &all.chains[all.runs[last].chain];
        if !chain.is_named {
            return;
        }
        let runs = all.committed_with(last);
        if has_duplicate(all, &runs) {
            self.broken(UPDATES, format!("one function counts twice in {runs:?}"));
        }
        if has_parallel_updates(all, last) {
            self.broken(UPDATES, format!("parallel runs in {runs:?} have updated the tally"));
        }
        if chain.isolation == Isolation::Serializable && !has_order(all, runs.clone(), None) {
            self.broken(UPDATES, format!("no order of {runs:?} explains their reads"));
        }
    }

    /// Both keys of the pair are from one of the committed runs, which can come after all other writers.
    pub(super) fn winner(&mut self, chain: usize, runs: &BTreeSet<usize>, read: &Exchange) {
        let all = &self.record.chains;
        let [(key, _), _] = pair_of(chain, 0);
        let stored = |key: &str| number_in(read.value_of(key)?);
        let writers: Vec<_> =
            runs.iter().copied().filter(|run| all.runs[*run].puts(&key)).collect();
        let has_won = |run: &usize| {
            pair_of(chain, *run).iter().all(|(key, value)| stored(key) == Some(*value))
        };
        let needs_order =
            all.chains[chain].is_named && all.chains[chain].isolation == Isolation::Serializable;
        let is_right = writers.iter().copied().find(has_won).is_some_and(|winner| {
            let is_last = !writers.iter().any(|other| all.precedes(winner, *other));
            is_last && (!needs_order || has_order(all, runs.clone(), Some((winner, &key))))
        });
        if !is_right && !writers.is_empty() {
            let pair = pair_of(chain, 0).map(|(key, _)| stored(&key));
            self.broken(UPDATES, format!("the blind writes of {writers:?} have left {pair:?}"));
        }
    }

    fn lookup(&mut self, Lookup { moved, read }: &Lookup) {
        let has_session = read.request.resume.iter().any(|resume| !resume.session.is_empty());
        let knows_moves = has_session || read.ended() < moved.sent + AT_ONCE;
        let may_lack_job =
            self.may_be_lost(moved.sent.saturating_sub(PREPARES_WITHIN), read.ended());
        if !knows_moves || !is_complete(read) || may_lack_job {
            return;
        }
        let found = read.entries().filter(|entry| entry.value.is_some());
        let states: Vec<_> = found.filter_map(|entry| entry.key.rsplit('/').next()).collect();
        let what = format!("at {:?}, a step has found a finished job as {states:?}", read.sent);
        // A step without a name may keep the moment, unless its own client has moved the job.
        if (has_session || read.request.function.is_some()) && states != JOB_STATES[2..] {
            self.broken(BLOCK, what);
        } else if scans(read) && states.len() != 1 {
            self.broken(AGREE, what);
        }
    }

    fn report(&mut self, report: &Report) {
        let Report { began, tries, slowest_order, counted, listed, joined } = report;
        // The last order has the number of all orders.
        let greatest = |read: &Exchange| {
            read.entries().filter_map(|entry| number_in(entry.value.as_deref()?)).max()
        };
        let numbers = [counted, listed].map(greatest);
        let what = format!("try {tries} of the report from {began:?} has seen {numbers:?}");
        let waited = (counted.ended() - counted.sent).min(WAIT_FOR_COMMITS);
        let is_quick = joined.ended() < *began + waited + QUICK_REPORT;
        let are_orders_in_time = *slowest_order + EXACT_TO < WAIT_FOR_COMMITS;
        // A moment is a time, so the clocks must agree on which commits came before it.
        let has_moment = self.circumstances.has_exact_clocks && is_quick && are_orders_in_time;
        // Such a node cannot tell what an evicted key held at the moment, so it reads the newest version.
        let keeps_moment = has_moment && !self.circumstances.had_short_index;
        let is_wrong = match joined.state() {
            State::Committed => is_complete(listed) && numbers[0] != numbers[1],
            _ => joined.reason() == "fractured" && *tries == REPORT_TRIES && keeps_moment,
        };
        if is_wrong && !self.may_be_lost(began.saturating_sub(PREPARES_WITHIN), joined.ended()) {
            self.broken(AGREE, what);
        }
    }
}

fn scans(exchange: &Exchange) -> bool {
    exchange.steps().any(|step| matches!(step, Step::Scan(_)))
}

fn is_complete(read: &Exchange) -> bool {
    read.result().is_some_and(|result| result.next.is_empty())
}

pub(super) fn has_duplicate(all: &Chains, runs: &BTreeSet<usize>) -> bool {
    let names: BTreeSet<_> = runs.iter().map(|run| &all.runs[*run].name).collect();
    names.len() < runs.len()
}

fn has_parallel_updates(all: &Chains, last: usize) -> bool {
    let tally = tally_of(all.runs[last].chain);
    let runs = all.committed_with(last).into_iter();
    let updaters: Vec<_> = runs.filter(|run| all.runs[*run].puts(&tally)).collect();
    updaters.windows(2).any(|pair| !all.precedes(pair[0], pair[1]))
}

/// Whether the join before a run, or in its commit, has a reason for `parallel_writes`.
pub(super) fn may_overlap(all: &Chains, last: usize) -> bool {
    let chain = &all.chains[all.runs[last].chain];
    let runs = all.committed_with(last);
    let looks_at_sibling = |run: &usize| {
        let mut others = runs.iter().filter(|other| !all.precedes(**other, *run));
        others.any(|other| all.runs[*run].gets(&mark_of(*other)))
    };
    let may_lack_order =
        chain.isolation == Isolation::Serializable && runs.iter().any(looks_at_sibling);
    chain.is_named && (may_lack_order || has_parallel_updates(all, last))
}

/// Whether a plan has parallel runs at serializable. Each of its runs increments one sum, so no order explains their answers.
pub(super) fn may_need_row(all: &Chains, last: usize) -> bool {
    let chain = &all.chains[all.runs[last].chain];
    let runs: Vec<_> = all.committed_with(last).into_iter().collect();
    let has_branches = runs.windows(2).any(|pair| !all.precedes(pair[0], pair[1]));
    !chain.is_named && chain.isolation == Isolation::Serializable && has_branches
}

/// Whether the runs could have run in a row: each after its tokens, and before the runs whose marks it has missed.
/// The `winner` of a key comes after the other writers of that key.
fn has_order(all: &Chains, mut open: BTreeSet<usize>, winner: Option<(usize, &str)>) -> bool {
    let must_precede = |earlier: usize, later: usize| {
        let run = &all.runs[earlier];
        let mark = mark_of(later);
        let has_missed = entries(run).any(|entry| entry.key == mark && entry.value.is_none());
        let has_lost = winner.is_some_and(|(winner, key)| winner == later && run.puts(key));
        earlier != later && (has_missed || has_lost || all.runs[later].earlier.contains(&earlier))
    };
    while let Some(next) =
        open.iter().copied().find(|run| !open.iter().any(|other| must_precede(*other, *run)))
    {
        open.remove(&next);
    }
    open.is_empty()
}
