//! `aft bench ipc`: what requests and transactions cost next to an echo.

use bytes::Bytes;
use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::BenchError;
use crate::client::SidecarClient;
use crate::figures::{Figures, compare};
use crate::measure::{Way, measure};
use crate::report::{Results, report};
use crate::run::{Process, Run, RunOptions};
use crate::sidecar::{Sidecar, StoreArgs};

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
/// from its cache.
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
    #[command(flatten)]
    #[serde(skip)]
    run: RunOptions,
}

#[derive(Serialize)]
struct IpcResults {
    cells: Vec<Cell>,
}

/// The figures for one number of clients: the echo's, then the sidecar's.
#[derive(Serialize)]
struct Cell {
    clients: usize,
    ways: Vec<Figures>,
}

pub(crate) fn run(options: &IpcOptions) -> Result<String, BenchError> {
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
        Ok(Cell { clients: *clients, ways })
    };
    let cells = options.clients.iter().map(cell).collect::<Result<_, BenchError>>()?;
    report(options.run.json, options, &IpcResults { cells })
}

fn start_echo(run: &Run, value_bytes: usize) -> Result<Process, BenchError> {
    let mut command = run.this_program()?;
    command.args(["bench", "echo", "--value-bytes", &value_bytes.to_string(), "--ipc-dir"]);
    let echo = run.spawn("echo", command.arg(run.path("echo")))?;
    echo.wait_for("ready")?;
    Ok(echo)
}

impl Results for IpcResults {
    fn render(&self) -> String {
        let table = |cell: &Cell| compare(&format!("{} clients", cell.clients), &cell.ways) + "\n";
        self.cells.iter().map(table).collect()
    }
}
