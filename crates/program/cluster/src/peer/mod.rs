//! Messages between nodes. Both [channels](crate::channels) carry the same bytes.
//!
//! On the plain ports, each node binds a ZeroMQ PULL socket per kind of message, and other nodes connect PUSH sockets. A
//! request names the endpoint for its reply. Replies arrive on sockets of their own.
//!
//! On the link, a frame names the kind of its message, and a reply takes the connection of its request.
//!
//! On both channels, a large reply goes in `parts`, and each message ends with a `stamp` for the `store_check`.

mod bad_message_log;
mod codec;
mod identity_keeper;
mod known;
mod load_codec;
mod parts;
mod reply_route;
mod stamp;
mod store_check;
mod txn_codec;

use aft_node::{Address, PeerMessage};
use aft_ops::clock::Clock;
use aft_transport::{LINK_INDEX, Sockets, TransportError};
use known::KnownNodes;
use parts::{Batch, Part, PartReceiver, PartSender};
use stamp::Stamp;
use store_check::{Action, Arrival, StoreCheck};
use tokio::sync::{mpsc, watch};

use crate::channels::{Channels, LINK_PORT, LinkError, kind};
use aft_transport::address;
pub use aft_transport::address::{
    BadAddress, NodeAddress, node_name, normalize, peer as peer_name,
};
pub use bad_message_log::BadMessageLog;
pub use codec::BadMessage;
pub use codec::{decode_anonymous, decode_list, encode_commits, encode_recovered_commits};
pub use identity_keeper::{IdentityKeeper, IdentityRead};
pub use load_codec::{ClientPorts, decode_load_reply, encode_load_request};

/// The sockets of a node, in the order in which they are bound. The values are the ports, before the port offset is
/// added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Socket {
    /// New commits, and requests about them.
    Gossip = 7777,
    /// Replies to migration requests.
    MigrationReplies = 9000,
    /// Replies to requests on the socket [`Self::Commits`].
    CommitReplies = 9001,
    /// Requests for values that a running transaction has buffered on this node.
    BufferedReadRequests = 9100,
    /// Replies to requests for buffered values.
    BufferedReadReplies = 9200,
    /// Requests to continue a transaction on another node.
    MigrationRequests = 10000,
    /// Requests about the commit of a transaction that ran on several nodes.
    Commits = 10100,
}

impl Socket {
    const ALL: [Self; 7] = [
        Self::Gossip,
        Self::MigrationReplies,
        Self::CommitReplies,
        Self::BufferedReadRequests,
        Self::BufferedReadReplies,
        Self::MigrationRequests,
        Self::Commits,
    ];

    fn port(self) -> u16 {
        self as u16
    }

    /// The kind of this socket's messages on the link: the socket's place in [`Self::ALL`].
    fn kind(self) -> u8 {
        Self::ALL.iter().take_while(|socket| **socket != self).count() as u8
    }

    /// The socket for the requests whose replies arrive on this socket.
    fn of_requests(self) -> Option<Self> {
        match self {
            Self::MigrationReplies => Some(Self::MigrationRequests),
            Self::BufferedReadReplies => Some(Self::BufferedReadRequests),
            Self::CommitReplies => Some(Self::Commits),
            _ => None,
        }
    }

    fn decode(self, message: bytes::Bytes) -> Result<PeerMessage, BadMessage> {
        match self {
            Self::Gossip => codec::decode_list(message),
            Self::MigrationReplies => txn_codec::decode_migration_reply(message),
            Self::CommitReplies => txn_codec::decode_commit_response(message),
            Self::BufferedReadRequests => txn_codec::decode_buffered_read_request(message),
            Self::BufferedReadReplies => txn_codec::decode_buffered_read_reply(message),
            Self::MigrationRequests => txn_codec::decode_migration_request(&message),
            Self::Commits => txn_codec::decode_commit_request(message),
        }
    }
}

/// The ports of a node with this port offset. Ports above 65535 are left out.
pub fn ports(offset: u16) -> impl Iterator<Item = u16> {
    let all = Socket::ALL.into_iter().map(Socket::port).chain([LINK_PORT]);
    all.filter_map(move |port| port.checked_add(offset))
}

/// The port on which nodes and managers receive new commits, before the port offset is added.
pub const GOSSIP_PORT: u16 = Socket::Gossip as u16;
/// The port on which a manager answers requests for the list of nodes, before the port offset is added.
pub const MEMBERS_PORT: u16 = 7007;

/// The endpoint of a port of the node or manager at the address `name`. `None` if the port number plus the offset
/// exceeds 65535.
pub fn endpoint(name: &str, port: u16) -> Result<Option<String>, BadAddress> {
    NodeAddress::parse(name).map(|address| address.endpoint(port))
}

/// The largest accepted message, in bytes.
const MESSAGE_BYTES_MAX: usize = 512 << 20;

/// Why other nodes cannot reach this node.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    /// The port offset moves a port above 65535. Holds the offset.
    #[error("a port-offset of {0} is too large: ports end at 65535")]
    PortOffset(u16),
    /// A socket cannot be bound.
    #[error("{0}; other nodes connect to this socket. Choose another --port-offset or --ip")]
    Socket(#[from] TransportError),
    /// The link cannot be used.
    #[error(transparent)]
    Link(#[from] LinkError),
}

/// The sockets on which a node receives messages from other nodes.
pub struct PeerSockets {
    channels: Channels,
    /// The manager, which gets messages although it is no member.
    manager: Option<Address>,
    /// The index of the first socket for nodes among all sockets of the process.
    first: usize,
    traffic: Traffic,
    /// What load balancers tell clients.
    client_ports: ClientPorts,
    ready: watch::Sender<bool>,
    known: KnownNodes,
    clock: Clock,
    sending: PartSender,
    receiving: PartReceiver,
    /// The number of the last request, if its sender takes parts. The node replies to such a request at once.
    takes_parts: Option<u64>,
    /// The node whose part of a reply was the last message.
    progress: Option<Address>,
    store_check: StoreCheck,
    /// Leads to the [`IdentityKeeper`].
    identity_reads: Option<mpsc::UnboundedSender<identity_keeper::ReadRequest>>,
}

/// Messages and bytes between this node and others since the start, without the overhead of the transport.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize)]
pub struct Traffic {
    /// Messages handed to the transport. Some may have been lost.
    pub messages_sent: u64,
    /// Bytes of the messages handed to the transport.
    pub bytes_sent: u64,
    /// Messages received.
    pub messages_received: u64,
    /// Bytes of the messages received.
    pub bytes_received: u64,
}

impl PeerSockets {
    /// Binds the sockets of a node. `bound` is the number of sockets that were bound before.
    pub fn bind(
        sockets: &mut Sockets,
        bound: usize,
        channels: Channels,
        manager: Option<Address>,
    ) -> Result<Self, PeerError> {
        let own = channels.own();
        // Requests name these endpoints on both channels.
        for socket in Socket::ALL {
            let endpoint =
                own.endpoint(socket.port()).ok_or(PeerError::PortOffset(own.offset()))?;
            if channels.has_plain() {
                sockets.bind(&endpoint, MESSAGE_BYTES_MAX)?;
            }
        }
        sockets.set_link(channels.listen()?)?;
        Ok(Self {
            channels,
            manager,
            first: bound,
            traffic: Traffic::default(),
            client_ports: ClientPorts::default(),
            ready: watch::Sender::new(true),
            known: KnownNodes::default(),
            clock: Clock::start(),
            sending: PartSender::new(own.to_string()),
            receiving: PartReceiver::default(),
            takes_parts: None,
            progress: None,
            store_check: StoreCheck::default(),
            identity_reads: None,
        })
    }

    /// From now on, refuses the messages of sidecars that use another store than the keeper. `process` is a random number.
    pub fn check_stores(&mut self, keeper: &IdentityKeeper, process: u64) {
        self.store_check = StoreCheck::new(self.channels.own().to_string(), process, keeper.first);
        self.identity_reads = Some(keeper.sender.clone());
    }

    /// Takes what the [`IdentityKeeper`] has reported.
    pub fn note_identity(&mut self, sockets: &mut Sockets, read: Option<IdentityRead>) {
        self.store_check.finish_read(self.clock.elapsed(), read);
        self.act_for_store_check(sockets);
    }

    /// Whether messages that have waited for the store's identity are ready. [`receive`](Self::receive) returns them first,
    /// for any socket.
    pub fn has_released(&self) -> bool {
        !self.store_check.released.is_empty()
    }

    fn act_for_store_check(&mut self, sockets: &mut Sockets) {
        while let Some(action) = self.store_check.actions.pop_front() {
            match action {
                // The keeper ends only with the process.
                Action::Read(request) => {
                    drop(self.identity_reads.as_ref().map(|reads| reads.send(request)));
                }
                Action::Report(to, stamp) => {
                    let Ok(node) = NodeAddress::parse(&to) else { continue };
                    let mut body = Vec::new();
                    stamp.add_to(Socket::Gossip, &mut body);
                    self.channels.send(sockets, node, (kind::GOSSIP, GOSSIP_PORT), body);
                }
                Action::LogRefusal(peer) => {
                    let own = self.channels.own();
                    tracing::warn!(
                        event = "peer.other_store",
                        peer,
                        "the sidecar at {peer} uses another store than this one at {own}, so its messages are refused; \
                         correct --peer, --manager or --dns, or the options of the store"
                    );
                }
            }
        }
    }

    /// Sets where this node serves clients over the network.
    pub fn set_client_ports(&mut self, ports: ClientPorts) {
        self.client_ports = ports.seen_from_outside(self.channels.own().ip());
    }

    /// Set this to whether the node can take new work, for load balancers.
    pub fn ready(&self) -> watch::Sender<bool> {
        self.ready.clone()
    }

    /// Replaces the list of the other nodes.
    pub fn set_members(&mut self, members: &[Address]) {
        self.known.set_members(self.channels.own(), members);
    }

    /// Takes one message from the socket with this index, if there is one. The result is `Ok(None)` for a message that holds
    /// nothing for the node, such as one part of a reply.
    pub fn receive(
        &mut self,
        sockets: &mut Sockets,
        number: usize,
    ) -> Option<Result<Option<PeerMessage>, BadMessage>> {
        if let Some(arrival) = self.store_check.released.pop_front() {
            return Some(self.take_admitted(sockets, arrival));
        }
        if number == LINK_INDEX {
            let aft_link::Message { connection, kind, body } = sockets.link()?.receive()?;
            return Some(self.take(sockets, kind.into(), body, Some(connection)));
        }
        let body = sockets.inbox(number)?.receive()?;
        Some(self.take(sockets, number.checked_sub(self.first)?, body, None))
    }

    /// The node that is sending a large reply, if the last message has brought a part of it.
    pub fn take_progress(&mut self) -> Option<Address> {
        self.progress.take()
    }

    /// Handles a message of the socket with this place in [`Socket::ALL`]. `connection` is `None` for the plain ports.
    fn take(
        &mut self,
        sockets: &mut Sockets,
        place: usize,
        body: bytes::Bytes,
        connection: Option<aft_link::ConnectionId>,
    ) -> Result<Option<PeerMessage>, BadMessage> {
        self.traffic.messages_received += 1;
        self.traffic.bytes_received += body.len() as u64;
        let socket = *Socket::ALL.get(place).ok_or_else(|| unknown_kind(place))?;
        let stamp = Stamp::of(socket, &body)?;
        let arrival = Arrival { socket, body, connection };
        let Some(stamp) = stamp else { return self.take_admitted(sockets, arrival) };
        let admitted = self.store_check.admit(self.clock.elapsed(), stamp, arrival);
        self.act_for_store_check(sockets);
        admitted?.map_or(Ok(None), |arrival| self.take_admitted(sockets, arrival))
    }

    /// Handles a message whose sender uses the same store, or has no identity of a store.
    fn take_admitted(
        &mut self,
        sockets: &mut Sockets,
        Arrival { socket, body, connection }: Arrival,
    ) -> Result<Option<PeerMessage>, BadMessage> {
        let whole = match Part::parse(&body) {
            Some(part) => self.take_part(sockets, socket, &part?),
            None => Some(body),
        };
        let Some(body) = whole else { return Ok(None) };
        let decoded = self.decode(socket, body.clone(), connection.is_none());
        let message = match connection {
            Some(connection) => reply_route::redirect(decoded, connection)?,
            None => decoded?,
        };
        if let Some((number, reply_to)) = asks_for_much(&message) {
            if let Some(again) = self.sending.repeated(self.clock.elapsed(), number, reply_to) {
                self.send_batch(sockets, Some(again));
                return Ok(None);
            }
            self.takes_parts = parts::is_offered(socket, &body).then_some(number);
        }
        Ok(Some(message))
    }

    /// Handles a part or an acknowledgement. Returns the reply that the part has completed.
    fn take_part(
        &mut self,
        sockets: &mut Sockets,
        socket: Socket,
        part: &Part,
    ) -> Option<bytes::Bytes> {
        let now = self.clock.elapsed();
        if part.is_acknowledgement() {
            let next = self.sending.acknowledged(now, part);
            self.send_batch(sockets, next);
            return None;
        }
        // A request goes only to a known node, and so does an acknowledgement.
        let requests = socket.of_requests().filter(|_| self.known.has(&part.holder))?;
        let arrival = self.receiving.add(now, part)?;
        self.send_body(
            sockets,
            &part.holder,
            (requests.kind(), requests.port()),
            arrival.acknowledgement,
        );
        self.progress = arrival.is_progress.then(|| part.holder.as_str().into());
        arrival.reply
    }

    /// Decodes a message, and takes note of its sender.
    fn decode(
        &mut self,
        socket: Socket,
        body: bytes::Bytes,
        is_plain: bool,
    ) -> Result<PeerMessage, BadMessage> {
        let message = socket.decode(body)?;
        self.known.receive(&message);
        match &message {
            PeerMessage::Commits(batch) => self.channels.heard(&batch.origin.node, is_plain),
            PeerMessage::LoadRequest(asked) => self.channels.heard(&asked.reply_to, is_plain),
            _ => {}
        }
        Ok(message)
    }

    /// Sends a message to a node, or as the reply to a request. Returns the size of the
    /// message in bytes. If `to` is not a valid address, or a request is for an unknown node, nothing is sent.
    pub fn send(&mut self, sockets: &mut Sockets, to: &str, message: &PeerMessage) -> usize {
        if !self.known.may_send(to, message) {
            tracing::warn!(
                event = "peer.not_member",
                node = to,
                "a request names a node that is no member, so it is not sent"
            );
            return 0;
        }
        let (socket, bytes) = self.encode(message);
        let bytes =
            if asks_for_much(message).is_some() { parts::offer(socket, bytes) } else { bytes };
        let (length, now) = (bytes.len(), self.clock.elapsed());
        match message {
            PeerMessage::LoadReply(_) => {
                self.send_body(sockets, to, (kind::LOAD_REPLY, socket.port()), bytes)
            }
            _ => match large_reply(message).filter(|number| self.takes_parts == Some(*number)) {
                Some(number) => {
                    let first = self.sending.begin(now, number, (to.into(), socket), bytes);
                    self.send_batch(sockets, first);
                }
                None => self.send_body(sockets, to, (socket.kind(), socket.port()), bytes),
            },
        }
        if matches!(message, PeerMessage::Commits(_)) {
            // Gossip is regular, also when all other nodes have died.
            self.sending.forget_idle(now);
            self.receiving.forget_idle(now);
        }
        length
    }

    fn send_batch(&mut self, sockets: &mut Sockets, batch: Option<Batch>) {
        let Some(Batch { to, socket, messages }) = batch else { return };
        for body in messages {
            self.send_body(sockets, &to, (socket.kind(), socket.port()), body);
        }
    }

    /// Stamps and dispatches a message, and counts it.
    fn send_body(&mut self, sockets: &mut Sockets, to: &str, place: (u8, u16), mut body: Vec<u8>) {
        // The reply to a load balancer has no socket here, and needs no stamp.
        if let Some((socket, stamp)) =
            Socket::ALL.get(usize::from(place.0)).zip(self.store_check.stamp())
        {
            stamp.add_to(*socket, &mut body);
        }
        let length = body.len();
        if self.dispatch(sockets, to, place, body).is_some() {
            self.traffic.messages_sent += 1;
            self.traffic.bytes_sent += length as u64;
        }
    }

    /// Hands a message to the channel that leads to `to`. `None` if no channel does.
    fn dispatch(
        &self,
        sockets: &mut Sockets,
        to: &str,
        (kind, port): (u8, u16),
        body: Vec<u8>,
    ) -> Option<()> {
        if let Some(connection) = reply_route::connection(to) {
            sockets.link()?.reply(connection, kind, body);
        } else if let Ok(node) = NodeAddress::parse(to)
            && (self.known.has(to) || self.manager.as_deref() == Some(to))
        {
            self.channels.send(sockets, node, (kind, port), body);
        } else if self.channels.has_plain() {
            let of_node = || NodeAddress::parse(to).ok()?.endpoint(port);
            sockets.outbox().send(&address::parse_endpoint(to).or_else(of_node)?, body);
        } else {
            return None;
        }
        Some(())
    }

    /// The messages and bytes sent and received since the start.
    pub fn traffic(&self) -> Traffic {
        self.traffic
    }

    fn encode(&self, message: &PeerMessage) -> (Socket, Vec<u8>) {
        let own = self.channels.own();
        let answered_at = |socket: Socket| own.endpoint(socket.port()).unwrap_or_default();
        match message {
            PeerMessage::Commits(batch) => (Socket::Gossip, codec::encode_commits(batch)),
            PeerMessage::ResendRequest(asked) => {
                (Socket::Gossip, codec::encode_resend_request(asked))
            }
            PeerMessage::RecoveredCommits(found) => {
                (Socket::Gossip, codec::encode_recovered_commits(found))
            }
            PeerMessage::GraceRequest(ask) => (Socket::Gossip, codec::encode_grace_request(ask)),
            PeerMessage::GraceReply(answer) => (Socket::Gossip, codec::encode_grace_reply(answer)),
            PeerMessage::Precedence(asked) => (Socket::Gossip, txn_codec::encode_precedence(asked)),
            PeerMessage::MigrationRequest(asked) => {
                let answer = answered_at(Socket::MigrationReplies);
                (Socket::MigrationRequests, txn_codec::encode_migration_request(asked, &answer))
            }
            PeerMessage::MigrationReply(answer) => {
                (Socket::MigrationReplies, txn_codec::encode_migration_reply(answer))
            }
            PeerMessage::BufferedReadRequest(asked) => {
                let answer = answered_at(Socket::BufferedReadReplies);
                (
                    Socket::BufferedReadRequests,
                    txn_codec::encode_buffered_read_request(asked, &answer),
                )
            }
            PeerMessage::BufferedReadReply(answer) => {
                (Socket::BufferedReadReplies, txn_codec::encode_buffered_read_reply(answer))
            }
            PeerMessage::GatherRequest(asked) => {
                let answer = answered_at(Socket::CommitReplies);
                (Socket::Commits, txn_codec::encode_gather_request(asked, &answer))
            }
            PeerMessage::GatherReply(answer) => {
                (Socket::CommitReplies, txn_codec::encode_gather_reply(answer))
            }
            PeerMessage::Finished(told) => (Socket::Commits, txn_codec::encode_finished(told)),
            PeerMessage::ForwardRequest(asked) => {
                let answer = answered_at(Socket::CommitReplies);
                (Socket::Commits, txn_codec::encode_forward_request(asked, &answer))
            }
            PeerMessage::ForwardReply(answer) => {
                (Socket::CommitReplies, txn_codec::encode_forward_reply(answer))
            }
            PeerMessage::ProbeRequest(asked) => {
                let answer = answered_at(Socket::CommitReplies);
                (Socket::Commits, txn_codec::encode_probe_request(asked, &answer))
            }
            PeerMessage::ProbeReply(answer) => {
                (Socket::CommitReplies, txn_codec::encode_probe_reply(answer))
            }
            PeerMessage::LoadRequest(asked) => {
                (Socket::Gossip, load_codec::encode_load_request(asked))
            }
            PeerMessage::LoadReply(answer) => {
                let ports = ClientPorts { is_unready: !*self.ready.borrow(), ..self.client_ports };
                (Socket::Gossip, load_codec::encode_load_reply(answer, ports))
            }
        }
    }
}

/// The number and the reply address of a request whose reply may be large.
fn asks_for_much(message: &PeerMessage) -> Option<(u64, &Address)> {
    match message {
        PeerMessage::MigrationRequest(asked) => Some((asked.number, &asked.reply_to)),
        PeerMessage::BufferedReadRequest(asked) => Some((asked.number, &asked.reply_to)),
        PeerMessage::GatherRequest(asked) => Some((asked.number, &asked.reply_to)),
        _ => None,
    }
}

/// The number of the request, for a reply that may be large.
fn large_reply(message: &PeerMessage) -> Option<u64> {
    match message {
        PeerMessage::MigrationReply(answer) => Some(answer.number),
        PeerMessage::BufferedReadReply(answer) => Some(answer.number),
        PeerMessage::GatherReply(answer) => Some(answer.number),
        _ => None,
    }
}

/// The error for a message on the link that this daemon does not expect.
pub(crate) fn unknown_kind(kind: impl std::fmt::Display) -> BadMessage {
    BadMessage::Invalid(format!("the kind {kind}, which this daemon does not know"))
}

/// Decodes a message. The first byte selects the socket on which the message arrives. For the fuzzers.
pub fn parse(bytes: &[u8]) {
    let Some((socket, message)) = bytes.split_first() else { return };
    let message = bytes::Bytes::copy_from_slice(message);
    if let Some(socket) = Socket::ALL.get(usize::from(*socket) % Socket::ALL.len()) {
        drop(socket.decode(message.clone()));
        drop(Stamp::of(*socket, &message));
    }
    if let Some(Ok(part)) = Part::parse(&message) {
        PartReceiver::default().add(std::time::Duration::ZERO, &part);
    }
    parts::is_offered(Socket::Commits, &message);
    drop(load_codec::decode_load_reply(message.clone()));
    drop(codec::decode_anonymous(message));
}
