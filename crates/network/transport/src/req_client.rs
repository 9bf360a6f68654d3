//! The client of a [`RepServer`](super::rep_server): sends a request from a REQ socket and blocks until the reply
//! arrives. Only for threads that may block.

use std::time::Duration;

use bytes::Bytes;

use super::is_ipv6;

/// The longest reply, in bytes.
const ANSWER_BYTES_MAX: i64 = 16 << 20;

/// Why there is no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReqError {
    /// No reply arrived within the timeout.
    #[error("no answer from {0} within {1:?}")]
    Silent(String, Duration),
    /// A call of libzmq failed.
    #[error("cannot send a request to {0}: {1}")]
    Socket(String, zmq::Error),
}

/// Sends requests to one endpoint, any number of times.
pub struct ReqClient {
    context: zmq::Context,
    endpoint: String,
    timeout: Duration,
    /// `None` after a request without a reply. The old REQ socket would wait for that reply for ever, so the next
    /// request opens a new one.
    socket: Option<zmq::Socket>,
}

impl ReqClient {
    /// Creates a client that waits at most `timeout` for each reply.
    pub fn new(endpoint: &str, timeout: Duration) -> Self {
        let endpoint = endpoint.to_owned();
        Self { context: zmq::Context::new(), endpoint, timeout, socket: None }
    }

    /// Sends an empty request and returns the first frame of the reply.
    pub fn ask(&mut self) -> Result<Bytes, ReqError> {
        let refused = |error| match error {
            zmq::Error::EAGAIN => ReqError::Silent(self.endpoint.clone(), self.timeout),
            error => ReqError::Socket(self.endpoint.clone(), error),
        };
        let socket = match self.socket.take() {
            Some(socket) => socket,
            None => self.connect().map_err(refused)?,
        };
        let answer = socket.send("", 0).and_then(|()| socket.recv_multipart(0)).map_err(refused)?;
        self.socket = Some(socket);
        Ok(answer.into_iter().next().unwrap_or_default().into())
    }

    fn connect(&self) -> zmq::Result<zmq::Socket> {
        let millis = i32::try_from(self.timeout.as_millis()).unwrap_or(i32::MAX);
        let socket = self.context.socket(zmq::REQ)?;
        socket.set_linger(0)?;
        socket.set_sndtimeo(millis)?;
        socket.set_rcvtimeo(millis)?;
        socket.set_maxmsgsize(ANSWER_BYTES_MAX)?;
        socket.set_ipv6(is_ipv6(&self.endpoint))?;
        socket.connect(&self.endpoint)?;
        Ok(socket)
    }
}
