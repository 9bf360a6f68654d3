//! `aft bench soak`: whether memory and disk stay bounded while clients write the same keys again and again, and what
//! garbage collection costs.

mod collecting;
mod growth;
mod sample;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::Args;
use serde::Serialize;

use self::collecting::Collecting;
use self::growth::Growth;
use self::sample::Sample;
use crate::BenchError;
use crate::client::SidecarClient;
use crate::clients::beside;
use crate::report::{Results, report};
use crate::run::{Run, RunOptions};
use crate::sidecar::{Sidecar, StoreArgs};

/// Limits so short that the sidecar forgets outcomes during the run.
const SHORT_LIMITS: [(&str, &str); 4] = [
    ("--txn-lifetime", "2"),
    ("--retry-window", "20"),
    ("--clock-bound", "1"),
    // The cache is full before the second half of the run.
    ("--cache-bytes-max", "67108864"),
];

/// Write the same keys for a long time, and watch memory and disk.
///
/// Clients run transactions of two gets and a put without a pause. The sidecar has a retry window of 20 s, so that it forgets
/// outcomes during the run. The benchmark samples memory, disk and all counts. It fits a line to the second half of the
/// samples, and says which figures still grow.
///
/// Then the benchmark compares the throughput with that of a sidecar with --collect-garbage=false.
#[derive(Debug, Args, Serialize)]
pub struct SoakOptions {
    /// Number of keys
    #[arg(long, default_value_t = 100_000, value_name = "N")]
    keys: usize,
    /// Size of the values
    #[arg(long, default_value_t = 1024, value_name = "BYTES")]
    value_bytes: usize,
    /// Number of clients
    #[arg(long, default_value_t = 8, value_name = "N")]
    clients: usize,
    /// Seconds for which the clients write
    #[arg(long, default_value_t = 300.0, value_name = "SECONDS")]
    seconds: f64,
    /// Stop earlier, after this many transactions
    #[arg(long, value_name = "N")]
    transactions: Option<u64>,
    /// Seconds between two samples
    #[arg(long, default_value_t = 5.0, value_name = "SECONDS")]
    sample_each: f64,
    /// Rounds of the comparison with a sidecar that collects no garbage; 0 for no comparison
    #[arg(long, default_value_t = 6, value_name = "N")]
    compare_rounds: usize,
    /// Seconds of a round for each of the two sidecars, without the warm-up
    #[arg(long, default_value_t = 10.0, value_name = "SECONDS")]
    compare_seconds: f64,
    #[command(flatten)]
    #[serde(skip)]
    run: RunOptions,
}

#[derive(Serialize)]
struct SoakResults {
    samples: Vec<Sample>,
    growth: Growth,
    collecting: Option<Collecting>,
}

pub(crate) fn run(options: &SoakOptions) -> Result<String, BenchError> {
    let value = vec![7; options.value_bytes].into();
    let soak = Soak { run: Run::begin(&options.run)?, options, value };
    let samples = soak.samples()?;
    let results = SoakResults {
        growth: Growth::of(&samples),
        samples,
        collecting: (options.compare_rounds > 0).then(|| Collecting::measure(&soak)).transpose()?,
    };
    report(options.run.json, options, &results)
}

struct Soak<'a> {
    run: Run,
    options: &'a SoakOptions,
    value: Bytes,
}

impl Soak<'_> {
    /// Starts a sidecar on the embedded store of this name.
    fn sidecar(&self, name: &str, option: (&str, &str)) -> Result<Sidecar, BenchError> {
        let options = [&SHORT_LIMITS[..], &[option]].concat();
        Sidecar::start(&self.run, name, &StoreArgs::embedded(&self.run, &store(name)), &options)
    }

    /// Writes each key once, and connects clients.
    fn fill(&self, sidecar: &Sidecar) -> Result<Vec<SidecarClient>, BenchError> {
        let connect = |_| SidecarClient::connect(&sidecar.ipc_dir);
        connect(0)?.fill(self.options.keys, &self.value)?;
        (0..self.options.clients).map(connect).collect()
    }

    fn samples(&self) -> Result<Vec<Sample>, BenchError> {
        self.run.step("watching memory and disk");
        let sidecar = self.sidecar("soak", ("--sweep-each", "5"))?;
        let transactions = AtomicU64::new(0);
        let client = |mut client: SidecarClient, stop: &AtomicBool| {
            while !stop.load(Ordering::Relaxed) {
                if accept_refusal(client.transaction(self.options.keys, &self.value))?.is_some() {
                    transactions.fetch_add(1, Ordering::Relaxed);
                }
            }
            Ok(())
        };
        let take_samples = |stop: &AtomicBool| {
            let mut samples = Vec::new();
            let began = Instant::now();
            while !stop.load(Ordering::Relaxed) {
                std::thread::sleep(Duration::from_secs_f64(self.options.sample_each));
                let (seconds, done) =
                    (began.elapsed().as_secs_f64(), transactions.load(Ordering::Relaxed));
                samples.push(Sample::take(
                    &sidecar,
                    &self.run.path(&store("soak")),
                    seconds,
                    done,
                )?);
                let is_enough = self.options.transactions.is_some_and(|enough| done >= enough);
                if is_enough || seconds >= self.options.seconds {
                    break;
                }
            }
            Ok(samples)
        };
        beside(self.fill(&sidecar)?, client, take_samples).map(|(_, samples)| samples)
    }
}

/// The directory of a sidecar's store.
fn store(sidecar: &str) -> String {
    format!("{sidecar}-store")
}

/// Continues after a refusal, without a result.
fn accept_refusal<T>(result: Result<T, BenchError>) -> Result<Option<T>, BenchError> {
    match result {
        Err(BenchError::Refused(_)) => Ok(None),
        other => other.map(Some),
    }
}

impl Results for SoakResults {
    fn render(&self) -> String {
        let collecting = self.collecting.as_ref().map(Collecting::render);
        let parts = [Some(self.growth.render()), collecting];
        parts.into_iter().flatten().collect::<Vec<_>>().join("\n")
    }
}
