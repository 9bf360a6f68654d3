//! Judges what functions and gets have read: whole commits, and at least all that had been answered before.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use aft_scheduler::{Reply, Request};

use super::{Judge, Operation};
use crate::door::calls::record::{Asked, numbers_in, run_marked_by};
use crate::door::calls::works::{COUNTERS, OBJECTS, TWINS};

const ATOMIC: &str = "a call reads atomically";
const COMMITTED: &str = "a call reads only what has taken effect";
const OWN_WRITES: &str = "a function sees the writes of those before it";
const SEES_CALLS: &str = "a call sees each call that has answered";
const SEES_PUTS: &str = "a put replaces each put that has answered";

/// One key as a function, a get or the audit saw it.
struct Sight<'a> {
    reader: String,
    /// When the client of the reader sent its request.
    since: Duration,
    key: &'a str,
    value: Option<&'a [u8]>,
}

/// When clients first knew of things that the store cannot have lost.
#[derive(Default)]
struct Answered<'a> {
    /// The runs that have written and taken effect.
    runs: BTreeMap<usize, Duration>,
    futures: BTreeMap<&'a str, Duration>,
}

impl<'a> Judge<'a> {
    pub(super) fn reads_of_calls(&mut self, operations: &[Operation<'a>]) {
        let marked = self.marked_runs();
        for run in 0..self.record.calls.runs.len() {
            self.twins_of_run(run);
            self.marks_of_inputs(run);
            if let Some(marked) = &marked {
                self.sources_of_run(operations, marked, run);
            }
        }
        // These faults take acknowledged commits away.
        if self.circumstances.is_damaged || self.circumstances.had_wild_clock {
            return;
        }
        let answered = self.answered(operations);
        for sight in self.sights(operations) {
            self.sees_calls(&answered, &sight);
            self.sees_puts(&sight);
        }
    }

    /// A run and those before it have read the twins of one work. That holds as soon as the run has its arguments.
    fn twins_of_run(&mut self, run: usize) {
        let all = &self.record.calls;
        let lineage = all.lineage(run);
        let twins_of = |runs: &BTreeSet<usize>| -> Vec<_> {
            let reads = runs.iter().flat_map(|run| &all.runs[*run].reads);
            reads.filter(|(key, _)| TWINS.contains(&key.as_str())).collect()
        };
        let mut twins = twins_of(&lineage);
        // A second read of a missing key may find a value, so that a function can poll for it.
        let mut found = twins_of(&all.runs_before(run));
        found.retain(|(_, value)| value.is_some());
        twins.retain(|(key, value)| value.is_some() || found.iter().all(|(other, _)| other != key));
        let writers = twins.iter().map(|(_, value)| numbers_in(value.as_deref()).pop());
        let works: BTreeSet<_> = writers.map(|run| Some(all.runs.get(run?)?.work)).collect();
        if works.len() > 1 {
            self.broken(ATOMIC, format!("the runs {lineage:?} have read the works {works:?}"));
        }
    }

    fn marks_of_inputs(&mut self, number: usize) {
        let all = &self.record.calls;
        let run = &all.runs[number];
        for (key, value) in &run.reads {
            let input = run_marked_by(key).filter(|input| run.inputs.contains(input));
            if input.is_some_and(|input| all.runs[input].has_written != value.is_some()) {
                self.broken(OWN_WRITES, format!("run {number} has read {key} as {value:?}"));
            }
        }
    }

    /// What a run has read of other works has taken effect.
    fn sources_of_run(
        &mut self,
        operations: &[Operation<'_>],
        marked: &BTreeSet<usize>,
        run: usize,
    ) {
        let all = &self.record.calls;
        let reads = all.runs[run].reads.iter().filter(|(key, _)| !OBJECTS.contains(&key.as_str()));
        for source in reads.flat_map(|(_, value)| numbers_in(value.as_deref())) {
            let work = all.runs[source].work;
            if work == all.runs[run].work || marked.contains(&source) {
                continue;
            }
            if !operations
                .iter()
                .any(|operation| operation.has_work(work) && self.may_lose(operation))
            {
                self.broken(COMMITTED, format!("run {run} has read a write of run {source}"));
            }
        }
    }

    fn answered(&self, operations: &[Operation<'a>]) -> Answered<'a> {
        let mut answered = Answered::default();
        let kept = operations.iter().filter(|operation| !self.may_lose(operation));
        for call in kept.flat_map(|operation| &operation.calls) {
            let Some(answer) = &call.answer else { continue };
            answered.futures.extend(call.asked.future().map(|future| (future, answer.at)));
            let results = call.result().into_iter();
            for run in results.flat_map(|result| self.record.calls.writers_behind(result.value)) {
                let at = answered.runs.entry(run).or_insert(answer.at);
                *at = answer.at.min(*at);
            }
        }
        answered
    }

    fn sights(&self, operations: &[Operation<'a>]) -> Vec<Sight<'a>> {
        let all = &self.record.calls;
        let mut sights = Vec::new();
        for (number, run) in all.runs.iter().enumerate() {
            // A run cannot tell which duplicate it belongs to.
            let calls = operations.iter().flat_map(|operation| &operation.calls);
            let sent = calls.filter(|call| call.work == run.work).map(|call| call.asked.sent);
            let since = sent.min().unwrap_or_default();
            for (key, value) in &run.reads {
                let reader = format!("run {number}");
                sights.push(Sight { reader, since, key, value: value.as_deref() });
            }
        }
        for (number, asked) in all.requests.iter().enumerate() {
            if let Some((key, value)) = asked.read() {
                let value = value.map(|value| &value[..]);
                sights.push(Sight {
                    reader: format!("get {number}"),
                    since: asked.sent,
                    key,
                    value,
                });
            }
        }
        if let Some(audit) = &all.audit {
            for key in all.requests.iter().filter_map(Asked::future).chain(OBJECTS) {
                let value = audit.values.get(key).map(|value| &value[..]);
                sights.push(Sight { reader: "the audit".into(), since: audit.began, key, value });
            }
        }
        sights
    }

    fn sees_calls(&mut self, answered: &Answered<'_>, sight: &Sight<'_>) {
        let Sight { reader, since, key, value } = sight;
        let of_mark = run_marked_by(key).and_then(|run| answered.runs.get(&run));
        if value.is_none() && of_mark.or(answered.futures.get(key)).is_some_and(|at| at < since) {
            self.broken(SEES_CALLS, format!("{reader} misses {key}"));
        }
        // Without isolation levels, a later increment may replace an earlier one.
        let has_levels = self.record.calls.audit.as_ref().is_some_and(|audit| audit.has_levels);
        if !COUNTERS.contains(key) || !has_levels || self.circumstances.has_lost_parts {
            return;
        }
        let counted = numbers_in(*value);
        let mut earlier = answered.runs.iter().filter(|(_, at)| *at < since).map(|(run, _)| *run);
        if let Some(run) = earlier.find(|run| self.increments(*run, key) && !counted.contains(run))
        {
            self.broken(SEES_CALLS, format!("{reader} misses run {run} in {key}"));
        }
    }

    /// The value of an object is the number of its put.
    fn sees_puts(&mut self, sight: &Sight<'_>) {
        let Sight { reader, since, key, value } = sight;
        if !OBJECTS.contains(key) {
            return;
        }
        let requests = &self.record.calls.requests;
        let seen = numbers_in(*value).pop();
        // A put without a reply may take effect at any time. So may one whose outcome a failover has lost.
        let seen_at = seen.map(|put| self.stored_at(&requests[put]).unwrap_or(Duration::MAX));
        let is_missed = |put: &Asked| {
            matches!(&put.request, Request::Put { key: written, .. } if written == key)
                && self.stored_at(put).is_some_and(|at| at < *since)
                && seen_at.is_none_or(|at| at < put.sent)
        };
        if let Some(put) = requests.iter().position(is_missed) {
            self.broken(SEES_PUTS, format!("{reader} has read put {seen:?} after put {put}"));
        }
    }

    /// When a put was confirmed, unless a failover may have lost it.
    fn stored_at(&self, put: &Asked) -> Option<Duration> {
        let reply = put.reply().filter(|reply| reply.value == Reply::Written(Ok(())))?;
        (!self.may_be_lost(put.sent, reply.at)).then_some(reply.at)
    }
}
