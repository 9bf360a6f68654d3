//! What the link costs one node among many: real connections with TLS over loopback, all in one thread.
//!
//! Only the first node has connections with all others, and only its time counts.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use aft_link::{ClusterKey, Link, Options};

use crate::figures::median;
use crate::{BenchError, cannot};

/// Gossip intervals that are measured.
const INTERVALS: usize = 20;
const DELIVERED_MAX: Duration = Duration::from_secs(30);

/// The figures of the first node.
pub(super) struct FanOut {
    pub(super) connections: usize,
    /// Time for the handshakes with all other nodes, in both directions.
    pub(super) handshakes_us: f64,
    /// Time to send a message to each other node, and to receive one from each.
    pub(super) interval_us: f64,
}

impl FanOut {
    pub(super) fn measure(
        key: &Arc<ClusterKey>,
        nodes: usize,
        message_bytes: usize,
    ) -> Result<Self, BenchError> {
        let mut first = Node::open(key, nodes)?;
        let others = (1..nodes).map(|_| Node::open(key, nodes));
        let mut others = others.collect::<Result<Vec<_>, _>>()?;
        for other in &mut others {
            exchange(&mut first, std::slice::from_mut(other), message_bytes)?;
        }
        let handshakes_us = first.take_busy_us();
        let mut intervals = Vec::new();
        for _ in 0..INTERVALS {
            exchange(&mut first, &mut others, message_bytes)?;
            intervals.push(first.take_busy_us());
        }
        let connections = first.link.connections();
        Ok(Self { connections, handshakes_us, interval_us: median(intervals.into_iter()) })
    }
}

/// Sends a message from the first node to each other one, and one back. Returns when all have arrived.
fn exchange(first: &mut Node, others: &mut [Node], bytes: usize) -> Result<(), BenchError> {
    others.iter().for_each(|other| first.send(other.address, bytes));
    others.iter_mut().for_each(|other| other.send(first.address, bytes));
    let (mut missing, until) = (2 * others.len(), Instant::now() + DELIVERED_MAX);
    while missing > 0 {
        if Instant::now() > until {
            let why = format!("{missing} messages were lost; raise the limit of open files");
            return Err(BenchError::Failed(why));
        }
        missing -= others.iter_mut().map(Node::receive).sum::<usize>() + first.receive();
    }
    Ok(())
}

struct Node {
    link: Link,
    address: SocketAddr,
    busy: Duration,
}

impl Node {
    fn open(key: &Arc<ClusterKey>, nodes: usize) -> Result<Self, BenchError> {
        let key = key.clone();
        let options = Options {
            ip: Ipv4Addr::LOCALHOST.into(),
            port: Some(0),
            key: Arc::new(move || key.clone()),
            demands_key: true,
            accepted_max: nodes,
            refusals: Arc::default(),
        };
        let link = Link::open(options).map_err(cannot("open a link"))?;
        let address = link.address().ok_or("it has no port").map_err(cannot("open a link"))?;
        Ok(Self { link, address, busy: Duration::ZERO })
    }

    fn send(&mut self, to: SocketAddr, bytes: usize) {
        let began = Instant::now();
        self.link.send(to, 0, vec![7; bytes]);
        self.busy += began.elapsed();
    }

    /// Takes all messages that have arrived, and returns their number. The clock of the link stands still.
    fn receive(&mut self) -> usize {
        let (began, mut all) = (Instant::now(), 0);
        loop {
            self.link.set_readable();
            self.link.tick(Duration::ZERO);
            match std::iter::from_fn(|| self.link.receive()).count() {
                0 => break,
                some => all += some,
            }
        }
        self.busy += began.elapsed();
        all
    }

    fn take_busy_us(&mut self) -> f64 {
        std::mem::take(&mut self.busy).as_secs_f64() * 1e6
    }
}
