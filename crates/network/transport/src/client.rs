//! Clients that send a request and wait for its reply, and a minimal server. Both block the calling thread: benchmarks
//! and tests use them, the daemon does not.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io::{BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;

use super::inbox::Inbox;
use super::{TransportError, failed, unix_socket};

/// Bytes that the client reads from the connection in one system call.
const READ_BYTES: usize = 64 * 1024;

/// The ZeroMQ context that all clients of one process share. Cheap to clone.
#[derive(Clone, Default)]
pub struct ClientContext(zmq::Context);

/// A ZeroMQ client: sends requests to a fixed set of PULL sockets and receives the replies on a PULL socket of its own.
pub struct Client {
    targets: Vec<zmq::Socket>,
    answers: Inbox,
    answer_endpoint: String,
    timeout: Duration,
}

/// A client of the Unix socket `call`: receives each reply on the connection that carried the request.
pub struct UnixClient {
    stream: BufReader<UnixStream>,
    number: u32,
}

impl UnixClient {
    /// Connects to the socket at `path`. Each send and each receive fails after `timeout`.
    pub fn open(path: &Path, timeout: Duration) -> Result<Self, TransportError> {
        let connect = || {
            let stream = UnixStream::connect(path)?;
            stream.set_write_timeout(Some(timeout))?;
            stream.set_read_timeout(Some(timeout))?;
            Ok(stream)
        };
        let failed = |source| TransportError::Connect { path: path.to_owned(), source };
        let stream = BufReader::with_capacity(READ_BYTES, connect().map_err(failed)?);
        Ok(Self { stream, number: 0 })
    }

    /// Sends a request without waiting for its reply. Returns the number that the reply will carry, or `None` if
    /// sending failed.
    pub fn send(&mut self, kind: u8, request: &[u8]) -> Option<u32> {
        self.number = self.number.wrapping_add(1);
        let request = unix_socket::request(self.number, kind, request)?;
        self.stream.get_mut().write_all(&request).ok()?;
        Some(self.number)
    }

    /// Waits for the next reply, which may belong to any request in flight. Returns the request's number and the reply,
    /// or `None` if no reply comes in time or the server has closed the connection.
    pub fn receive(&mut self) -> Option<(u32, Bytes)> {
        let mut head = [0; 8];
        self.stream.read_exact(&mut head).ok()?;
        let (bytes, number) = unix_socket::parse_answer_head(head)?;
        let mut body = vec![0; bytes];
        self.stream.read_exact(&mut body).ok()?;
        Some((number, body.into()))
    }

    /// Sends a request and waits for its reply. Returns `None` if the next reply does not belong to this request.
    pub fn call(&mut self, kind: u8, request: &[u8]) -> Option<Bytes> {
        let number = self.send(kind, request)?;
        self.receive().filter(|(answered, _)| *answered == number).map(|(_, answer)| answer)
    }
}

impl Client {
    /// Connects to `targets` and binds `answer_endpoint`. Each send and each receive fails after `timeout`.
    pub fn open(
        context: &ClientContext,
        targets: &[String],
        answer_endpoint: &str,
        timeout: Duration,
    ) -> Result<Self, TransportError> {
        let answers = Inbox::bind(&context.0, answer_endpoint, usize::MAX)?;
        let connect = |endpoint: &String| connect(&context.0, endpoint, timeout);
        Ok(Self {
            targets: targets.iter().map(connect).collect::<Result<_, TransportError>>()?,
            answer_endpoint: answers.endpoint()?,
            answers,
            timeout,
        })
    }

    /// The endpoint that receives the replies. If the caller left the port to the system, the endpoint holds the chosen
    /// port.
    pub fn answer_endpoint(&self) -> &str {
        &self.answer_endpoint
    }

    /// Sends a request to the target at index `target`, and takes the next message for its reply. Returns `None` if no
    /// message comes in time. Do not use the client after that: a late reply would be taken for the reply to the next
    /// request.
    pub fn call(&self, target: usize, request: Vec<u8>) -> Option<Bytes> {
        self.targets.get(target)?.send(request, 0).ok()?;
        self.answers.receive_within(self.timeout)
    }
}

/// Answers requests without any logic, to measure what the sockets alone cost.
pub struct Responder {
    context: zmq::Context,
    inboxes: Vec<Inbox>,
    peers: HashMap<String, zmq::Socket>,
    timeout: Duration,
}

impl Responder {
    /// Binds one PULL socket per endpoint. Each send fails after `timeout`.
    pub fn bind(endpoints: &[String], timeout: Duration) -> Result<Self, TransportError> {
        let context = zmq::Context::new();
        let bind = |endpoint: &String| Inbox::bind(&context, endpoint, usize::MAX);
        Ok(Self {
            inboxes: endpoints.iter().map(bind).collect::<Result<_, _>>()?,
            context,
            peers: HashMap::new(),
            timeout,
        })
    }

    /// The endpoints of the sockets, in the order of [`bind`](Self::bind), with the ports that the system chose.
    pub fn endpoints(&self) -> Result<Vec<String>, TransportError> {
        self.inboxes.iter().map(Inbox::endpoint).collect()
    }

    /// Waits for messages and hands each one to `answer`, with the index of its socket. `answer` returns the reply and
    /// the endpoint that it goes to, or `None` for no reply.
    pub fn serve(
        &mut self,
        mut answer: impl FnMut(usize, &[u8]) -> Option<(String, Vec<u8>)>,
    ) -> Result<(), TransportError> {
        let mut items: Vec<_> = self.inboxes.iter().map(Inbox::poll_item).collect();
        // An interrupted poll finds no message. The caller calls again.
        let _ = zmq::poll(&mut items, -1);
        let readable: Vec<bool> = items.iter().map(zmq::PollItem::is_readable).collect();
        for (number, inbox) in self.inboxes.iter().enumerate() {
            while readable.get(number) == Some(&true) {
                let Some(message) = inbox.receive() else {
                    break;
                };
                let Some((address, bytes)) = answer(number, &message) else {
                    continue;
                };
                let peer = match self.peers.entry(address) {
                    Entry::Occupied(entry) => entry.into_mut(),
                    Entry::Vacant(entry) => {
                        let socket = connect(&self.context, entry.key(), self.timeout)?;
                        entry.insert(socket)
                    }
                };
                // A failed send means that the client has gone and needs no reply.
                let _ = peer.send(bytes, 0);
            }
        }
        Ok(())
    }
}

fn connect(
    context: &zmq::Context,
    endpoint: &str,
    timeout: Duration,
) -> Result<zmq::Socket, TransportError> {
    let socket = push(context, timeout).map_err(failed("configure", endpoint))?;
    socket.connect(endpoint).map_err(failed("connect to", endpoint))?;
    Ok(socket)
}

fn push(context: &zmq::Context, timeout: Duration) -> zmq::Result<zmq::Socket> {
    let socket = context.socket(zmq::PUSH)?;
    configure(&socket, timeout)?;
    Ok(socket)
}

fn configure(socket: &zmq::Socket, timeout: Duration) -> zmq::Result<()> {
    let millis = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
    socket.set_linger(0)?;
    socket.set_sndtimeo(millis)?;
    socket.set_rcvtimeo(millis)
}

#[cfg(test)]
mod tests {
    use super::super::{OutboxLimits, Sockets};
    use super::*;

    const SOON: Duration = Duration::from_secs(10);

    fn endpoints(place: &tempfile::TempDir, names: &[&str]) -> Vec<String> {
        let endpoint = |name: &&str| format!("ipc://{}", place.path().join(name).display());
        names.iter().map(endpoint).collect()
    }

    #[test]
    fn a_client_is_answered() {
        let place = tempfile::tempdir().unwrap();
        let targets = endpoints(&place, &["a", "b"]);
        let answers = endpoints(&place, &["answers"]).remove(0);
        let mut responder = Responder::bind(&targets, SOON).unwrap();
        let answer_to = answers.clone();
        let server = std::thread::spawn(move || {
            for _ in 0..100 {
                let answer = |number, request: &[u8]| {
                    Some((answer_to.clone(), [&[number as u8], request].concat()))
                };
                responder.serve(answer).unwrap();
            }
        });
        let client = Client::open(&ClientContext::default(), &targets, &answers, SOON).unwrap();
        for round in 0..50 {
            assert_eq!(client.call(0, vec![round]).unwrap(), vec![0, round]);
            assert_eq!(client.call(1, vec![round]).unwrap(), vec![1, round]);
        }
        assert!(client.call(2, Vec::new()).is_none());
        server.join().unwrap();
    }

    #[test]
    fn messages_that_came_together_are_all_announced() {
        let place = tempfile::tempdir().unwrap();
        let targets = endpoints(&place, &["a", "b"]);
        let mut sockets = Sockets::new(OutboxLimits::default()).unwrap();
        for target in &targets {
            sockets.bind(target, 1_000).unwrap();
        }
        let context = ClientContext::default();
        let senders: Vec<_> =
            targets.iter().map(|target| connect(&context.0, target, SOON).unwrap()).collect();
        for number in 0..600u32 {
            senders[number as usize % 2].send(&number.to_ne_bytes()[..], 0).unwrap();
        }
        let (mut received, mut readable) = (0, Vec::new());
        while received < 600 {
            sockets.wait(Some(SOON), &mut readable);
            assert!(!readable.is_empty(), "no socket is readable after {received} of 600 messages");
            for number in &readable {
                // Takes fewer messages than there are, so that some stay for the next round.
                let some = std::iter::from_fn(|| sockets.inbox(*number).unwrap().receive());
                received += some.take(7).count();
            }
        }
        sockets.wait(Some(Duration::ZERO), &mut readable);
        for number in &readable {
            assert!(sockets.inbox(*number).unwrap().receive().is_none());
        }
    }
}
