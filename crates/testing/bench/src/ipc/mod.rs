//! `aft bench ipc`: what requests and transactions cost next to an echo, and what an idle sidecar uses.

mod python;

use std::time::Duration;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::client::{REQUESTS, SidecarClient};
use crate::figures::{Compared, Figures, compare};
use crate::measure::{Way, measure};
use crate::process;
use crate::report::{Results, report};
use crate::run::{Process, Run, RunOptions};
use crate::sidecar::{Sidecar, StoreArgs};
use crate::{BenchError, cannot};

/// The sidecar finishes its background work in this time.
const SETTLE: Duration = Duration::from_secs(3);

/// Where the sidecar keeps its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Store {
    /// On the disk
    Embedded,
    /// In memory, to see the cost of commits without a disk
    Memory,
}

/// Measure requests and transactions next to an echo without logic.
///
/// A transaction is a start, two gets, a put and a commit. The same clients send it to an echo that answers with prepared
/// replies, and to a sidecar: over the ZeroMQ sockets, as the echo, and over the socket "call". The sidecar answers the gets
/// from its cache. Last, the benchmark measures what the idle sidecar uses.
#[derive(Debug, Args, Serialize)]
pub struct IpcOptions {
    /// Numbers of clients
    #[arg(long, value_delimiter = ',', default_value = "1,4,16", value_name = "N,N,…")]
    clients: Vec<usize>,
    /// Seconds of a round for the echo and for each kind of socket, without the warm-up
    #[arg(long, default_value_t = 2.0, value_name = "SECONDS")]
    seconds_per_round: f64,
    /// Rounds for each number of clients
    #[arg(long, default_value_t = 5, value_name = "N")]
    rounds: usize,
    /// Size of the values
    #[arg(long, default_value_t = 4096, value_name = "BYTES")]
    value_bytes: usize,
    /// Number of keys
    #[arg(long, default_value_t = 1000, value_name = "N")]
    keys: usize,
    /// The sidecar's store
    #[arg(long, default_value = "embedded")]
    storage: Store,
    /// Also measure clients in Python, on the ZeroMQ sockets. Needs python3 and pyzmq
    #[arg(long, overrides_with = "no_python")]
    #[serde(skip)]
    python: bool,
    /// Measure only clients in Rust. This is the default
    #[arg(long)]
    #[serde(skip)]
    no_python: bool,
    /// Seconds for which the idle sidecar is watched
    #[arg(long, default_value_t = 10.0, value_name = "SECONDS")]
    idle_seconds: f64,
    #[command(flatten)]
    #[serde(skip)]
    run: RunOptions,
}

#[derive(Serialize)]
struct IpcResults {
    /// Why no cell has clients in Python.
    python_missing: Option<&'static str>,
    cells: Vec<Cell>,
    idle: Idle,
}

/// The figures for one number of clients: the echo's, then the sidecar's.
#[derive(Serialize)]
struct Cell {
    /// The language of the clients.
    client: &'static str,
    clients: usize,
    ways: Vec<Figures>,
    /// This field and the next two compare the echo with the sidecar on the ZeroMQ sockets.
    operations: Vec<Operation>,
    transactions_per_s: Compared,
    server_cpu_us_per_request: Compared,
    failed: u64,
}

#[derive(Serialize)]
struct Operation {
    operation: &'static str,
    p50_us: Compared,
    p99_us: Compared,
}

impl Cell {
    fn new(client: &'static str, clients: usize, ways: Vec<Figures>) -> Self {
        let compared = |figure: &dyn Fn(&Figures) -> f64| {
            let of = |way: usize| ways.get(way).map_or(0.0, figure);
            Compared::new(of(0), of(1))
        };
        let operation = |&operation: &&'static str| Operation {
            operation,
            p50_us: compared(&|way| way.time(operation).p50_us),
            p99_us: compared(&|way| way.time(operation).p99_us),
        };
        let cpu = |way: &Figures| way.server_cpu_us.unwrap_or_default() / REQUESTS;
        Self {
            client,
            clients,
            operations: ways
                .iter()
                .take(1)
                .flat_map(|way| way.times.keys())
                .map(operation)
                .collect(),
            transactions_per_s: compared(&|way| way.per_s),
            server_cpu_us_per_request: compared(&cpu),
            failed: ways.iter().map(|way| way.refused).sum(),
            ways,
        }
    }
}

#[derive(Serialize)]
struct Idle {
    cpu_percent: f64,
    resident_bytes: u64,
}

pub(crate) fn run(options: &IpcOptions) -> Result<String, BenchError> {
    options.python.then(python::check).transpose()?;
    let run = Run::begin(&options.run)?;
    let value: Bytes = vec![7; options.value_bytes].into();
    // A sidecar for each kind of socket, because the CPU time is counted by process.
    let start = |name: &str| {
        let store = match options.storage {
            Store::Embedded => StoreArgs::embedded(&run, &format!("{name}-store")),
            Store::Memory => StoreArgs::new("memory", &[]),
        };
        let sidecar = Sidecar::start(&run, name, &store, &[])?;
        SidecarClient::connect(&sidecar.ipc_dir)?.fill(options.keys, &value)?;
        Ok::<_, BenchError>(sidecar)
    };
    let (zmq, call) = (start("sidecar")?, start("call")?);
    let echo = start_echo(&run, options.value_bytes)?;
    let cell = |clients: &usize| {
        run.step(format!("{clients} clients"));
        let way = |name: &str, server: &Process, connect: &dyn Fn(usize) -> Result<_, _>| {
            let transactions =
                |client: SidecarClient| client.transactions(options.keys, value.clone());
            let clients = (0..*clients).map(|number| connect(number).map(transactions));
            let clients = clients.collect::<Result<_, BenchError>>()?;
            Ok::<_, BenchError>(Way::new(name, Some(server.pid()), clients))
        };
        let name = |number| format!("b-{clients}-{number}");
        let ways = vec![
            way("echo", &echo, &|n| SidecarClient::connect_zmq(&run.path("echo"), &name(n)))?,
            way("sidecar", &zmq.process, &|n| SidecarClient::connect_zmq(&zmq.ipc_dir, &name(n)))?,
            way("sidecar, call", &call.process, &|_| SidecarClient::connect(&call.ipc_dir))?,
        ];
        let ways = measure(ways, options.rounds, options.seconds_per_round)?;
        Ok(Cell::new("rust", *clients, ways))
    };
    let mut cells: Vec<_> = options.clients.iter().map(cell).collect::<Result<_, BenchError>>()?;
    if options.python {
        cells.extend(python_cells(&run, options, &echo, &zmq)?);
    }
    let python_missing = (!options.python).then_some("--python was not given");
    run.step("the idle sidecar");
    let idle = Idle::measure(&call, options.idle_seconds)?;
    report(options.run.json, options, &IpcResults { python_missing, cells, idle })
}

fn python_cells(
    run: &Run,
    options: &IpcOptions,
    echo: &Process,
    sidecar: &Sidecar,
) -> Result<Vec<Cell>, BenchError> {
    let servers = [
        python::Server { name: "echo", process: echo, ipc_dir: &run.path("echo") },
        python::Server { name: "sidecar", process: &sidecar.process, ipc_dir: &sidecar.ipc_dir },
    ];
    let cell = |&clients: &usize| {
        run.step(format!("{clients} clients in Python"));
        Ok(Cell::new("python", clients, python::measure(run, options, &servers, clients)?))
    };
    options.clients.iter().map(cell).collect()
}

fn start_echo(run: &Run, value_bytes: usize) -> Result<Process, BenchError> {
    let mut command = run.this_program()?;
    command.args(["bench", "echo", "--value-bytes", &value_bytes.to_string(), "--ipc-dir"]);
    let echo = run.spawn("echo", command.arg(run.path("echo")))?;
    echo.wait_for("ready")?;
    Ok(echo)
}

impl Idle {
    fn measure(sidecar: &Sidecar, seconds: f64) -> Result<Self, BenchError> {
        let time =
            Duration::try_from_secs_f64(seconds).map_err(cannot("watch the idle sidecar"))?;
        std::thread::sleep(SETTLE);
        let pid = sidecar.process.pid();
        let before = process::cpu(pid);
        std::thread::sleep(time);
        let used = process::cpu(pid).saturating_sub(before);
        let cpu_percent = 100.0 * used.as_secs_f64() / seconds.max(1e-9);
        Ok(Self { cpu_percent, resident_bytes: process::resident_bytes(pid) })
    }
}

impl Results for IpcResults {
    fn render(&self) -> String {
        let cells = self.cells.iter();
        let title = |cell: &Cell| format!("{} clients, {}", cell.clients, cell.client);
        let tables = cells.map(|cell| compare(&title(cell), &cell.ways) + "\n");
        let Idle { cpu_percent, resident_bytes } = self.idle;
        let mib = resident_bytes as f64 / f64::from(1 << 20);
        let idle = format!("the idle sidecar uses {cpu_percent:.3} % of a CPU and {mib:.1} MiB\n");
        tables.chain([idle]).collect()
    }
}
