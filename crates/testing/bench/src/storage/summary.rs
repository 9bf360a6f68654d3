//! The figures of the comparisons by subject, and their targets. Release 0.1.0 has this form of the results.

use serde::Serialize;

use super::Comparison;
use super::work::{CACHED, OWN_CLIENT, READ, SIDECAR, STORE, TRANSACTION};
use crate::batches::Shape;
use crate::figures::{Quantiles, quotient};
use crate::measure::COMMIT;
use crate::target::Target;

/// The largest good time of a commit to Redis, as a multiple of the time of a direct write.
const COMMIT_TO_WRITE_MAX: f64 = 1.3;
/// The most time that a sidecar should add to a read from the store.
const P50_ADDED_MAX_US: f64 = 120.0;
const P99_ADDED_MAX_US: f64 = 660.0;

/// Commits of one shape. The figures of the store without a sidecar are `None` if this process cannot open the store.
#[derive(Serialize)]
pub(super) struct Commits {
    writes: usize,
    value_bytes: usize,
    /// The name of the baseline.
    write: &'static str,
    /// Of the store's own client, the store without a sidecar, and the sidecar.
    times: [Option<Quantiles>; 3],
    /// Of the store's own client and of the store without a sidecar, with many clients.
    per_s: [Option<f64>; 2],
}

/// Reads at a steady rate.
#[derive(Serialize)]
pub(super) struct Paced {
    per_s: f64,
    direct: Option<Quantiles>,
    cached: Option<Quantiles>,
    /// `None` if the store admits one sidecar only.
    uncached: Option<Quantiles>,
}

/// The paper's transaction: with the store's own client, and through the sidecar.
#[derive(Serialize)]
pub(super) struct Paper {
    clients: usize,
    times: [Option<Quantiles>; 2],
    per_s: [Option<f64>; 2],
    refused: u64,
}

impl Comparison {
    fn time(&self, way: &str, step: &str) -> Option<Quantiles> {
        self.ways.iter().find(|figures| figures.way == way).map(|figures| figures.time(step))
    }

    fn per_s(&self, way: &str) -> Option<f64> {
        self.ways.iter().find(|figures| figures.way == way).map(|figures| figures.per_s)
    }
}

impl Commits {
    pub(super) fn new(shape: &Shape, single: &Comparison, concurrent: &Comparison) -> Self {
        Self {
            writes: shape.writes,
            value_bytes: shape.value.len(),
            write: OWN_CLIENT,
            times: [OWN_CLIENT, STORE, SIDECAR].map(|way| single.time(way, COMMIT)),
            per_s: [OWN_CLIENT, STORE].map(|way| concurrent.per_s(way)),
        }
    }

    pub(super) fn target(&self, store: &str) -> Option<Target> {
        let Self { writes, value_bytes, write, times: [direct, library, _], .. } = self;
        let what = format!("{store}: commit of {writes} x {value_bytes} B, p50, to {write}");
        let ratio = quotient(library.as_ref()?.p50_us, direct.as_ref()?.p50_us);
        (store == "redis").then(|| Target::at_most(what, ratio, COMMIT_TO_WRITE_MAX))
    }
}

impl Paced {
    pub(super) fn new(per_s: f64, reads: &Comparison) -> Self {
        let [direct, cached, uncached] =
            [OWN_CLIENT, CACHED, SIDECAR].map(|way| reads.time(way, READ));
        Self { per_s, direct, cached, uncached }
    }

    pub(super) fn targets(&self, store: &str) -> Vec<Target> {
        let (Some(direct), Some(uncached)) = (self.direct, self.uncached) else {
            return Vec::new();
        };
        let what = |name| format!("{store}: us added to a read at {:.0}/s, {name}", self.per_s);
        vec![
            Target::at_most(what("p50"), uncached.p50_us - direct.p50_us, P50_ADDED_MAX_US),
            Target::at_most(what("p99"), uncached.p99_us - direct.p99_us, P99_ADDED_MAX_US),
        ]
    }
}

impl Paper {
    pub(super) fn new(clients: usize, paper: &Comparison) -> Self {
        Self {
            clients,
            times: [OWN_CLIENT, SIDECAR].map(|way| paper.time(way, TRANSACTION)),
            per_s: [OWN_CLIENT, SIDECAR].map(|way| paper.per_s(way)),
            refused: paper.ways.iter().map(|figures| figures.refused).sum(),
        }
    }
}
