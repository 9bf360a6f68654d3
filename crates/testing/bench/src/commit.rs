//! `aft bench commit`: how many commits several clients can make durable, because commits that arrive together share a
//! sync.

use std::fs::File;
use std::io::Write;

use bytes::Bytes;
use clap::Args;
use serde::Serialize;

use crate::batches::{Library, Shape};
use crate::client::SidecarClient;
use crate::figures::{Figures, quotient};
use crate::measure::{COMMIT, Stopwatch, Way, Work, measure};
use crate::report::{Results, Table, micros, per_second, ratio, report};
use crate::run::{Run, RunOptions};
use crate::sidecar::{Sidecar, StoreArgs};
use crate::{BenchError, cannot};

const KEYS: usize = 100_000;

/// Measure how many commits several clients can make durable.
///
/// Each client writes one value per transaction, and waits until the commit is durable. The baseline is one thread that
/// appends as many bytes to a file and syncs the file. The clients commit through a sidecar, and to the store without a
/// sidecar.
#[derive(Debug, Args, Serialize)]
pub struct CommitOptions {
    /// Numbers of clients
    #[arg(long, value_delimiter = ',', default_value = "1,4,16,64", value_name = "N,N,…")]
    committers: Vec<usize>,
    /// Seconds of a round for the file and for the sidecar, without the warm-up
    #[arg(long, default_value_t = 2.0, value_name = "SECONDS")]
    seconds_per_round: f64,
    /// Rounds for each number of clients
    #[arg(long, default_value_t = 3, value_name = "N")]
    rounds: usize,
    /// Size of the values
    #[arg(long, default_value_t = 1024, value_name = "BYTES")]
    value_bytes: usize,
    #[command(flatten)]
    #[serde(skip)]
    run: RunOptions,
}

#[derive(Serialize)]
struct CommitResults {
    rows: Vec<Row>,
    /// The baseline beside the first number of clients.
    append_and_sync: Option<Scaling>,
    store: Vec<Scaling>,
    sidecar: Vec<Scaling>,
}

#[derive(Serialize)]
struct Row {
    committers: usize,
    append_and_sync: Figures,
    store: Figures,
    sidecar: Figures,
}

/// The figures of one way with one number of clients.
#[derive(Serialize)]
struct Scaling {
    committers: usize,
    commits_per_s: f64,
    p50_us: f64,
    p99_us: f64,
    /// Commits per second, as a multiple of those with the first number of clients.
    gain: f64,
}

pub(crate) fn run(options: &CommitOptions) -> Result<String, BenchError> {
    let run = Run::begin(&options.run)?;
    let runtime = tokio::runtime::Runtime::new().map_err(cannot("start a runtime"))?;
    let library = Library::open(runtime.handle(), &StoreArgs::embedded(&run, "library"))?;
    let sidecar = Sidecar::start(&run, "sidecar", &StoreArgs::embedded(&run, "store"), &[])?;
    let shape = Shape::new(1, options.value_bytes, KEYS);
    let row = |&committers: &usize| {
        run.step(format!("{committers} clients"));
        let committer = |_| Ok(SidecarClient::connect(&sidecar.ipc_dir)?.commits(shape.clone()));
        let clients = (0..committers).map(committer).collect::<Result<_, BenchError>>()?;
        let ways = vec![
            Way::new("append and sync", None, vec![append_and_sync(&run, shape.value.clone())?]),
            Way::new("store", None, (0..committers).map(|_| library.commits(&shape)).collect()),
            Way::new("sidecar", Some(sidecar.process.pid()), clients),
        ];
        match measure(ways, options.rounds, options.seconds_per_round)?.try_into() {
            Ok::<[_; 3], _>([append_and_sync, store, sidecar]) => {
                Ok(Row { committers, append_and_sync, store, sidecar })
            }
            Err(_) => Err(BenchError::Failed("nothing was measured".to_owned())),
        }
    };
    let rows = options.committers.iter().map(row).collect::<Result<_, BenchError>>()?;
    report(options.run.json, options, &CommitResults::new(rows))
}

impl CommitResults {
    fn new(rows: Vec<Row>) -> Self {
        let scaling = |way: fn(&Row) -> &Figures| {
            let first = rows.first().map_or(0.0, |row| way(row).per_s);
            rows.iter().map(|row| Scaling::new(row.committers, way(row), first)).collect()
        };
        let baseline = rows.first().map(|row| &row.append_and_sync);
        Self {
            append_and_sync: baseline.map(|figures| Scaling::new(1, figures, figures.per_s)),
            store: scaling(|row| &row.store),
            sidecar: scaling(|row| &row.sidecar),
            rows,
        }
    }
}

impl Scaling {
    fn new(committers: usize, figures: &Figures, first_per_s: f64) -> Self {
        let (times, gain) = (figures.time(COMMIT), quotient(figures.per_s, first_per_s));
        let (p50_us, p99_us) = (times.p50_us, times.p99_us);
        Self { committers, commits_per_s: figures.per_s, p50_us, p99_us, gain }
    }
}

fn append_and_sync(run: &Run, value: Bytes) -> Result<Work<'static>, BenchError> {
    let mut file = File::create(run.path("appended")).map_err(cannot("create a file"))?;
    Ok(Box::new(move || {
        let watch = Stopwatch::start();
        let done = file.write_all(&value).and_then(|()| file.sync_data());
        done.map_err(cannot("append to a file"))?;
        Ok(watch.stop(COMMIT))
    }))
}

impl Results for CommitResults {
    fn render(&self) -> String {
        let mut table = Table::new(&["clients", "commits", "to append and sync", "p50", "p99"]);
        for Row { committers, append_and_sync: baseline, store, sidecar } in &self.rows {
            let row = |figures: &Figures| {
                let times = figures.time(COMMIT);
                let to_baseline = ratio(figures.per_s, baseline.per_s);
                [per_second(figures.per_s), to_baseline, micros(times.p50_us), micros(times.p99_us)]
            };
            table.row(format!("append and sync, beside {committers}"), row(baseline));
            table.row(format!("{committers}, without a sidecar"), row(store));
            table.row(committers.to_string(), row(sidecar));
        }
        table.render()
    }
}
