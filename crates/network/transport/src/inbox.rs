//! A bound PULL socket.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::os::fd::RawFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::limiter::{ConnectionLimiter, Gate, Port};
use super::socket_file::SocketFile;
use super::{TransportError, failed, is_ipv6, set_timeouts};

/// Messages above this size, in bytes, keep the buffer in which libzmq delivered them. Smaller messages are copied,
/// which is cheaper than keeping the buffer alive.
const COPY_BYTES_MAX: usize = 8 * 1024;

/// The most bindings that stay open after their socket file was removed.
const RESTORED_MAX: usize = 8;

/// The most messages that may wait on each connection. Then libzmq slows the sender down.
const WAITING_MAX: i32 = 1_000;

/// The most messages that are taken from libzmq before they are served. A message gets its arrival time when it is
/// taken, because libzmq records none.
const PULLED_MAX: usize = 4_096;
/// The most bytes of messages that are taken from libzmq before they are served.
const PULLED_BYTES_MAX: usize = 64 << 20;

/// A bound PULL socket that receives requests.
pub struct Inbox {
    socket: zmq::Socket,
    descriptor: RawFd,
    /// Whether the last attempt to receive found no message. Only then does the descriptor signal the next message:
    /// libzmq signals the first message of a series and not the later ones.
    is_drained: Cell<bool>,
    /// Messages that were taken from libzmq and not served yet, each with its arrival time.
    pulled: RefCell<VecDeque<(Duration, Bytes)>>,
    pulled_bytes: Cell<usize>,
    bound_to: BoundTo,
    /// How often the socket file was created again since old bindings were last closed.
    restored: Cell<usize>,
}

/// What the socket is bound to, and so how its connections are limited.
enum BoundTo {
    /// An endpoint without a limit on connections.
    Endpoint,
    File(Arc<SocketFile>),
    Port(Port),
}

impl Inbox {
    pub(super) fn bind(
        context: &zmq::Context,
        endpoint: &str,
        message_bytes_max: usize,
    ) -> Result<Self, TransportError> {
        let inbox = Self::new(context, endpoint, message_bytes_max)?;
        inbox.socket.bind(endpoint).map_err(failed("bind", endpoint))?;
        Ok(inbox)
    }

    pub(super) fn bind_file(
        context: &zmq::Context,
        path: &Path,
        message_bytes_max: usize,
        limiter: &mut ConnectionLimiter,
    ) -> Result<Self, TransportError> {
        let mut inbox = Self::new(context, &endpoint_of(path), message_bytes_max)?;
        let (file, ()) = SocketFile::publish(path, |draft| inbox.bind_draft(draft))?;
        let file = Arc::new(file);
        limiter.watch(context, &inbox.socket, Gate::File(file.clone()))?;
        inbox.bound_to = BoundTo::File(file);
        Ok(inbox)
    }

    /// Limits the number of connections to the TCP port of this socket.
    pub(super) fn watch_port(
        &mut self,
        context: &zmq::Context,
        limiter: &mut ConnectionLimiter,
    ) -> Result<(), TransportError> {
        let port = Port::new(self.endpoint()?);
        limiter.watch(context, &self.socket, port.gate())?;
        self.bound_to = BoundTo::Port(port);
        Ok(())
    }

    /// Closes the port if it has too many connections, and opens it again later. Does nothing for other sockets.
    pub(super) fn tick(&mut self, elapsed: Duration) {
        if let BoundTo::Port(port) = &mut self.bound_to {
            port.tick(&self.socket, elapsed);
        }
    }

    pub(super) fn next_tick(&self) -> Option<Duration> {
        match &self.bound_to {
            BoundTo::Port(port) => port.next_tick(),
            _ => None,
        }
    }

    fn new(
        context: &zmq::Context,
        endpoint: &str,
        message_bytes_max: usize,
    ) -> Result<Self, TransportError> {
        let socket =
            context.socket(zmq::PULL).map_err(failed("create the socket for", endpoint))?;
        configure(&socket, message_bytes_max).map_err(failed("configure", endpoint))?;
        socket.set_ipv6(is_ipv6(endpoint)).map_err(failed("configure", endpoint))?;
        set_timeouts(&socket).map_err(failed("configure", endpoint))?;
        let descriptor = socket.get_fd().map_err(failed("watch", endpoint))?;
        let pulled = RefCell::default();
        let (is_drained, pulled_bytes) = (Cell::new(false), Cell::new(0));
        let (bound_to, restored) = (BoundTo::Endpoint, Cell::new(0));
        Ok(Self { socket, descriptor, is_drained, pulled, pulled_bytes, bound_to, restored })
    }

    fn bind_draft(&self, draft: &Path) -> Result<(), TransportError> {
        let endpoint = endpoint_of(draft);
        self.socket.bind(&endpoint).map_err(failed("bind", &endpoint))
    }

    /// Creates the socket file again if somebody has removed it. Returns whether the file was missing.
    ///
    /// The old binding stays open, because its connections end with it. Old bindings are closed after `RESTORED_MAX`
    /// restorations.
    pub(super) fn restore_file(&mut self) -> Result<bool, TransportError> {
        let BoundTo::File(file) = &self.bound_to else { return Ok(false) };
        let bind = |draft: &Path| {
            if self.restored.get() == RESTORED_MAX {
                self.restored.set(0);
                let _ = self.socket.unbind(&endpoint_of(draft));
            }
            self.bind_draft(draft)
        };
        let is_restored = file.restore(bind)?.is_some();
        self.restored.set(self.restored.get() + usize::from(is_restored));
        Ok(is_restored)
    }

    /// The endpoint of the socket. If the caller left the port to the system, the endpoint holds the chosen port.
    pub fn endpoint(&self) -> Result<String, TransportError> {
        match self
            .socket
            .get_last_endpoint()
            .map_err(failed("find out the address of", "a socket"))?
        {
            Ok(endpoint) => Ok(endpoint),
            Err(raw) => Ok(String::from_utf8_lossy(&raw).into_owned()),
        }
    }

    /// Returns the next message, if there is one. Drops all frames of a multipart message but the first. `frames.c`
    /// bounds their number.
    pub fn receive(&self) -> Option<Bytes> {
        let received = self.socket.recv_msg(zmq::DONTWAIT);
        let is_interrupted = matches!(received, Err(zmq::Error::EINTR));
        self.is_drained.set(received.is_err() && !is_interrupted);
        let first = received.ok()?;
        let mut more = first.get_more();
        while more {
            more = self.socket.recv_msg(zmq::DONTWAIT).is_ok_and(|part| part.get_more());
        }
        Some(bytes_of(first))
    }

    /// Takes the waiting messages from libzmq, up to a limit, and records `now` as their arrival time.
    pub(super) fn pull(&self, now: Duration) {
        let mut pulled = self.pulled.borrow_mut();
        while pulled.len() < PULLED_MAX && self.pulled_bytes.get() < PULLED_BYTES_MAX {
            let Some(message) = self.receive() else { return };
            self.pulled_bytes.set(self.pulled_bytes.get() + message.len());
            pulled.push_back((now, message));
        }
    }

    /// The next message that [`pull`](Self::pull) has taken, with its arrival time.
    pub(super) fn next_pulled(&self) -> Option<(Duration, Bytes)> {
        let (at, message) = self.pulled.borrow_mut().pop_front()?;
        self.pulled_bytes.set(self.pulled_bytes.get() - message.len());
        Some((at, message))
    }

    /// Waits at most `timeout` for the next message.
    pub fn receive_within(&self, timeout: Duration) -> Option<Bytes> {
        let millis = i64::try_from(timeout.as_millis()).unwrap_or(i64::MAX);
        self.socket.poll(zmq::POLLIN, millis).ok()?;
        self.receive()
    }

    pub(super) fn descriptor(&self) -> RawFd {
        self.descriptor
    }

    /// Whether there may be messages that the descriptor does not signal.
    pub(super) fn may_have_more(&self) -> bool {
        !self.is_drained.get() || !self.pulled.borrow().is_empty()
    }

    /// Notes that the descriptor has signalled. It does not do so again before all messages are taken.
    pub(super) fn signalled(&self) {
        self.is_drained.set(false);
    }

    pub(super) fn poll_item(&self) -> zmq::PollItem<'_> {
        self.socket.as_poll_item(zmq::POLLIN)
    }
}

fn endpoint_of(path: &Path) -> String {
    format!("ipc://{}", path.display())
}

/// The content of a message, copied if the message is small.
pub(super) fn bytes_of(message: zmq::Message) -> Bytes {
    if message.len() <= COPY_BYTES_MAX {
        return Bytes::copy_from_slice(&message);
    }
    Bytes::from_owner(Owner(message))
}

/// Sets the options that all sockets for requests share.
pub(super) fn configure(socket: &zmq::Socket, message_bytes_max: usize) -> zmq::Result<()> {
    socket.set_linger(0)?;
    socket.set_rcvhwm(WAITING_MAX)?;
    socket.set_maxmsgsize(i64::try_from(message_bytes_max).unwrap_or(i64::MAX))
}

struct Owner(zmq::Message);

impl AsRef<[u8]> for Owner {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::super::{OutboxLimits, Sockets};
    use super::*;

    #[test]
    fn a_file_that_was_removed_is_made_again_and_connections_stay() {
        const SOON: Duration = Duration::from_secs(10);
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("get");
        let context = zmq::Context::new();
        let client = || {
            let socket = context.socket(zmq::PUSH).unwrap();
            socket.set_linger(0).unwrap();
            socket.connect(&endpoint_of(&path)).unwrap();
            socket
        };
        let mut sockets = Sockets::new(OutboxLimits::default()).unwrap();
        sockets.bind_file(&path, 1_000).unwrap();
        let mut clients = vec![client()];
        for round in 0..5 {
            for client in &clients {
                client.send("x", 0).unwrap();
                assert_eq!(sockets.inbox(0).unwrap().receive_within(SOON).unwrap(), &b"x"[..]);
            }
            assert_eq!(sockets.restore_files().unwrap(), 0);
            std::fs::remove_file(&path).unwrap();
            assert_eq!(sockets.restore_files().unwrap(), 1, "round {round}");
            clients.push(client());
        }
        drop(sockets);
        assert!(!path.exists());
    }
}
