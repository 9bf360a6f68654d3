//! What operators see of the calls: the commands `calls`, `cancel` and `versions`, the page and the metrics.
//!
//! An [`Observer`] combines the scheduler's unfinished calls with the `history` of ended ones. The result are `facts`, which
//! are also the JSON. `tables` arranges them for `text` and for the `page`. `metrics` and `spans` are for other programs.

pub(crate) mod facts;
mod history;
pub(crate) mod metrics;
pub(crate) mod page;
mod spans;
pub(crate) mod tables;
#[cfg(test)]
mod tests;
pub(crate) mod text;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use aft_ops::traces::Tracer;
use aft_scheduler::{Scheduler, Story, Subject};

use facts::{CallFacts, Clocks, ExecutorFacts, Found, Overview, SubjectFacts};
use history::History;

/// How many of the oldest unfinished calls, of the latest failures, and of the calls with one name are shown.
const SHOWN_MAX: usize = 20;

/// What remains of the calls that have ended.
pub(crate) struct Records {
    ip: IpAddr,
    /// The Unix time at which the scheduler's clock has started.
    epoch: Duration,
    history: History,
    tracer: Option<Tracer>,
}

impl Records {
    pub(crate) fn new(ip: IpAddr, epoch: Duration, tracer: Option<Tracer>) -> Self {
        Self { ip, epoch, history: History::default(), tracer }
    }

    pub(crate) fn add(&mut self, story: Story) {
        if let Some(tracer) = &self.tracer
            && let Some(trace) = spans::of_story(&story, self.epoch)
        {
            tracer.call_ended(trace);
        }
        self.history.add(story);
    }

    pub(crate) fn observer<'a>(&'a self, scheduler: &'a Scheduler, now: Duration) -> Observer<'a> {
        let clocks = Clocks { now, epoch: self.epoch };
        Observer { ip: self.ip, scheduler, history: &self.history, clocks }
    }
}

/// Reads a scheduler at one moment.
pub(crate) struct Observer<'a> {
    pub(crate) ip: IpAddr,
    pub(crate) scheduler: &'a Scheduler,
    pub(crate) history: &'a History,
    pub(crate) clocks: Clocks,
}

impl Observer<'_> {
    /// Each DAG and each single function that has been called, in the order of their names.
    pub(crate) fn subjects(&self) -> Vec<SubjectFacts> {
        let mut rows: BTreeMap<(bool, _), SubjectFacts> = BTreeMap::new();
        let order = |subject: &Subject| (subject.is_function, subject.name.clone());
        for (subject, totals) in self.history.totals() {
            rows.insert(order(subject), SubjectFacts::new(subject, totals.clone()));
        }
        for view in self.scheduler.subjects() {
            let without_totals = || SubjectFacts::new(&view.subject, Default::default());
            let row = rows.entry(order(&view.subject)).or_insert_with(without_totals);
            row.add_unfinished(&view, self.clocks);
        }
        rows.into_values().collect()
    }

    pub(crate) fn overview(&self) -> Overview {
        let mut executors = self.scheduler.executors();
        executors.sort_by(|left, right| left.name.cmp(&right.name));
        Overview {
            scheduler: self.ip.to_string(),
            dags: self.subjects(),
            executors: executors.iter().map(ExecutorFacts::new).collect(),
            oldest: self.describe(&self.scheduler.oldest_stories(SHOWN_MAX)),
            failed: self.describe(self.history.latest_errors().take(SHOWN_MAX)),
        }
    }

    /// The calls with this id, `client_id` or output key, the latest first.
    pub(crate) fn find(&self, name: &str) -> Found {
        let unfinished = self.scheduler.stories(name);
        let mut stories: Vec<&Story> = unfinished.iter().chain(self.history.find(name)).collect();
        stories.sort_by_key(|story| Reverse((story.arrived_at, story.is_continuation)));
        let matches = stories.len();
        Found { matches, calls: self.describe(stories.into_iter().take(SHOWN_MAX)) }
    }

    pub(crate) fn describe<'s>(
        &self,
        stories: impl IntoIterator<Item = &'s Story>,
    ) -> Vec<CallFacts> {
        stories.into_iter().map(|story| CallFacts::new(story, self.clocks)).collect()
    }
}
