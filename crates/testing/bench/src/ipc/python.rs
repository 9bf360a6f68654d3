//! Clients in Python, each a process of its own. `client.py` is their program.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde::Deserialize;

use super::IpcOptions;
use crate::figures::{Figures, Quantiles, Times, median};
use crate::run::{Process, Run};
use crate::{BenchError, cannot, process};

const PROGRAM: &str = include_str!("client.py");
/// The steps that the program times.
const STEPS: [&str; 9] = [
    "start",
    "get",
    "put",
    "abort",
    "start in txn",
    "get in txn",
    "put in txn",
    "commit",
    "transaction",
];

/// A process that answers on the ZeroMQ sockets in a directory.
pub(super) struct Server<'a> {
    pub(super) name: &'a str,
    pub(super) process: &'a Process,
    pub(super) ipc_dir: &'a Path,
}

/// What one client did with one server: one line of the program's output.
#[derive(Deserialize)]
struct Measured {
    seconds: f64,
    transactions: u64,
    failed: u64,
    requests: u64,
    /// For each step, times in nanoseconds and how often each time occurred.
    times: BTreeMap<String, Vec<(u64, u64)>>,
}

/// What all clients did with one server in one round.
struct Round {
    clients: Vec<Measured>,
    cpu: Duration,
}

/// Fails if the program cannot run on this machine.
pub(super) fn check() -> Result<(), BenchError> {
    let imported = Command::new("python3").args(["-c", "import zmq"]).output();
    match imported.map_err(cannot("start python3"))?.status.success() {
        true => Ok(()),
        false => Err(BenchError::Failed("python3 has no module zmq: install pyzmq".to_owned())),
    }
}

/// Measures the servers in turns. Returns the figures of each server.
pub(super) fn measure(
    run: &Run,
    options: &IpcOptions,
    servers: &[Server<'_>],
    clients: usize,
) -> Result<Vec<Figures>, BenchError> {
    let mut rounds: Vec<Vec<Round>> = servers.iter().map(|_| Vec::new()).collect();
    for _ in 0..options.rounds {
        for (rounds, round) in rounds.iter_mut().zip(round(run, options, servers, clients)?) {
            rounds.push(round);
        }
    }
    servers.iter().zip(rounds).map(|(server, rounds)| medians(server.name, &rounds)).collect()
}

fn round(
    run: &Run,
    options: &IpcOptions,
    servers: &[Server<'_>],
    clients: usize,
) -> Result<Vec<Round>, BenchError> {
    let clients = (0..clients).map(|_| start(run, options, servers));
    let mut clients: Vec<_> = clients.collect::<Result<_, _>>()?;
    let cpu = |server: &Server<'_>| process::cpu(server.process.pid());
    let before: Vec<_> = servers.iter().map(cpu).collect();
    clients.iter_mut().try_for_each(|client| client.tell("go"))?;
    let lasts = Duration::try_from_secs_f64(options.seconds_per_round * servers.len() as f64);
    std::thread::sleep(lasts.map_err(cannot("wait for the clients"))?);
    let of_server = |(server, before): (&Server<'_>, Duration)| {
        let read = |client: &Process| {
            serde_json::from_str(&client.wait_for("{")?).map_err(cannot("read a client's figures"))
        };
        let clients = clients.iter().map(read).collect::<Result<_, _>>()?;
        Ok(Round { clients, cpu: cpu(server).saturating_sub(before) })
    };
    servers.iter().zip(before).map(of_server).collect()
}

fn start(run: &Run, options: &IpcOptions, servers: &[Server<'_>]) -> Result<Process, BenchError> {
    let name = format!("python-{:08x}", fastrand::u32(..));
    let seconds = options.seconds_per_round;
    let mut command = Command::new("python3");
    command.args(["-c", PROGRAM, "--name", &name]);
    command.arg(format!("--seconds={seconds}"));
    command.arg(format!("--warmup-seconds={}", (seconds / 4.0).min(1.0)));
    command.arg(format!("--value-bytes={}", options.value_bytes));
    command.arg(format!("--keys={}", options.keys));
    for server in servers {
        command.arg("--ipc-dir").arg(server.ipc_dir);
    }
    let client = run.spawn_with_input(&name, &mut command)?;
    client.wait_for("ready")?;
    Ok(client)
}

fn medians(way: &str, rounds: &[Round]) -> Result<Figures, BenchError> {
    let mut times = BTreeMap::new();
    for step in STEPS {
        let each: Vec<_> = rounds.iter().map(|round| round.time(step)).collect::<Result<_, _>>()?;
        times.insert(step, Quantiles::medians(&each));
    }
    let rate = |client: &Measured| client.transactions as f64 / client.seconds.max(1e-9);
    let cpu = |round: &Round| {
        let requests: u64 = round.clients.iter().map(|client| client.requests).sum();
        round.cpu.as_secs_f64() * 1e6 / requests.max(1) as f64 * crate::client::REQUESTS
    };
    Ok(Figures {
        way: way.to_owned(),
        per_s: median(rounds.iter().map(|round| round.clients.iter().map(rate).sum())),
        refused: rounds.iter().flat_map(|round| &round.clients).map(|client| client.failed).sum(),
        server_cpu_us: Some(median(rounds.iter().map(cpu))),
        times,
    })
}

impl Round {
    fn time(&self, step: &str) -> Result<Quantiles, BenchError> {
        let mut times = Times::new()?;
        for (nanos, count) in self.clients.iter().filter_map(|one| one.times.get(step)).flatten() {
            (0..*count).try_for_each(|_| times.record(Duration::from_nanos(*nanos)))?;
        }
        Ok(times.quantiles())
    }
}
