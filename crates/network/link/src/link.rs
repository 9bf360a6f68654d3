//! All connections of one daemon.

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::mem::MaybeUninit;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use foldhash::HashMap;
use metrics::describe_counter;
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::event::{PollFd, PollFlags, Timespec};

use crate::budget::Budget;
use crate::connection::{Connection, Phase};
use crate::frame::{MESSAGE_BYTES_MAX, RENEW, WELCOME};
use crate::refusal::{Ended, RefusalLog};
use crate::route::Route;
use crate::socket;
use crate::tls::ClusterKey;

/// The data of the listener in epoll. No connection has this id.
const LISTENER: u64 = 0;
/// The most connections that are served, and the most that are accepted, before the owner does other work.
const EVENTS_PER_TURN: usize = 32;
const ACCEPTS_PER_TURN: usize = 8;
/// The most accepted connections whose other side has not shown its key. The oldest gives way to a new one.
const HANDSHAKES_MAX: usize = 256;
/// The most bytes of messages that wait to be sent, and as many of large messages that are arriving.
const BUDGET_BYTES: usize = MESSAGE_BYTES_MAX + (64 << 20);
const READ_BYTES: usize = 64 << 10;
/// How often the key and the time limits are checked.
const CHECK_EACH: Duration = Duration::from_millis(500);
/// A connection is replaced at this age, so that no connection outlives the validity of a key by much.
const AGE_MAX: Duration = Duration::from_secs(3_600);
/// A receiver that gets no message for this time is forgotten.
const IDLE_MAX: Duration = Duration::from_secs(120);
/// A receiver is logged as unreachable after this time. A restart takes less.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(10);
/// How long the end of the process waits for a receiver that takes nothing.
const LINGER: Duration = Duration::from_secs(1);

/// Identifies a connection of a [`Link`]. Ids grow, and are not used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// A message from a daemon that has the cluster key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The connection for a reply.
    pub connection: ConnectionId,
    /// What the body is. The link itself uses the kinds from 240.
    pub kind: u8,
    /// The bytes that the sender gave.
    pub body: Bytes,
}

/// How a daemon takes part in the link.
#[derive(Clone)]
pub struct Options {
    /// The daemon's own address.
    pub ip: IpAddr,
    /// The port to listen on. `None` for a daemon that only dials.
    pub port: Option<u16>,
    /// Returns the current key. When the key changes, all connections are replaced.
    pub key: Arc<dyn Fn() -> Arc<ClusterKey> + Send + Sync>,
    /// Whether the daemon has no other way to its peers. If it has one, a peer without a key is no fault.
    pub demands_key: bool,
    /// The most accepted connections.
    pub accepted_max: usize,
    /// The log of refusals, which all links of a process share.
    pub refusals: Arc<RefusalLog>,
}

/// Sends and receives messages, and never blocks.
///
/// The owner sleeps until the descriptor is readable or until [`Self::next_tick`]. Then it calls [`Self::tick`], and
/// takes the messages with [`Self::receive`].
pub struct Link {
    options: Options,
    key: Arc<ClusterKey>,
    epoll: OwnedFd,
    listener: Option<TcpListener>,
    connections: HashMap<ConnectionId, Connection>,
    routes: HashMap<SocketAddr, Route>,
    /// The accepted connections that are not open yet.
    handshakes: BTreeSet<ConnectionId>,
    /// Number of accepted connections, open or not.
    accepted: usize,
    last_id: u64,
    /// Nothing is read while messages wait here, so TCP slows the senders down.
    received: VecDeque<Message>,
    is_readable: bool,
    sending: Budget,
    arriving: Budget,
    now: Duration,
    check_at: Duration,
    read_buffer: Box<[u8]>,
    write_buffer: Vec<u8>,
}

impl Link {
    /// Listens, if the options have a port.
    pub fn open(options: Options) -> io::Result<Self> {
        describe_counter!(
            "aft_link_refused_total",
            "Number of connections between daemons that one side has refused, by reason"
        );
        describe_counter!(
            "aft_link_messages_dropped_total",
            "Number of messages between daemons that the link has dropped, by reason"
        );
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let address = options.port.map(|port| SocketAddr::new(options.ip, port));
        let listener = address.map(socket::listen).transpose()?;
        if let Some(listener) = &listener {
            epoll::add(&epoll, listener, EventData::new_u64(LISTENER), EventFlags::IN)?;
        }
        Ok(Self {
            key: (options.key)(),
            options,
            epoll,
            listener,
            connections: HashMap::default(),
            routes: HashMap::default(),
            handshakes: BTreeSet::new(),
            accepted: 0,
            last_id: LISTENER,
            received: VecDeque::new(),
            is_readable: false,
            sending: Budget::new(BUDGET_BYTES),
            arriving: Budget::new(BUDGET_BYTES),
            now: Duration::ZERO,
            check_at: Duration::ZERO,
            read_buffer: vec![0; READ_BYTES].into(),
            write_buffer: Vec::new(),
        })
    }

    /// The address on which the link listens.
    pub fn address(&self) -> Option<SocketAddr> {
        self.listener.as_ref()?.local_addr().ok()
    }

    /// Sends a message, and dials if there is no connection. A message that cannot be delivered is dropped and counted.
    pub fn send(&mut self, to: SocketAddr, kind: u8, body: Vec<u8>) {
        let route = self.routes.entry(to).or_default();
        route.used_at = self.now;
        match route.connection.filter(|id| is_open(&self.connections, *id)) {
            Some(id) => self.reply(id, kind, body),
            None => {
                route.waiting.push(&self.sending, kind, body);
                self.dial_if_due(to);
            }
        }
    }

    /// Sends a message on a connection. If the connection has ended, the other side repeats its request.
    pub fn reply(&mut self, on: ConnectionId, kind: u8, body: Vec<u8>) {
        let Some(connection) = self.connections.get_mut(&on) else {
            return crate::budget::count_dropped("unreachable", 1);
        };
        connection.queue.push(&self.sending, kind, body);
        if connection.stalled_since().is_none() {
            self.write(on);
        }
    }

    /// The next message that [`Self::tick`] has read.
    pub fn receive(&mut self) -> Option<Message> {
        self.received.pop_front()
    }

    /// Whether there may be messages: those that wait, and those that the next [`Self::tick`] reads.
    pub fn may_have_more(&self) -> bool {
        self.is_readable || !self.received.is_empty()
    }

    /// Whether there is an open connection to this address.
    pub fn is_connected(&self, to: SocketAddr) -> bool {
        let id = self.routes.get(&to).and_then(|route| route.connection);
        id.is_some_and(|id| is_open(&self.connections, id))
    }

    /// Whether the last connection to this address has failed, and no message waits for the next one.
    pub fn has_failed(&self, to: SocketAddr) -> bool {
        self.routes.get(&to).is_some_and(Route::has_failed)
    }

    /// The number of connections, open or not.
    pub fn connections(&self) -> usize {
        self.connections.len()
    }

    /// Whether a message waits for a receiver that may still take it.
    pub fn has_unsent(&self) -> bool {
        self.connections.values().any(|connection| {
            let is_opening = connection.is_dialed() && connection.phase != Phase::Open;
            let since = is_opening.then_some(connection.began_at).or(connection.stalled_since());
            since.is_some_and(|since| self.now < since + LINGER)
        })
    }

    /// Notes that the descriptor is readable. The next [`Self::tick`] serves the connections.
    pub fn set_readable(&mut self) {
        self.is_readable = true;
    }

    /// Sleeps until there is something to do, at most for `timeout`. For an owner without other sockets.
    pub fn wait(&mut self, timeout: Duration) {
        let timeout = timeout.min(self.next_tick().saturating_sub(self.now));
        let timeout = Timespec::try_from(timeout).unwrap_or_default();
        let mut watched = [PollFd::new(&self.epoll, PollFlags::IN)];
        // An interrupted poll finds no event. The owner waits again.
        self.is_readable |= rustix::event::poll(&mut watched, Some(&timeout)) == Ok(1);
    }

    /// When [`Self::tick`] should be called next, if nothing else happens.
    pub fn next_tick(&self) -> Duration {
        if self.may_have_more() { self.now } else { self.check_at }
    }

    /// Sets the time, and does a bounded amount of the work that is due.
    pub fn tick(&mut self, now: Duration) {
        self.now = now;
        if self.received.is_empty() && std::mem::take(&mut self.is_readable) {
            self.serve_events();
        }
        if now >= self.check_at {
            self.check();
        }
    }

    fn serve_events(&mut self) {
        let mut events = [MaybeUninit::uninit(); EVENTS_PER_TURN];
        let Ok((events, _)) = epoll::wait(&self.epoll, &mut events, Some(&Timespec::default()))
        else {
            return;
        };
        for event in events {
            match event.data.u64() {
                LISTENER => self.accept(),
                id => self.serve(ConnectionId(id)),
            }
        }
    }

    fn serve(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let (before, mut messages) = (connection.phase, Vec::new());
        let read = connection.read(&mut self.read_buffer, &mut messages);
        if before != Phase::Open && connection.phase == Phase::Open {
            self.opened(id);
        }
        for (kind, body) in messages {
            match kind {
                WELCOME => {}
                RENEW => self.retire(id),
                _ => self.received.push_back(Message { connection: id, kind, body }),
            }
        }
        match read {
            Ok(()) => self.write(id),
            Err(why) => self.close(id, &why),
        }
    }

    fn write(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if let Err(why) = connection.write(&self.epoll, &mut self.write_buffer, self.now) {
            self.close(id, &why);
        }
    }

    fn opened(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        let remote = connection.remote;
        if let Some(route) = route_of(&mut self.routes, remote, id) {
            connection.queue = route.opened();
        }
        self.options.refusals.connected(remote.ip());
        if self.handshakes.remove(&id) {
            // A daemon that dials has started, so messages for it need not wait for the end of a pause.
            for (_, route) in self.routes.iter_mut().filter(|(to, _)| to.ip() == remote.ip()) {
                route.dial_at = self.now;
                if route.needs_connection() {
                    self.check_at = self.now;
                }
            }
        }
    }

    fn accept(&mut self) {
        for _ in 0..ACCEPTS_PER_TURN {
            let Some(listener) = &self.listener else { return };
            match listener.accept() {
                Ok(accepted) => self.admit(accepted),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                // No descriptor is left, for example. epoll would report the same connection without a pause.
                Err(_) => return self.watch_listener(EventFlags::empty()),
            }
        }
    }

    fn watch_listener(&self, interest: EventFlags) {
        if let Some(listener) = &self.listener {
            // Changing the interest of a registered descriptor needs no resource.
            let _ = epoll::modify(&self.epoll, listener, EventData::new_u64(LISTENER), interest);
        }
    }

    fn admit(&mut self, accepted: (TcpStream, SocketAddr)) {
        if self.handshakes.len() >= HANDSHAKES_MAX || self.accepted >= self.options.accepted_max {
            // Strangers cannot take the place of an open connection.
            let Some(&oldest) = self.handshakes.first() else { return };
            self.close(oldest, &ErrorKind::TimedOut.into());
        }
        // After a failure, the other side dials again.
        if let Ok(id) = self.key.accept().and_then(|tls| self.add(accepted, tls)) {
            self.handshakes.insert(id);
            self.accepted += 1;
        }
    }

    fn add(
        &mut self,
        stream: (TcpStream, SocketAddr),
        tls: rustls::Connection,
    ) -> Result<ConnectionId, Ended> {
        self.last_id += 1;
        let id = ConnectionId(self.last_id);
        let budget = self.arriving.clone();
        let connection = Connection::new((&self.epoll, id), stream, tls, budget, self.now)?;
        self.connections.insert(id, connection);
        Ok(id)
    }

    fn dial_if_due(&mut self, to: SocketAddr) {
        let Some(route) = self.routes.get(&to).filter(|route| route.needs_connection()) else {
            return;
        };
        if self.now < route.dial_at {
            self.check_at = self.check_at.min(route.dial_at);
            return;
        }
        let stream = socket::dial(self.options.ip, to).map_err(Ended::from);
        match stream.and_then(|stream| self.add((stream, to), self.key.connect()?)) {
            Ok(id) => self.routes.entry(to).or_default().connection = Some(id),
            Err(why) => self.fail(to, &why),
        }
    }

    fn fail(&mut self, to: SocketAddr, why: &Ended) {
        let Some(route) = self.routes.get_mut(&to) else { return };
        if route.failed(self.now) >= UNREACHABLE_AFTER
            && self.options.demands_key
            && let Ended::Broken(error) = why
        {
            self.options.refusals.unreachable(to, error);
        }
    }

    fn close(&mut self, id: ConnectionId, why: &Ended) {
        let Some(connection) = self.connections.remove(&id) else { return };
        let remote = connection.remote;
        self.handshakes.remove(&id);
        self.accepted -= usize::from(!connection.is_dialed());
        if self.options.demands_key || !matches!(why, Ended::MissingKey) {
            self.options.refusals.ended(remote.ip(), why);
            connection.refuse(why);
        }
        if route_of(&mut self.routes, remote, id).is_some() {
            self.fail(remote, why);
        }
    }

    /// Lets a connection end when its replies have arrived. New messages take a new connection.
    fn retire(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(&id) else { return };
        if let Some(route) = route_of(&mut self.routes, connection.remote, id) {
            route.connection = None;
        }
        if connection.retire(self.now) {
            self.write(id);
        }
    }

    /// Follows a change of the key, enforces the time limits, and dials where a pause is over.
    fn check(&mut self) {
        let now = self.now;
        self.check_at = now + CHECK_EACH;
        let before = std::mem::replace(&mut self.key, (self.options.key)());
        let has_new_key = !Arc::ptr_eq(&before, &self.key);
        for id in self.ids(|connection| connection.is_overdue(now)) {
            self.close(id, &ErrorKind::TimedOut.into());
        }
        let mut retired = self.ids(|one| has_new_key || now >= one.began_at + AGE_MAX);
        let idle = self.routes.extract_if(|_, route| now >= route.used_at + IDLE_MAX);
        retired.extend(idle.filter_map(|(_, route)| route.connection));
        retired.into_iter().for_each(|id| self.retire(id));
        let waiting = self.routes.iter().filter(|(_, route)| route.needs_connection());
        for to in waiting.map(|(to, _)| *to).collect::<Vec<_>>() {
            self.dial_if_due(to);
        }
        self.watch_listener(EventFlags::IN);
    }

    fn ids(&self, is_wanted: impl Fn(&Connection) -> bool) -> Vec<ConnectionId> {
        let wanted = self.connections.iter().filter(|(_, connection)| is_wanted(connection));
        wanted.map(|(id, _)| *id).collect()
    }
}

/// The descriptor is readable when a connection needs attention.
impl AsFd for Link {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.epoll.as_fd()
    }
}

fn is_open(connections: &HashMap<ConnectionId, Connection>, id: ConnectionId) -> bool {
    connections.get(&id).is_some_and(|connection| connection.phase == Phase::Open)
}

/// The route that sends its new messages on this connection.
fn route_of(
    routes: &mut HashMap<SocketAddr, Route>,
    remote: SocketAddr,
    id: ConnectionId,
) -> Option<&mut Route> {
    routes.get_mut(&remote).filter(|route| route.connection == Some(id))
}
