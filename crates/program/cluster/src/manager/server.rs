//! The manager's loop: one thread that owns the sockets and the state.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use crossbeam::queue::SegQueue;
use prost::Message;
use tokio::sync::oneshot;

use super::nodes::Nodes;
use super::unannounced::UnannouncedCommits;
use super::{ManagerError, Options};
use crate::channels::{Channels, kind};
use crate::peer::{self, BadMessage, BadMessageLog, GOSSIP_PORT, MEMBERS_PORT, NodeAddress};
use aft_core::Commit;
use aft_node::{PeerMessage, RecoveredCommits};
use aft_ops::clock::Clock;
use aft_transport::{OutboxLimits, Sockets, Wake};
use aft_wire::anna::StringSet;

/// Time limit for the status of the loop.
const STATUS_MAX: Duration = Duration::from_secs(5);
/// Largest number of messages taken from one socket before the loop serves the others.
const MESSAGES_PER_ROUND: usize = 64;
/// Length of the longest accepted message, in bytes.
const MESSAGE_BYTES_MAX: usize = 512 << 20;
/// Largest number of recovered commits in one message.
const FOUND_PER_MESSAGE: usize = 512;

/// Commands from other threads to the loop.
pub(super) enum Command {
    /// The logs were read to their end. From here on the loop compares them with the nodes' announcements.
    Following,
    /// These commits were seen in the log.
    Logged(Vec<Arc<Commit>>),
    /// Send the manager's status.
    Status(oneshot::Sender<Status>),
    /// End the loop.
    End,
}

/// Sends commands to the loop from any thread.
#[derive(Clone)]
pub(super) struct Handle {
    commands: Arc<SegQueue<Command>>,
    wake: Arc<Wake>,
}

impl Handle {
    pub(super) fn send(&self, command: Command) {
        self.commands.push(command);
        self.wake.wake();
    }

    pub(super) fn end(&self) {
        self.send(Command::End);
    }

    /// Status of the manager, or `None` if the loop has ended or is stuck.
    pub(super) async fn status(&self) -> Option<Status> {
        let (sender, receiver) = oneshot::channel();
        self.send(Command::Status(sender));
        // A loop that has panicked leaves the command in its queue.
        tokio::time::timeout(STATUS_MAX, receiver).await.ok()?.ok()
    }
}

/// Status of a manager, for people and dashboards.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize)]
pub struct Status {
    /// The live nodes.
    pub nodes: Vec<NodeStatus>,
    /// Number of answered requests for the list of live nodes.
    pub requests: u64,
    /// Number of gossip messages received, heartbeats included.
    pub gossip_messages: u64,
    /// Number of commits in the gossip messages.
    pub gossip_commits: u64,
    /// Number of messages that could not be decoded.
    pub bad_messages: u64,
    /// Whether the manager compares the store's log with the nodes' announcements. `None` without a store,
    /// and `false` until the log was read to its end once.
    pub following: Option<bool>,
    /// Number of commits seen in the log since it was read to its end.
    pub commits_logged: u64,
    /// Number of commits from the log that are not announced yet, and whose node still has time to do so.
    pub commits_waiting: usize,
    /// Number of commits that no node announced in time, and that the manager announced to all nodes.
    pub commits_found: u64,
}

/// A live node.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct NodeStatus {
    /// Name of the node.
    pub node: String,
    /// Name of the node's incarnation.
    pub incarnation: String,
    /// Number of commits that the incarnation has announced, by its own count.
    pub commits: u64,
    /// Milliseconds since the node's last message.
    pub silent_ms: u64,
}

/// See the [module's page](self).
pub(super) struct Server {
    name: String,
    channels: Channels,
    sockets: Sockets,
    clock: Clock,
    nodes: Nodes,
    unannounced: Option<UnannouncedCommits>,
    /// Only the counters are kept here. The other fields are filled in for each request.
    counts: Status,
    bad_messages: BadMessageLog,
    commands: Arc<SegQueue<Command>>,
    wake: Arc<Wake>,
}

impl Server {
    pub(super) fn bind(
        options: &Options,
        channels: Channels,
        has_store: bool,
    ) -> Result<Self, ManagerError> {
        let Options { ip, port_offset, .. } = *options;
        let name = peer::node_name(ip, port_offset);
        let at = |port| peer::endpoint(&name, port)?.ok_or(ManagerError::PortOffset(port_offset));
        let mut sockets = Sockets::new(OutboxLimits::default())?;
        let (gossip, members) = (at(GOSSIP_PORT)?, at(MEMBERS_PORT)?);
        if channels.has_plain() {
            sockets.bind(&gossip, MESSAGE_BYTES_MAX)?;
            sockets.bind_rep_server(&members)?;
        }
        sockets.set_link(channels.listen()?)?;
        Ok(Self {
            name,
            channels,
            wake: sockets.waker(),
            sockets,
            clock: Clock::start(),
            nodes: Nodes::new(options.node_timeout),
            unannounced: has_store.then(|| UnannouncedCommits::new(options.gossip_bound)),
            counts: Status { following: has_store.then_some(false), ..Status::default() },
            bad_messages: BadMessageLog::default(),
            commands: Arc::new(SegQueue::new()),
        })
    }

    pub(super) fn handle(&self) -> Handle {
        Handle { commands: self.commands.clone(), wake: self.wake.clone() }
    }

    /// Serves until a command ends the loop.
    pub(super) fn run(mut self) {
        let mut readable = Vec::new();
        loop {
            self.wake.may_sleep();
            if !self.serve_commands() {
                return;
            }
            let timeout = self.sleep_for();
            self.sockets.wait(timeout, &mut readable);
            self.wake.is_awake();
            self.sockets.tick(self.clock.elapsed());
            if !readable.is_empty() {
                self.serve_gossip();
                self.serve_link();
            }
            self.tick();
            self.answer();
        }
    }

    /// Serves the commands that wait. Returns `false` if the loop is to end.
    fn serve_commands(&mut self) -> bool {
        while let Some(command) = self.commands.pop() {
            match command {
                Command::Following => self.counts.following = Some(true),
                Command::Logged(commits) => {
                    self.counts.commits_logged += commits.len() as u64;
                    let now = self.clock.now();
                    if let Some(unannounced) = &mut self.unannounced {
                        unannounced.logged(now.elapsed, now.wall_ns, commits);
                    }
                }
                Command::Status(asker) => {
                    let _ = asker.send(self.status());
                }
                Command::End => return false,
            }
        }
        true
    }

    fn serve_gossip(&mut self) {
        for _ in 0..MESSAGES_PER_ROUND {
            let Some(message) = self.sockets.inbox(0).and_then(|inbox| inbox.receive()) else {
                return;
            };
            if let Err(why) = self.receive(message, true) {
                self.ignore(&why);
            }
        }
    }

    fn serve_link(&mut self) {
        for _ in 0..MESSAGES_PER_ROUND {
            let Some(link) = self.sockets.link() else { return };
            let Some(message) = link.receive() else { return };
            match message.kind {
                kind::GOSSIP => {
                    self.receive(message.body, false).unwrap_or_else(|why| self.ignore(&why))
                }
                kind::MEMBERS_REQUEST => {
                    link.reply(message.connection, kind::MEMBERS_REPLY, list(&self.nodes));
                    self.counts.requests += 1;
                }
                other => self.ignore(&peer::unknown_kind(other)),
            }
        }
    }

    fn ignore(&mut self, why: &BadMessage) {
        self.counts.bad_messages += 1;
        self.bad_messages.ignored(why);
    }

    fn receive(&mut self, message: Bytes, is_plain: bool) -> Result<(), BadMessage> {
        let now = self.clock.elapsed();
        let commits = match peer::decode_list(message.clone()) {
            Ok(PeerMessage::Commits(batch)) => {
                let invalid = |error: peer::BadAddress| BadMessage::Invalid(error.to_string());
                self.nodes.receive(now, &batch).map_err(invalid)?;
                self.channels.heard(&batch.origin.node, is_plain);
                batch.commits
            }
            // The original AFT announces commits without the name of the node, so no node's heartbeat is noted.
            Err(BadMessage::Anonymous) => peer::decode_anonymous(message)?,
            // Requests and recovered commits are meant for nodes.
            Ok(_) => return Ok(()),
            Err(why) => return Err(why),
        };
        self.counts.gossip_messages += 1;
        self.counts.gossip_commits += commits.len() as u64;
        if let Some(unannounced) = &mut self.unannounced {
            unannounced.announced(now, &commits);
        }
        Ok(())
    }

    /// Sends the list of live nodes to each program that asked for it.
    fn answer(&mut self) {
        let done = self.sockets.answer(|| list(&self.nodes));
        self.counts.requests += done.answered as u64;
        self.counts.bad_messages += done.dropped as u64;
    }

    fn tick(&mut self) {
        let now = self.clock.elapsed();
        self.nodes.expire(now);
        let overdue = self
            .unannounced
            .as_mut()
            .map(|unannounced| unannounced.overdue(now))
            .unwrap_or_default();
        for commits in overdue.chunks(FOUND_PER_MESSAGE) {
            self.tell(commits);
        }
    }

    /// Announces commits to all nodes, because their own nodes did not.
    fn tell(&mut self, commits: &[Arc<Commit>]) {
        self.counts.commits_found += commits.len() as u64;
        let mut origins: Vec<_> = commits.iter().map(|commit| &*commit.replica).collect();
        origins.sort_unstable();
        origins.dedup();
        tracing::warn!(
            event = "manager.commits_recovered",
            commits = commits.len(),
            nodes = self.nodes.live().len(),
            made_by = origins.join(", "),
            "found commits that were not announced in time; announcing them to all nodes"
        );
        let found =
            RecoveredCommits { manager: self.name.as_str().into(), commits: commits.to_vec() };
        let message = peer::encode_recovered_commits(&found);
        for node in self.nodes.live().keys().filter_map(|node| NodeAddress::parse(node).ok()) {
            self.channels.send(
                &mut self.sockets,
                node,
                (kind::GOSSIP, GOSSIP_PORT),
                message.clone(),
            );
        }
    }

    fn sleep_for(&mut self) -> Option<Duration> {
        let overdue = self.unannounced.as_ref().and_then(UnannouncedCommits::next_at);
        let deadlines = [self.nodes.next_at(), overdue, self.sockets.next_tick()];
        let next = deadlines.into_iter().flatten().min()?;
        Some(next.saturating_sub(self.clock.elapsed()))
    }

    fn status(&self) -> Status {
        let now = self.clock.elapsed();
        let nodes = self.nodes.live().iter().map(|(name, life)| NodeStatus {
            node: name.to_string(),
            incarnation: life.incarnation.to_string(),
            commits: life.commits,
            silent_ms: u64::try_from(now.saturating_sub(life.last_heartbeat).as_millis())
                .unwrap_or(u64::MAX),
        });
        let nodes = nodes.collect();
        let commits_waiting = self.unannounced.as_ref().map_or(0, UnannouncedCommits::waiting);
        Status { nodes, commits_waiting, ..self.counts.clone() }
    }
}

/// The reply to a request for the live nodes.
fn list(nodes: &Nodes) -> Vec<u8> {
    let keys = nodes.live().keys().map(|name| name.to_string()).collect();
    StringSet { keys }.encode_to_vec()
}
