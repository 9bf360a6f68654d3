//! What the functions of chains sent and received, as the judge needs it.

use std::collections::BTreeSet;
use std::time::Duration;

use aft_api::v1::step::Step;
use aft_api::v1::{Isolation, Once, State};

use crate::door::record::Exchange;

/// The keys that a writer beside the chains always changes together, to one value.
pub(crate) const TWINS: [&str; 3] = ["twin/a", "twin/b", "twin/c"];
/// The key that the first function of a guarded chain reads, and the last one replaces.
pub(crate) const ACCOUNT: &str = "account";
/// Each sale adds 1 to the decimal place of its chain.
pub(crate) const REVENUE: &str = "revenue";
/// Each sale adds 1 to the first of these keys, and -1 to the second. One of the two additions has a bound.
pub(crate) const SOLD: &str = "sold";
pub(crate) const STOCK: &str = "stock";
/// The number of sales that the bounds allow.
pub(crate) const SUPPLY: usize = 4;
/// The last parts of the keys through which a job moves.
pub(crate) const JOB_STATES: [&str; 3] = ["new", "running", "done"];
/// Branches must agree within this number of tries.
pub(crate) const REPORT_TRIES: usize = 3;
/// The name of the step that cleans up after a failure, when a newer try has begun.
pub(crate) const FAILING_STRAGGLER: &str = "failing straggler";

#[derive(Debug, Default)]
pub(crate) struct Chains {
    pub(crate) chains: Vec<Chain>,
    pub(crate) runs: Vec<Run>,
    pub(crate) lookups: Vec<Lookup>,
    pub(crate) reports: Vec<Report>,
    /// The last client's read of the counters of all sales.
    pub(crate) totals: Option<Exchange>,
}

/// The second step of a chain has looked for a job, after the job's last move.
#[derive(Debug)]
pub(crate) struct Lookup {
    pub(crate) moved: Exchange,
    pub(crate) read: Exchange,
}

/// One try of two branches that read orders. In all earlier tries, they have disagreed.
#[derive(Debug)]
pub(crate) struct Report {
    /// The beginning of the first try.
    pub(crate) began: Duration,
    pub(crate) tries: usize,
    /// The longest time that one of the writer's commits has taken so far.
    pub(crate) slowest_order: Duration,
    pub(crate) counted: Exchange,
    pub(crate) listed: Exchange,
    pub(crate) joined: Exchange,
}

/// The work under one id.
#[derive(Debug)]
pub(crate) struct Chain {
    pub(crate) once: Once,
    pub(crate) isolation: Isolation,
    /// Whether all its functions are named steps. Otherwise it runs as a plan does.
    pub(crate) is_named: bool,
    /// Whether its first function sells an item.
    pub(crate) sells: bool,
    pub(crate) began: Duration,
    /// The last client's question for the outcome, and its read of all marks.
    pub(crate) audit: Option<(Exchange, Exchange)>,
}

/// One run of a function. It writes its [mark](mark_of), and in a guarded chain it adds 1 to the chain's [sum](sum_of).
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) chain: usize,
    /// Tells the function from the others of its try.
    pub(crate) name: String,
    /// The run of the first function.
    pub(crate) first: usize,
    /// The runs whose tokens this run has taken.
    pub(crate) earlier: Vec<usize>,
    /// The runs whose tokens its commit has named.
    pub(crate) also: Vec<usize>,
    /// Whether the function has run before, with the same tokens.
    pub(crate) is_repetition: bool,
    pub(crate) exchanges: Vec<Exchange>,
}

pub(crate) fn mark_of(run: usize) -> String {
    format!("mark/{run}")
}

pub(crate) fn sum_of(chain: usize) -> String {
    format!("sum/{chain}")
}

/// The key that some named functions read, and replace.
pub(crate) fn tally_of(chain: usize) -> String {
    format!("tally/{chain}")
}

/// Two blind writes of a run. The run with the greater first value has the lesser second one.
pub(crate) fn pair_of(chain: usize, run: usize) -> [(String, usize); 2] {
    [(format!("rising/{chain}"), 10_000 + run), (format!("falling/{chain}"), 99_999 - run)]
}

impl Chains {
    /// The id of a run's try: that of the chain, or a successor.
    pub(crate) fn id_of(&self, run: usize) -> Option<&str> {
        Some(&self.runs[self.runs[run].first].exchanges.first()?.response()?.id)
    }

    /// Whether the first function of a run's try had its answer before this time.
    pub(crate) fn has_begun_before(&self, run: usize, time: Duration) -> bool {
        let beginning = self.runs[self.runs[run].first].exchanges.first();
        beginning.is_some_and(|it| it.success().is_some() && it.ended() < time)
    }

    pub(crate) fn precedes(&self, earlier: usize, later: usize) -> bool {
        self.lineage(&self.runs[later].earlier).contains(&earlier)
    }

    pub(crate) fn runs_of(&self, chain: usize) -> impl Iterator<Item = usize> {
        (0..self.runs.len()).filter(move |run| self.runs[*run].chain == chain)
    }

    /// These runs, and all runs before them.
    pub(crate) fn lineage(&self, last: &[usize]) -> BTreeSet<usize> {
        let (mut found, mut open) = (BTreeSet::new(), last.to_vec());
        while let Some(run) = open.pop() {
            if found.insert(run) {
                open.extend(&self.runs[run].earlier);
            }
        }
        found
    }

    /// The runs that take effect with the commit of a run.
    pub(crate) fn committed_with(&self, last: usize) -> BTreeSet<usize> {
        self.lineage(&[&[last], &self.runs[last].also[..]].concat())
    }
}

impl Run {
    pub(crate) fn gets(&self, key: &str) -> bool {
        self.exchanges.iter().flat_map(Exchange::steps).any(|step| match step {
            Step::Get(get) => get.keys.iter().any(|read| read == key),
            _ => false,
        })
    }

    pub(crate) fn puts(&self, key: &str) -> bool {
        self.exchanges.iter().flat_map(Exchange::steps).any(|step| match step {
            Step::Put(put) => put.changes.iter().any(|change| change.key == key),
            _ => false,
        })
    }

    /// The reply which has said that this very run has committed.
    pub(crate) fn commit(&self) -> Option<&Exchange> {
        let has_won = |exchange: &&Exchange| {
            exchange.commits() && exchange.state() == State::Committed && !exchange.is_replay()
        };
        self.exchanges.iter().filter(|exchange| exchange.success().is_some()).find(has_won)
    }

    pub(crate) fn token(&self) -> Option<&str> {
        let token = &self.exchanges.last()?.success()?.next_token;
        (!token.is_empty()).then_some(token)
    }
}
