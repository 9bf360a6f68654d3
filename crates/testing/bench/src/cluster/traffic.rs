//! What gossip costs real processes: messages, keys in the store, and CPU time.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::nodes::Cluster;
use crate::client::SidecarClient;
use crate::clients::{Pace, beside};
use crate::messages::key;
use crate::{BenchError, process};

/// Keys that each node writes.
const KEYS: usize = 1_000;
/// Keys that each commit writes, as in the model.
pub(super) const WRITES: usize = 2;
/// Commits per second on each node, as in the model.
pub(super) const RATE: f64 = 10.0;
const VALUE: &[u8] = &[7; 100];
const WARM_UP: Duration = Duration::from_millis(300);

/// Counts since the start, and later the differences per second and node.
#[derive(Clone, Copy, Default)]
pub(super) struct Figures {
    pub(super) messages_sent: f64,
    /// Keys that the node read from the store or wrote there.
    pub(super) store_keys: f64,
    pub(super) cpu_ms: f64,
}

/// The figures while all nodes commit for some seconds.
pub(super) fn busy(cluster: &Cluster, seconds: f64) -> Result<Figures, BenchError> {
    let clients = cluster.clients()?.into_iter().enumerate().collect();
    let watch = |_: &AtomicBool| {
        std::thread::sleep(WARM_UP);
        Figures::during(cluster, seconds)
    };
    beside(clients, commit, watch).map(|(_, watched)| watched)
}

/// Commits at a steady rate.
fn commit((node, mut client): (usize, SidecarClient), stop: &AtomicBool) -> Result<(), BenchError> {
    let mut pace = Pace::new(RATE);
    for first in (0..).step_by(WRITES) {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        pace.wait();
        let keys = (first..first + WRITES).map(|write| key(node * KEYS + write % KEYS));
        client.put(None, &keys.collect::<Vec<_>>(), &Bytes::from_static(VALUE))?;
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
            store_keys: each(|figures| figures.store_keys),
            cpu_ms: each(|figures| figures.cpu_ms),
        })
    }

    /// The sums over all nodes.
    fn count(cluster: &Cluster) -> Result<Self, BenchError> {
        let cpu_ms = |pid| process::cpu(pid).as_secs_f64() * 1e3;
        let mut sum = Self::default();
        for node in &cluster.nodes {
            let status = node.sidecar.status()?;
            let peers = &status["sockets"]["peers"];
            sum.messages_sent += peers["messages_sent"].as_f64().unwrap_or(0.0);
            sum.store_keys += status["store"]["keys"].as_f64().unwrap_or(0.0);
            sum.cpu_ms += cpu_ms(node.sidecar.process.pid());
        }
        Ok(sum)
    }
}
