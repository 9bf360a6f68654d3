//! What the nodes on one store cost each other.
//!
//! `aft bench cluster` measures the [`visibility`] of a commit on other nodes. [`link`] is `aft bench link`, which has these parts:
//!
//! - [`chain`]: a transaction on two nodes.
//! - [`traffic`]: what gossip costs real processes.
//! - [`model`] and [`fan_out`]: what gossip costs a node among more nodes than one machine can run.

mod chain;
mod fan_out;
pub(crate) mod link;
mod model;
mod nodes;
mod traffic;
mod visibility;

use std::net::{IpAddr, Ipv4Addr};

use clap::Args;
use serde::Serialize;

use self::nodes::{NODES_MAX, Setup};
use self::visibility::Visibility;
use crate::BenchError;
use crate::report::report;
use crate::run::{Run, RunOptions};

/// Measure how soon other nodes can read a commit.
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
    /// Milliseconds between two messages in which a node announces its commits
    #[arg(long, default_value_t = 100, value_name = "MILLISECONDS")]
    gossip_interval: u64,
    /// Size of the values
    #[arg(long, default_value_t = 4096, value_name = "BYTES")]
    value_bytes: usize,
    /// Number of nodes that read each other's commits
    #[arg(long, default_value_t = 3, value_name = "N")]
    visible_nodes: usize,
    /// Commits per second on each of these nodes
    #[arg(long, default_value_t = 20.0, value_name = "RATE")]
    visible_rate: f64,
    /// Milliseconds between two reads of the others' commits
    #[arg(long, default_value_t = 2.0, value_name = "MILLISECONDS")]
    look_each: f64,
    /// Seconds for which the nodes commit
    #[arg(long, default_value_t = 10.0, value_name = "SECONDS")]
    watch_seconds: f64,
    #[command(flatten)]
    #[serde(skip)]
    run: RunOptions,
}

pub(crate) fn run(options: &ClusterOptions) -> Result<String, BenchError> {
    options.check()?;
    let run = Run::begin(&options.run)?;
    report(options.run.json, options, &Visibility::measure(&run, options)?)
}

impl ClusterOptions {
    fn check(&self) -> Result<(), BenchError> {
        if !(1..=NODES_MAX).contains(&self.visible_nodes) {
            let why = format!("from 1 to {NODES_MAX} nodes can run on one address");
            return Err(BenchError::Failed(why));
        }
        if self.visible_rate <= 0.0 {
            return Err(BenchError::Failed("a rate must be greater than 0".to_owned()));
        }
        Ok(())
    }

    fn setup(&self) -> Setup<'_> {
        Setup {
            anna_routing: self.anna_routing.as_deref(),
            ip: self.ip,
            cluster_key: None,
            gossip_interval: self.gossip_interval,
        }
    }
}
