//! Messages over sockets. No other module uses the `zmq` crate.
//!
//! One thread owns all sockets. It sleeps in [`Sockets::wait`] until one of these happens:
//!
//! - A message can be read.
//! - A slow client can take more data.
//! - Another thread calls [`Wake::wake`].
//!
//! The thread does not poll on a short timer.
//!
//! Messages are single frames. Requests and replies travel from PUSH to PULL sockets, with two exceptions:
//!
//! - Clients of the plain Unix socket get each reply on the connection that carried the request
//!   ([`Sockets::next_unix_event`]).
//! - Programs that ask for the nodes of a cluster use ZeroMQ's request-reply pattern ([`ReqClient`] and
//!   [`Sockets::answer`]).
//!
//! Daemons with a cluster key speak over the [`Link`] instead. The same thread serves it ([`Sockets::link`]), and
//! also a sidecar's link to its schedulers ([`Sockets::scheduler_link`]).
//!
//! ZeroMQ does not guarantee delivery, and neither does this module. A message that cannot be delivered is dropped and
//! counted ([`DropCounts`]).
//!
//! [`Client`], [`UnixClient`] and [`Responder`] are the other side of the sockets, for benchmarks and tests.
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod accept_loop;
pub mod address;
mod client;
mod deferred;
mod descriptors;
pub mod http;
mod inbox;
mod joiner;
mod limiter;
mod local_peer;
mod local_users;
mod outbox;
mod parts;
mod poller;
mod rep_server;
mod req_client;
mod sending_user;
mod service_port;
mod service_sockets;
mod socket_file;
mod unix_socket;
mod waiting;
mod wake;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aft_link::Link;
pub use client::{Client, ClientContext, Responder, UnixClient};
use deferred::Deferred;
use descriptors::DescriptorBudget;
pub use descriptors::{
    TooFewDescriptors, check_descriptors, link_connections_max, network_connections_max,
    service_http_connections_max,
};
pub use inbox::Inbox;
use joiner::Joiner;
use limiter::ConnectionLimiter;
pub use local_peer::{has_no_listener, process_at};
pub use local_users::LocalUsers;
pub use outbox::{DeliveryTag, DropCounts, Outbox, OutboxLimits};
pub use parts::MessageParts;
use poller::{Poller, Source};
pub use rep_server::AnswerCounts;
use rep_server::RepServer;
pub use req_client::{ReqClient, ReqError};
pub use sending_user::Ends;
pub use service_port::{ClientMessage, Envelope, SocketPattern};
pub use service_sockets::ServiceSockets;
use unix_socket::UnixServer;
pub use unix_socket::parse as parse_unix_requests;
pub use unix_socket::{BadFrame, BodyTooLarge, RequestHandle, UnixEvent, UnixRequest};
pub use wake::Wake;

/// Why a socket cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    /// A call of libzmq failed.
    #[error("cannot {what} {endpoint}: {source}")]
    Socket {
        /// The operation that failed, such as `bind`.
        what: &'static str,
        /// The endpoint of the socket.
        endpoint: String,
        /// The error of libzmq.
        source: zmq::Error,
    },
    /// The Unix socket cannot be created, so no client can connect to it.
    #[error("cannot listen at {}: {source}", path.display())]
    Listen {
        /// The path of the socket file.
        path: PathBuf,
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// A file at the path of the socket is not a socket of this user.
    #[error("{} is {what}; remove it with: rm -r {}", path.display(), path.display())]
    PathOccupied {
        /// The path of that file.
        path: PathBuf,
        /// A description of that file, such as `a socket of the user 7`.
        what: String,
    },
    /// No server accepts connections at the Unix socket.
    #[error("cannot connect to {}: {source}", path.display())]
    Connect {
        /// The path of the socket file.
        path: PathBuf,
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// The kernel refused an event descriptor or the registration of one.
    #[error("cannot create an event descriptor: {0}")]
    Wake(#[from] std::io::Error),
}

/// Turns an error of libzmq into a [`TransportError`] that names the endpoint.
fn failed(what: &'static str, endpoint: &str) -> impl FnOnce(zmq::Error) -> TransportError {
    let endpoint = endpoint.to_owned();
    move |source| TransportError::Socket { what, endpoint, source }
}

/// Whether an endpoint has an IPv6 address, which libzmq must know before it connects. Only IPv6 addresses have
/// brackets.
fn is_ipv6(endpoint: &str) -> bool {
    endpoint.contains('[')
}

/// The longest ZeroMQ handshake. Then libzmq closes the connection.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// TCP keep-alive: seconds of silence before the first probe, seconds between two probes, and probes without an answer
/// before the connection ends.
const KEEPALIVE_IDLE_S: i32 = 60;
const KEEPALIVE_INTERVAL_S: i32 = 10;
const KEEPALIVE_PROBES: i32 = 6;

/// Makes libzmq close connections without a finished handshake, and connections to machines that are gone.
fn set_timeouts(socket: &zmq::Socket) -> zmq::Result<()> {
    socket.set_handshake_ivl(i32::try_from(HANDSHAKE_MAX.as_millis()).unwrap_or(i32::MAX))?;
    socket.set_tcp_keepalive(1)?;
    socket.set_tcp_keepalive_idle(KEEPALIVE_IDLE_S)?;
    socket.set_tcp_keepalive_intvl(KEEPALIVE_INTERVAL_S)?;
    socket.set_tcp_keepalive_cnt(KEEPALIVE_PROBES)
}

/// The destination of a reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplyTo {
    /// The endpoint of a socket that the client has bound.
    Endpoint(String),
    /// The connection that carried the request.
    Connection(RequestHandle),
}

impl fmt::Display for ReplyTo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Endpoint(endpoint) => f.write_str(endpoint),
            Self::Connection(handle) => handle.fmt(f),
        }
    }
}

/// The largest message, in bytes, whose parts are joined by the thread that owns the sockets. A separate thread joins
/// larger ones.
const JOINED_AT_ONCE_BYTES: usize = 256 << 10;

/// Stands for the plain Unix socket ([`Sockets::next_unix_event`]) in the list that [`Sockets::wait`] fills. All other
/// sockets have indexes from 0.
pub const UNIX_SOCKET_INDEX: usize = usize::MAX;
/// Stands for the link ([`Sockets::link`]) in the same list.
pub const LINK_INDEX: usize = usize::MAX - 1;
/// Stands for the link to schedulers ([`Sockets::scheduler_link`]) in the same list.
pub const SCHEDULER_LINK_INDEX: usize = usize::MAX - 2;

/// All sockets of one thread.
pub struct Sockets {
    poller: Poller,
    context: zmq::Context,
    limits: OutboxLimits,
    inboxes: Vec<Inbox>,
    // Must be dropped after the inboxes. A client that finds them without this socket takes the sidecar for the original AFT.
    unix_server: Option<UnixServer>,
    rep_servers: Vec<RepServer>,
    link: Option<Link>,
    scheduler_link: Option<Link>,
    outbox: Outbox,
    joiner: Joiner,
    // Must be dropped after the sockets that it monitors.
    limiter: ConnectionLimiter,
    wake: Arc<Wake>,
}

impl Sockets {
    /// Creates a set without sockets.
    pub fn new(mut limits: OutboxLimits) -> Result<Self, TransportError> {
        let context = zmq::Context::new();
        let wake = Arc::new(Wake::new()?);
        limits.peers_max = limits.peers_max.min(DescriptorBudget::of_this_process().replies);
        let outbox = Outbox::new(context.clone(), limits.clone());
        let poller = Poller::new()?;
        poller.watch(&*wake, Source::Wake)?;
        Ok(Self {
            poller,
            context,
            limits,
            unix_server: None,
            inboxes: Vec::new(),
            rep_servers: Vec::new(),
            link: None,
            scheduler_link: None,
            outbox,
            joiner: Joiner::new(wake.clone()),
            limiter: ConnectionLimiter::new(wake.clone(), DescriptorBudget::of_this_process())?,
            wake,
        })
    }

    /// Binds one more PULL socket. Its index is the number of sockets that were bound before.
    ///
    /// If the port is `*`, the system chooses a port, and [`Inbox::endpoint`] tells which.
    pub fn bind(&mut self, endpoint: &str, message_bytes_max: usize) -> Result<(), TransportError> {
        let mut inbox = Inbox::bind(&self.context, endpoint, message_bytes_max)?;
        if endpoint.starts_with("tcp://") {
            inbox.watch_port(&self.context, &mut self.limiter)?;
        }
        self.add(inbox)
    }

    /// Binds one more PULL socket to a file. The group of the file may connect, too.
    pub fn bind_file(
        &mut self,
        path: &Path,
        message_bytes_max: usize,
    ) -> Result<(), TransportError> {
        let inbox = Inbox::bind_file(&self.context, path, message_bytes_max, &mut self.limiter)?;
        self.add(inbox)
    }

    fn add(&mut self, inbox: Inbox) -> Result<(), TransportError> {
        self.poller.watch_signals(inbox.descriptor(), Source::Inbox(self.inboxes.len() as u16))?;
        self.inboxes.push(inbox);
        Ok(())
    }

    /// Creates the files of ZeroMQ sockets again that somebody has removed, and returns their number. Open connections
    /// stay.
    pub fn restore_files(&mut self) -> Result<usize, TransportError> {
        let mut restored = 0;
        for inbox in &mut self.inboxes {
            restored += usize::from(inbox.restore_file()?);
        }
        Ok(restored)
    }

    /// Creates the file of the plain Unix socket again if somebody has removed it. Returns whether the file was missing.
    pub fn restore_unix_file(&mut self) -> Result<bool, TransportError> {
        self.unix_server.as_mut().map_or(Ok(false), UnixServer::restore_file)
    }

    /// Listens on a plain Unix socket, whose clients get replies on their own connections. Fails if the path is in use
    /// by something other than a socket of this user.
    pub fn bind_unix_server(
        &mut self,
        path: &Path,
        message_bytes_max: usize,
    ) -> Result<(), TransportError> {
        let (limits, epoll) = (self.limits.clone(), self.poller.epoll());
        self.unix_server = Some(UnixServer::bind(path, message_bytes_max, limits, epoll)?);
        Ok(())
    }

    /// The next request or error from the plain Unix socket, if there is one. `now` is the time on the clock of
    /// [`Self::tick`].
    pub fn next_unix_event(&mut self, now: Duration) -> Option<UnixEvent> {
        self.unix_server.as_mut()?.receive(now)
    }

    /// Closes the connection of a client of the plain Unix socket, because its request cannot be answered.
    pub fn close_connection(&mut self, on: RequestHandle) {
        if let Some(unix_server) = &mut self.unix_server {
            unix_server.close_connection(on);
        }
    }

    /// The [ids](RequestHandle::connection_id) of the plain Unix socket's connections that have closed since the last call.
    /// The owner of the socket must call this regularly, because the list has no limit.
    pub fn take_closed_connections(&mut self) -> Vec<u64> {
        self.unix_server.as_mut().map(UnixServer::take_closed).unwrap_or_default()
    }

    /// The number of the process that has opened a connection to the plain Unix socket. `None` if this process cannot see it.
    pub fn process_of(&self, request: RequestHandle) -> Option<u32> {
        self.unix_server.as_ref()?.process_of(request)
    }

    /// The number of clients of the plain Unix socket.
    pub fn unix_clients(&self) -> usize {
        self.unix_server.as_ref().map_or(0, UnixServer::clients)
    }

    /// Sends a reply. If the client is slow, the reply waits in a queue; if the queue is full, the reply is dropped and
    /// counted. At `until` or later, sending does not start any more. Returns how many bytes were copied.
    pub fn reply(
        &mut self,
        to: &ReplyTo,
        answer: impl Into<MessageParts>,
        until: Option<Duration>,
    ) -> usize {
        let answer = answer.into();
        match (to, &mut self.unix_server) {
            (ReplyTo::Endpoint(endpoint), _) => return self.send_joined(endpoint, answer, until),
            (ReplyTo::Connection(handle), Some(unix_server)) => {
                unix_server.send(*handle, answer, until)
            }
            (ReplyTo::Connection(_), None) => {}
        }
        0
    }

    fn send_joined(
        &mut self,
        endpoint: &str,
        answer: MessageParts,
        until: Option<Duration>,
    ) -> usize {
        let bytes = answer.len();
        let is_large = answer.is_in_parts() && bytes > JOINED_AT_ONCE_BYTES;
        if is_large && !self.outbox.has_room(endpoint, bytes) {
            self.outbox.drop_full();
            return 0;
        }
        // Above this limit the message is joined here: the replies that one client does not take must not cost other
        // clients theirs.
        let answer = if is_large && self.joiner.bytes() + bytes <= self.limits.bytes_max {
            match self.joiner.join(endpoint.to_owned(), answer, until) {
                Ok(()) => return 0,
                Err((_, answer, _)) => answer,
            }
        } else {
            answer
        };
        self.outbox.send_until(endpoint, answer.into_vec(), until);
        bytes
    }

    /// Sets the time since when requests may have waited on the plain Unix socket because this process stood still.
    /// `None` means that the process did not stand still.
    pub fn set_process_stalled_since(&mut self, since: Option<Duration>) {
        if let Some(unix_server) = &mut self.unix_server {
            unix_server.set_stalled_since(since);
        }
    }

    /// Takes waiting requests from a PULL socket and records `now` as their arrival time. [`Self::next_pulled`] returns
    /// them.
    pub fn pull(&self, socket: usize, now: Duration) {
        if let Some(inbox) = self.inboxes.get(socket) {
            inbox.pull(now);
        }
    }

    /// The next request that [`Self::pull`] has taken from a socket, with its arrival time.
    pub fn next_pulled(&self, socket: usize) -> Option<(Duration, bytes::Bytes)> {
        self.inboxes.get(socket)?.next_pulled()
    }

    /// The number of connections to the bound ZeroMQ sockets. Clients of [`next_unix_event`](Self::next_unix_event) do
    /// not count.
    pub fn connections(&self) -> usize {
        self.limiter.connections()
    }

    /// Sets the time for all sockets and does the work that is due, such as sending queued messages and giving up on
    /// stalled peers.
    pub fn tick(&mut self, elapsed: Duration) {
        self.outbox.tick(elapsed);
        self.link.iter_mut().chain(&mut self.scheduler_link).for_each(|link| link.tick(elapsed));
        while let Some(joined) = self.joiner.next() {
            self.outbox.send_until(&joined.endpoint, joined.bytes, joined.until);
        }
        self.inboxes.iter_mut().for_each(|inbox| inbox.tick(elapsed));
        self.rep_servers.iter_mut().for_each(|rep_server| rep_server.tick(elapsed));
        if let Some(unix_server) = &mut self.unix_server {
            unix_server.tick(elapsed);
        }
    }

    /// When [`tick`](Self::tick) should be called next, if nothing else happens.
    pub fn next_tick(&self) -> Option<Duration> {
        let unix = self.unix_server.as_ref().and_then(UnixServer::next_tick);
        let inboxes = self.inboxes.iter().filter_map(Inbox::next_tick);
        let bound = inboxes.chain(self.rep_servers.iter().filter_map(RepServer::next_tick));
        let links = self.links().map(Link::next_tick);
        self.outbox.next_tick().into_iter().chain(unix).chain(bound).chain(links).min()
    }

    /// Bytes of messages that wait for slow peers and clients.
    pub fn queued_bytes(&self) -> usize {
        let unix = self.unix_server.as_ref().map_or(0, UnixServer::queued_bytes);
        self.outbox.queued_bytes() + self.joiner.bytes() + unix
    }

    /// Whether a message waits for a peer or client that may still take it.
    pub fn has_unsent(&self) -> bool {
        let unix = self.unix_server.as_ref().map_or(0, UnixServer::queued_bytes);
        let link = self.links().any(Link::has_unsent);
        self.outbox.has_unsent() || link || self.joiner.bytes() + unix > 0
    }

    /// The number of messages dropped since the start, by reason.
    pub fn drops(&self) -> DropCounts {
        let unix = self.unix_server.as_ref().map(UnixServer::drops).unwrap_or_default();
        self.outbox.drops() + unix
    }

    /// Binds one more socket that answers ZeroMQ REQ sockets.
    pub fn bind_rep_server(&mut self, endpoint: &str) -> Result<(), TransportError> {
        let mut rep_server = RepServer::bind(&self.context, endpoint)?;
        if endpoint.starts_with("tcp://") {
            rep_server.watch_port(&self.context, endpoint, &mut self.limiter)?;
        }
        self.poller.watch_signals(rep_server.descriptor(), Source::RepServers)?;
        self.rep_servers.push(rep_server);
        Ok(())
    }

    /// Answers the waiting requests of REQ sockets, up to a limit. If more requests wait, the next [`wait`](Self::wait)
    /// returns at once.
    pub fn answer(&self, mut reply: impl FnMut() -> Vec<u8>) -> AnswerCounts {
        let mut all = AnswerCounts::default();
        for rep_server in &self.rep_servers {
            let AnswerCounts { answered, dropped } = rep_server.answer(&mut reply);
            all.answered += answered;
            all.dropped += dropped;
        }
        all
    }

    /// The PULL socket with this index.
    pub fn inbox(&self, number: usize) -> Option<&Inbox> {
        self.inboxes.get(number)
    }

    /// Serves a link beside the other sockets. [`Self::tick`] reads its messages.
    pub fn set_link(&mut self, link: Option<Link>) -> Result<(), TransportError> {
        link.iter().try_for_each(|link| self.poller.watch(link, Source::Link))?;
        self.link = link;
        Ok(())
    }

    /// The link to other daemons, if there is one.
    pub fn link(&mut self) -> Option<&mut Link> {
        self.link.as_mut()
    }

    /// Serves a second link, so that the messages of schedulers never mix with those of other nodes.
    pub fn set_scheduler_link(&mut self, link: Link) -> Result<(), TransportError> {
        self.poller.watch(&link, Source::SchedulerLink)?;
        self.scheduler_link = Some(link);
        Ok(())
    }

    /// Closes the link to schedulers, and drops the messages that wait in it.
    pub fn close_scheduler_link(&mut self) {
        self.scheduler_link = None;
    }

    /// The link to schedulers, if there is one.
    pub fn scheduler_link(&mut self) -> Option<&mut Link> {
        self.scheduler_link.as_mut()
    }

    fn links(&self) -> impl Iterator<Item = &Link> {
        self.link.iter().chain(&self.scheduler_link)
    }

    /// The queue of outgoing messages.
    pub fn outbox(&mut self) -> &mut Outbox {
        &mut self.outbox
    }

    /// Wakes [`wait`](Self::wait) from any thread.
    pub fn waker(&self) -> Arc<Wake> {
        self.wake.clone()
    }
}
