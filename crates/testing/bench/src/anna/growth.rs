//! Whether commits and starts take longer after many commits.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use serde::Serialize;

use aft_storage::{LogPosition, LogScope, Storage};

use super::direct::{Direct, Operation};
use super::{Bench, SMALL_BYTES};
use crate::batches::{Batches, Shape};
use crate::clients::beside;
use crate::figures::{Quantiles, quotient};
use crate::measure::{COMMIT, Way};
use crate::report::{Table, micros};
use crate::run::new_name;
use crate::target::Target;
use crate::{BenchError, cannot};

/// Number of commits in the short log.
const FEW: usize = 1_000;
/// The largest good time of a commit to the long log, as a multiple of the time of a commit to the short log.
const GROWTH_MAX: f64 = 1.15;

#[derive(Serialize)]
pub(super) struct Growth {
    live_keys: usize,
    /// Before the long log exists: a PUT of a new key, and a commit to the short log.
    early: [Quantiles; 2],
    /// A PUT of a new key, a commit to the short log, and a commit to the long log.
    late: [Quantiles; 3],
    /// On the short log, and on the long log.
    starts: [Start; 2],
}

/// Two starts on a log: before and after the log was compacted.
#[derive(Serialize)]
struct Start {
    commits: usize,
    before: Reading,
    clear_up_us: f64,
    after: Reading,
}

/// The times to open a store and to read its log.
#[derive(Serialize)]
struct Reading {
    open_us: f64,
    read_us: f64,
    commits: usize,
}

impl Growth {
    pub(super) fn measure(bench: &Bench<'_>) -> Result<Self, BenchError> {
        let shape = &Shape::new(1, SMALL_BYTES, bench.options.keys);
        let (short_node, long_node) = (new_name(), new_name());
        let (put, commit) = (Operation::FirstPut, Operation::ExpectedCommit);
        let short = filled(bench, &short_node, shape, FEW.min(bench.options.log_commits))?;
        let early = times(bench, shape, [(&short, put), (&short, commit)])?;
        let long = filled(bench, &long_node, shape, bench.options.log_commits)?;
        let late = times(bench, shape, [(&short, put), (&short, commit), (&long, commit)])?;
        let starts = [
            Start::measure(bench, &short_node, &short)?,
            Start::measure(bench, &long_node, &long)?,
        ];
        Ok(Self { live_keys: shape.keys, early, late, starts })
    }

    pub(super) fn target(&self) -> Target {
        let [_, short, long] = self.late;
        let what = "commit after many commits, p50, to one after few";
        Target::at_most(what, quotient(long.p50_us, short.p50_us), GROWTH_MAX)
    }

    pub(super) fn render(&self) -> String {
        let mut times = Table::new(&["growing log", "p50", "p99"]);
        let names = [
            "PUT of a new key, at first",
            "commit to the short log, at first",
            "PUT of a new key",
            "commit to the short log",
            "commit to the long log",
        ];
        for (name, time) in names.into_iter().zip(self.early.iter().chain(&self.late)) {
            times.row(name, [micros(time.p50_us), micros(time.p99_us)]);
        }
        let head = format!("start with {} live keys", self.live_keys);
        let mut starts = Table::new(&[&head, "open", "read", "commits read", "compaction"]);
        for Start { commits, before, clear_up_us, after } in &self.starts {
            let cells =
                |of: &Reading| [micros(of.open_us), micros(of.read_us), of.commits.to_string()];
            let first = cells(before).into_iter().chain([micros(*clear_up_us)]);
            starts.row(format!("after {commits} commits"), first);
            starts.row("after the compaction", cells(after));
        }
        format!("{}\n{}", times.render(), starts.render())
    }
}

/// Opens a store, and commits `commits` times.
fn filled(
    bench: &Bench<'_>,
    node: &str,
    shape: &Shape,
    commits: usize,
) -> Result<Direct, BenchError> {
    bench.run.step(format!("a log of {commits} commits"));
    let (direct, made) = (Direct::open(bench, node)?, AtomicUsize::new(0));
    let commit = |mut batches: Batches, _: &_| {
        while made.fetch_add(1, Ordering::Relaxed) < commits {
            direct.commit(batches.make()?)?;
        }
        Ok(())
    };
    let clients = (0..bench.options.outstanding).map(|_| Batches::new(shape.clone()));
    beside(clients.collect(), commit, |_| Ok(()))?;
    Ok(direct)
}

fn times<const N: usize>(
    bench: &Bench<'_>,
    shape: &Shape,
    ways: [(&Direct, Operation); N],
) -> Result<[Quantiles; N], BenchError> {
    let ways = ways.map(|(on, kind)| Way::new(kind.name(), None, vec![on.timed(kind, shape)]));
    Ok(bench.measure(ways)?.map(|figures| figures.time(COMMIT)))
}

impl Start {
    /// Closes the store, and starts twice. The first start compacts the log.
    fn measure(bench: &Bench<'_>, node: &str, running: &Direct) -> Result<Self, BenchError> {
        bench.runtime.block_on(running.store.close());
        let (first, before) = start(bench, node)?;
        let began = Instant::now();
        let compacted = bench.runtime.block_on(first.store.recover_dead_logs(u64::MAX));
        compacted.map_err(cannot("compact the log"))?;
        let clear_up_us = micros_since(began);
        bench.runtime.block_on(first.store.close());
        let (_, after) = start(bench, node)?;
        Ok(Self { commits: before.commits, before, clear_up_us, after })
    }
}

/// Opens the store with a client that knows no addresses, and reads the whole log.
fn start(bench: &Bench<'_>, node: &str) -> Result<(Direct, Reading), BenchError> {
    let began = Instant::now();
    let direct = Direct::open(bench, node)?;
    let (open_us, began) = (micros_since(began), Instant::now());
    let (mut position, mut commits) = (LogPosition::default(), 0);
    loop {
        let page = bench.runtime.block_on(direct.store.commits_since(&position, LogScope::All));
        let page = page.map_err(cannot("read the log"))?;
        commits += page.commits.len();
        position = page.next;
        if page.end {
            return Ok((direct, Reading { open_us, read_us: micros_since(began), commits }));
        }
    }
}

fn micros_since(began: Instant) -> f64 {
    began.elapsed().as_secs_f64() * 1e6
}
