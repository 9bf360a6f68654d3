//! What the functions of chains sent and received, as the judge needs it.

use std::collections::BTreeSet;
use std::time::Duration;

use aft_api::v1::{Isolation, Once, State};

use crate::door::record::Exchange;

/// The keys that a writer beside the chains always changes together, to one value.
pub(crate) const TWINS: [&str; 3] = ["twin/a", "twin/b", "twin/c"];
/// The key that the first function of a guarded chain reads, and the last one replaces.
pub(crate) const ACCOUNT: &str = "account";

#[derive(Debug, Default)]
pub(crate) struct Chains {
    pub(crate) chains: Vec<Chain>,
    pub(crate) runs: Vec<Run>,
}

/// The work under one id.
#[derive(Debug)]
pub(crate) struct Chain {
    pub(crate) once: Once,
    pub(crate) isolation: Isolation,
    pub(crate) began: Duration,
    /// The last client's question for the outcome, and its read of all marks.
    pub(crate) audit: Option<(Exchange, Exchange)>,
}

/// One run of a function. It writes its [mark](mark_of), and in a guarded chain it adds 1 to the chain's [sum](sum_of).
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) chain: usize,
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

impl Chains {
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
