//! One bound socket of the [`ServiceSockets`](super::ServiceSockets).

use std::os::fd::RawFd;
use std::time::Duration;

use bytes::Bytes;

use super::inbox::{bytes_of, configure};
use super::limiter::{ConnectionLimiter, Port};
use super::{TransportError, failed, is_ipv6, set_timeouts};

/// The most messages that libzmq keeps for each connection. The number is small because a message may be large, and
/// because the owner leaves messages here when it is full.
const WAITING_MAX: i32 = 16;
/// The most replies that libzmq keeps for each connection. It drops further ones, and a DEALER socket may have thousands
/// of requests whose replies are due at the same moment.
const UNSENT_MAX: i32 = 20_000;
/// For how long a closed port goes on sending its replies, in milliseconds.
const LINGER_MS: i32 = 500;
/// The most frames of an envelope, and the most bytes of each. An envelope stays in memory until its reply.
const ENVELOPE_FRAMES_MAX: usize = 16;
const ENVELOPE_FRAME_BYTES_MAX: usize = 255;

/// How clients speak to a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SocketPattern {
    /// Clients have REQ sockets. The port is a ROUTER, so it can reply later and in any order.
    RequestReply,
    /// Clients have PUSH sockets.
    Pull,
}

/// The route back to the REQ socket that has sent a request.
#[derive(Debug)]
pub struct Envelope {
    pub(super) port: usize,
    frames: Vec<zmq::Message>,
}

/// A message of a client.
#[derive(Debug)]
pub struct ClientMessage {
    /// The first frame after the envelope. Further frames are dropped.
    pub body: Bytes,
    /// `None` on a port with [`SocketPattern::Pull`], and for a message that no REQ socket could have sent.
    pub envelope: Option<Envelope>,
}

pub(super) struct ServicePort {
    socket: zmq::Socket,
    index: usize,
    pattern: SocketPattern,
    /// Whether the last use of the socket was a receive that found nothing. Only then does the descriptor signal the
    /// next message, because each other call of libzmq may consume that signal.
    is_drained: bool,
    connection_limit: Port,
}

impl ServicePort {
    pub(super) fn bind(
        context: &zmq::Context,
        limiter: &mut ConnectionLimiter,
        index: usize,
        endpoint: &str,
        pattern: SocketPattern,
        message_bytes_max: usize,
    ) -> Result<Self, TransportError> {
        let kind = match pattern {
            SocketPattern::RequestReply => zmq::ROUTER,
            SocketPattern::Pull => zmq::PULL,
        };
        let socket = context.socket(kind).map_err(failed("create the socket for", endpoint))?;
        configure(&socket, message_bytes_max).map_err(failed("configure", endpoint))?;
        socket.set_rcvhwm(WAITING_MAX).map_err(failed("configure", endpoint))?;
        socket.set_sndhwm(UNSENT_MAX).map_err(failed("configure", endpoint))?;
        socket.set_ipv6(is_ipv6(endpoint)).map_err(failed("configure", endpoint))?;
        set_timeouts(&socket).map_err(failed("configure", endpoint))?;
        socket.bind(endpoint).map_err(failed("bind", endpoint))?;
        let connection_limit = Port::new(endpoint.to_owned());
        limiter.watch(context, &socket, connection_limit.gate())?;
        Ok(Self { socket, index, pattern, is_drained: false, connection_limit })
    }

    pub(super) fn descriptor(&self) -> Result<RawFd, TransportError> {
        self.socket.get_fd().map_err(failed("watch", "a socket"))
    }

    /// Whether there may be messages that the descriptor does not signal.
    pub(super) fn may_have_more(&self) -> bool {
        !self.is_drained
    }

    /// Notes that the descriptor has signalled. It does not do so again before all messages are taken.
    pub(super) fn signalled(&mut self) {
        self.is_drained = false;
    }

    pub(super) fn receive(&mut self) -> Option<ClientMessage> {
        // Asking an idle socket would cost a system call.
        if self.is_drained {
            return None;
        }
        let received = self.socket.recv_msg(zmq::DONTWAIT);
        self.is_drained = matches!(&received, Err(error) if *error != zmq::Error::EINTR);
        let first = received.ok()?;
        let (envelope, body) = match self.pattern {
            SocketPattern::RequestReply => self.read_envelope(first),
            SocketPattern::Pull => (None, first),
        };
        self.drop_frames_after(&body);
        Some(ClientMessage { body: bytes_of(body), envelope })
    }

    /// Reads all frames up to the first empty one. Returns them with the next frame, or only the last frame that was
    /// read if they are no envelope.
    fn read_envelope(&self, first: zmq::Message) -> (Option<Envelope>, zmq::Message) {
        let mut frames = Vec::new();
        let mut frame = first;
        while frames.len() < ENVELOPE_FRAMES_MAX && frame.len() <= ENVELOPE_FRAME_BYTES_MAX {
            let Some(next) = self.frame_after(&frame) else { break };
            // The first frame identifies the connection, and so never ends the envelope.
            let is_delimiter = !frames.is_empty() && frame.is_empty();
            frames.push(std::mem::replace(&mut frame, next));
            if is_delimiter {
                return (Some(Envelope { port: self.index, frames }), frame);
            }
        }
        (None, frame)
    }

    /// All frames of a message arrive together, so this never has to wait.
    fn frame_after(&self, frame: &zmq::Message) -> Option<zmq::Message> {
        frame.get_more().then(|| self.socket.recv_msg(zmq::DONTWAIT).ok()).flatten()
    }

    /// `frames.c` bounds the number of frames.
    fn drop_frames_after(&self, frame: &zmq::Message) {
        let mut next = self.frame_after(frame);
        while let Some(dropped) = next {
            next = self.frame_after(&dropped);
        }
    }

    pub(super) fn reply(&mut self, to: Envelope, body: Vec<u8>) {
        let frames = to.frames.into_iter().chain([zmq::Message::from(body)]);
        // An error means that the client has gone or takes no data, and needs no reply.
        let _ = self.socket.send_multipart(frames, zmq::DONTWAIT);
        self.is_drained = false;
    }

    /// Closes the port. The replies that libzmq still has may leave until its context ends.
    pub(super) fn close(self) {
        // After an error, they are dropped.
        let _ = self.socket.set_linger(LINGER_MS);
    }

    /// Closes the port if it has too many connections, and opens it again later.
    pub(super) fn tick(&mut self, now: Duration) {
        let opens_at = self.next_tick();
        self.connection_limit.tick(&self.socket, now);
        // The time changes whenever the port is closed or opened, which is a use of the socket.
        if self.next_tick() != opens_at {
            self.is_drained = false;
        }
    }

    pub(super) fn next_tick(&self) -> Option<Duration> {
        self.connection_limit.next_tick()
    }
}
