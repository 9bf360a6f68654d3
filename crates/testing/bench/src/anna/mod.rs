//! `aft bench anna`: what a transaction costs next to the plain PUTs of the Anna that stores it.
//!
//! - [`latency`]: the time of one commit.
//! - [`rate`]: the number of commits in a second.
//! - [`growth`]: commits and starts after the log has grown.

mod direct;
mod growth;
mod latency;
mod rate;
mod server;

use std::net::{IpAddr, Ipv4Addr};

use clap::Args;
use serde::Serialize;
use tokio::runtime::Handle;

use self::growth::Growth;
use self::latency::Latency;
use self::rate::Rates;
pub(crate) use self::server::Anna;
use crate::figures::Figures;
use crate::measure::{Way, measure};
use crate::report::{Results, report};
use crate::run::{Run, RunOptions};
use crate::sidecar::Sidecar;
use crate::target::{self, Target};
use crate::{BenchError, cannot};

/// Size of the values where rates and the growth of the log are measured.
const SMALL_BYTES: usize = 100;

/// Measure transactions next to the plain PUTs of the Anna that stores them.
///
/// Without --routing, the benchmark starts an aft anna-server, in memory. In a store that others use, the benchmark leaves
/// keys that begin with "bench", "aft-bench" or "aft~".
#[derive(Debug, Args, Serialize)]
pub struct AnnaOptions {
    /// The routing tier of an Anna to use [default: a server of the benchmark]
    #[arg(long, value_name = "HOST[:PORT]")]
    routing: Option<String>,
    /// The address of this machine, as that Anna can reach it
    #[arg(long, value_name = "IP", default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST))]
    ip: IpAddr,
    /// Seconds of a round for each kind of work, without the warm-up
    #[arg(long, default_value_t = 1.0, value_name = "SECONDS")]
    seconds_per_round: f64,
    /// Rounds
    #[arg(long, default_value_t = 5, value_name = "N")]
    rounds: usize,
    /// Sizes of the values of single PUTs and of timed commits
    #[arg(long, value_delimiter = ',', default_value = "100,1024,4096", value_name = "BYTES,…")]
    value_bytes: Vec<usize>,
    /// Number of values in a timed commit
    #[arg(long, default_value_t = 16, value_name = "N")]
    writes: usize,
    /// Number of concurrent PUTs or commits where rates are measured
    #[arg(long, default_value_t = 64, value_name = "N")]
    outstanding: usize,
    /// Number of keys
    #[arg(long, default_value_t = 1000, value_name = "N")]
    keys: usize,
    /// Number of commits after which commits and starts are timed again; 0 leaves this part out
    #[arg(long, default_value_t = 100_000, value_name = "N")]
    log_commits: usize,
    #[command(flatten)]
    #[serde(skip)]
    run: RunOptions,
}

#[derive(Serialize)]
struct AnnaResults {
    latency: Vec<Latency>,
    rates: Rates,
    growth: Option<Growth>,
    targets: Vec<Target>,
}

/// What all parts of the benchmark use.
struct Bench<'a> {
    options: &'a AnnaOptions,
    run: &'a Run,
    anna: &'a Anna,
    runtime: &'a Handle,
}

impl Bench<'_> {
    /// Measures ways in turns, and returns their figures in the same order.
    fn measure<const N: usize>(&self, ways: [Way<'_>; N]) -> Result<[Figures; N], BenchError> {
        let figures = measure(ways.into(), self.options.rounds, self.options.seconds_per_round)?;
        figures.try_into().map_err(|_| BenchError::Failed("nothing was measured".to_owned()))
    }
}

pub(crate) fn run(options: &AnnaOptions) -> Result<String, BenchError> {
    options.check()?;
    let run = Run::begin(&options.run)?;
    let runtime = tokio::runtime::Runtime::new().map_err(cannot("start a runtime"))?;
    let anna = Anna::find(&run, options.routing.as_deref(), options.ip)?;
    let bench = Bench { options, run: &run, anna: &anna, runtime: runtime.handle() };
    let sidecar = Sidecar::start(&run, "sidecar", &anna.args(), &[])?;
    let sizes = options.value_bytes.iter();
    let latency = sizes.map(|size| Latency::measure(&bench, &sidecar, *size));
    let latency: Vec<_> = latency.collect::<Result<_, _>>()?;
    let rates = Rates::measure(&bench, &sidecar)?;
    sidecar.process.end();
    let growth = (options.log_commits > 0).then(|| Growth::measure(&bench)).transpose()?;
    let targets = latency.iter().flat_map(Latency::targets).chain(rates.targets());
    let targets = targets.chain(growth.iter().map(Growth::target)).collect();
    report(options.run.json, options, &AnnaResults { latency, rates, growth, targets })
}

impl AnnaOptions {
    fn check(&self) -> Result<(), BenchError> {
        if self.writes == 0 || self.outstanding == 0 || self.rounds == 0 {
            let why = "--writes, --outstanding and --rounds must be at least 1";
            return Err(BenchError::Failed(why.to_owned()));
        }
        if self.keys < self.writes {
            return Err(BenchError::Failed(format!("{} writes need as many keys", self.writes)));
        }
        Ok(())
    }
}

impl Results for AnnaResults {
    fn render(&self) -> String {
        let parts = self.latency.iter().map(Latency::render).chain([self.rates.render()]);
        let parts = parts.chain(self.growth.iter().map(Growth::render));
        parts.chain([target::render(&self.targets)]).collect::<Vec<_>>().join("\n")
    }
}
