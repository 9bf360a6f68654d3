//! Whether a restart takes longer after more transactions on the same keys.

use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use serde::Serialize;

use super::sample::disk_bytes;
use super::{Soak, accept_refusal, store};
use crate::client::SidecarClient;
use crate::clients::beside;
use crate::figures::{median, quotient};
use crate::messages::key;
use crate::report::{Table, ratio};
use crate::sidecar::Sidecar;
use crate::{BenchError, cannot, process};

const NAME: &str = "restart";
const COPY: &str = "restarted";
const SWEEP: (&str, &str) = ("--sweep-each", "5");
const CLIENTS: usize = 32;
const TRIES: usize = 3;

/// Restarts after the last process was ended with SIGTERM, and after it was killed.
#[derive(Serialize)]
pub(super) struct Restarts {
    ended: Pair,
    killed: Pair,
}

/// Restarts on the same store after few transactions and after many.
#[derive(Serialize)]
struct Pair {
    first: Restart,
    second: Restart,
    /// The times of the second restart, as multiples of those of the first one.
    ratio: f64,
    cpu_ratio: f64,
}

impl Pair {
    fn new(first: Restart, second: Restart) -> Self {
        let ratio = quotient(second.seconds, first.seconds);
        let cpu_ratio = quotient(second.cpu_seconds, first.cpu_seconds);
        Self { first, second, ratio, cpu_ratio }
    }
}

#[derive(Serialize)]
struct Restart {
    transactions: u64,
    /// Time until the sidecar was ready.
    seconds: f64,
    /// CPU time until the sidecar was ready. Other processes disturb this time less.
    cpu_seconds: f64,
    /// Size of the store before the restart.
    disk_bytes: u64,
}

impl Restarts {
    pub(super) fn measure(soak: &Soak<'_>) -> Result<Self, BenchError> {
        let few = soak.options.keys as u64;
        let many = soak.options.restart_after.max(few);
        let [ended_first, killed_first] = after(soak, 0, few)?;
        let [ended, killed] = after(soak, few, many)?;
        Ok(Self { ended: Pair::new(ended_first, ended), killed: Pair::new(killed_first, killed) })
    }

    pub(super) fn render(&self) -> String {
        let mut table = Table::new(&["restart after", "until ready", "ratio", "CPU time", "ratio"]);
        for (Pair { first, second, .. }, how) in [(&self.ended, "ended"), (&self.killed, "killed")]
        {
            for restart in [first, second] {
                let cells = [
                    format!("{:.3} s", restart.seconds),
                    ratio(restart.seconds, first.seconds),
                    format!("{:.3} s", restart.cpu_seconds),
                    ratio(restart.cpu_seconds, first.cpu_seconds),
                ];
                table.row(format!("{} transactions, {how}", restart.transactions), cells);
            }
        }
        table.render()
    }
}

/// Continues to write until there were `until` transactions. Then restarts the sidecar after an end and after a kill.
fn after(soak: &Soak<'_>, from: u64, until: u64) -> Result<[Restart; 2], BenchError> {
    soak.run.step(format!("restarts after {until} transactions"));
    let sidecar = soak.sidecar(NAME, SWEEP)?;
    write(soak, &sidecar, from, until)?;
    // Kills the process.
    drop(sidecar);
    let killed = restart(soak, until)?;
    soak.sidecar(NAME, SWEEP)?.process.end();
    Ok([restart(soak, until)?, killed])
}

/// Writes the keys in their order, again and again.
fn write(soak: &Soak<'_>, sidecar: &Sidecar, from: u64, until: u64) -> Result<(), BenchError> {
    let next = AtomicU64::new(from);
    let clients = (0..CLIENTS).map(|_| SidecarClient::connect(&sidecar.ipc_dir));
    let client = |mut client: SidecarClient, _: &_| {
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= until {
                return Ok(());
            }
            let key = key(number as usize % soak.options.keys);
            accept_refusal(client.put(None, &[key], &soak.value))?;
        }
    };
    beside(clients.collect::<Result<_, _>>()?, client, |_| Ok(())).map(drop)
}

/// Starts sidecars on copies of the store, because each start changes its store.
fn restart(soak: &Soak<'_>, transactions: u64) -> Result<Restart, BenchError> {
    let (left, copy) = (soak.run.path(&store(NAME)), soak.run.path(&store(COPY)));
    let (mut seconds, mut cpu_seconds) = (Vec::new(), Vec::new());
    for _ in 0..TRIES {
        let copied = Command::new("cp").arg("-R").args([&left, &copy]).status();
        if !copied.map_err(cannot("start cp"))?.success() {
            return Err(BenchError::Failed("cannot copy the store".to_owned()));
        }
        let began = Instant::now();
        let sidecar = soak.sidecar(COPY, SWEEP)?;
        seconds.push(began.elapsed().as_secs_f64());
        cpu_seconds.push(process::cpu(sidecar.process.pid()).as_secs_f64());
        sidecar.process.end();
        std::fs::remove_dir_all(&copy).map_err(cannot("remove a copy of the store"))?;
    }
    let [seconds, cpu_seconds] = [seconds, cpu_seconds].map(|tries| median(tries.into_iter()));
    Ok(Restart { transactions, seconds, cpu_seconds, disk_bytes: disk_bytes(&left) })
}
