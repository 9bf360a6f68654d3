//! Nodes on one Anna, as processes on this machine.

use std::net::{IpAddr, TcpListener};
use std::path::Path;
use std::time::{Duration, Instant};

use aft_cluster::peer;

use crate::BenchError;
use crate::anna::Anna;
use crate::client::SidecarClient;
use crate::run::Run;
use crate::sidecar::Sidecar;

/// The difference between the port offsets of two nodes. With 2, the ports of the nodes interleave.
const SPACING: usize = 2;
/// With 50 nodes, the offsets of two nodes would differ by 100, as two ports of one node do.
pub(super) const NODES_MAX: usize = 49;
/// Below the ports that the system gives to clients.
const OFFSETS: std::ops::Range<usize> = 3_000..20_000;
const CONNECTED_MAX: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(20);

/// How the nodes of a cluster reach their store and each other.
#[derive(Clone, Copy)]
pub(super) struct Setup<'a> {
    /// `None`: a server of the benchmark.
    pub(super) anna_routing: Option<&'a str>,
    pub(super) ip: IpAddr,
    /// Without a key, the nodes use the plain ports.
    pub(super) cluster_key: Option<&'a Path>,
    /// In milliseconds.
    pub(super) gossip_interval: u64,
}

/// Nodes that know each other.
pub(super) struct Cluster {
    pub(super) nodes: Vec<Node>,
    /// Dropping it ends the benchmark's own server.
    _anna: Anna,
}

pub(super) struct Node {
    pub(super) sidecar: Sidecar,
    /// The node's name in the cluster.
    pub(super) address: String,
}

impl Cluster {
    /// Starts `count` nodes, and waits until they are connected. `name` differs from the names of the run's other clusters.
    pub(super) fn start(
        run: &Run,
        setup: Setup<'_>,
        name: &str,
        count: usize,
    ) -> Result<Self, BenchError> {
        let anna = Anna::find(run, setup.anna_routing, setup.ip)?;
        let offsets = free_offsets(setup.ip, count)?;
        let address = |offset: &u16| peer::node_name(setup.ip, *offset);
        // A single node has no peers.
        let addresses: Vec<String> = offsets.iter().filter(|_| count > 1).map(address).collect();
        let (peers, interval) = (addresses.join(","), setup.gossip_interval.to_string());
        let key = setup.cluster_key.map(|path| path.display().to_string());
        let start = |(number, offset): (usize, &u16)| {
            let port_offset = offset.to_string();
            let mut more = vec![
                ("--port-offset", &*port_offset),
                ("--gossip-interval", &interval),
                ("--peer", &peers),
            ];
            // Without a key, the benchmark measures the plain ports, on whatever address Anna needs.
            more.push(match key.as_deref() {
                Some(path) => ("--cluster-key", path),
                None => ("--plain-peers", "true"),
            });
            let sidecar = Sidecar::launch(run, &format!("{name}-{number}"), &anna.args(), &more)?;
            Ok(Node { sidecar, address: address(offset) })
        };
        // A node waits for the clock of another one, so all start at once.
        let nodes: Result<Vec<_>, BenchError> = offsets.iter().enumerate().map(start).collect();
        let ready = |node: Node| Ok(Node { sidecar: node.sidecar.when_ready()?, ..node });
        let nodes = nodes?.into_iter().map(ready).collect::<Result<_, BenchError>>()?;
        let cluster = Self { nodes, _anna: anna };
        cluster.nodes.iter().try_for_each(|node| cluster.wait_until_connected(node))?;
        Ok(cluster)
    }

    /// Connects a client to each node.
    pub(super) fn clients(&self) -> Result<Vec<SidecarClient>, BenchError> {
        self.nodes.iter().map(|node| SidecarClient::connect(&node.sidecar.ipc_dir)).collect()
    }

    /// Waits until a node has received messages from all others.
    fn wait_until_connected(&self, node: &Node) -> Result<(), BenchError> {
        let until = Instant::now() + CONNECTED_MAX;
        while node.sidecar.status()?["node"]["heard"].as_array().map_or(0, Vec::len) + 1
            < self.nodes.len()
        {
            if Instant::now() >= until {
                return Err(node.sidecar.process.failed("receives nothing from other nodes"));
            }
            std::thread::sleep(PAUSE);
        }
        Ok(())
    }
}

/// Port offsets at which all ports of `count` nodes are free.
fn free_offsets(ip: IpAddr, count: usize) -> Result<Vec<u16>, BenchError> {
    let width = count * SPACING;
    // Benchmarks that start together try different ports.
    let first = std::process::id() as usize * width;
    for number in 0..OFFSETS.len() / width {
        let begin = OFFSETS.start + (first + number * width) % (OFFSETS.len() - width);
        let offsets = (begin..begin + width).step_by(SPACING).map(|offset| offset as u16);
        let offsets: Vec<u16> = offsets.collect();
        let ports = offsets.iter().flat_map(|offset| peer::ports(*offset));
        let listeners: Vec<_> = ports.map(|port| TcpListener::bind((ip, port))).collect();
        if listeners.iter().all(Result::is_ok) {
            return Ok(offsets);
        }
    }
    Err(BenchError::Failed(format!("no free ports for {count} nodes on {ip}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nodes_of_the_largest_cluster_share_no_port() {
        let offsets = free_offsets(std::net::Ipv4Addr::LOCALHOST.into(), NODES_MAX).unwrap();
        let ports: Vec<u16> = offsets.iter().flat_map(|offset| peer::ports(*offset)).collect();
        let distinct: std::collections::BTreeSet<_> = ports.iter().collect();
        assert_eq!(distinct.len(), ports.len());
    }
}
