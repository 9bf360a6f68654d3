//! Outgoing messages: one PUSH socket per address, kept for reuse. All queues and sockets are bounded.
//!
//! Most messages are replies to clients, and their sender does not need to know whether they arrive. The sender of a
//! request that changes something does need to know whether the request was sent. Such a message has a [`DeliveryTag`]:
//!
//! - It is not handed to libzmq after its deadline.
//! - [`Outbox::sent_tags`] reports when it was handed to libzmq.
//!
//! By default, a message is handed to libzmq only when there is a connection, and libzmq drops what it still holds when
//! the connection breaks. So a process that takes over an address does not get the messages for its predecessor. An
//! example is a function that was started again. An address on this machine without a listener gets no socket at all.
//!
//! An address that does not take its messages costs at most [`OutboxLimits::bytes_per_peer_max`], and only for
//! [`OutboxLimits::stalled_max`]. Then its messages are dropped, because their receiver has given up long before. The
//! number of sockets is limited, too: the least recently used socket is closed to make room.

use std::collections::{HashMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use super::{Deferred, has_no_listener, is_ipv6};

/// The most messages that libzmq may hold per peer, in addition to the queue of the outbox.
const SEND_HIGH_WATER_MARK: i32 = 32;
/// How long a closed socket may still deliver the messages that it holds. The socket counts against libzmq's limit for
/// that time, so the time is short: a flood of new addresses must not keep many closed sockets.
const LINGER: Duration = Duration::from_millis(50);
/// The longest pause before reconnecting to an address on this machine that refused a connection. The pause is short
/// because the owner of the address may start again at any moment.
const NEAR_RECONNECT_MAX: Duration = Duration::from_millis(500);
/// How long to wait before checking again whether libzmq has a socket to spare.
const RETRY: Duration = Duration::from_millis(5);
/// How long the sockets may still deliver messages when the process ends and nothing else needs the sockets.
const LAST_LINGER: Duration = Duration::from_secs(1);
const RECONNECT: Duration = Duration::from_millis(50);
/// The shortest time after which a socket with waiting messages may be closed for another address. Most connections are
/// established within a millisecond.
const WAITS_AT_LEAST: Duration = Duration::from_millis(250);
/// A connection that takes longer than this is polled less often. Most connections are established within this time.
const CONNECTS_WITHIN: Duration = Duration::from_millis(20);
/// How long libzmq waits for a connection before it tries again.
const CONNECT_MAX: Duration = Duration::from_secs(2);

/// Limits of an [`Outbox`].
#[derive(Debug, Clone)]
pub struct OutboxLimits {
    /// The most open sockets. libzmq allows 1,023 in all.
    pub peers_max: usize,
    /// The most bytes that can wait for one peer. A single message may be larger.
    pub bytes_per_peer_max: usize,
    /// The most bytes that can wait for all peers together.
    pub bytes_max: usize,
    /// How long a peer may take nothing before its waiting messages are dropped.
    pub stalled_max: Duration,
    /// The longest pause before reconnecting to an address that refused a connection.
    pub reconnect_max: Duration,
    /// If true, messages wait in the outbox until there is a connection. If false, libzmq takes some messages earlier
    /// and delivers them to the next process that binds the address.
    pub only_connected: bool,
}

impl Default for OutboxLimits {
    fn default() -> Self {
        Self {
            peers_max: 700,
            bytes_per_peer_max: 64 << 20,
            bytes_max: 512 << 20,
            stalled_max: Duration::from_secs(5),
            reconnect_max: Duration::from_secs(2),
            only_connected: true,
        }
    }
}

/// The number of dropped messages since the start, by reason.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DropCounts {
    /// Messages dropped because the queue of the peer, or all queues together, were full.
    pub full: u64,
    /// Messages dropped because their peer took nothing for too long, or because their deadline passed.
    pub stalled: u64,
    /// Messages dropped because no socket could be opened or used for their address.
    pub unreachable: u64,
}

/// The delivery options of a message whose sender must know whether the message was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeliveryTag {
    /// Identifies the message in [`Outbox::sent_tags`].
    pub id: u64,
    /// The message's deadline on the clock of [`Outbox::tick`]. From then on the message is dropped instead of being
    /// handed to libzmq.
    pub until: Duration,
}

impl std::ops::Add for DropCounts {
    type Output = Self;

    fn add(self, more: Self) -> Self {
        Self {
            full: self.full + more.full,
            stalled: self.stalled + more.stalled,
            unreachable: self.unreachable + more.unreachable,
        }
    }
}

struct Message {
    bytes: Vec<u8>,
    /// The id of the sender's [`DeliveryTag`], if there is one.
    tag: Option<u64>,
    /// The deadline: at this time or later, the message is not handed to libzmq.
    until: Option<Duration>,
}

impl Message {
    fn is_late(&self, elapsed: Duration) -> bool {
        self.until.is_some_and(|until| until <= elapsed)
    }
}

struct Peer {
    socket: zmq::Socket,
    queue: VecDeque<Message>,
    queued_bytes: usize,
    /// The value of `Outbox::used` when a message was last sent to this peer. A count, not a time.
    used: u64,
    /// Whether this socket has sent a message.
    is_used: bool,
    /// Since when no message has left the queue.
    stalled_since: Duration,
    /// After how long such a queue is dropped.
    stalled_max: Duration,
}

impl Peer {
    fn gives_up_at(&self) -> Duration {
        self.stalled_since + self.stalled_max
    }
}

/// Sends messages and never blocks.
pub struct Outbox {
    context: zmq::Context,
    limits: OutboxLimits,
    peers: HashMap<String, Peer>,
    /// Messages to addresses for which libzmq had no socket to spare.
    deferred: Deferred<Message>,
    backlogged: usize,
    queued_bytes: usize,
    used: u64,
    elapsed: Duration,
    /// When a tick sends the waiting messages.
    flush_at: Option<Duration>,
    sent_tags: Vec<u64>,
    drops: DropCounts,
}

impl Outbox {
    pub(super) fn new(context: zmq::Context, limits: OutboxLimits) -> Self {
        Self {
            context,
            limits,
            peers: HashMap::new(),
            deferred: Deferred::new(),
            backlogged: 0,
            queued_bytes: 0,
            used: 0,
            elapsed: Duration::ZERO,
            flush_at: None,
            sent_tags: Vec::new(),
            drops: DropCounts::default(),
        }
    }

    /// Sends a message. If the peer is slow, the message waits in a queue; if the queue is full, the message is dropped
    /// and counted.
    pub fn send(&mut self, endpoint: &str, bytes: Vec<u8>) {
        self.send_until(endpoint, bytes, None);
    }

    /// Sends a message as [`send`](Self::send) does, but drops the message at `until` or later. `until` is a time on
    /// the clock of [`tick`](Self::tick).
    pub fn send_until(&mut self, endpoint: &str, bytes: Vec<u8>, until: Option<Duration>) {
        self.dispatch(endpoint, Message { bytes, tag: None, until });
    }

    /// Sends a message as [`send`](Self::send) does, with a deadline and with an id that [`sent_tags`](Self::sent_tags)
    /// reports.
    pub fn send_with(&mut self, endpoint: &str, bytes: Vec<u8>, tag: DeliveryTag) {
        let (until, tag) = (Some(tag.until), Some(tag.id));
        self.dispatch(endpoint, Message { bytes, tag, until });
    }

    /// The ids of the tagged messages that were handed to libzmq since the last call. All other tagged messages have
    /// not left this process.
    pub fn sent_tags(&mut self) -> impl Iterator<Item = u64> {
        self.sent_tags.drain(..)
    }

    /// Replaces the socket of an address, because its connection seems to be dead. Messages that libzmq holds for the
    /// address are dropped; messages that wait in the outbox go to the new socket. A socket that has sent nothing yet
    /// stays, because it has no connection so far.
    pub fn reset(&mut self, endpoint: &str) {
        let Some(peer) = self.peers.get_mut(endpoint).filter(|peer| peer.is_used) else {
            return;
        };
        peer.is_used = false;
        let _ = peer.socket.set_linger(0);
        match connect(&self.context, endpoint, &self.limits) {
            Ok(socket) => peer.socket = socket,
            Err(_) => {
                self.drops.unreachable += peer.queue.len() as u64;
                self.close(&endpoint.to_owned());
            }
        }
    }

    fn dispatch(&mut self, endpoint: &str, message: Message) {
        if message.is_late(self.elapsed) {
            self.drops.stalled += 1;
            return;
        }
        if self.deferred.holds(endpoint) {
            return self.defer(endpoint, message);
        }
        if !self.peers.contains_key(endpoint) {
            if self.limits.only_connected && has_no_listener(endpoint) {
                self.drops.unreachable += 1;
                return;
            }
            match self.open(endpoint) {
                Ok(()) => {}
                Err(zmq::Error::EMFILE) => return self.defer(endpoint, message),
                Err(_) => {
                    self.drops.unreachable += 1;
                    return;
                }
            }
        }
        self.used += 1;
        let (used, elapsed) = (self.used, self.elapsed);
        let Some(peer) = self.peers.get_mut(endpoint) else {
            return;
        };
        peer.used = used;
        let message = if peer.queue.is_empty() {
            match try_send(&peer.socket, message) {
                Ok(tag) => {
                    peer.is_used = true;
                    return self.sent_tags.extend(tag);
                }
                Err(Some(message)) if !has_no_listener(endpoint) => message,
                Err(_) => {
                    self.drops.unreachable += 1;
                    return self.close(&endpoint.to_owned());
                }
            }
        } else {
            message
        };
        let full = peer.queued_bytes + message.bytes.len() > self.limits.bytes_per_peer_max
            && !peer.queue.is_empty();
        if full || self.queued_bytes + message.bytes.len() > self.limits.bytes_max {
            self.drops.full += 1;
            return;
        }
        if peer.queue.is_empty() {
            peer.stalled_since = elapsed;
            self.backlogged += 1;
        }
        peer.queued_bytes += message.bytes.len();
        self.queued_bytes += message.bytes.len();
        peer.queue.push_back(message);
    }

    /// Replaces [`OutboxLimits::stalled_max`] for an address, as long as it has a socket.
    pub(super) fn set_stalled_max(&mut self, endpoint: &str, time: Duration) {
        if let Some(peer) = self.peers.get_mut(endpoint) {
            peer.stalled_max = time;
        }
    }

    pub(super) fn has_waiting(&self, endpoint: &str) -> bool {
        self.peers.get(endpoint).is_some_and(|peer| !peer.queue.is_empty())
    }

    /// Whether the queue has room for one more message of `bytes` bytes to this address.
    pub(super) fn has_room(&self, endpoint: &str, bytes: usize) -> bool {
        let queued = self.peers.get(endpoint).map_or(0, |peer| peer.queued_bytes);
        let is_below_both = queued + bytes <= self.limits.bytes_per_peer_max
            && self.queued_bytes + bytes <= self.limits.bytes_max;
        queued == 0 || is_below_both
    }

    /// Counts a message that is dropped because too much waits already.
    pub(super) fn drop_full(&mut self) {
        self.drops.full += 1;
    }

    /// Notes that a slow peer can take more. The next [`tick`](Self::tick) sends the waiting messages, because only a
    /// tick knows the time.
    pub(super) fn can_flush(&mut self) {
        self.flush_at = Some(Duration::ZERO);
    }

    /// Lets a tick try the waiting messages again after a pause. Each try costs a system call for each peer, also for a
    /// dead one.
    pub(super) fn flush_after(&mut self, pause: Duration) {
        let due = self.elapsed + pause;
        self.flush_at = Some(self.flush_at.map_or(due, |earlier| earlier.min(due)));
    }

    fn flush(&mut self) {
        let elapsed = self.elapsed;
        for peer in self.peers.values_mut().filter(|peer| !peer.queue.is_empty()) {
            while let Some(message) = peer.queue.pop_front() {
                let bytes = message.bytes.len();
                if message.is_late(elapsed) {
                    self.drops.stalled += 1;
                } else {
                    match try_send(&peer.socket, message) {
                        Ok(tag) => {
                            peer.is_used = true;
                            self.sent_tags.extend(tag);
                        }
                        Err(Some(message)) => {
                            peer.queue.push_front(message);
                            break;
                        }
                        Err(None) => self.drops.unreachable += 1,
                    }
                    peer.stalled_since = elapsed;
                }
                peer.queued_bytes -= bytes;
                self.queued_bytes -= bytes;
            }
            if peer.queue.is_empty() {
                self.backlogged -= 1;
            }
        }
    }

    /// Sets the time, sends what slow peers can take now, and closes the sockets of peers that took nothing for too
    /// long.
    pub fn tick(&mut self, elapsed: Duration) {
        self.elapsed = elapsed;
        self.send_deferred();
        if self.flush_at.take_if(|due| *due <= elapsed).is_some() {
            self.flush();
        }
        if self.backlogged == 0 {
            return;
        }
        let stalled = |peer: &Peer| !peer.queue.is_empty() && elapsed >= peer.gives_up_at();
        let given_up: Vec<String> = self
            .peers
            .iter()
            .filter(|(_, peer)| stalled(peer))
            .map(|(endpoint, _)| endpoint.clone())
            .collect();
        for endpoint in given_up {
            let waiting = self.peers.get(&endpoint).map_or(0, |peer| peer.queue.len());
            self.drops.stalled += waiting as u64;
            if let Some(peer) = self.peers.get(&endpoint) {
                // The messages that libzmq holds for this peer are useless, too.
                let _ = peer.socket.set_linger(0);
            }
            self.close(&endpoint);
        }
    }

    /// When [`tick`](Self::tick) should be called next, if nothing else happens.
    pub fn next_tick(&self) -> Option<Duration> {
        let waiting = self.peers.values().filter(|peer| !peer.queue.is_empty());
        let give_up = (self.backlogged > 0).then(|| waiting.map(Peer::gives_up_at).min()).flatten();
        let retry = (!self.deferred.is_empty()).then(|| self.elapsed + RETRY);
        give_up.into_iter().chain(retry).min()
    }

    /// The number of messages dropped since the start, by reason.
    pub fn drops(&self) -> DropCounts {
        self.drops
    }

    /// The number of open sockets.
    pub fn peer_count(&self) -> usize {
        self.peers.len()
    }

    /// Bytes of messages that wait for slow peers.
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Whether a message waits for a peer that may still take it. A peer that has taken nothing for `LAST_LINGER` does
    /// not count.
    pub(super) fn has_unsent(&self) -> bool {
        let may_take = |peer: &Peer| self.elapsed < peer.stalled_since + LAST_LINGER;
        let mut waiting = self.peers.values().filter(|peer| !peer.queue.is_empty());
        !self.deferred.is_empty() || waiting.any(may_take)
    }

    /// Whether a message waits for a connection that was started at most `CONNECTS_WITHIN` ago.
    pub(super) fn is_connecting(&self) -> bool {
        let is_new = |peer: &Peer| {
            !peer.is_used
                && !peer.queue.is_empty()
                && self.elapsed < peer.stalled_since + CONNECTS_WITHIN
        };
        self.backlogged > 0 && self.peers.values().any(is_new)
    }

    pub(super) fn backlogged(&self) -> Vec<&zmq::Socket> {
        if self.backlogged == 0 {
            return Vec::new();
        }
        let slow = self.peers.values().filter(|peer| !peer.queue.is_empty());
        slow.map(|peer| &peer.socket).collect()
    }

    /// Keeps a message until libzmq has closed enough of the old sockets.
    fn defer(&mut self, endpoint: &str, message: Message) {
        if self.queued_bytes + message.bytes.len() > self.limits.bytes_max {
            self.drops.full += 1;
            return;
        }
        self.queued_bytes += message.bytes.len();
        let dropped = self.deferred.add(endpoint, message, self.elapsed);
        self.drops.full += dropped.len() as u64;
        self.forget_bytes(&dropped);
    }

    fn forget_bytes(&mut self, gone: &[Message]) {
        self.queued_bytes -= gone.iter().map(|message| message.bytes.len()).sum::<usize>();
    }

    fn send_deferred(&mut self) {
        while let Some(endpoint) = self.deferred.newest().map(str::to_owned) {
            if !self.peers.contains_key(&endpoint)
                && matches!(self.open(&endpoint), Err(zmq::Error::EMFILE))
            {
                return self.drop_stalled();
            }
            let messages = self.deferred.take_newest();
            self.forget_bytes(&messages);
            messages.into_iter().for_each(|message| self.dispatch(&endpoint, message));
        }
    }

    /// Drops messages that have waited for a socket for too long.
    fn drop_stalled(&mut self) {
        let Some(then) = self.elapsed.checked_sub(self.limits.stalled_max) else { return };
        while let Some(stalled) = self.deferred.take_from(then) {
            self.drops.stalled += stalled.len() as u64;
            self.forget_bytes(&stalled);
        }
    }

    fn open(&mut self, endpoint: &str) -> zmq::Result<()> {
        while self.peers.len() >= self.limits.peers_max {
            if !self.close_one() {
                return Err(zmq::Error::EMFILE);
            }
        }
        let peer = Peer {
            socket: connect(&self.context, endpoint, &self.limits)?,
            queue: VecDeque::new(),
            queued_bytes: 0,
            used: self.used,
            is_used: false,
            stalled_since: self.elapsed,
            stalled_max: self.limits.stalled_max,
        };
        self.peers.insert(endpoint.to_owned(), peer);
        Ok(())
    }

    /// Closes the least recently used socket that can be spared. Returns false if there is none.
    fn close_one(&mut self) -> bool {
        let may_go = |peer: &Peer| {
            peer.queue.is_empty() || self.elapsed >= peer.stalled_since + WAITS_AT_LEAST
        };
        let spared = self.peers.iter().filter(|(_, peer)| may_go(peer));
        let oldest = spared.min_by_key(|(_, peer)| (!peer.queue.is_empty(), peer.used));
        let Some(endpoint) = oldest.map(|(endpoint, _)| endpoint.clone()) else {
            return false;
        };
        let waiting = self.peers.get(&endpoint).map_or(0, |peer| peer.queue.len());
        self.drops.full += waiting as u64;
        self.close(&endpoint);
        true
    }

    pub(super) fn close(&mut self, endpoint: &String) {
        if let Some(peer) = self.peers.remove(endpoint) {
            self.queued_bytes -= peer.queued_bytes;
            self.backlogged -= usize::from(!peer.queue.is_empty());
        }
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        for peer in self.peers.values() {
            let _ = peer.socket.set_linger(LAST_LINGER.as_millis() as i32);
        }
    }
}

fn connect(
    context: &zmq::Context,
    endpoint: &str,
    limits: &OutboxLimits,
) -> zmq::Result<zmq::Socket> {
    let millis = |time: Duration| i32::try_from(time.as_millis()).unwrap_or(i32::MAX);
    if !is_endpoint(endpoint) {
        return Err(zmq::Error::EINVAL);
    }
    let socket = context.socket(zmq::PUSH)?;
    socket.set_linger(millis(LINGER))?;
    socket.set_sndhwm(SEND_HIGH_WATER_MARK)?;
    socket.set_reconnect_ivl(millis(RECONNECT))?;
    let reconnect_max = match endpoint.starts_with("ipc://") {
        true => limits.reconnect_max.min(NEAR_RECONNECT_MAX),
        false => limits.reconnect_max,
    };
    socket.set_reconnect_ivl_max(millis(reconnect_max))?;
    socket.set_connect_timeout(millis(CONNECT_MAX))?;
    socket.set_immediate(limits.only_connected)?;
    socket.set_ipv6(is_ipv6(endpoint))?;
    socket.connect(endpoint)?;
    Ok(socket)
}

/// Whether libzmq may be given this endpoint. A NUL byte makes the Rust binding panic. A host name would make libzmq
/// ask DNS, and all other messages would wait meanwhile.
fn is_endpoint(text: &str) -> bool {
    let is_known = match text.strip_prefix("tcp://") {
        Some(rest) => rest.parse::<SocketAddr>().is_ok(),
        None => text.starts_with("ipc://"),
    };
    is_known && !text.contains('\0')
}

/// Hands a message to libzmq and returns the id of its tag. If the peer is slow, the error holds the message. On other
/// errors the message is lost.
fn try_send(socket: &zmq::Socket, message: Message) -> Result<Option<u64>, Option<Message>> {
    // `send` takes the buffer even if it fails, so ask libzmq first whether the socket can take a message.
    match socket.get_events() {
        Ok(events) if events.contains(zmq::POLLOUT) => {}
        Ok(_) => return Err(Some(message)),
        Err(_) => return Err(None),
    }
    let Message { bytes, tag, .. } = message;
    socket.send(bytes, zmq::DONTWAIT).map_err(|_| None)?;
    Ok(tag)
}

#[cfg(test)]
mod tests {
    use super::super::Sockets;
    use super::*;

    const SOON: Duration = Duration::from_secs(10);

    /// An endpoint to listen at, and the sockets of a sender.
    fn setup() -> (tempfile::TempDir, String, Sockets) {
        let place = tempfile::tempdir().unwrap();
        let endpoint = format!("ipc://{}", place.path().join("server").display());
        (place, endpoint, Sockets::new(OutboxLimits::default()).unwrap())
    }

    #[test]
    fn what_is_no_address_is_not_connected_to() {
        let (_place, _, mut sender) = setup();
        let bad =
            ["", "tcp://a\0:1", "ipc:///tmp/a\0b", "tcp://localhost:1", "tcp://a:1", "inproc://x"];
        for endpoint in bad {
            sender.outbox().send(endpoint, b"x".to_vec());
        }
        let unreachable = bad.len() as u64;
        assert_eq!(sender.outbox().drops(), DropCounts { unreachable, ..DropCounts::default() });
        assert_eq!(sender.outbox().peer_count(), 0);
    }

    fn tag(id: u64, until: u64) -> DeliveryTag {
        DeliveryTag { id, until: Duration::from_secs(until) }
    }

    fn sent_tags(sockets: &mut Sockets) -> Vec<u64> {
        sockets.outbox().sent_tags().collect()
    }

    #[test]
    fn nothing_departs_without_a_connection_and_nothing_after_its_time() {
        let mut sender = Sockets::new(OutboxLimits::default()).unwrap();
        let mut server = Sockets::new(OutboxLimits::default()).unwrap();
        server.bind("tcp://127.0.0.1:*", 1_000).unwrap();
        let endpoint = server.inbox(0).unwrap().endpoint().unwrap();
        drop(server);
        sender.outbox().send_with(&endpoint, b"1".to_vec(), tag(1, 1));
        sender.outbox().send_with(&endpoint, b"2".to_vec(), tag(2, 3));
        sender.outbox().tick(Duration::from_secs(2));
        sender.outbox().send_with(&endpoint, b"3".to_vec(), tag(3, 1));
        assert!(sent_tags(&mut sender).is_empty());

        let mut server = Sockets::new(OutboxLimits::default()).unwrap();
        server.bind(&endpoint, 1_000).unwrap();
        let mut gone = Vec::new();
        while gone.is_empty() {
            sender.wait(Some(SOON), &mut Vec::new());
            sender.outbox().tick(Duration::from_secs(2));
            gone = sent_tags(&mut sender);
        }
        assert_eq!(gone, [2]);
        assert_eq!(server.inbox(0).unwrap().receive_within(SOON).unwrap(), &b"2"[..]);
        assert_eq!(sender.outbox().drops(), DropCounts { stalled: 2, ..DropCounts::default() });
        assert_eq!(sender.outbox().queued_bytes(), 0);
    }

    #[test]
    fn who_takes_an_address_over_gets_nothing_of_its_predecessor() {
        let (_place, endpoint, mut sender) = setup();
        sender.outbox().send(&endpoint, b"where no process has listened yet".to_vec());
        assert_eq!(sender.outbox().peer_count(), 0);
        let listen = || {
            let mut server = Sockets::new(OutboxLimits::default()).unwrap();
            server.bind(&endpoint, 1_000).unwrap();
            server
        };
        let server = listen();
        sender.outbox().send(&endpoint, b"first".to_vec());
        while sender.outbox().queued_bytes() > 0 {
            sender.wait(Some(SOON), &mut Vec::new());
            sender.outbox().tick(Duration::ZERO);
        }
        assert_eq!(server.inbox(0).unwrap().receive_within(SOON).unwrap(), &b"first"[..]);
        drop(server);
        // The connection breaks a moment after the server has ended.
        while sender.outbox().drops().unreachable < 2 {
            sender.outbox().send(&endpoint, b"to the dead".to_vec());
        }
        let server = listen();
        sender.outbox().send(&endpoint, b"second".to_vec());
        while sender.outbox().queued_bytes() > 0 {
            sender.wait(Some(SOON), &mut Vec::new());
            sender.outbox().tick(Duration::ZERO);
        }
        assert_eq!(server.inbox(0).unwrap().receive_within(SOON).unwrap(), &b"second"[..]);
    }

    #[test]
    fn an_address_that_is_slow_to_connect_keeps_its_socket_for_a_while() {
        let limits = OutboxLimits { peers_max: 1, ..OutboxLimits::default() };
        let mut sender = Sockets::new(limits).unwrap();
        let place = tempfile::tempdir().unwrap();
        // These listeners accept connections and never answer the handshake.
        let silent = ["a", "b"].map(|name| {
            let path = place.path().join(name);
            let listener = std::os::unix::net::UnixListener::bind(&path).unwrap();
            (listener, format!("ipc://{}", path.display()))
        });
        silent.iter().for_each(|(_, endpoint)| sender.outbox().send(endpoint, vec![7; 10]));
        assert_eq!((sender.outbox().peer_count(), sender.outbox().queued_bytes()), (1, 20));
        sender.outbox().tick(WAITS_AT_LEAST);
        assert_eq!((sender.outbox().peer_count(), sender.outbox().queued_bytes()), (1, 10));
        assert_eq!(sender.outbox().drops(), DropCounts { full: 1, ..DropCounts::default() });
    }

    #[test]
    fn what_waits_outlives_a_reset() {
        let (_place, endpoint, mut sender) = setup();
        let mut server = Sockets::new(OutboxLimits::default()).unwrap();
        server.bind(&endpoint, 1_000).unwrap();
        let mut number = 0;
        let mut gone = 0;
        // Send until libzmq holds some messages and others wait in the outbox.
        while gone == 0 || sender.outbox().queued_bytes() == 0 {
            number += 1;
            sender.outbox().send_with(&endpoint, vec![7; 100], tag(number, 9));
            sender.outbox().tick(Duration::ZERO);
            sender.wait(Some(Duration::ZERO), &mut Vec::new());
            gone += sent_tags(&mut sender).len() as u64;
        }
        sender.outbox().reset(&endpoint);
        while gone < number {
            while server.inbox(0).unwrap().receive().is_some() {}
            sender.wait(Some(Duration::from_millis(1)), &mut Vec::new());
            sender.outbox().tick(Duration::ZERO);
            gone += sent_tags(&mut sender).len() as u64;
        }
        assert_eq!(sender.outbox().queued_bytes(), 0);
        assert_eq!(sender.outbox().peer_count(), 1);
    }
}
