//! The balancer's loop: one thread that owns the sockets.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::nodes::{NodeStatus, Nodes};
use super::{BalancerError, Options};
use crate::channels::{Channels, kind};
use crate::peer::{self, BadMessage, BadMessageLog, GOSSIP_PORT, NodeAddress};
use aft_node::{Address, LoadRequest};
use aft_ops::clock::{Clock, random_seed};
use aft_transport::{OutboxLimits, Sockets};

/// The port on which clients ask for a node, as in the original AFT, before the port offset is added.
const CLIENT_PORT: u16 = 8000;
/// The port on which nodes report their load, before the port offset is added.
const LOAD_PORT: u16 = 8001;
/// Number of rounds within the node timeout. A live node may miss all but one of them.
const ROUNDS_PER_TIMEOUT: u32 = 4;
/// Length of the longest accepted message of a node, in bytes.
const MESSAGE_BYTES_MAX: usize = 4 << 10;
/// Largest number of reports that are read before clients are answered.
const REPORTS_PER_ROUND: usize = 256;
/// The loop counts as stuck if no round began for this time.
const STUCK_MIN: Duration = Duration::from_secs(5);
/// Time within which a node must confirm that it is drained.
const CONFIRM_MAX: Duration = Duration::from_secs(5);

/// Why a node cannot be drained.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DrainError {
    /// The node is not a member.
    Unknown,
    /// The node did not confirm the order in time.
    Silent,
}

/// The state that the loop and the HTTP server share.
pub(super) struct Balancer {
    clock: Clock,
    interval: Duration,
    nodes: Mutex<Nodes>,
    /// Signals that nodes have reported.
    reported: Notify,
    /// Number of clients that got a node, or the answer that no node is live.
    pub(super) requests: AtomicU64,
    /// Number of messages that could not be used.
    pub(super) bad_messages: AtomicU64,
}

impl Balancer {
    pub(super) fn new(options: &Options) -> std::io::Result<Self> {
        let clock = Clock::start();
        // Balancers that start later begin with greater numbers.
        let first_round = clock.now().wall_ns;
        Ok(Self {
            clock,
            interval: options.node_timeout / ROUNDS_PER_TIMEOUT,
            nodes: Mutex::new(Nodes::new(options.node_timeout, first_round, random_seed()?)),
            reported: Notify::new(),
            requests: AtomicU64::new(0),
            bad_messages: AtomicU64::new(0),
        })
    }

    pub(super) fn set_members(&self, members: Vec<Address>) {
        self.nodes.lock().set_members(members);
    }

    /// The node for a client. With a key, all balancers choose the same node.
    pub(super) fn choose(&self, key: Option<&[u8]>) -> Option<NodeStatus> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        let now = self.clock.elapsed();
        let mut nodes = self.nodes.lock();
        let chosen = match key {
            Some(key) => nodes.choose_for(now, key).map(Address::from),
            None => nodes.choose(now),
        };
        nodes.status_of(now, &chosen?)
    }

    /// All members.
    pub(super) fn status(&self) -> Vec<NodeStatus> {
        self.nodes.lock().status(self.clock.elapsed())
    }

    /// Whether the loop still asks the nodes.
    pub(super) fn is_alive(&self) -> bool {
        // The first round is due at the start.
        let last_round = self.nodes.lock().last_round().unwrap_or_default();
        let stuck = STUCK_MIN.max(2 * self.interval);
        self.clock.elapsed() < last_round + stuck
    }

    /// Drains a node, or takes the node back. Returns when the node has confirmed the order.
    pub(super) async fn drain(&self, node: &str, drain: bool) -> Result<(), DrainError> {
        if !self.nodes.lock().order_drain(node, Some(drain)) {
            return Err(DrainError::Unknown);
        }
        let confirmed = async {
            loop {
                // Created before the check, so that no report is missed.
                let reported = self.reported.notified();
                match self.nodes.lock().is_confirmed(node) {
                    Some(true) => return Ok(()),
                    Some(false) => {}
                    None => return Err(DrainError::Unknown),
                }
                reported.await;
            }
        };
        let ended = tokio::time::timeout(CONFIRM_MAX.max(2 * self.interval), confirmed).await;
        ended.unwrap_or_else(|_| {
            self.nodes.lock().order_drain(node, None);
            Err(DrainError::Silent)
        })
    }
}

/// See the [module's page](self).
pub(super) struct Server {
    balancer: Arc<Balancer>,
    channels: Channels,
    sockets: Sockets,
    /// Where nodes without the link send their load.
    reply_to: Address,
    bad_messages: BadMessageLog,
}

impl Server {
    pub(super) fn bind(
        options: &Options,
        channels: Channels,
        balancer: Arc<Balancer>,
    ) -> Result<Self, BalancerError> {
        let Options { ip, port_offset, .. } = *options;
        let name = peer::node_name(ip, port_offset);
        let at = |port| peer::endpoint(&name, port)?.ok_or(BalancerError::PortOffset(port_offset));
        let mut sockets = Sockets::new(OutboxLimits::default())?;
        let reply_to = at(LOAD_PORT)?;
        if channels.has_plain() {
            sockets.bind(&reply_to, MESSAGE_BYTES_MAX)?;
        }
        sockets.set_link(channels.dialer()?)?;
        sockets.bind_rep_server(&at(CLIENT_PORT)?)?;
        let bad_messages = BadMessageLog::default();
        Ok(Self { balancer, channels, sockets, reply_to: reply_to.into(), bad_messages })
    }

    /// Serves until the process ends.
    pub(super) fn run(mut self) {
        let mut readable = Vec::new();
        let mut next_round = Duration::ZERO;
        loop {
            let now = self.balancer.clock.elapsed();
            if now >= next_round {
                self.ask_nodes(now);
                next_round = now + self.balancer.interval;
            }
            let next = self.sockets.next_tick().map_or(next_round, |tick| tick.min(next_round));
            self.sockets.wait(Some(next.saturating_sub(now)), &mut readable);
            self.sockets.tick(self.balancer.clock.elapsed());
            self.receive_loads();
            self.answer_clients();
        }
    }

    fn ask_nodes(&mut self, now: Duration) {
        let (number, asked) = self.balancer.nodes.lock().begin_round(now);
        for (node, drain) in asked {
            let Ok(node) = NodeAddress::parse(&node) else { continue };
            let request = LoadRequest { reply_to: self.reply_to.clone(), number, drain };
            let request = peer::encode_load_request(&request);
            self.channels.send(&mut self.sockets, node, (kind::GOSSIP, GOSSIP_PORT), request);
        }
    }

    fn receive_loads(&mut self) {
        let mut has_reports = false;
        for _ in 0..REPORTS_PER_ROUND {
            let Some((message, is_plain)) = self.next_report() else { break };
            match message.and_then(peer::decode_load_reply) {
                Ok((reply, ports)) => {
                    self.channels.heard(&reply.node, is_plain);
                    self.balancer.nodes.lock().receive(&reply, ports);
                }
                Err(why) => {
                    self.balancer.bad_messages.fetch_add(1, Ordering::Relaxed);
                    self.bad_messages.ignored(&why);
                }
            }
            has_reports = true;
        }
        if has_reports {
            self.balancer.reported.notify_waiters();
        }
    }

    /// The next message of a node, and whether it came on the plain port.
    fn next_report(&mut self) -> Option<(Result<Bytes, BadMessage>, bool)> {
        match self.sockets.link().and_then(|link| link.receive()) {
            Some(message) if message.kind == kind::LOAD_REPLY => Some((Ok(message.body), false)),
            Some(message) => Some((Err(peer::unknown_kind(message.kind)), false)),
            None => Some((Ok(self.sockets.inbox(0)?.receive()?), true)),
        }
    }

    /// Sends the address of a node to each program that asked for one, and an empty text if no node is live.
    fn answer_clients(&mut self) {
        let balancer = &self.balancer;
        let done = self.sockets.answer(|| {
            balancer.choose(None).map(|chosen| chosen.node.into_bytes()).unwrap_or_default()
        });
        balancer.bad_messages.fetch_add(done.dropped as u64, Ordering::Relaxed);
    }
}
