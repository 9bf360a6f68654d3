//! The sockets of a service that replies late, and that lets its clients wait while it is full.
//!
//! [`Sockets`](super::Sockets) does not sleep while any socket has a message. Here the owner decides which ports it
//! reads, so a port that it leaves alone slows its clients down and costs no processor time.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use aft_link::Link;

use super::descriptors::DescriptorBudget;
use super::limiter::ConnectionLimiter;
use super::poller::{Poller, Source};
use super::service_port::{ClientMessage, Envelope, ServicePort, SocketPattern};
use super::{DropCounts, Outbox, OutboxLimits, TransportError, Wake};

/// An endpoint that has had no message for this time gets a new connection. Its machine may have restarted without
/// closing the old one, which would lose the next message.
const CONNECTION_IDLE_MAX: Duration = Duration::from_secs(30);
/// How often the sockets of idle endpoints are closed. That of a client which has gone would try to connect indefinitely.
const SWEEP_EACH: Duration = Duration::from_secs(5);
/// The most endpoints whose last use is remembered. The outbox has sockets for far fewer.
const ENDPOINTS_MAX: usize = 4_096;

struct LastPush {
    at: Duration,
    patience: Duration,
}

/// Ports for clients, sockets that push to clients, and a link. One thread owns them all, and never blocks on one.
///
/// The owner calls [`Self::wait`] and [`Self::tick`], and then takes the messages for which it has room.
pub struct ServiceSockets {
    poller: Poller,
    context: zmq::Context,
    ports: Vec<ServicePort>,
    link: Link,
    outbox: Outbox,
    last_pushes: HashMap<String, LastPush>,
    sweep_at: Duration,
    now: Duration,
    // Must be dropped after the sockets that it monitors.
    limiter: ConnectionLimiter,
    wake: Arc<Wake>,
}

impl ServiceSockets {
    /// Creates a set without ports.
    pub fn new(link: Link, mut limits: OutboxLimits) -> Result<Self, TransportError> {
        let budget = DescriptorBudget::of_this_service();
        limits.peers_max = limits.peers_max.min(budget.replies);
        let context = zmq::Context::new();
        let wake = Arc::new(Wake::new()?);
        let poller = Poller::new()?;
        poller.watch(&*wake, Source::Wake)?;
        poller.watch(&link, Source::Link)?;
        Ok(Self {
            poller,
            outbox: Outbox::new(context.clone(), limits),
            context,
            ports: Vec::new(),
            link,
            last_pushes: HashMap::new(),
            sweep_at: Duration::ZERO,
            now: Duration::ZERO,
            limiter: ConnectionLimiter::new(wake.clone(), budget)?,
            wake,
        })
    }

    /// Binds one more port. Its index is the number of ports that were bound before. libzmq disconnects a client that
    /// sends a frame above `message_bytes_max`.
    pub fn bind(
        &mut self,
        endpoint: &str,
        pattern: SocketPattern,
        message_bytes_max: usize,
    ) -> Result<(), TransportError> {
        let index = self.ports.len();
        let port = ServicePort::bind(
            &self.context,
            &mut self.limiter,
            index,
            endpoint,
            pattern,
            message_bytes_max,
        )?;
        self.poller.watch_signals(port.descriptor()?, Source::Inbox(index as u16))?;
        self.ports.push(port);
        Ok(())
    }

    /// Sleeps until something new happens, at most for `timeout`. A port for which [`Self::may_have_more`] holds does not
    /// end the sleep, so an owner that wants its messages must pass no time.
    pub fn wait(&mut self, timeout: Duration) {
        self.wake.may_sleep();
        let slow = self.outbox.backlogged();
        if slow.is_empty() {
            self.poller.wait(Some(timeout));
        } else if self.poller.wait_with(&slow, Some(timeout)) {
            self.outbox.can_flush();
        }
        for source in self.poller.sources() {
            match source {
                Source::Wake => self.wake.clear(),
                Source::Link => self.link.set_readable(),
                Source::Inbox(index) => {
                    let port = self.ports.get_mut(usize::from(index));
                    port.into_iter().for_each(ServicePort::signalled);
                }
                _ => {}
            }
        }
    }

    /// Sets the time, reads from the link, and sends the messages that have waited for a connection or a slow client.
    pub fn tick(&mut self, now: Duration) {
        self.now = now;
        self.outbox.tick(now);
        self.link.tick(now);
        self.ports.iter_mut().for_each(|port| port.tick(now));
        if now >= self.sweep_at {
            self.sweep_at = now + SWEEP_EACH;
            self.close_idle_sockets();
        }
    }

    fn close_idle_sockets(&mut self) {
        self.last_pushes.retain(|endpoint, last| {
            // libzmq may still hold the last message, so its patience counts even if the outbox has none.
            let is_recent = self.now < last.at + last.patience.max(CONNECTION_IDLE_MAX);
            let is_needed = is_recent || self.outbox.has_waiting(endpoint);
            if !is_needed {
                self.outbox.close(endpoint);
            }
            is_needed
        });
    }

    /// When [`Self::tick`] should be called next, if nothing else happens.
    pub fn next_tick(&self) -> Duration {
        let ports = self.ports.iter().filter_map(ServicePort::next_tick);
        let sweep = (!self.last_pushes.is_empty()).then_some(self.sweep_at);
        ports.chain(self.outbox.next_tick()).chain(sweep).fold(self.link.next_tick(), Duration::min)
    }

    /// Whether [`Self::receive`] may find a message at this port. Needs no system call.
    pub fn may_have_more(&self, port: usize) -> bool {
        self.ports.get(port).is_some_and(ServicePort::may_have_more)
    }

    /// The next message at this port, if there is one.
    pub fn receive(&mut self, port: usize) -> Option<ClientMessage> {
        self.ports.get_mut(port)?.receive()
    }

    /// Replies to a request. The reply is dropped if the client has gone.
    pub fn reply(&mut self, to: Envelope, body: Vec<u8>) {
        if let Some(port) = self.ports.get_mut(to.port) {
            port.reply(to, body);
        }
    }

    /// Sends a message to a PULL socket, as [`Outbox::send`] does. It is dropped if that socket takes nothing for `patience`.
    pub fn push(&mut self, endpoint: &str, body: Vec<u8>, patience: Duration) {
        if self.note_push(endpoint, patience) >= CONNECTION_IDLE_MAX {
            self.outbox.reset(endpoint);
        }
        self.outbox.send(endpoint, body);
        self.outbox.set_stalled_max(endpoint, patience);
    }

    /// Returns the time since the last push to this endpoint, or zero if none is remembered.
    fn note_push(&mut self, endpoint: &str, patience: Duration) -> Duration {
        let push = LastPush { at: self.now, patience };
        if let Some(last) = self.last_pushes.get_mut(endpoint) {
            return self.now.saturating_sub(std::mem::replace(last, push).at);
        }
        if self.last_pushes.len() >= ENDPOINTS_MAX {
            self.last_pushes.clear();
        }
        self.last_pushes.insert(endpoint.to_owned(), push);
        Duration::ZERO
    }

    /// Whether a pushed message or one on the link waits for a receiver that may still take it.
    pub fn has_unsent(&self) -> bool {
        self.outbox.has_unsent() || self.link.has_unsent()
    }

    /// Closes all sockets, and waits for a moment while libzmq sends the last replies.
    pub fn close(mut self) {
        self.ports.drain(..).for_each(ServicePort::close);
    }

    /// The number of pushed messages that were dropped since the start, by reason.
    pub fn drops(&self) -> DropCounts {
        self.outbox.drops()
    }

    /// Ends [`Self::wait`] from another thread.
    pub fn wake(&self) -> &Arc<Wake> {
        &self.wake
    }

    /// The link to other daemons. [`Self::tick`] reads its messages.
    pub fn link(&mut self) -> &mut Link {
        &mut self.link
    }
}

#[cfg(test)]
mod tests {
    use aft_link::{ClusterKey, KeyFile, Options};

    use super::*;

    const SOON: Duration = Duration::from_secs(10);

    fn without_ports() -> ServiceSockets {
        let file = KeyFile::generate(Duration::from_secs(1 << 30), SOON).unwrap();
        let key = Arc::new(ClusterKey::new(file).unwrap());
        let options = Options {
            ip: [127, 0, 0, 1].into(),
            port: None,
            key: Arc::new(move || key.clone()),
            demands_key: true,
            accepted_max: 1,
            refusals: Arc::default(),
        };
        ServiceSockets::new(Link::open(options).unwrap(), OutboxLimits::default()).unwrap()
    }

    fn endpoint_in(place: &tempfile::TempDir) -> String {
        format!("ipc://{}", place.path().join("port").display())
    }

    fn client(kind: zmq::SocketType) -> zmq::Socket {
        let socket = zmq::Context::new().socket(kind).unwrap();
        socket.set_linger(0).unwrap();
        socket.set_rcvtimeo(10_000).unwrap();
        socket
    }

    /// Does not ask the socket without a signal, so a lost signal fails the test.
    fn next_message(sockets: &mut ServiceSockets) -> ClientMessage {
        for _ in 0..20 {
            if let Some(message) = sockets.receive(0) {
                return message;
            }
            sockets.wait(SOON);
        }
        panic!("no message is reported");
    }

    #[test]
    fn replies_may_come_late_and_in_any_order() {
        let place = tempfile::tempdir().unwrap();
        let mut sockets = without_ports();
        sockets.bind(&endpoint_in(&place), SocketPattern::RequestReply, 100).unwrap();
        let clients = [client(zmq::REQ), client(zmq::REQ)];
        clients.iter().for_each(|client| client.connect(&endpoint_in(&place)).unwrap());
        for round in 0..100_u8 {
            let requests = [[round, 0], [round, 1]];
            for (client, request) in clients.iter().zip(&requests) {
                client.send(&request[..], 0).unwrap();
            }
            let received = [next_message(&mut sockets), next_message(&mut sockets)];
            for message in received.into_iter().rev() {
                sockets.reply(message.envelope.unwrap(), message.body.to_vec());
            }
            for (client, request) in clients.iter().zip(requests) {
                assert_eq!(client.recv_bytes(0).unwrap(), request);
            }
        }
    }

    #[test]
    fn a_request_may_be_as_large_as_its_port_allows() {
        let place = tempfile::tempdir().unwrap();
        let mut sockets = without_ports();
        sockets.bind(&endpoint_in(&place), SocketPattern::RequestReply, 4 << 20).unwrap();
        let requester = client(zmq::REQ);
        requester.connect(&endpoint_in(&place)).unwrap();
        requester.send(vec![7_u8; 4 << 20], 0).unwrap();
        assert_eq!(next_message(&mut sockets).body.len(), 4 << 20);
    }

    #[test]
    fn a_message_without_an_envelope_does_not_disturb_the_next_one() {
        let place = tempfile::tempdir().unwrap();
        let mut sockets = without_ports();
        sockets.bind(&endpoint_in(&place), SocketPattern::RequestReply, 100).unwrap();
        let dealer = client(zmq::DEALER);
        dealer.connect(&endpoint_in(&place)).unwrap();
        for frames in [vec!["no", "envelope"], vec![""], vec!["route"; 40]] {
            dealer.send_multipart(frames, 0).unwrap();
            assert!(next_message(&mut sockets).envelope.is_none());
        }
        dealer.send_multipart(["route", "", "request", "surplus"], 0).unwrap();
        let message = next_message(&mut sockets);
        assert_eq!(message.body, "request");
        sockets.reply(message.envelope.unwrap(), b"reply".to_vec());
        assert_eq!(dealer.recv_multipart(0).unwrap(), [&b"route"[..], b"", b"reply"]);
        assert!(sockets.receive(0).is_none());
    }

    #[test]
    fn a_push_is_kept_for_its_own_time() {
        let place = tempfile::tempdir().unwrap();
        let mut sockets = without_ports();
        // This listener never answers the handshake.
        let _silent = std::os::unix::net::UnixListener::bind(place.path().join("port")).unwrap();
        sockets.push(&endpoint_in(&place), b"response".to_vec(), 6 * SOON);
        sockets.tick(5 * SOON);
        assert_eq!(sockets.drops(), DropCounts::default());
        sockets.tick(6 * SOON);
        assert_eq!(sockets.drops().stalled, 1);
    }

    #[test]
    fn a_push_waits_for_a_new_connection_and_for_a_renewed_one() {
        let place = tempfile::tempdir().unwrap();
        let mut sockets = without_ports();
        let puller = client(zmq::PULL);
        puller.bind(&endpoint_in(&place)).unwrap();
        for now in [Duration::ZERO, CONNECTION_IDLE_MAX] {
            sockets.tick(now);
            sockets.push(&endpoint_in(&place), b"response".to_vec(), SOON);
            while sockets.outbox.queued_bytes() > 0 {
                sockets.wait(SOON);
                sockets.tick(now);
            }
            assert_eq!(puller.recv_bytes(0).unwrap(), b"response");
        }
        assert_eq!(sockets.drops(), DropCounts::default());
        assert_eq!(sockets.outbox.peer_count(), 1);
        sockets.tick(2 * CONNECTION_IDLE_MAX);
        assert_eq!(sockets.outbox.peer_count(), 0);
    }
}
