//! `aft bench workload`: transactions of several functions, with and without `aft`, and the anomalies that they see.
//!
//! - [`plan`]: what a transaction does.
//! - [`session`]: the ways to run it. [`network`] has further ways.
//! - [`client`]: runs transactions, injects failures, and retries.
//! - [`value`] and [`anomalies`]: find anomalies in the values that transactions have read.

mod anomalies;
mod client;
mod network;
mod plan;
mod session;
mod value;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use aft_wire::Isolation;
use bytes::Bytes;
use clap::{Args, ValueEnum};
use serde::Serialize;
use tokio::runtime::Runtime;

use self::anomalies::{Anomalies, History};
use self::client::{Client, Schedule, Shared, Tally};
use self::network::{GrpcSession, HttpSession};
use self::plan::{PlanOptions, Planner};
use self::session::{BatchSession, OwnSession, PlainSession, Session, SidecarSession, Way};
use self::value::Mark;
use crate::client::SidecarClient;
use crate::clients::beside;
use crate::report::{Results, Table, micros, per_second, report};
use crate::run::{Run, RunOptions, new_name};
use crate::sidecar::Sidecar;
use crate::storage::{ServerOptions, Store, StoreName};
use crate::{BenchError, cannot};

/// How often the progress is shown.
const PROGRESS_EACH: Duration = Duration::from_millis(200);
/// The ways of one run use different numbers for their transactions.
const NUMBERS_PER_WAY: u64 = 1 << 40;
/// The most clients. Each has a thread.
const CLIENTS_MAX: usize = 4_096;
/// The longest measurement, in seconds.
const SECONDS_MAX: f64 = 1e6;

/// What a commit guarantees.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
enum IsolationLevel {
    /// Other transactions see all writes or none
    ReadAtomic,
    /// No update is lost, either
    UpdateAtomic,
    /// Nothing that the transaction has read has changed
    Serializable,
}

impl From<IsolationLevel> for Isolation {
    fn from(level: IsolationLevel) -> Self {
        match level {
            IsolationLevel::ReadAtomic => Self::ReadAtomic,
            IsolationLevel::UpdateAtomic => Self::UpdateAtomic,
            IsolationLevel::Serializable => Self::Serializable,
        }
    }
}

/// Run transactions with and without aft, and count the anomalies that they see.
///
/// A transaction consists of functions that run one after the other. Each function reads some keys and then writes some. The
/// default is the transaction of the AFT paper. The benchmark runs the transactions in several ways, one after the other, on
/// the same store.
///
/// Each value names its transaction and all keys that the transaction writes. So the benchmark can tell from the values:
///
/// - Lost own writes: a transaction wrote a key, and then read the value of another transaction.
/// - Fractured reads: a transaction read only a part of the writes of another transaction.
/// - Lost updates: two transactions replaced the same version.
///
/// With --failures, functions die at any of their steps. The transaction then begins again, under the same id.
///
/// The benchmark starts a server for each store that no option names, as "aft bench storage" does. It leaves keys that begin
/// with "bench" in a store that others use.
#[derive(Debug, Args, Serialize)]
pub struct WorkloadOptions {
    /// The store
    #[arg(long, default_value = "embedded", value_name = "STORE")]
    store: StoreName,
    #[command(flatten)]
    #[serde(flatten)]
    servers: ServerOptions,
    /// The ways to run transactions
    #[arg(long, value_delimiter = ',', default_value = "plain,call", value_name = "WAY,…")]
    over: Vec<Way>,
    /// Further option of the sidecar, such as --sidecar-option=--collect-garbage=false. May be repeated
    #[arg(long, value_name = "OPTION", allow_hyphen_values = true)]
    sidecar_option: Vec<String>,
    /// What commits through a sidecar guarantee
    #[arg(long, default_value = "read-atomic", value_name = "LEVEL")]
    isolation: IsolationLevel,
    #[command(flatten)]
    #[serde(flatten)]
    plan: PlanOptions,
    /// Size of the values
    #[arg(long, default_value_t = 4096, value_name = "BYTES")]
    value_bytes: usize,
    /// Clients that run transactions at the same time
    #[arg(long, default_value_t = 16, value_name = "N")]
    clients: usize,
    /// Transactions that begin in each second, if a client is free. Latencies count from the time at which a transaction
    /// should have begun [default: each client begins the next transaction when the last one has ended]
    #[arg(long, value_name = "N")]
    rate: Option<f64>,
    /// Probability that a function dies before its end
    #[arg(long, default_value_t = 0.0, value_name = "FRACTION")]
    failures: f64,
    /// Seconds for each way, without the warm-up
    #[arg(long, default_value_t = 10.0, value_name = "SECONDS")]
    seconds: f64,
    /// Transactions after which a way ends early, with those of the warm-up [default: no limit]
    #[arg(long, value_name = "N")]
    transactions: Option<u64>,
    /// Seconds before the measurement begins
    #[arg(long, default_value_t = 1.0, value_name = "SECONDS")]
    warm_up: f64,
    #[command(flatten)]
    #[serde(skip)]
    run: RunOptions,
}

#[derive(Serialize)]
struct WorkloadResults {
    ways: Vec<WayResults>,
}

/// What one way did after the warm-up.
#[derive(Serialize)]
struct WayResults {
    way: Way,
    transactions: u64,
    per_s: f64,
    latency: Latency,
    /// Functions that the benchmark ended.
    failures: u64,
    /// Attempts that the sidecar refused and that were repeated, such as those with a conflict.
    refused: u64,
    /// In an open loop: transactions that arrived, and that no client had begun at the end.
    unserved: u64,
    anomalies: Anomalies,
    /// Transactions that ended in each second.
    by_second: Vec<u64>,
}

/// Percentiles of the time from the begin of a transaction to its commit.
#[derive(Serialize)]
struct Latency {
    p50_us: f64,
    p90_us: f64,
    p99_us: f64,
    p999_us: f64,
    max_us: f64,
}

pub(crate) fn run(options: &WorkloadOptions) -> Result<String, BenchError> {
    options.check()?;
    let run = Run::begin(&options.run)?;
    let runtime = Runtime::new().map_err(cannot("start a runtime"))?;
    let store = runtime.block_on(options.servers.open(&run, options.store))?;
    let needs_sidecar = options.over.iter().any(|way| way.needs_sidecar());
    let mut args = store.args.clone();
    args.override_with(&options.sidecar_option);
    let ports = [(Way::Grpc, "--grpc"), (Way::Http, "--http")].into_iter();
    let ports = ports.filter(|(way, _)| options.over.contains(way));
    let ports: Vec<_> = ports.map(|(_, option)| (option, "127.0.0.1:0")).collect();
    let start = || Sidecar::start(&run, "sidecar", &args, &ports);
    let sidecar = needs_sidecar.then(start).transpose()?;
    let subject =
        Subject { options, run: &run, runtime: &runtime, store: &store, sidecar: sidecar.as_ref() };
    let ways = options.over.iter().enumerate();
    let ways = ways.map(|(number, way)| subject.measure(*way, number as u64 * NUMBERS_PER_WAY));
    let results = WorkloadResults { ways: ways.collect::<Result<_, _>>()? };
    report(options.run.json, options, &results)
}

impl WorkloadOptions {
    fn check(&self) -> Result<(), BenchError> {
        self.plan.check()?;
        let smallest = value::smallest(self.plan.writes_max());
        let rules = [
            (
                (1..=CLIENTS_MAX).contains(&self.clients),
                format!("--clients must be from 1 to {CLIENTS_MAX}"),
            ),
            (
                (0.0..1.0).contains(&self.failures),
                "--failures must be at least 0 and less than 1".to_owned(),
            ),
            (self.rate.is_none_or(|rate| rate > 0.0), "--rate must be greater than 0".to_owned()),
            (
                self.value_bytes >= smallest,
                format!("--value-bytes must be at least {smallest}, to name the keys"),
            ),
            (
                (0.0..=SECONDS_MAX).contains(&self.warm_up)
                    && (0.0..=SECONDS_MAX).contains(&self.seconds),
                format!("--seconds and --warm-up must be from 0 to {SECONDS_MAX}"),
            ),
        ];
        match rules.into_iter().find(|(holds, _)| !holds) {
            Some((_, why)) => Err(BenchError::Failed(why)),
            None => Ok(()),
        }
    }

    fn schedule(&self) -> Schedule {
        let began = Instant::now();
        let warm = began + Duration::from_secs_f64(self.warm_up);
        let period = self.rate.map(|rate| Duration::from_secs_f64(1.0 / rate));
        let end = warm + Duration::from_secs_f64(self.seconds);
        Schedule {
            began,
            warm,
            end,
            transactions_max: self.transactions.unwrap_or(u64::MAX),
            period,
        }
    }
}

/// The store under test, with its sidecar.
struct Subject<'a> {
    options: &'a WorkloadOptions,
    run: &'a Run,
    runtime: &'a Runtime,
    store: &'a Store,
    sidecar: Option<&'a Sidecar>,
}

impl Subject<'_> {
    fn measure(&self, way: Way, first_number: u64) -> Result<WayResults, BenchError> {
        let options = self.options;
        self.run.step(format!("{way:?}: writing the keys"));
        let value = Mark { writer: 0, written: Vec::new() }.encode(options.value_bytes);
        self.fill(way, &value)?;
        let sessions = (0..options.clients).map(|number| self.connect(way, number));
        let sessions = sessions.collect::<Result<Vec<_>, _>>()?;
        let mut planner = Planner::new(&options.plan, fastrand::u64(..));
        let shared = Arc::new(Shared {
            history: History::new(options.plan.keys),
            first_number,
            begun: AtomicU64::new(0),
            done: AtomicU64::new(0),
            name: new_name(),
            schedule: options.schedule(),
            value_bytes: options.value_bytes,
            failures: options.failures,
        });
        let client = |session| {
            let random = fastrand::Rng::with_seed(fastrand::u64(..));
            Client { session, planner: planner.fork(), random, shared: shared.clone() }
        };
        let clients: Vec<Client> = sessions.into_iter().map(client).collect();
        let (tallies, ()) = beside(
            clients,
            |client, stop| client.run(|| stop.load(Ordering::Relaxed)),
            |stop| {
                self.show_progress(way, &shared, || stop.load(Ordering::Relaxed));
                Ok(())
            },
        )?;
        let measured = shared.schedule.warm.elapsed();
        let mut sum = Tally::new()?;
        tallies.iter().try_for_each(|tally| sum.add(tally))?;
        if sum.transactions == 0 {
            let why =
                "no transaction ended after the warm-up; use more --seconds or --transactions";
            return Err(BenchError::Failed(why.to_owned()));
        }
        Ok(WayResults::new(way, sum, measured, &shared))
    }

    /// Writes each key once.
    fn fill(&self, way: Way, value: &Bytes) -> Result<(), BenchError> {
        match (way, self.sidecar) {
            (_, Some(sidecar)) if way.needs_sidecar() => {
                SidecarClient::connect(&sidecar.ipc_dir)?.fill(self.options.plan.keys, value)
            }
            _ => {
                let mut session = self.connect(Way::Plain, 0)?;
                (0..self.options.plan.keys).try_for_each(|key| session.write(key, value))
            }
        }
    }

    fn connect(&self, way: Way, number: usize) -> Result<Box<dyn Session>, BenchError> {
        let (runtime, direct) = (self.runtime.handle().clone(), self.store.direct.clone());
        let isolation = self.options.isolation;
        let client = match (way, self.sidecar) {
            (Way::Grpc, Some(sidecar)) => {
                return Ok(Box::new(GrpcSession::new(&sidecar.address("grpc"), isolation)?));
            }
            (Way::Http, Some(sidecar)) => {
                return Ok(Box::new(HttpSession::new(&sidecar.address("http"), isolation)));
            }
            (Way::Call, Some(sidecar)) => SidecarClient::connect(&sidecar.ipc_dir)?,
            (Way::Ipc, Some(sidecar)) => {
                SidecarClient::connect_zmq(&sidecar.ipc_dir, &format!("w-{number}"))?
            }
            (Way::Batch, _) => {
                let plain = PlainSession { runtime, direct };
                return Ok(Box::new(BatchSession { plain, writes: BTreeMap::new() }));
            }
            (Way::Own, _) => {
                let none =
                    || BenchError::Failed("this store has no transactions that also read".into());
                let transactions =
                    runtime.block_on(direct.open_transactions())?.ok_or_else(none)?;
                return Ok(Box::new(OwnSession { runtime, transactions }));
            }
            _ => return Ok(Box::new(PlainSession { runtime, direct })),
        };
        Ok(Box::new(SidecarSession::new(client, isolation.into())))
    }

    /// Shows how far the clients are, until the schedule ends.
    fn show_progress(&self, way: Way, shared: &Shared, is_stopped: impl Fn() -> bool) {
        let schedule = &shared.schedule;
        let done = || shared.done.load(Ordering::Relaxed);
        let mut before = (Instant::now(), done());
        while !is_stopped() && Instant::now() < schedule.end && done() < schedule.transactions_max {
            std::thread::sleep(
                PROGRESS_EACH.min(schedule.end.saturating_duration_since(Instant::now())),
            );
            let now = (Instant::now(), done());
            let per_s = (now.1 - before.1) as f64 / (now.0 - before.0).as_secs_f64().max(1e-9);
            let left = schedule.end.saturating_duration_since(now.0).as_secs();
            self.run.step(format!("{way:?}: {} transactions, {per_s:.0}/s, {left} s left", now.1));
            before = now;
        }
    }
}

impl WayResults {
    fn new(way: Way, sum: Tally, measured: Duration, shared: &Shared) -> Self {
        let micros = |quantile| sum.latencies.micros_at(quantile);
        Self {
            way,
            transactions: sum.transactions,
            per_s: sum.transactions as f64 / measured.as_secs_f64(),
            latency: Latency {
                p50_us: micros(0.5),
                p90_us: micros(0.9),
                p99_us: micros(0.99),
                p999_us: micros(0.999),
                max_us: micros(1.0),
            },
            failures: sum.failures,
            refused: sum.refused,
            unserved: shared.schedule.arrived().saturating_sub(shared.done.load(Ordering::Relaxed)),
            anomalies: sum.anomalies,
            by_second: sum.by_second,
        }
    }

    /// Transactions with an anomaly, among 10,000 transactions.
    fn among_10_000(&self, count: u64) -> String {
        format!("{:.1}", count as f64 * 10_000.0 / self.transactions as f64)
    }
}

impl Results for WorkloadResults {
    fn render(&self) -> String {
        let names = self.ways.iter().map(|way| format!("{:?}", way.way).to_lowercase());
        let names: Vec<String> = std::iter::once("transactions".to_owned()).chain(names).collect();
        let mut table = Table::new(&names.iter().map(String::as_str).collect::<Vec<_>>());
        let mut row = |name: &str, cell: &dyn Fn(&WayResults) -> String| {
            table.row(name, self.ways.iter().map(cell));
        };
        row("latency, p50", &|way| micros(way.latency.p50_us));
        row("latency, p90", &|way| micros(way.latency.p90_us));
        row("latency, p99", &|way| micros(way.latency.p99_us));
        row("latency, p99.9", &|way| micros(way.latency.p999_us));
        row("latency, longest", &|way| micros(way.latency.max_us));
        row("committed", &|way| per_second(way.per_s));
        row("committed in all", &|way| way.transactions.to_string());
        row("functions that died", &|way| way.failures.to_string());
        row("attempts refused and repeated", &|way| way.refused.to_string());
        row("not begun in time", &|way| way.unserved.to_string());
        row("among 10,000 transactions:", &|_| String::new());
        row("  lost own writes", &|way| way.among_10_000(way.anomalies.lost_own_writes));
        row("  fractured reads", &|way| way.among_10_000(way.anomalies.fractured_reads));
        row("  lost updates", &|way| way.among_10_000(way.anomalies.lost_updates));
        table.render()
    }
}
