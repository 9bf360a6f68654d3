//! Judges chains whose transactions travel in tokens: what each function has read, and what has taken effect.

mod additions;
mod rule;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aft_api::ErrorCode;
use aft_api::v1::transact_request::End;
use aft_api::v1::{Entry, Isolation, State};

use super::{Judge, committed_by};
use crate::Counts;
use crate::door::chains::record::{
    ACCOUNT, Chain, Chains, REPORT_TRIES, Run, TWINS, mark_of, sum_of,
};
use crate::door::record::{Exchange, Record, number_in};

const ATOMIC: &str = "no fractured reads across functions";
const SEES: &str = "a function sees exactly its tokens";
const COUNTS: &str = "only the runs whose tokens went on count";
const GUARDED: &str = "a guard holds across functions";
const ACCEPTED: &str = "a token is good on each node";

/// What a run has read. The steps of a failed request have no results.
fn entries(run: &Run) -> impl Iterator<Item = &Entry> {
    run.exchanges.iter().filter(|exchange| !exchange.is_replay()).flat_map(Exchange::entries)
}

/// The runs that may have taken effect, for each run that has sent a commit.
fn candidates(all: &Chains, chain: usize) -> impl Iterator<Item = BTreeSet<usize>> {
    let has_sent = |run: &usize| all.runs[*run].exchanges.iter().any(Exchange::commits);
    all.runs_of(chain).filter(has_sent).map(|run| all.committed_with(run))
}

impl Judge<'_> {
    pub(super) fn chains(&mut self) {
        let all = &self.record.chains;
        for (number, run) in all.runs.iter().enumerate() {
            self.twins(number, run);
            self.seen_marks(number, run);
            run.exchanges.iter().for_each(|exchange| self.refusal(number, exchange));
        }
        for (number, chain) in all.chains.iter().enumerate() {
            self.effect(number, chain);
        }
        self.accounts();
        self.rule();
        self.additions();
    }

    /// A run and the runs before it have read the twins of one commit.
    fn twins(&mut self, number: usize, run: &Run) {
        let all = &self.record.chains;
        let runs = match run.commit() {
            Some(_) => all.committed_with(number),
            None if run.exchanges.iter().any(|it| it.success().is_some() && !it.is_replay()) => {
                all.lineage(&[number])
            }
            None => return,
        };
        let read = runs.iter().flat_map(|run| entries(&all.runs[*run]));
        let twins = read.filter(|entry| TWINS.contains(&entry.key.as_str()));
        let values: BTreeSet<_> = twins.filter_map(|entry| entry.value.as_deref()).collect();
        if values.len() > 1 {
            let changes: Vec<_> = values.into_iter().filter_map(number_in).collect();
            self.broken(ATOMIC, format!("the runs {runs:?} have read the changes {changes:?}"));
        }
    }

    /// A run sees the marks of all runs before it. It sees another mark only if a commit may have had it.
    fn seen_marks(&mut self, number: usize, run: &Run) {
        let all = &self.record.chains;
        let before = all.lineage(&run.earlier);
        let committed: BTreeSet<_> = candidates(all, run.chain).flatten().collect();
        for entry in entries(run) {
            let Some(other) = all.runs_of(run.chain).find(|other| entry.key == mark_of(*other))
            else {
                continue;
            };
            let is_right = match entry.value.as_deref() {
                Some(value) => {
                    number_in(value) == Some(other)
                        && (before.contains(&other) || committed.contains(&other))
                }
                None => !before.contains(&other),
            };
            if !is_right {
                let what = format!("run {number} after {before:?} has read {}", entry.key);
                self.broken(SEES, format!("{what} as {:?}", entry.value.as_deref().map(number_in)));
            }
        }
    }

    /// The functions hand each token on unchanged, so only an overlap or a duplicate is a reason to refuse it.
    fn refusal(&mut self, number: usize, exchange: &Exchange) {
        let all = &self.record.chains;
        let may_lack_secret =
            !self.circumstances.failovers.is_empty() || self.circumstances.is_damaged;
        let is_wrong = match exchange.reason() {
            "parallel_writes" => !rule::may_overlap(all, number),
            "duplicate_step" => !rule::has_duplicate(all, &all.committed_with(number)),
            "needs_row" => !rule::may_need_row(all, number),
            "not_a_number" | "token" | "request" => true,
            "foreign_token" => !may_lack_secret,
            _ => exchange.code() == Some(ErrorCode::Internal),
        };
        if is_wrong {
            self.broken(ACCEPTED, format!("run {number}: {:?}", exchange.response()));
        }
    }

    /// Whether the store may have lost or forgotten the outcome of a chain before this time.
    fn may_lack_outcome(&self, chain: &Chain, at: Duration) -> bool {
        let around = self.circumstances;
        let all = &self.record.chains;
        let runs = all.runs.iter().filter(|run| all.chains[run.chain].once == chain.once);
        self.may_be_lost(chain.began, committed_by(runs.flat_map(|run| &run.exchanges)))
            || around.had_wild_clock
            || at > chain.began + around.retry_window
    }

    /// The marks and the sum in the store are those of one commit, and of the one that its client was told of.
    fn effect(&mut self, number: usize, chain: &Chain) {
        let all = &self.record.chains;
        let Some((outcome, read)) =
            chain.audit.as_ref().filter(|(_, read)| read.success().is_some())
        else {
            return;
        };
        let sent = all.runs_of(number).flat_map(|run| &all.runs[run].exchanges).map(|it| it.sent);
        let last_sent = sent.max().unwrap_or_default();
        // A request waits at a frozen node for any time.
        let freezes = self.circumstances.freezes.iter().map(|(_, time)| time);
        let thawed = freezes.filter(|time| time.start <= last_sent).map(|time| time.end).max();
        if self.may_lack_outcome(chain, last_sent.max(thawed.unwrap_or_default())) {
            return;
        }
        let value = |key: String| read.entries().find(|entry| entry.key == key)?.value.clone();
        let marked: BTreeSet<_> =
            all.runs_of(number).filter(|run| value(mark_of(*run)).is_some()).collect();
        let sum = value(sum_of(number)).and_then(|sum| number_in(&sum)).unwrap_or_default();
        let told: Vec<_> =
            all.runs_of(number).filter(|run| all.runs[*run].commit().is_some()).collect();
        let is_known =
            !self.may_lack_outcome(chain, outcome.reply.as_ref().map_or(read.sent, |it| it.at));
        let is_right = match told[..] {
            // Without the commit's session token, the read may lag behind.
            _ if marked.is_empty() && outcome.state() != State::Committed => {
                told.is_empty() || !(is_known && outcome.settles())
            }
            _ if is_known && outcome.settles() => false,
            [] => candidates(all, number).any(|runs| runs == marked),
            [run] => all.committed_with(run) == marked,
            _ => false,
        };
        let is_guarded = chain.isolation > Isolation::ReadAtomic;
        if !is_right || (is_guarded && sum != marked.len()) {
            let what = format!("chain {number} has the marks {marked:?} and the sum {sum}");
            self.broken(
                COUNTS,
                format!("{what}, after commits of {told:?} and {:?}", outcome.state()),
            );
        }
        self.winner(number, &marked, read);
        if !marked.is_empty() || (is_known && outcome.settles()) {
            self.payment(number, chain, !marked.is_empty());
        }
    }

    /// No two commits have replaced the same value of the account.
    fn accounts(&mut self) {
        let all = &self.record.chains;
        let mut replaced = BTreeMap::new();
        for (number, run) in all.runs.iter().enumerate() {
            let commit = run.commit().filter(|commit| !self.may_lack(commit));
            let read = entries(&all.runs[run.first]).find(|entry| entry.key == ACCOUNT);
            if let Some((_, read)) = commit.zip(read)
                && let Some(other) = replaced.insert(read.value.clone(), number)
            {
                self.broken(
                    GUARDED,
                    format!("the runs {other} and {number} have replaced {:?}", read.value),
                );
            }
        }
    }
}

pub(super) fn count(record: &Record, counts: &mut Counts) {
    let all = &record.chains;
    for (number, run) in all.runs.iter().enumerate() {
        let counted = run.commit().map(|_| all.committed_with(number)).unwrap_or_default();
        let any = |has: &dyn Fn(&Run) -> bool| counted.iter().any(|run| has(&all.runs[*run]));
        let sites = counted.iter().flat_map(|run| &all.runs[*run].exchanges).map(|it| it.site);
        let is_long = |entry: &Entry| entry.value.as_ref().is_some_and(|value| value.len() > 800);
        let has_failed = |why: &str| run.exchanges.iter().any(|exchange| exchange.reason() == why);
        let keeps_open =
            |it: &Exchange| matches!(it.request.end, Some(End::Abort(_))) && it.request.keep_open;
        let has_aborted = |it: &Exchange| {
            it.success().is_some() && it.state() == State::Aborted && !keeps_open(it)
        };
        let chain = &all.chains[run.chain];
        let has_sold = chain.sells && run.commit().is_some();
        let is_later = !run.earlier.is_empty();
        let kinds = [
            (is_later && run.commit().is_some(), "chain: commits"),
            (chain.is_named && any(&|run| run.earlier.len() > 1), "chain: commits named branches"),
            (has_sold && is_later, "sale: commits in a chain"),
            (has_sold && !is_later, "sale: commits in a plain transaction"),
            (has_failed("out_of_range"), "sale: meets its bound"),
            (has_failed("parallel_writes"), "function: joins branches that overlap"),
            (has_failed("duplicate_step"), "function: joins two runs of one step"),
            (has_failed("settled_aborted"), "function: finds the abort"),
            (
                run.name.ends_with("straggler") && run.exchanges.iter().any(has_aborted),
                "function: aborts after a newer try has begun",
            ),
            (sites.collect::<BTreeSet<_>>().len() > 1, "chain: commits after several nodes"),
            (any(&|run| run.earlier.len() > 1), "chain: commits after a join"),
            (any(&|run| !run.also.is_empty()), "chain: commits with further tokens"),
            (is_later && any(&|run| run.is_repetition), "chain: commits with a repeated function"),
            (
                is_later && any(&|_| chain.isolation > Isolation::ReadAtomic),
                "chain: commits guarded",
            ),
            (entries(run).any(is_long), "function: reads a long value"),
            (run.exchanges.iter().any(keeps_open), "function: fails and leaves the chain open"),
            (run.exchanges.iter().any(Exchange::is_replay), "function: finds the commit"),
            (has_failed("conflict"), "function: meets a conflict"),
            (has_failed("lifetime"), "function: comes too late"),
            (
                has_failed("collected") || has_failed("no_fit"),
                "function: misses a collected version",
            ),
            (has_failed("failed_over"), "function: is cut by a failover"),
            (has_failed("fractured"), "function: joins branches that disagree"),
        ];
        kinds.into_iter().filter(|(happened, _)| *happened).for_each(|(_, kind)| counts.note(kind));
    }
    // The judge skips what the last client could not read, so tests set floors on these counts.
    let audits = all.chains.iter().filter_map(|chain| chain.audit.as_ref());
    for _ in audits.filter(|(_, read)| read.success().is_some()) {
        counts.note("audit: reads the effect of a chain");
    }
    if all.totals.as_ref().is_some_and(|read| read.success().is_some()) {
        counts.note("audit: reads the totals of the sales");
    }
    for _ in all.lookups.iter().filter(|lookup| lookup.read.success().is_some()) {
        counts.note("function: looks for a job that has moved");
    }
    for report in &all.reports {
        match (report.joined.state(), report.tries) {
            (State::Committed, 1) => counts.note("report: agrees at once"),
            (State::Committed, _) => counts.note("report: agrees in a later try"),
            _ => {}
        }
        if report.joined.state() == State::Committed && report.tries == REPORT_TRIES {
            counts.note("report: agrees after the long wait for commits in flight");
        }
    }
}
