//! A plain Unix socket whose clients get each reply on the connection that carried the request.
//!
//! ZeroMQ uses one thread on each side to read and write. For each request and its reply, these threads cause four more
//! wake-ups, and each connection costs some 20 KB. Between two processes of one machine, a byte stream with a length
//! before each message (`frame.rs`) is enough, and the sender wakes the receiver directly.
//!
//! A client may send more requests before it gets the first reply. Replies are sent as soon as they are ready, and
//! carry the number of their request. Clients are served in turns, one request each.
//!
//! Limits on slow clients:
//!
//! - The server stops reading requests from a client that does not read its replies.
//! - A client is disconnected after a time limit if it stops reading waiting replies, or stops in the middle of a
//!   request.
//! - All waiting replies and incomplete requests together have a size limit. Above that limit, the connection that has
//!   been idle longest is closed first, so its client notices.
//!
//! The server also closes a connection whose bytes it cannot understand.

mod connection;
mod frame;

use std::collections::VecDeque;
use std::fmt;
use std::io::ErrorKind;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use foldhash::{HashMap, HashSet};
use rustix::event::epoll;

use super::descriptors::DescriptorBudget;
use super::poller::Source;
use super::socket_file::SocketFile;
use super::{DropCounts, MessageParts, OutboxLimits, TransportError};
use connection::{Connection, READING, Received};
use frame::READ_BYTES;
pub use frame::parse;
pub use frame::{BadFrame, BodyTooLarge};
pub(super) use frame::{parse_answer_head, request};

/// The most bytes of waiting replies that are written before requests of other clients are served.
const WRITTEN_AT_ONCE: usize = 4 << 20;
/// Pause between two searches for stalled connections, because each search visits all waiting connections.
const STALL_CHECK_PAUSE: Duration = Duration::from_millis(100);
/// The most new clients accepted before the others are served.
const ACCEPTED_AT_ONCE: usize = 64;
/// How long new clients wait after the process had no descriptor to spare.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The shortest time between two warnings that new clients wait.
const WARN_PAUSE: Duration = Duration::from_secs(10);

/// Identifies a request of a client of the plain Unix socket, so that its reply can be sent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct RequestHandle {
    connection_id: u64,
    number: u32,
}

impl RequestHandle {
    /// The id of the client's connection.
    pub fn connection_id(self) -> u64 {
        self.connection_id
    }
}

/// Shows only the connection, which identifies the client.
impl fmt::Display for RequestHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "call-{:x}", self.connection_id)
    }
}

/// A request from a client of the plain Unix socket.
#[derive(Debug)]
pub struct UnixRequest {
    /// Identifies the request for its reply.
    pub handle: RequestHandle,
    /// When the request arrived, on the clock of [`Sockets::tick`](super::Sockets::tick).
    pub at: Duration,
    /// The code of the kind of request.
    pub kind: u8,
    /// The body of the request, or its size if the body is too large.
    pub request: Result<Bytes, BodyTooLarge>,
}

/// A message, or an error, from a client of the plain Unix socket.
#[derive(Debug)]
pub enum UnixEvent {
    /// A request that waits for a reply.
    Request(UnixRequest),
    /// Bytes that are not a request. The connection was closed.
    Bad(BadFrame),
}

fn listen(path: &Path) -> Result<UnixListener, TransportError> {
    let failed = |source| TransportError::Listen { path: path.to_owned(), source };
    let listener = UnixListener::bind(path).map_err(failed)?;
    listener.set_nonblocking(true).map_err(failed)?;
    Ok(listener)
}

pub(super) struct UnixServer {
    listener: UnixListener,
    file: SocketFile,
    /// The poller's descriptor.
    epoll: Arc<OwnedFd>,
    /// What the last wait has found, and this server has not looked at yet.
    signalled: Vec<Source>,
    /// Whether a wait has ended since the last turns began.
    is_new_round: bool,
    /// Whether a connection may be ready without signalling again.
    may_have_left: bool,
    message_bytes_max: usize,
    limits: OutboxLimits,
    connections: HashMap<u64, Connection>,
    /// The ids of closed connections that the owner has not taken yet.
    closed: Vec<u64>,
    /// The id of the next connection.
    next: u64,
    /// Connections that may have requests, in the order of their turns.
    ready: VecDeque<u64>,
    /// How many connections in `ready` are served before the next wait.
    turns_left: usize,
    /// Connections that wait for their client, to read a reply or to finish a request.
    waiting: HashSet<u64>,
    /// When the first of the `waiting` connections may have stalled.
    stall_check_at: Option<Duration>,
    queued_bytes: usize,
    held_bytes: usize,
    elapsed: Duration,
    /// The arrival time of the requests that are read now.
    came_at: Duration,
    /// Since when requests may have waited because this process stood still. `None` if the process did not stand still.
    stalled_since: Option<Duration>,
    /// No new clients are accepted before this time. `None` if new clients are accepted.
    accept_at: Option<Duration>,
    warn_at: Duration,
    clients_max: usize,
    drops: DropCounts,
    scratch: Box<[u8]>,
}

impl UnixServer {
    /// Listens at a path.
    pub(super) fn bind(
        path: &Path,
        message_bytes_max: usize,
        limits: OutboxLimits,
        epoll: Arc<OwnedFd>,
    ) -> Result<Self, TransportError> {
        let (file, listener) = SocketFile::publish(path, listen)?;
        let server = Self {
            listener,
            file,
            epoll,
            signalled: Vec::new(),
            is_new_round: false,
            may_have_left: false,
            message_bytes_max,
            limits,
            connections: HashMap::default(),
            closed: Vec::new(),
            // Connection ids start at random, so that log lines about clients of different processes can be told apart.
            next: u64::from(Rng::new().u32(1..)) << 32,
            ready: VecDeque::new(),
            turns_left: 0,
            waiting: HashSet::default(),
            stall_check_at: None,
            queued_bytes: 0,
            held_bytes: 0,
            elapsed: Duration::ZERO,
            came_at: Duration::ZERO,
            stalled_since: None,
            accept_at: None,
            warn_at: Duration::ZERO,
            clients_max: DescriptorBudget::of_this_process().unix_clients,
            drops: DropCounts::default(),
            scratch: vec![0; READ_BYTES].into(),
        };
        server.watch_listener(true)?;
        Ok(server)
    }

    pub(super) fn process_of(&self, request: RequestHandle) -> Option<u32> {
        self.connections.get(&request.connection_id)?.process()
    }

    /// Creates the socket file again if somebody has removed it. Returns whether the file was missing.
    pub(super) fn restore_file(&mut self) -> Result<bool, TransportError> {
        let Some(listener) = self.file.restore(listen)? else { return Ok(false) };
        // Closing the old listener removes it from epoll.
        self.listener = listener;
        if self.accept_at.is_none() {
            self.watch_listener(true)?;
        }
        Ok(true)
    }

    fn watch_listener(&self, is_wanted: bool) -> std::io::Result<()> {
        if is_wanted {
            epoll::add(
                &self.epoll,
                &self.listener,
                Source::Listener.data(),
                epoll::EventFlags::IN,
            )?;
        } else {
            epoll::delete(&self.epoll, &self.listener)?;
        }
        Ok(())
    }

    /// The next request or error, if there is one. `now` is the arrival time of requests that are read now.
    pub(super) fn receive(&mut self, now: Duration) -> Option<UnixEvent> {
        if std::mem::take(&mut self.is_new_round) {
            // `now` and not the start of the round, because the requests served since then may have taken long.
            self.came_at = self.stalled_since.unwrap_or(now);
            self.take_signals();
            self.turns_left = self.ready.len();
        }
        loop {
            self.turns_left = self.turns_left.checked_sub(1)?;
            let id = self.ready.pop_front()?;
            if let Some(called) = self.receive_from(id) {
                return Some(called);
            }
        }
    }

    fn receive_from(&mut self, id: u64) -> Option<UnixEvent> {
        let mut scratch = std::mem::take(&mut self.scratch);
        let (max, now, came_at) = (self.message_bytes_max, self.elapsed, self.came_at);
        let received = self.with_connection(id, |connection| {
            connection.is_queued = false;
            // A client with unread replies gets no further requests served.
            match connection.queued() {
                0 => connection.receive(&mut scratch, max, now, came_at),
                _ => Received::Nothing,
            }
        });
        self.scratch = scratch;
        self.may_have_left |=
            self.connections.get(&id).is_none_or(|connection| !connection.has_read_all);
        match received? {
            Received::Nothing => None,
            Received::End => {
                self.close(id);
                None
            }
            Received::Bad(why) => {
                self.close(id);
                Some(UnixEvent::Bad(why))
            }
            Received::Request(frame, at) => {
                let handle = RequestHandle { connection_id: id, number: frame.number };
                let (kind, request) = (frame.kind, frame.body);
                Some(UnixEvent::Request(UnixRequest { handle, at, kind, request }))
            }
        }
    }

    /// A wait has ended. It has reported again what is left of the one before.
    pub(super) fn begin_round(&mut self) {
        self.is_new_round = true;
        self.signalled.clear();
    }

    pub(super) fn signalled(&mut self, source: Source) {
        self.signalled.push(source);
    }

    /// Whether each connection that is ready, or gets ready, will signal that. Covers the time since the last call.
    pub(super) fn has_left_nothing(&mut self) -> bool {
        !std::mem::take(&mut self.may_have_left)
    }

    fn take_signals(&mut self) {
        let mut signalled = std::mem::take(&mut self.signalled);
        let now = self.elapsed;
        let queued_before = self.queued_bytes;
        if queued_before > WRITTEN_AT_ONCE {
            // Not all may get their turn, and epoll would report the same ones first again.
            signalled.sort_by_key(|source| match source {
                Source::Connection(id) => self.stall_deadline(id),
                _ => None,
            });
        }
        for source in signalled.drain(..) {
            match source {
                Source::Connection(id)
                    if self.connections.get(&id).is_some_and(|c| c.queued() > 0) =>
                {
                    // epoll reports the remaining connections again.
                    if queued_before.saturating_sub(self.queued_bytes) >= WRITTEN_AT_ONCE {
                        continue;
                    }
                    let dropped = self.with_connection(id, |connection| connection.flush(now));
                    self.drops.unreachable += dropped.unwrap_or_default() as u64;
                }
                Source::Connection(id) => self.queue(id),
                _ => self.accept(),
            }
        }
        self.signalled = signalled;
    }

    /// Puts a connection into the queue of ready connections.
    fn queue(&mut self, id: u64) {
        if let Some(connection) = self.connections.get_mut(&id).filter(|c| !c.is_queued) {
            connection.is_queued = true;
            self.ready.push_back(id);
        }
    }

    fn accept(&mut self) {
        for _ in 0..ACCEPTED_AT_ONCE {
            if self.connections.len() >= self.clients_max {
                return self.accept_later("the limit of open files");
            }
            match self.listener.accept() {
                Ok((stream, _)) => self.register(stream),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                // The client has closed the connection already.
                Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return self.accept_later(&error.to_string()),
            }
        }
    }

    fn register(&mut self, stream: UnixStream) {
        let data = Source::Connection(self.next).data();
        let is_ready = stream.set_nonblocking(true).is_ok()
            && epoll::add(&self.epoll, &stream, data, READING).is_ok();
        // On an error the stream is closed here, so the client notices.
        if is_ready {
            self.connections.insert(self.next, Connection::new(stream));
            self.next += 1;
        }
    }

    fn accept_later(&mut self, why: &str) {
        if self.watch_listener(false).is_ok() {
            self.accept_at = Some(self.elapsed + ACCEPT_PAUSE);
        }
        if self.elapsed >= self.warn_at {
            self.warn_at = self.elapsed + WARN_PAUSE;
            let clients = self.connections.len();
            tracing::warn!(
                event = "connections.waiting",
                code = "OVERLOADED",
                why,
                clients,
                "cannot take more clients now; new clients wait"
            );
        }
    }

    /// Sends a reply. The part that the client does not take now waits. At `until` or later, writing does not start any
    /// more.
    pub(super) fn send(
        &mut self,
        to: RequestHandle,
        answer: MessageParts,
        until: Option<Duration>,
    ) {
        let now = self.elapsed;
        let dropped = self.with_connection(to.connection_id, |connection| {
            connection.send(to.number, answer, until, now)
        });
        self.drops.unreachable += dropped.unwrap_or(1) as u64;
    }

    /// Changes a connection and updates all state that depends on it. Returns `None` if the connection is closed.
    fn with_connection<T>(
        &mut self,
        id: u64,
        change: impl FnOnce(&mut Connection) -> T,
    ) -> Option<T> {
        let connection = self.connections.get_mut(&id)?;
        let (queued_before, held_before) = (connection.queued_bytes(), connection.held_bytes());
        let changed = change(connection);
        self.queued_bytes = self.queued_bytes - queued_before + connection.queued_bytes();
        self.held_bytes = self.held_bytes - held_before + connection.held_bytes();
        let has_more = connection.queued() == 0 && connection.has_more(self.message_bytes_max);
        if connection.is_waiting(self.message_bytes_max) {
            if self.waiting.insert(id) {
                let stall_deadline = connection.last_progress + self.limits.stalled_max;
                self.stall_check_at =
                    Some(self.stall_check_at.map_or(stall_deadline, |at| at.min(stall_deadline)));
            }
        } else {
            self.waiting.remove(&id);
        }
        let interest = connection.interest();
        if std::mem::replace(&mut connection.registered_interest, interest) != interest {
            // If the last wait has reported this connection, Linux does not signal that it is ready for the new interest.
            self.may_have_left = true;
            let data = Source::Connection(id).data();
            if epoll::modify(&self.epoll, connection.as_fd(), data, interest).is_err() {
                self.close(id);
            }
        }
        if has_more {
            self.queue(id);
        }
        self.evict_idle();
        Some(changed)
    }

    /// Closes the connections that have been idle longest while too many bytes wait for clients.
    fn evict_idle(&mut self) {
        while self.held_bytes > self.limits.bytes_max {
            let last_progress = |id: &&u64| self.connections.get(id).map(|c| c.last_progress);
            let Some(id) = self.waiting.iter().min_by_key(last_progress).copied() else { return };
            let queued = self.connections.get(&id).map_or(0, Connection::queued);
            self.drops.full += queued as u64;
            self.close(id);
        }
    }

    /// Closes the connection of a client whose request cannot be answered.
    pub(super) fn close_connection(&mut self, on: RequestHandle) {
        self.close(on.connection_id);
    }

    fn close(&mut self, id: u64) {
        let Some(connection) = self.connections.remove(&id) else { return };
        self.closed.push(id);
        self.queued_bytes -= connection.queued_bytes();
        self.held_bytes -= connection.held_bytes();
        self.waiting.remove(&id);
        // The closed connection has freed a descriptor for a client that waits.
        if self.accept_at.is_some() {
            self.accept_at = Some(self.elapsed);
        }
    }

    pub(super) fn take_closed(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.closed)
    }

    /// Sets the time since when the requests of this round may have waited because this process stood still.
    pub(super) fn set_stalled_since(&mut self, since: Option<Duration>) {
        self.stalled_since = since;
    }

    /// Sets the time, accepts new clients again when that is due, and closes stalled connections.
    pub(super) fn tick(&mut self, elapsed: Duration) {
        let stood_still = elapsed.saturating_sub(self.elapsed) > self.limits.stalled_max;
        self.elapsed = elapsed;
        if self.accept_at.is_some_and(|at| at <= elapsed) {
            let is_watched = self.watch_listener(true).is_ok();
            self.accept_at = (!is_watched).then_some(elapsed + ACCEPT_PAUSE);
        }
        if stood_still {
            // This process stood still, not the clients.
            for id in &self.waiting {
                if let Some(connection) = self.connections.get_mut(id) {
                    connection.last_progress = elapsed;
                }
            }
        }
        if self.stall_check_at.is_some_and(|at| at <= elapsed) {
            self.close_stalled();
        }
    }

    /// Closes the connections whose clients have moved no byte for too long.
    fn close_stalled(&mut self) {
        let given_up = |id: &&u64| self.stall_deadline(id).is_some_and(|at| at <= self.elapsed);
        for id in self.waiting.iter().filter(given_up).copied().collect::<Vec<_>>() {
            let Some(connection) = self.connections.get_mut(&id) else { continue };
            if connection.waits_for_server() {
                connection.last_progress = self.elapsed;
                continue;
            }
            self.drops.stalled += connection.queued() as u64;
            self.close(id);
        }
        let next = self.waiting.iter().filter_map(|id| self.stall_deadline(id)).min();
        self.stall_check_at = next.map(|at| at.max(self.elapsed + STALL_CHECK_PAUSE));
    }

    fn stall_deadline(&self, id: &u64) -> Option<Duration> {
        let connection = self.connections.get(id)?;
        Some(connection.last_progress + self.limits.stalled_max)
    }

    /// When [`tick`](Self::tick) should be called next, if nothing else happens.
    pub(super) fn next_tick(&self) -> Option<Duration> {
        self.stall_check_at.into_iter().chain(self.accept_at).min()
    }

    pub(super) fn drops(&self) -> DropCounts {
        self.drops
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// The number of connected clients.
    pub(super) fn clients(&self) -> usize {
        self.connections.len()
    }

    /// Whether [`receive`](Self::receive) has something to look at.
    pub(super) fn may_have_more(&self) -> bool {
        !self.ready.is_empty() || !self.signalled.is_empty()
    }
}

#[cfg(test)]
mod tests;
