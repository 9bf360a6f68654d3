//! What gossip costs real processes: messages, bytes and CPU time, by the number of nodes.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::Serialize;

use super::ClusterOptions;
use super::nodes::Cluster;
use crate::client::SidecarClient;
use crate::clients::{Pace, beside};
use crate::messages::key;
use crate::report::Table;
use crate::run::Run;
use crate::{BenchError, process};

/// Keys that each node writes.
const KEYS: usize = 1_000;
/// Keys that each commit writes, as in the model.
pub(super) const WRITES: usize = 2;
const VALUE: &[u8] = &[7; 100];
const WARM_UP: Duration = Duration::from_millis(300);

#[derive(Serialize)]
pub(super) struct Traffic {
    rows: Vec<Row>,
}

/// The figures are those of one node, on average.
#[derive(Serialize)]
struct Row {
    nodes: usize,
    commits_per_s: f64,
    idle: Figures,
    busy: Figures,
    /// Bytes to all other nodes together.
    gossip_bytes_per_commit: f64,
    open_files: f64,
}

/// Counts since the start, and later the differences per second and node.
#[derive(Clone, Copy, Default, Serialize)]
pub(super) struct Figures {
    pub(super) messages_sent: f64,
    bytes_sent: f64,
    /// Keys that the node read from the store or wrote there.
    pub(super) store_keys: f64,
    pub(super) cpu_ms: f64,
    /// CPU time of the benchmark's own Anna, for each node.
    store_cpu_ms: f64,
}

impl Traffic {
    pub(super) fn measure(run: &Run, options: &ClusterOptions) -> Result<Self, BenchError> {
        let row = |count: &usize| {
            run.step(format!("gossip among {count} processes"));
            Row::measure(&Cluster::start(run, options, &format!("of-{count}"), *count)?, options)
        };
        Ok(Self { rows: options.nodes.iter().map(row).collect::<Result<_, _>>()? })
    }

    pub(super) fn render(&self) -> String {
        let mut table = Table::new(&[
            "processes, figures per node",
            "commits",
            "messages",
            "gossip",
            "per commit",
            "CPU",
            "Anna's CPU",
            "idle: messages",
            "CPU",
            "store keys",
            "files",
        ]);
        for row in &self.rows {
            let Row { nodes, commits_per_s, idle, busy, gossip_bytes_per_commit, open_files } = row;
            let cells = [
                format!("{commits_per_s:.1}/s"),
                format!("{:.1}/s", busy.messages_sent),
                format!("{:.0} B/s", busy.bytes_sent),
                format!("{gossip_bytes_per_commit:.0} B"),
                format!("{:.2} ms/s", busy.cpu_ms),
                format!("{:.2} ms/s", busy.store_cpu_ms),
                format!("{:.1}/s", idle.messages_sent),
                format!("{:.2} ms/s", idle.cpu_ms),
                format!("{:.0}/s", idle.store_keys),
                format!("{open_files:.0}"),
            ];
            table.row(nodes.to_string(), cells);
        }
        table.render()
    }
}

impl Row {
    fn measure(cluster: &Cluster, options: &ClusterOptions) -> Result<Self, BenchError> {
        let nodes = cluster.nodes.len();
        let idle = Figures::during(cluster, options.watch_seconds)?;
        let (busy, commits_per_s) = busy(cluster, options)?;
        let pids = cluster.nodes.iter().map(|node| node.sidecar.process.pid());
        Ok(Self {
            nodes,
            commits_per_s,
            idle,
            busy,
            gossip_bytes_per_commit: busy.bytes_sent / commits_per_s.max(1e-9),
            open_files: pids.map(process::open_files).sum::<usize>() as f64 / nodes as f64,
        })
    }
}

/// The figures while all nodes commit, and the commits per second of one node.
pub(super) fn busy(
    cluster: &Cluster,
    options: &ClusterOptions,
) -> Result<(Figures, f64), BenchError> {
    let commits = AtomicU64::new(0);
    let clients = cluster.clients()?.into_iter().enumerate().collect();
    let watch = |_: &AtomicBool| {
        std::thread::sleep(WARM_UP);
        let (before, began) = (commits.load(Ordering::Relaxed), Instant::now());
        let busy = Figures::during(cluster, options.watch_seconds)?;
        let done = (commits.load(Ordering::Relaxed) - before) as f64;
        Ok((busy, done / began.elapsed().as_secs_f64() / cluster.nodes.len() as f64))
    };
    let commit = |client, stop: &AtomicBool| commit(client, options.rate, stop, &commits);
    beside(clients, commit, watch).map(|(_, watched)| watched)
}

/// Commits at a steady rate.
fn commit(
    (node, mut client): (usize, SidecarClient),
    rate: f64,
    stop: &AtomicBool,
    commits: &AtomicU64,
) -> Result<(), BenchError> {
    let mut pace = Pace::new(rate);
    for first in (0..).step_by(WRITES) {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        pace.wait();
        let keys = (first..first + WRITES).map(|write| key(node * KEYS + write % KEYS));
        client.put(None, &keys.collect::<Vec<_>>(), &Bytes::from_static(VALUE))?;
        commits.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

impl Figures {
    /// What each node does in a second, on average over some seconds.
    fn during(cluster: &Cluster, seconds: f64) -> Result<Self, BenchError> {
        let (began, before) = (Instant::now(), Self::count(cluster)?);
        std::thread::sleep(Duration::from_secs_f64(seconds));
        let after = Self::count(cluster)?;
        let node_seconds = began.elapsed().as_secs_f64() * cluster.nodes.len() as f64;
        let each = |figure: fn(&Self) -> f64| (figure(&after) - figure(&before)) / node_seconds;
        Ok(Self {
            messages_sent: each(|figures| figures.messages_sent),
            bytes_sent: each(|figures| figures.bytes_sent),
            store_keys: each(|figures| figures.store_keys),
            cpu_ms: each(|figures| figures.cpu_ms),
            store_cpu_ms: each(|figures| figures.store_cpu_ms),
        })
    }

    /// The sums over all nodes.
    fn count(cluster: &Cluster) -> Result<Self, BenchError> {
        let cpu_ms = |pid| process::cpu(pid).as_secs_f64() * 1e3;
        let store = cluster.anna.server.as_ref();
        let store_cpu_ms = store.map_or(0.0, |server| cpu_ms(server.pid()));
        let mut sum = Self { store_cpu_ms, ..Self::default() };
        for node in &cluster.nodes {
            let status = node.sidecar.status()?;
            let peers = &status["sockets"]["peers"];
            sum.messages_sent += peers["messages_sent"].as_f64().unwrap_or(0.0);
            sum.bytes_sent += peers["bytes_sent"].as_f64().unwrap_or(0.0);
            sum.store_keys += status["store"]["keys"].as_f64().unwrap_or(0.0);
            sum.cpu_ms += cpu_ms(node.sidecar.process.pid());
        }
        Ok(sum)
    }
}
