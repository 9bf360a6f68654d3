//! `aft bench link`: the link beside the plain ports, and what a large cluster would need.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use serde::Serialize;

use aft_link::{ClusterKey, KeyFile};

use super::fan_out::FanOut;
use super::nodes::{Cluster, Setup};
use super::{chain, model, traffic};
use crate::figures::{Figures, compare, quotient};
use crate::measure::{Way, measure};
use crate::report::{Results, Table, micros, per_second, report};
use crate::run::{Run, RunOptions};
use crate::{BenchError, cannot};

const CHANNELS: [&str; 2] = ["plain ports", "link"];
/// A cluster is at its limit when the other nodes cost each node this share of a core.
const CPU_SHARE_MAX: f64 = 0.25;
const GOSSIP_INTERVAL_MS: u64 = 100;
const VALUE_BYTES: usize = 4_096;
const ROUNDS: usize = 4;
const KEY_VALID_FOR: Duration = Duration::from_secs(86_400);

/// Measure the link with TLS beside the plain ports, and simulate large clusters.
///
/// The store is an aft anna-server in memory. Each node commits 10 times per second.
#[derive(Debug, Clone, Args, Serialize)]
pub struct LinkOptions {
    /// Number of nodes whose gossip is measured, as processes
    #[arg(long, default_value_t = 16, value_name = "N", value_parser = clap::value_parser!(u8).range(3..=49))]
    nodes: u8,
    /// Numbers of nodes that are simulated, in one process
    #[arg(long, value_delimiter = ',', default_value = "100,1000", value_name = "N,N,…",
          value_parser = clap::value_parser!(u16).range(2..=4096))]
    simulated: Vec<u16>,
    /// Seconds for which each figure of the processes is measured
    #[arg(long, default_value_t = 4.0, value_name = "SECONDS", value_parser = seconds)]
    seconds: f64,
    #[command(flatten)]
    #[serde(skip)]
    run: RunOptions,
}

fn seconds(text: &str) -> Result<f64, String> {
    aft_options::units::seconds(0.1..=3_600.0)(text).map(|time| time.as_secs_f64())
}

#[derive(Serialize)]
struct LinkResults {
    /// A transaction of two functions on two nodes, over the plain ports and over the link.
    hand_over: [Figures; 2],
    gossip: [Gossip; 2],
    simulated: Vec<Simulated>,
    /// With this number of nodes, the other nodes cost each node [`CPU_SHARE_MAX`] of a core.
    nodes_max: f64,
}

/// What one node does in a second, among real processes.
#[derive(Serialize)]
struct Gossip {
    messages: f64,
    cpu_ms: f64,
    /// What each further node adds: its gossip, its commits, and its log in the store.
    cpu_ms_per_peer: f64,
    store_keys_per_peer: f64,
}

/// What one node needs among simulated nodes.
#[derive(Serialize)]
struct Simulated {
    nodes: usize,
    connections: usize,
    handshakes_us: f64,
    messages_per_s: f64,
    bytes_per_s: f64,
    /// Shares of one core.
    link_cpu_share: f64,
    node_cpu_share: f64,
}

pub(crate) fn run(options: &LinkOptions) -> Result<String, BenchError> {
    aft_ops::limits::raise_file_limit();
    let run = Run::begin(&options.run)?;
    let now = Duration::from_nanos(aft_storage::clock::wall_ns());
    let file = KeyFile::generate(now, KEY_VALID_FOR).map_err(cannot("make a key"))?;
    let path = run.path("cluster.pem");
    std::fs::write(&path, file.to_pem()).map_err(cannot("write the key"))?;
    let key = Arc::new(ClusterKey::new(file).map_err(cannot("use the key"))?);
    let plain = Setup {
        anna_routing: None,
        ip: Ipv4Addr::LOCALHOST.into(),
        cluster_key: None,
        gossip_interval: GOSSIP_INTERVAL_MS,
    };
    let keyed = Setup { cluster_key: Some(&path), ..plain };

    run.step("transactions on two nodes");
    let hand_over = hand_over(&run, [plain, keyed], options.seconds)?;
    run.step("gossip");
    let gossip_of = |setup, name| Gossip::measure(&run, options, setup, name);
    let gossip = [gossip_of(plain, "plain")?, gossip_of(keyed, "link")?];
    run.step("simulated nodes");
    let simulated = options.simulated.iter().map(|&nodes| Simulated::measure(&key, nodes.into()));
    let simulated = simulated.collect::<Result<_, _>>()?;

    let nodes_max = quotient(CPU_SHARE_MAX * 1e3, gossip[1].cpu_ms_per_peer).floor();
    let results = LinkResults { hand_over, gossip, simulated, nodes_max };
    report(options.run.json, options, &results)
}

/// Measures both channels in turns.
fn hand_over(run: &Run, setups: [Setup<'_>; 2], seconds: f64) -> Result<[Figures; 2], BenchError> {
    let value: Bytes = vec![7; VALUE_BYTES].into();
    let (mut clusters, mut ways) = (Vec::new(), Vec::new());
    for (number, (setup, name)) in setups.into_iter().zip(CHANNELS).enumerate() {
        let cluster = Cluster::start(run, setup, &format!("chain{number}"), 2)?;
        chain::fill(&cluster, &value)?;
        let work = chain::work(&cluster, value.clone())?;
        ways.push(Way::new(name, None, vec![work]));
        clusters.push(cluster);
    }
    let figures = measure(ways, ROUNDS, seconds / ROUNDS as f64)?;
    figures.try_into().map_err(|_| BenchError::Failed("a channel was not measured".to_owned()))
}

impl Gossip {
    /// Compares the larger cluster with one of two nodes.
    fn measure(
        run: &Run,
        options: &LinkOptions,
        setup: Setup<'_>,
        name: &str,
    ) -> Result<Self, BenchError> {
        let among = |nodes: usize| {
            let cluster = Cluster::start(run, setup, &format!("{name}{nodes}"), nodes)?;
            traffic::busy(&cluster, options.seconds)
        };
        let nodes = usize::from(options.nodes);
        let (two, many) = (among(2)?, among(nodes)?);
        let per_peer = |many: f64, two: f64| quotient(many - two, nodes as f64 - 2.0);
        Ok(Self {
            messages: many.messages_sent,
            cpu_ms: many.cpu_ms,
            cpu_ms_per_peer: per_peer(many.cpu_ms, two.cpu_ms),
            store_keys_per_peer: per_peer(many.store_keys, two.store_keys),
        })
    }
}

impl Simulated {
    fn measure(key: &Arc<ClusterKey>, nodes: usize) -> Result<Self, BenchError> {
        let model::Row { messages_per_s, bytes_per_s, cpu_share } =
            model::Row::measure(nodes, Duration::from_millis(GOSSIP_INTERVAL_MS))?;
        let link = FanOut::measure(key, nodes, quotient(bytes_per_s, messages_per_s) as usize)?;
        Ok(Self {
            nodes,
            connections: link.connections,
            handshakes_us: link.handshakes_us,
            messages_per_s,
            bytes_per_s,
            link_cpu_share: link.interval_us / (GOSSIP_INTERVAL_MS as f64 * 1e3),
            node_cpu_share: cpu_share,
        })
    }
}

impl LinkResults {
    fn gossip_table(&self) -> String {
        let head = ["gossip, per node", "messages", "CPU", "for each further node", "store keys"];
        let mut table = Table::new(&head);
        for (name, gossip) in CHANNELS.into_iter().zip(&self.gossip) {
            let cells = [
                per_second(gossip.messages),
                format!("{:.1} ms/s", gossip.cpu_ms),
                format!("{:.2} ms/s", gossip.cpu_ms_per_peer),
                per_second(gossip.store_keys_per_peer),
            ];
            table.row(name, cells);
        }
        let (nodes, percent) = (self.nodes_max, CPU_SHARE_MAX * 100.0);
        table.render()
            + &format!("with {nodes} nodes, the others cost each node {percent} % of a core\n")
    }

    fn simulated_table(&self) -> String {
        let mut table = Table::new(&[
            "simulated nodes, per node",
            "connections",
            "all handshakes",
            "messages",
            "bytes",
            "CPU: link",
            "state machine",
        ]);
        for row in &self.simulated {
            let cells = [
                row.connections.to_string(),
                micros(row.handshakes_us),
                per_second(row.messages_per_s),
                format!("{:.0} kB/s", row.bytes_per_s / 1e3),
                format!("{:.1} %", row.link_cpu_share * 100.0),
                format!("{:.1} %", row.node_cpu_share * 100.0),
            ];
            table.row(row.nodes.to_string(), cells);
        }
        table.render()
    }
}

impl Results for LinkResults {
    fn render(&self) -> String {
        let hand_over = compare("functions A and B on two nodes", &self.hand_over);
        [hand_over, self.gossip_table(), self.simulated_table()].join("\n")
    }
}
