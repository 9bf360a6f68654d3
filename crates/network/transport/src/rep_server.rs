//! A bound socket that answers ZeroMQ REQ sockets at once. Nothing else in this project answers in ZeroMQ's
//! request-reply pattern.
//!
//! The socket is a ROUTER and not a REP. A REP socket must answer each request before it takes the next, so one request
//! without an answer would block it for ever. A ROUTER reply carries the envelope of its request, and messages without
//! an envelope are dropped.

use std::cell::Cell;
use std::os::fd::RawFd;
use std::time::Duration;

use super::limiter::{ConnectionLimiter, Port};
use super::{TransportError, failed, is_ipv6, set_timeouts};

/// The longest request, in bytes. libzmq disconnects a client that sends more.
const REQUEST_BYTES_MAX: i64 = 64 << 10;
/// The most requests answered before other sockets are served again.
const REQUESTS_PER_ROUND: usize = 64;
/// The most frames of a request that are read, including its envelope.
const FRAMES_MAX: usize = 16;

/// The number of messages handled by one call of [`Sockets::answer`](super::Sockets::answer).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AnswerCounts {
    /// Requests that were answered. The reply may still be lost.
    pub answered: usize,
    /// Messages that were dropped because they were not requests.
    pub dropped: usize,
}

pub(super) struct RepServer {
    socket: zmq::Socket,
    descriptor: RawFd,
    /// Whether the last attempt to receive found no message. Only then does the descriptor signal the next message.
    is_drained: Cell<bool>,
    port: Option<Port>,
}

impl RepServer {
    pub(super) fn bind(context: &zmq::Context, endpoint: &str) -> Result<Self, TransportError> {
        let create = failed("create the socket for", endpoint);
        let socket = context.socket(zmq::ROUTER).map_err(create)?;
        socket.set_linger(0).map_err(failed("configure", endpoint))?;
        socket.set_maxmsgsize(REQUEST_BYTES_MAX).map_err(failed("configure", endpoint))?;
        socket.set_ipv6(is_ipv6(endpoint)).map_err(failed("configure", endpoint))?;
        set_timeouts(&socket).map_err(failed("configure", endpoint))?;
        socket.bind(endpoint).map_err(failed("bind", endpoint))?;
        let descriptor = socket.get_fd().map_err(failed("watch", endpoint))?;
        Ok(Self { socket, descriptor, is_drained: Cell::new(false), port: None })
    }

    /// Limits the number of connections to the TCP port of this socket.
    pub(super) fn watch_port(
        &mut self,
        context: &zmq::Context,
        endpoint: &str,
        limiter: &mut ConnectionLimiter,
    ) -> Result<(), TransportError> {
        let port = Port::new(endpoint.to_owned());
        limiter.watch(context, &self.socket, port.gate())?;
        self.port = Some(port);
        Ok(())
    }

    pub(super) fn tick(&mut self, elapsed: Duration) {
        if let Some(port) = &mut self.port {
            port.tick(&self.socket, elapsed);
        }
    }

    pub(super) fn next_tick(&self) -> Option<Duration> {
        self.port.as_ref().and_then(Port::next_tick)
    }

    /// Answers the waiting requests, at most `REQUESTS_PER_ROUND`.
    pub(super) fn answer(&self, mut reply: impl FnMut() -> Vec<u8>) -> AnswerCounts {
        let mut done = AnswerCounts::default();
        for _ in 0..REQUESTS_PER_ROUND {
            let Some(envelope) = self.receive() else { break };
            if envelope.is_empty() {
                done.dropped += 1;
                continue;
            }
            let mut frames = envelope;
            frames.push(zmq::Message::from(reply()));
            // An error means that the client has gone or takes no data, and needs no reply.
            let _ = self.socket.send_multipart(frames, zmq::DONTWAIT);
            done.answered += 1;
        }
        done
    }

    /// Takes the next message and returns its envelope: all frames up to the first empty one. Returns an empty list if
    /// the message has no envelope, and `None` if there is no message.
    fn receive(&self) -> Option<Vec<zmq::Message>> {
        let received = self.socket.recv_msg(zmq::DONTWAIT);
        self.is_drained.set(matches!(&received, Err(error) if *error != zmq::Error::EINTR));
        let mut frame = received.ok()?;
        let (mut envelope, mut is_complete) = (Vec::new(), false);
        loop {
            let has_more = frame.get_more();
            // The first frame identifies the client and may be empty.
            let ends = !envelope.is_empty() && frame.is_empty();
            if !is_complete && envelope.len() < FRAMES_MAX {
                envelope.push(frame);
                is_complete = ends && has_more;
            }
            if !has_more {
                break;
            }
            // All frames of a message arrive together.
            frame = self.socket.recv_msg(zmq::DONTWAIT).ok()?;
        }
        Some(if is_complete { envelope } else { Vec::new() })
    }

    pub(super) fn descriptor(&self) -> RawFd {
        self.descriptor
    }

    pub(super) fn may_have_more(&self) -> bool {
        !self.is_drained.get()
    }

    /// Notes that the descriptor has signalled. It does not do so again before all messages are taken.
    pub(super) fn signalled(&self) {
        self.is_drained.set(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use super::super::{OutboxLimits, ReqClient, Sockets};

    const SOON: Duration = Duration::from_secs(10);

    fn endpoint(place: &tempfile::TempDir) -> String {
        format!("ipc://{}", place.path().join("answerer").display())
    }

    /// Answers `answers` requests. Returns how many other messages were dropped.
    fn serve(sockets: &mut Sockets, mut answers: usize) -> usize {
        let (mut dropped, mut readable) = (0, Vec::new());
        while answers > 0 {
            sockets.wait(Some(SOON), &mut readable);
            let done = sockets.answer(|| b"here".to_vec());
            answers -= done.answered;
            dropped += done.dropped;
        }
        dropped
    }

    #[test]
    fn requests_are_answered_between_rubbish() {
        let place = tempfile::tempdir().unwrap();
        let mut sockets = Sockets::new(OutboxLimits::default()).unwrap();
        sockets.bind_rep_server(&endpoint(&place)).unwrap();
        let asked = endpoint(&place);
        let server = std::thread::spawn(move || serve(&mut sockets, 104));
        let context = zmq::Context::new();
        let rude = context.socket(zmq::DEALER).unwrap();
        rude.set_linger(0).unwrap();
        rude.connect(&asked).unwrap();
        let mut req_client = ReqClient::new(&asked, SOON);
        for _ in 0..100 {
            rude.send_multipart([&b"no"[..], b"envelope"], 0).unwrap();
            rude.send("x", 0).unwrap();
            assert_eq!(req_client.ask().unwrap(), "here");
        }
        // An empty frame without a request behind it is not a request.
        rude.send("", 0).unwrap();
        // A client may send several requests before it reads a reply. Each one is answered.
        for request in [&b""[..], b"what?", &[7; 5000]] {
            rude.send_multipart([&b""[..], request], 0).unwrap();
        }
        rude.send_multipart([&b"a way"[..], b"", b"", b"x"], 0).unwrap();
        assert!(server.join().unwrap() >= 1);
        rude.set_rcvtimeo(10_000).unwrap();
        for _ in 0..3 {
            assert_eq!(rude.recv_multipart(0).unwrap(), [&b""[..], b"here"]);
        }
        assert_eq!(rude.recv_multipart(0).unwrap(), [&b"a way"[..], b"", b"here"]);
    }

    #[test]
    fn who_is_not_answered_asks_again() {
        let place = tempfile::tempdir().unwrap();
        let mut req_client = ReqClient::new(&endpoint(&place), Duration::from_millis(50));
        assert!(req_client.ask().is_err());
        assert!(req_client.ask().is_err());
        let mut sockets = Sockets::new(OutboxLimits::default()).unwrap();
        sockets.bind_rep_server(&endpoint(&place)).unwrap();
        let server = std::thread::spawn(move || serve(&mut sockets, 1));
        let mut req_client = ReqClient::new(&endpoint(&place), SOON);
        assert_eq!(req_client.ask().unwrap(), "here");
        server.join().unwrap();
    }
}
