//! `aft bench cluster`: what the nodes on one store cost each other.
//!
//! - [`chain`]: a transaction on two nodes, next to a transaction on one node.
//! - [`visibility`]: the time from a commit on one node to a read on another node.
//! - [`traffic`]: what gossip costs real processes.
//! - [`model`]: what gossip costs a node among more nodes than one machine can run.
//!
//! [`link`] is `aft bench link`, which uses these parts and [`fan_out`].

mod chain;
mod fan_out;
pub(crate) mod link;
mod model;
mod nodes;
mod traffic;
mod visibility;

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use clap::Args;
use serde::Serialize;

use self::chain::Chains;
use self::model::Model;
use self::nodes::NODES_MAX;
use self::traffic::Traffic;
use self::visibility::Visibility;
use crate::BenchError;
use crate::report::{Results, report};
use crate::run::{Run, RunOptions};
use crate::target::{self, Target};

/// Measure transactions over several nodes, and gossip.
///
/// Without --anna-routing, the benchmark starts an aft anna-server, in memory. In a store that others use, the benchmark
/// leaves keys that begin with "bench" or with "aft~".
#[derive(Debug, Clone, Args, Serialize)]
pub struct ClusterOptions {
    /// The routing tier of an Anna to use [default: a server of the benchmark]
    #[arg(long, value_name = "HOST[:PORT]")]
    anna_routing: Option<String>,
    /// The address of this machine, as that Anna can reach it
    #[arg(long, value_name = "IP", default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST))]
    ip: IpAddr,
    /// The key of the nodes. Without one, they use the plain ports.
    #[arg(skip)]
    #[serde(skip)]
    cluster_key: Option<PathBuf>,
    /// Milliseconds between two messages in which a node announces its commits
    #[arg(long, default_value_t = 100, value_name = "MILLISECONDS")]
    gossip_interval: u64,
    /// Size of the values
    #[arg(long, default_value_t = 4096, value_name = "BYTES")]
    value_bytes: usize,
    /// Rounds in which transactions on one and on two nodes are compared
    #[arg(long, default_value_t = 5, value_name = "N")]
    rounds: usize,
    /// Seconds of a round for each kind of transaction, without the warm-up
    #[arg(long, default_value_t = 3.0, value_name = "SECONDS")]
    seconds_per_round: f64,
    /// Number of nodes that read each other's commits
    #[arg(long, default_value_t = 3, value_name = "N")]
    visible_nodes: usize,
    /// Commits per second on each of these nodes
    #[arg(long, default_value_t = 20.0, value_name = "RATE")]
    visible_rate: f64,
    /// Milliseconds between two reads of the others' commits
    #[arg(long, default_value_t = 2.0, value_name = "MILLISECONDS")]
    look_each: f64,
    /// Numbers of nodes whose gossip is measured, as processes
    #[arg(long, value_delimiter = ',', default_value = "1,2,4,8", value_name = "N,N,…")]
    nodes: Vec<usize>,
    /// Commits per second on each of these nodes, and on each simulated node
    #[arg(long, default_value_t = 10.0, value_name = "RATE")]
    rate: f64,
    /// Seconds for which visibility, idle nodes and busy nodes are measured, each
    #[arg(long, default_value_t = 10.0, value_name = "SECONDS")]
    watch_seconds: f64,
    /// Numbers of nodes that are simulated, in one process and without sockets
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "2,4,8,16,64,250,1000",
        value_name = "N,N,…"
    )]
    simulated: Vec<usize>,
    /// Commits of other nodes that a simulated node receives, to measure the memory for each
    #[arg(long, default_value_t = 200_000, value_name = "N")]
    heard: usize,
    /// Test in some seconds that the benchmark works, with small numbers everywhere
    #[arg(long)]
    quick: bool,
    #[command(flatten)]
    #[serde(skip)]
    run: RunOptions,
}

#[derive(Serialize)]
struct ClusterResults {
    /// The load average of the machine in the minute before the benchmark.
    load_before: Option<f64>,
    chains: Chains,
    visibility: Visibility,
    traffic: Traffic,
    model: Model,
    targets: Vec<Target>,
}

pub(crate) fn run(options: &ClusterOptions) -> Result<String, BenchError> {
    let options = options.clone().reduced_if_quick();
    options.check()?;
    let run = Run::begin(&options.run)?;
    let load_before = crate::process::load_average();
    // First, because the model measures how this process grows.
    run.step("simulated nodes");
    let model = Model::measure(&options)?;
    let chains = Chains::measure(&run, &options)?;
    let visibility = Visibility::measure(&run, &options)?;
    let traffic = Traffic::measure(&run, &options)?;
    let targets = vec![chains.target(), visibility.target()];
    let results = ClusterResults { load_before, chains, visibility, traffic, model, targets };
    report(options.run.json, &options, &results)
}

impl ClusterOptions {
    fn reduced_if_quick(mut self) -> Self {
        if self.quick {
            self.rounds = 1;
            self.seconds_per_round = self.seconds_per_round.min(0.2);
            self.visible_nodes = self.visible_nodes.min(2);
            self.nodes = vec![1, 2];
            self.watch_seconds = self.watch_seconds.min(1.0);
            self.simulated = vec![2, 16];
            self.heard = self.heard.min(5_000);
        }
        self
    }

    fn check(&self) -> Result<(), BenchError> {
        let mut counts = self.nodes.iter().chain([&self.visible_nodes]);
        if counts.any(|count| !(1..=NODES_MAX).contains(count)) {
            let why = format!("from 1 to {NODES_MAX} nodes can run on one address");
            return Err(BenchError::Failed(why));
        }
        if self.rate <= 0.0 || self.visible_rate <= 0.0 {
            return Err(BenchError::Failed("a rate must be greater than 0".to_owned()));
        }
        Ok(())
    }
}

impl Results for ClusterResults {
    fn render(&self) -> String {
        let parts = [self.chains.render(), self.visibility.render(), self.traffic.render()];
        [&parts[..], &[self.model.render(), target::render(&self.targets)]].concat().join("\n")
    }
}
