//! The time of one commit, next to the time of one PUT of a new key.

use serde::Serialize;

use super::Bench;
use super::direct::{Direct, Operation};
use crate::BenchError;
use crate::batches::Shape;
use crate::client::SidecarClient;
use crate::figures::{Figures, Quantiles, quotient};
use crate::measure::{COMMIT, Way};
use crate::report::{Table, micros};
use crate::run::new_name;
use crate::sidecar::Sidecar;
use crate::target::Target;

/// The largest good time of a commit, as a multiple of the time of a PUT of a new key.
const COMMIT_TO_PUT_MAX: f64 = 2.5;
const THROUGH_SIDECAR: &str = "commit, sidecar";

/// The times for one size of values.
#[derive(Serialize)]
pub(super) struct Latency {
    value_bytes: usize,
    writes: usize,
    direct: Vec<(Operation, Relative)>,
    sidecar: Relative,
}

/// Times, and their ratios to those of a PUT of a new key.
#[derive(Serialize)]
struct Relative {
    #[serde(flatten)]
    times: Quantiles,
    p50_ratio: f64,
    p99_ratio: f64,
}

impl Latency {
    pub(super) fn measure(
        bench: &Bench<'_>,
        sidecar: &Sidecar,
        value_bytes: usize,
    ) -> Result<Self, BenchError> {
        bench.run.step(format!("single operations of {value_bytes} bytes"));
        let shape = Shape::new(bench.options.writes, value_bytes, bench.options.keys);
        let direct = Direct::open(bench, &new_name())?;
        let commits = SidecarClient::connect(&sidecar.ipc_dir)?.commits(shape.clone());
        let way = |kind: Operation| Way::new(kind.name(), None, vec![direct.timed(kind, &shape)]);
        let [a, b, c, d, e, f, g] = Operation::ALL.map(way);
        let through_sidecar = Way::new(THROUGH_SIDECAR, None, vec![commits]);
        let [direct @ .., sidecar] = bench.measure([a, b, c, d, e, f, g, through_sidecar])?;
        let relative =
            |figures: &Figures| Relative::new(figures.time(COMMIT), direct[0].time(COMMIT));
        Ok(Self {
            value_bytes,
            writes: shape.writes,
            direct: Operation::ALL.into_iter().zip(direct.iter().map(relative)).collect(),
            sidecar: relative(&sidecar),
        })
    }

    pub(super) fn targets(&self) -> Vec<Target> {
        let store = self.direct.iter().filter(|(kind, _)| *kind == Operation::ExpectedCommit);
        let both = store.map(|(_, times)| ("store", times)).chain([("sidecar", &self.sidecar)]);
        let target = |(how, times): (&str, &Relative)| {
            let Self { writes, value_bytes, .. } = self;
            let what = format!("commit of {writes} x {value_bytes} B, {how}, p50, to a first PUT");
            Target::at_most(what, times.p50_ratio, COMMIT_TO_PUT_MAX)
        };
        both.map(target).collect()
    }

    pub(super) fn render(&self) -> String {
        let head = format!("values of {} B, {} in a commit", self.value_bytes, self.writes);
        let mut table = Table::new(&[&head, "p50", "ratio", "p99", "ratio"]);
        let rows = self.direct.iter().map(|(kind, times)| (kind.name(), times));
        for (name, of) in rows.chain([(THROUGH_SIDECAR, &self.sidecar)]) {
            let [p50, p99] = [of.p50_ratio, of.p99_ratio].map(|ratio| format!("{ratio:.2}x"));
            table.row(name, [micros(of.times.p50_us), p50, micros(of.times.p99_us), p99]);
        }
        table.render()
    }
}

impl Relative {
    fn new(times: Quantiles, put: Quantiles) -> Self {
        let p50_ratio = quotient(times.p50_us, put.p50_us);
        Self { times, p50_ratio, p99_ratio: quotient(times.p99_us, put.p99_us) }
    }
}
