//! Several servers of Anna, and the messages between them.
//!
//! The servers are those of `aft anna-server`, as state machines without I/O. Time passes in them only when a client sends
//! a message or a message arrives. Nothing can be seen of a server in between, so this makes no difference.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use aft_anna::client::core::Event;
use aft_anna::server::{ClusterOptions, Member, Misbehaviour, Placement, Server, Socket, Store};
use aft_store_anna::{Durability, RetirementStep, retirement_step};
use aft_wire::anna::{KeyAddressRequest, KeyRequest, KeyTuple, RequestType};
use aft_wire::lattice::Lattice;
use bytes::Bytes;
use fastrand::Rng;
use prost::Message as _;

use super::client::Mailbox;
use super::durable::Durable;
use super::outages::Outages;
use crate::backend::News;
use crate::backend::wire::Request;
use crate::world::EPOCH_NS;

/// Number of storage threads of each server.
const THREADS: usize = 2;
/// Longest delay of a message between two servers, in milliseconds.
pub(super) const LATENCY_MS_MAX: u64 = 300;
/// The durabilities among which a run draws.
const WITHOUT_ISOLATION: &[Durability] = &[Durability::Any, Durability::Living, Durability::All];
/// With isolation levels, `any` is the same as `living`, and most stores have the default.
const WITH_ISOLATION: &[Durability] = &[
    Durability::Majority,
    Durability::Majority,
    Durability::Majority,
    Durability::Majority,
    Durability::Living,
    Durability::All,
];

/// Time since the begin of the run, from the time of a service.
pub(super) fn elapsed(service_ns: u64) -> Duration {
    Duration::from_nanos(service_ns.saturating_sub(EPOCH_NS))
}

/// The name of a step in the counts of a report.
fn event_of(step: RetirementStep) -> &'static str {
    match step {
        RetirementStep::Retired => "anna: a log is retired",
        RetirementStep::Emptied => "anna: a retired log is emptied",
        RetirementStep::OwnerReturned => "anna: the owner of a retired log was only slow",
    }
}

/// A message of a client to a server.
#[derive(Clone)]
pub(super) struct Parcel {
    /// Endpoint of the storage or routing thread.
    pub(super) to: Arc<str>,
    /// The connection that took the message.
    pub(super) connection: Connection,
    pub(super) message: Bytes,
    /// Receives the replies.
    pub(super) mailbox: Arc<Mailbox>,
}

/// A connection to one run of a server. It breaks when the server dies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Connection {
    server: usize,
    socket: Socket,
    starts: u32,
}

impl Parcel {
    /// What the simulator needs to know of the message.
    pub(super) fn describe(&self) -> Request {
        if matches!(self.connection.socket, Socket::Routing(_)) {
            let request = KeyAddressRequest::decode(&*self.message).unwrap_or_default();
            return Request::Read { kind: "route", target: request.keys.join(", ") };
        }
        let KeyRequest { r#type, tuples, .. } =
            KeyRequest::decode(&*self.message).unwrap_or_default();
        let keys: Vec<_> = tuples.into_iter().map(|tuple| tuple.key).collect();
        let target = format!("{} at {}", keys.join(", "), self.to);
        if r#type == i32::from(RequestType::Get) {
            return Request::Read { kind: "get", target };
        }
        // The cluster reports decided outcomes itself, because it knows when enough replicas have them.
        Request::Write { kind: "put", target, may_decide: Vec::new() }
    }
}

/// One server.
pub(super) struct SimServer {
    pub(super) machine: Server,
    pub(super) member: Member,
    pub(super) state: ServerState,
    /// Number of times that the server has started.
    pub(super) starts: u32,
}

/// Whether a server runs.
pub(super) enum ServerState {
    Runs,
    /// The server is suspended. The messages wait for it.
    Hangs(Vec<Waiting>),
    /// The server has ended. Messages of other servers wait for it, messages of clients are lost.
    IsDown(Vec<Waiting>),
}

/// A message that waits for a server.
pub(super) enum Waiting {
    OfClient(Parcel),
    OfServer(Socket, Bytes),
}

/// Something that happens to the servers at its time.
pub(super) enum Happening {
    /// A message of another server arrives.
    Arrives { at: usize, socket: Socket, message: Bytes },
    /// The time for one more outage.
    MayFail,
    /// An outage ends.
    Returns(usize),
    /// A server learns that another one is gone for good, which is wrong.
    Departs { told: usize, gone: usize },
    /// The routing threads know the storage servers again.
    ShowsServers,
}

/// All servers.
pub(super) struct Cluster {
    pub(super) rng: Rng,
    pub(super) now: Duration,
    pub(super) servers: Vec<SimServer>,
    pub(super) options: ClusterOptions,
    pub(super) misbehaviour: Misbehaviour,
    pub(super) outages: Outages,
    pub(super) durable: Durable,
    pub(super) news: News,
    /// The server and the thread that listen at each endpoint.
    endpoints: BTreeMap<String, (usize, Socket)>,
    queue: BTreeMap<(Duration, u64), Happening>,
    queued: u64,
}

impl Cluster {
    pub(super) fn new(seed: u64, has_isolation: bool) -> Self {
        let mut rng = Rng::with_seed(seed);
        let count = rng.u8(2..=3);
        let ip = |number| Ipv4Addr::new(10, 0, 0, number);
        let members: Vec<_> = (1..=count).map(|n| Member { ip: ip(n), port_offset: 0 }).collect();
        let options = ClusterOptions {
            replication: rng.usize(2..=members.len()),
            gossip_every: Duration::from_millis(rng.u64(100..10_000)),
            members,
        };
        let wrong_thread = if rng.bool() { rng.f64() * 0.05 } else { 0.0 };
        let misbehaviour =
            Misbehaviour { wrong_thread, seed: Some(seed), ..Misbehaviour::default() };
        let durabilities = if has_isolation { WITH_ISOLATION } else { WITHOUT_ISOLATION };
        let durability = durabilities[rng.usize(0..durabilities.len())];
        let first = options.members[0];
        let placement = Placement::new(first, &options.members, options.replication, THREADS);
        let mut cluster = Self {
            now: Duration::ZERO,
            servers: Vec::new(),
            durable: Durable::new(placement, options.members.clone(), durability),
            outages: Outages::new(has_isolation && durability != Durability::Living),
            news: News::default(),
            endpoints: endpoints(&options.members),
            queue: BTreeMap::new(),
            queued: 0,
            rng,
            options,
            misbehaviour,
        };
        for member in cluster.options.members.clone() {
            let machine = cluster.start(member, Store::default());
            let state = ServerState::Runs;
            cluster.servers.push(SimServer { machine, member, state, starts: 1 });
        }
        cluster.expect_outages();
        cluster
    }

    /// Starts a server with these values.
    pub(super) fn start(&self, member: Member, store: Store) -> Server {
        let storage = (0..THREADS).map(|thread| member.storage(thread)).collect();
        let endpoints = (vec![member.routing(0)], storage);
        Server::new(member, endpoints, &self.options, store, self.misbehaviour.clone())
    }

    /// Replicas that must acknowledge a write.
    pub(super) fn durability(&self) -> Durability {
        self.durable.durability()
    }

    /// Endpoints of the routing threads.
    pub(super) fn routing(&self) -> Vec<String> {
        self.options.members.iter().map(|member| member.routing(0)).collect()
    }

    /// The connection to an endpoint. `None` if the server is down.
    pub(super) fn connect(&mut self, now: Duration, to: &str) -> Option<Connection> {
        self.advance(now);
        let (server, socket) = self.endpoints.get(to).copied()?;
        let SimServer { state, starts, .. } = &self.servers[server];
        let is_down = matches!(state, ServerState::IsDown(_));
        (!is_down).then_some(Connection { server, socket, starts: *starts })
    }

    /// A message of a client arrives. Returns the replies.
    pub(super) fn receive(&mut self, now: Duration, parcel: &Parcel) -> Vec<Event> {
        self.advance(now);
        let Connection { server, socket, starts } = parcel.connection;
        let at = &mut self.servers[server];
        match &mut at.state {
            // The connection broke when the server died.
            _ if at.starts != starts => Vec::new(),
            ServerState::IsDown(_) => Vec::new(),
            ServerState::Hangs(waiting) => {
                waiting.push(Waiting::OfClient(parcel.clone()));
                Vec::new()
            }
            ServerState::Runs => self.handle(server, socket, &parcel.message),
        }
    }

    /// A message of another server arrives.
    fn arrives(&mut self, server: usize, socket: Socket, message: Bytes) {
        match &mut self.servers[server].state {
            ServerState::Hangs(waiting) | ServerState::IsDown(waiting) => {
                waiting.push(Waiting::OfServer(socket, message));
            }
            ServerState::Runs => drop(self.handle(server, socket, &message)),
        }
    }

    /// A server handles a message. Returns the replies to the client.
    pub(super) fn handle(&mut self, server: usize, socket: Socket, message: &Bytes) -> Vec<Event> {
        self.servers[server].machine.handle(socket, message.clone());
        let replies = self.settle(server);
        let is_write = |request: &KeyRequest| request.r#type == i32::from(RequestType::Put);
        if let Socket::Storage(_) | Socket::Gossip(_) = socket
            && let Some(request) = KeyRequest::decode(&**message).ok().filter(is_write)
        {
            request.tuples.iter().for_each(|tuple| self.note_write(&tuple.key));
        }
        let reply = |message: Vec<u8>| match socket {
            Socket::Routing(_) => Event::AddressAnswer(message.into()),
            _ => Event::KeyAnswer(message.into()),
        };
        replies.into_iter().map(reply).collect()
    }

    /// Lets a server send what is due. Returns the messages to clients.
    pub(super) fn settle(&mut self, server: usize) -> Vec<Vec<u8>> {
        let mut to_clients = Vec::new();
        self.servers[server].machine.settle(self.now);
        while let Some(reply) = self.servers[server].machine.next_reply(self.now) {
            let Some((at, socket)) = self.endpoints.get(&reply.to).copied() else {
                to_clients.push(reply.message);
                continue;
            };
            let delay = Duration::from_millis(self.rng.u64(0..LATENCY_MS_MAX));
            let message = reply.message.into();
            self.schedule(delay, Happening::Arrives { at, socket, message });
        }
        to_clients
    }

    /// Notes which servers have a key after a write.
    fn note_write(&mut self, key: &str) {
        let servers = &self.servers;
        let is_new = self
            .durable
            .note(key, self.outages.rule(), |server| servers[server].machine.stored(key));
        if is_new && let Some(object) = self.durable.get(key) {
            self.news.may_be_decided.extend(aft_store_anna::ids_in(key, &object));
            self.news.events.extend(retirement_step(key, &object).map(event_of));
        }
    }

    /// Notes again which servers have each key, after one has failed or restarted.
    pub(super) fn note_all(&mut self) {
        let keys = self.servers.iter().flat_map(|server| server.machine.keys());
        let mut keys: BTreeSet<_> = keys.map(str::to_owned).collect();
        keys.extend(self.durable.keys().cloned());
        keys.iter().for_each(|key| self.note_write(key));
    }

    /// Lets all messages between servers arrive that are on their way, and the answers to them.
    pub(super) fn hurry(&mut self) {
        let is_message = |happening: &Happening| matches!(happening, Happening::Arrives { .. });
        while self.queue.values().any(is_message) {
            let queue = std::mem::take(&mut self.queue);
            let (messages, rest): (Vec<_>, Vec<_>) =
                queue.into_iter().partition(|(_, happening)| is_message(happening));
            self.queue = rest.into_iter().collect();
            messages.into_iter().for_each(|(_, message)| self.happen(message));
        }
    }

    pub(super) fn schedule(&mut self, delay: Duration, happening: Happening) {
        self.queued += 1;
        self.queue.insert((self.now + delay, self.queued), happening);
    }

    /// Lets everything happen that is due.
    fn advance(&mut self, now: Duration) {
        loop {
            let runs = |server: &&SimServer| matches!(server.state, ServerState::Runs);
            let running = self.servers.iter().enumerate().filter(|(_, server)| runs(server));
            let due = running.filter_map(|(n, server)| Some((server.machine.next_due()?, n)));
            let (due, next) = (due.min(), self.queue.first_key_value().map(|((at, _), _)| *at));
            match (due, next) {
                (Some((at, server)), _) if at <= now && next.is_none_or(|next| at < next) => {
                    self.now = self.now.max(at);
                    self.settle(server);
                }
                (_, Some(next)) if next <= now => {
                    self.now = self.now.max(next);
                    if let Some((_, happening)) = self.queue.pop_first() {
                        self.happen(happening);
                    }
                }
                _ => break,
            }
        }
        self.now = self.now.max(now);
    }

    fn happen(&mut self, happening: Happening) {
        match happening {
            Happening::Arrives { at, socket, message } => self.arrives(at, socket, message),
            Happening::MayFail => self.may_fail(),
            Happening::Returns(server) => self.ends_outage(server),
            Happening::Departs { told, gone } => self.departs(told, gone),
            Happening::ShowsServers => self.hide_servers(false),
        }
    }

    /// Another program writes a value to all servers that keep the key.
    pub(super) fn write_everywhere(&mut self, key: &str, value: &Lattice) {
        let (lattice_type, payload) = (value.kind().into(), value.to_payload());
        let tuple = KeyTuple { key: key.into(), lattice_type, payload, ..KeyTuple::default() };
        let request = KeyRequest {
            r#type: RequestType::Put.into(),
            tuples: vec![tuple],
            ..Default::default()
        };
        let message = Bytes::from(request.encode_to_vec());
        for server in 0..self.servers.len() {
            // Only the thread that keeps the key stores the value.
            (0..THREADS).for_each(|n| self.arrives(server, Socket::Gossip(n), message.clone()));
        }
    }
}

fn endpoints(members: &[Member]) -> BTreeMap<String, (usize, Socket)> {
    let of_member = |(server, member): (usize, &Member)| {
        let threads = (0..THREADS).flat_map(|thread| {
            [
                (member.storage(thread), (server, Socket::Storage(thread))),
                (member.gossip(thread), (server, Socket::Gossip(thread))),
            ]
        });
        let others = [
            (member.routing(0), (server, Socket::Routing(0))),
            (member.join(), (server, Socket::Join)),
        ];
        threads.chain(others).collect::<Vec<_>>()
    };
    members.iter().enumerate().flat_map(of_member).collect()
}
