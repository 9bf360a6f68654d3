//! The number of commits in a second, next to the number of PUTs that Anna takes.

use std::sync::atomic::{AtomicU64, Ordering};

use serde::Serialize;

use super::direct::Direct;
use super::{Bench, SMALL_BYTES};
use crate::BenchError;
use crate::batches::{Batches, Shape};
use crate::client::SidecarClient;
use crate::figures::quotient;
use crate::measure::{COMMIT, Stopwatch, Way, Work};
use crate::report::{Table, per_second};
use crate::run::new_name;
use crate::sidecar::{Sidecar, StoreArgs};
use crate::target::Target;

/// The smallest good rate of the operations of transactions, as a share of the rate of plain PUTs.
const SHARE_MIN: f64 = 0.5;

#[derive(Serialize)]
pub(super) struct Rates {
    outstanding: usize,
    new_keys: Rate,
    known_keys: Rate,
    direct: Rate,
    sidecar: Rate,
    /// Transactions per second through a sidecar without a store.
    in_memory: f64,
}

/// PUTs or transactions per second, and what one of them needs.
#[derive(Serialize)]
struct Rate {
    done_per_s: f64,
    /// GETs and PUTs.
    operations: f64,
    /// Messages to storage threads.
    messages: f64,
    /// Look-ups of addresses.
    lookups: f64,
}

/// Operations, messages and look-ups that a client of Anna has counted.
type Counts = [u64; 3];

impl Rates {
    pub(super) fn measure(bench: &Bench<'_>, sidecar: &Sidecar) -> Result<Self, BenchError> {
        bench.run.step("rates");
        let shape = &Shape::new(1, SMALL_BYTES, bench.options.keys);
        let direct = &Direct::open(bench, &new_name())?;
        let of_client = || {
            let counters = direct.client.counters();
            Ok([counters.tuples, counters.requests, counters.lookups])
        };
        let puts = |keys: u64| {
            let put = move || direct.write(fastrand::u64(..keys), &shape.value);
            Rate::measure(bench, || Ok(timed(put)), of_client)
        };
        let commits = || {
            let mut batches = Batches::new(shape.clone());
            Ok(timed(move || direct.commit(batches.make()?)))
        };
        let through = |sidecar: &Sidecar| {
            let commits = || Ok(SidecarClient::connect(&sidecar.ipc_dir)?.commits(shape.clone()));
            Rate::measure(bench, commits, || counts_of(sidecar))
        };
        let in_memory = Sidecar::start(bench.run, "memory", &StoreArgs::new("memory", &[]), &[])?;
        Ok(Self {
            outstanding: bench.options.outstanding,
            new_keys: puts(u64::MAX)?,
            known_keys: puts(shape.keys as u64)?,
            direct: Rate::measure(bench, commits, of_client)?,
            sidecar: through(sidecar)?,
            in_memory: through(&in_memory)?.done_per_s,
        })
    }

    pub(super) fn targets(&self) -> [Target; 2] {
        [("store", &self.direct), ("sidecar", &self.sidecar)].map(|(how, rate)| {
            let at_once = self.outstanding;
            let what = format!("{at_once} transactions at once, {how}, PUTs to the store's own");
            Target::at_least(what, self.share(rate), SHARE_MIN)
        })
    }

    /// The seconds that plain PUTs need for the operations that transactions make in one second.
    fn share(&self, of: &Rate) -> f64 {
        let new = of.lookups.min(of.operations);
        let known = quotient(of.operations - new, self.known_keys.done_per_s);
        (quotient(new, self.new_keys.done_per_s) + known) * of.done_per_s
    }

    pub(super) fn render(&self) -> String {
        let head = format!("{} at once", self.outstanding);
        let mut table = Table::new(&[&head, "done", "operations each", "messages", "look-ups"]);
        for (name, rate) in [
            ("PUTs of new keys", &self.new_keys),
            ("PUTs of known keys", &self.known_keys),
            ("transactions, store", &self.direct),
            ("transactions, sidecar", &self.sidecar),
        ] {
            let each = [rate.operations, rate.messages, rate.lookups].map(|n| format!("{n:.2}"));
            table.row(name, std::iter::once(per_second(rate.done_per_s)).chain(each));
        }
        table.row("transactions, sidecar in memory", [per_second(self.in_memory)]);
        table.render()
    }
}

impl Rate {
    /// Measures one kind of work alone, because several kinds share the counts.
    fn measure<'a>(
        bench: &Bench<'_>,
        client: impl Fn() -> Result<Work<'a>, BenchError>,
        counts: impl Fn() -> Result<Counts, BenchError>,
    ) -> Result<Self, BenchError> {
        let done = &AtomicU64::new(0);
        let counted = |_| {
            let mut work = client()?;
            let work: Work<'_> = Box::new(move || {
                done.fetch_add(1, Ordering::Relaxed);
                work()
            });
            Ok(work)
        };
        let clients = (0..bench.options.outstanding).map(counted);
        let way = Way::new("rate", None, clients.collect::<Result<_, BenchError>>()?);
        let (before, [figures], after) = (counts()?, bench.measure([way])?, counts()?);
        let done = done.load(Ordering::Relaxed) as f64;
        let each = |at: usize| quotient(after[at].saturating_sub(before[at]) as f64, done);
        let [operations, messages, lookups] = std::array::from_fn(each);
        Ok(Self { done_per_s: figures.per_s, operations, messages, lookups })
    }
}

fn timed<'a>(mut work: impl FnMut() -> Result<(), BenchError> + Send + 'a) -> Work<'a> {
    Box::new(move || {
        let watch = Stopwatch::start();
        work().map(|()| watch.stop(COMMIT))
    })
}

/// All counts are 0 for a sidecar without Anna.
fn counts_of(sidecar: &Sidecar) -> Result<Counts, BenchError> {
    let status = sidecar.status()?;
    Ok(["keys", "requests", "lookups"].map(|name| status["store"][name].as_u64().unwrap_or(0)))
}
