//! The sockets for functions on the same machine, all in one directory:
//!
//! - Six ZeroMQ PULL sockets, one per kind of request. Each request names the socket that gets its reply.
//! - `transact`, a further such socket for the batched request.
//! - `next`, a further such socket for the requests of executors.
//! - `call`, a plain Unix socket for all kinds of requests. Each reply goes to the connection that carried the request.
#![cfg_attr(test, allow(clippy::unwrap_used))]

mod address;
mod answer;
mod directory;
mod executor;
mod request;
mod token;
mod transact;
mod transact_frame;
mod tuples;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use bytes::Bytes;

use aft_api::TRANSACT_KIND;
use aft_api::v1::TransactRequest;
use aft_calls::{EXECUTOR_KIND, ExecutorRequest};
use aft_core::Map;
use aft_node::{Branch, ClientReply, Event, Now, Refusal, RequestId};
use aft_storage::GuardSupport;
use aft_transport::{
    BodyTooLarge, ReplyTo, RequestHandle, Sockets, TransportError, UnixEvent, UnixRequest,
};
use aft_wire::scan;

use aft_api::TraceParent;

pub use address::AddressError;
pub use directory::{DirectoryError, SocketDirectory};
pub use executor::{refuse_executor, reply_to_executor};
pub use request::BadRequest;
pub use request::parse as parse_request;
use request::{Decoded, PendingReply, ReplyContext, ReplyRoute};
pub use token::parse as parse_token;
pub use transact::{TransactRoute, reply_to_transact};

/// The name of the plain Unix socket for all kinds of requests.
pub const UNIX_SOCKET_NAME: &str = "call";
/// The name of the ZeroMQ socket for the batched request. It is no longer than `continue`, so each directory that has room
/// for the original's sockets has room for it.
pub const TRANSACT_SOCKET_NAME: &str = "transact";
/// The name of the ZeroMQ socket for the requests of executors.
pub const NEXT_SOCKET_NAME: &str = "next";
/// The number of ZeroMQ sockets for clients: those of [`RequestKind::WITH_SOCKET`], then `transact`, and then `next`.
pub const ZEROMQ_SOCKETS: usize = RequestKind::WITH_SOCKET.len() + 2;
const NEXT_SOCKET_INDEX: usize = ZEROMQ_SOCKETS - 1;

/// The kinds of requests, in the order in which their sockets are bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RequestKind {
    /// Start a transaction.
    Start,
    /// Read keys.
    Get,
    /// Write keys.
    Put,
    /// Continue a transaction that has run on another node.
    Continue,
    /// Commit a transaction, or ask for the outcome of a transaction id.
    Commit,
    /// Abort a transaction.
    Abort,
    /// List keys. Only on the socket `call`.
    Scan,
}

impl RequestKind {
    /// All kinds of requests, in the order of their codes.
    pub const ALL: [Self; 7] =
        [Self::Start, Self::Get, Self::Put, Self::Continue, Self::Commit, Self::Abort, Self::Scan];
    /// The kinds that have a ZeroMQ socket, as in the original AFT. They are the first ones of [`ALL`](Self::ALL).
    pub const WITH_SOCKET: [Self; 6] =
        [Self::Start, Self::Get, Self::Put, Self::Continue, Self::Commit, Self::Abort];

    /// The kind of request whose socket has this name.
    pub fn named(name: &[u8]) -> Option<Self> {
        Self::WITH_SOCKET.into_iter().find(|kind| kind.name().as_bytes() == name)
    }

    /// The code of this kind on the socket `call`: from 1 for a start to 7 for a scan.
    pub fn code(self) -> u8 {
        self as u8 + 1
    }

    fn of_code(code: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.code() == code)
    }

    /// The name of this kind, and of its ZeroMQ socket.
    pub fn name(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Get => "get",
            Self::Put => "put",
            Self::Continue => "continue",
            Self::Commit => "commit",
            Self::Abort => "abort",
            Self::Scan => "scan",
        }
    }
}

/// The field `traceparent` of a request. Starts and aborts are plain text, and have none.
fn traceparent(kind: RequestKind, message: Bytes) -> Option<TraceParent> {
    let field = match kind {
        RequestKind::Get | RequestKind::Put | RequestKind::Continue => 16,
        RequestKind::Commit => 17,
        RequestKind::Scan => 6,
        RequestKind::Start | RequestKind::Abort => return None,
    };
    TraceParent::parse(&scan::text(&scan::fields(message), field))
}

/// The number under which the door counts a client: that of its connection, or a hash of its reply address. It is below 2^63.
pub fn client_number(reply_to: &ReplyTo) -> u64 {
    /// Sets hashes apart from the numbers of connections.
    const ENDPOINT_BIT: u64 = 1 << 62;
    match reply_to {
        ReplyTo::Connection(handle) => handle.connection_id(),
        ReplyTo::Endpoint(endpoint) => {
            let mut hasher = DefaultHasher::new();
            endpoint.hash(&mut hasher);
            hasher.finish() >> 2 | ENDPOINT_BIT
        }
    }
}

/// Limits on the requests of clients.
#[derive(Debug, Clone)]
pub struct RequestLimits {
    /// The largest request that is served, in bytes. A request up to four times as large is refused with a reply. For a
    /// still larger one, the connection is closed.
    pub message_bytes_max: usize,
    /// The largest value that the node accepts, in bytes. Clients can ask for this limit before they send a value.
    pub value_bytes_max: usize,
    /// The most keys in one request.
    pub keys_max: usize,
    /// The most running transactions that one client may have started.
    pub client_txn_max: usize,
    /// The time in which a start, get or put is answered, counted from the request's arrival. After that, no reply is
    /// sent to a get or put, because the client may take a late reply for the reply to its next request.
    pub request_timeout: Duration,
    /// The time during which a transaction id can be retried. Clients keep the results of their functions accordingly.
    pub retry_window: Duration,
    /// What the store can check for guarded commits. Clients can ask for this before they begin a transaction.
    pub guards: GuardSupport,
}

/// What a message turned out to be.
// Nearly every message is the large variant, so a box would only add an allocation.
#[allow(clippy::large_enum_variant)]
pub enum Incoming {
    /// A single step, for [`aft_door::Door::single_step`].
    Event {
        /// The id of the event.
        request_id: RequestId,
        /// The number of the client, from [`client_number`].
        client: u64,
        /// When the request arrived.
        at: Duration,
        /// The size of the request, in bytes.
        bytes: usize,
        /// The event to hand to the node.
        event: Event,
        /// The branch of the transaction that has sent the request, if the client names one.
        branch: Option<Branch>,
        /// The client's trace, if the request names one and the sidecar records traces.
        trace: Option<TraceParent>,
    },
    /// A request for the door. [`reply_to_transact`] sends its response.
    Transact {
        /// When the request arrived.
        at: Duration,
        /// Where the response goes.
        route: TransactRoute,
        /// The request.
        request: TransactRequest,
    },
    /// A request for the agent. [`reply_to_executor`] sends its reply, if it gets one.
    Executor {
        /// Where the reply goes.
        route: TransactRoute,
        /// The request.
        request: ExecutorRequest,
    },
    /// A get or put that arrived so long ago that its client has stopped waiting. The request is not served.
    Late(RequestKind),
    /// A request for the limits. The reply was sent.
    Answered,
    /// An invalid request. An error reply was sent if the request has a usable reply address.
    Bad {
        /// The name of the request's kind, or `call` if the kind is not known.
        kind: &'static str,
        /// Why the request is invalid.
        why: BadRequest,
    },
}

/// A request that was answered, for metrics.
pub struct AnsweredRequest {
    /// The kind of the request.
    pub kind: RequestKind,
    /// When the request arrived.
    pub since: Duration,
    /// Bytes that were copied to build the reply.
    pub copied: usize,
    /// Whether the reply was ready too late and so was not sent.
    pub is_late: bool,
}

/// Whether clients find the sockets after [`Frontend::restore_sockets`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SocketFiles {
    /// How many socket files were missing and were created again.
    pub restored: usize,
    /// Why clients do not find the ZeroMQ sockets. `None` if they do.
    pub ipc_failure: Option<String>,
    /// Why clients do not find the socket `call`. `None` if they do.
    pub call_failure: Option<String>,
}

/// Receives the requests of functions on this machine, and remembers for each request id where its reply goes.
pub struct Frontend {
    directory: SocketDirectory,
    address: String,
    limits: RequestLimits,
    waiting: Map<RequestId, (PendingReply, RequestKind, Duration)>,
    tickets: u64,
    reads_traceparents: bool,
}

impl Frontend {
    /// Binds the sockets in a directory that this process has locked. `address` is the address of this node in replies.
    pub fn bind(
        directory: SocketDirectory,
        sockets: &mut Sockets,
        address: String,
        limits: RequestLimits,
    ) -> Result<Self, TransportError> {
        // Above this limit, ZeroMQ closes the connection without a reply. A slightly too large request should get an
        // error reply instead.
        let hard_limit = limits.message_bytes_max.saturating_mul(4);
        // `call` is bound first, so that a client which finds any other socket also finds `call`.
        let frontend = Self::bind_call(directory, sockets, address, limits)?;
        let names = RequestKind::WITH_SOCKET.map(RequestKind::name);
        for name in names.into_iter().chain([TRANSACT_SOCKET_NAME, NEXT_SOCKET_NAME]) {
            sockets.bind_file(&frontend.directory.path_of(name), hard_limit)?;
        }
        Ok(frontend)
    }

    /// Like [`bind`](Self::bind), but binds only the socket `call`.
    pub fn bind_call(
        directory: SocketDirectory,
        sockets: &mut Sockets,
        address: String,
        limits: RequestLimits,
    ) -> Result<Self, TransportError> {
        sockets.bind_unix_server(&directory.path_of(UNIX_SOCKET_NAME), limits.message_bytes_max)?;
        Ok(Self {
            directory,
            address,
            limits,
            waiting: Map::default(),
            tickets: 0,
            reads_traceparents: false,
        })
    }

    /// Sets whether requests are searched for the client's trace. The search costs a second pass over each message.
    pub fn read_traceparents(&mut self, is_wanted: bool) {
        self.reads_traceparents = is_wanted;
    }

    /// Creates the directory, its lock and the socket files again if somebody has removed them.
    pub fn restore_sockets(&mut self, sockets: &mut Sockets) -> SocketFiles {
        if let Err(error) = self.directory.reacquire() {
            let why = Some(error.to_string());
            return SocketFiles { restored: 0, ipc_failure: why.clone(), call_failure: why };
        }
        let (ipc, call) = (sockets.restore_files(), sockets.restore_unix_file());
        SocketFiles {
            restored: *ipc.as_ref().unwrap_or(&0) + usize::from(matches!(call, Ok(true))),
            ipc_failure: ipc.err().map(|error| error.to_string()),
            call_failure: call.err().map(|error| error.to_string()),
        }
    }

    /// Takes one message that was pulled from one of the [`ZEROMQ_SOCKETS`], if there is one.
    pub fn receive(
        &mut self,
        sockets: &mut Sockets,
        socket: usize,
        elapsed: Duration,
    ) -> Option<Incoming> {
        let (at, message) = sockets.next_pulled(socket)?;
        let Some(&kind) = RequestKind::WITH_SOCKET.get(socket) else {
            return Some(self.take_frame(sockets, socket, at, &message));
        };
        if self.is_late(kind, at, elapsed) {
            return Some(Incoming::Late(kind));
        }
        Some(self.take(sockets, kind, message, None, at))
    }

    /// Takes a message of the socket `transact` or `next`.
    fn take_frame(
        &self,
        sockets: &mut Sockets,
        socket: usize,
        at: Duration,
        frame: &Bytes,
    ) -> Incoming {
        let is_next = socket == NEXT_SOCKET_INDEX;
        match transact_frame::split(frame, &self.directory, &self.limits) {
            Ok((route, body)) if is_next => executor::receive(sockets, route, body, &self.limits),
            Ok((route, body)) => transact::receive(sockets, route, at, body, &self.limits),
            Err(why) => {
                let kind = if is_next { NEXT_SOCKET_NAME } else { TRANSACT_SOCKET_NAME };
                Incoming::Bad { kind, why: BadRequest::Address(why) }
            }
        }
    }

    /// Whether it is too late to reply to a request that arrived at `at`.
    fn is_late(&self, kind: RequestKind, at: Duration, elapsed: Duration) -> bool {
        self.answered_until(kind, at).is_some_and(|until| until <= elapsed)
    }

    /// The latest time for a reply to a request that arrived at `at`. `None` if the request is answered however late.
    fn answered_until(&self, kind: RequestKind, at: Duration) -> Option<Duration> {
        matches!(kind, RequestKind::Get | RequestKind::Put | RequestKind::Scan)
            .then(|| at + self.limits.request_timeout)
    }

    /// Takes one message from the socket `call`, if there is one.
    pub fn receive_unix(&mut self, sockets: &mut Sockets, elapsed: Duration) -> Option<Incoming> {
        let bad = |why| Some(Incoming::Bad { kind: UNIX_SOCKET_NAME, why });
        let UnixRequest { handle, at, kind, request } = match sockets.next_unix_event(elapsed)? {
            UnixEvent::Request(call) => call,
            UnixEvent::Bad(why) => return bad(BadRequest::Frame(why)),
        };
        if kind == TRANSACT_KIND {
            let route = TransactRoute::of_connection(handle);
            return Some(transact::receive(sockets, route, at, request, &self.limits));
        }
        if kind == EXECUTOR_KIND {
            let route = TransactRoute::of_connection(handle);
            return Some(executor::receive(sockets, route, request, &self.limits));
        }
        let Some(kind) = RequestKind::of_code(kind) else {
            // No kind of reply fits, so the client would wait for ever. A closed connection tells the client.
            sockets.close_connection(handle);
            return bad(BadRequest::UnknownKind(kind));
        };
        if self.is_late(kind, at, elapsed) {
            return Some(Incoming::Late(kind));
        }
        Some(match request {
            Ok(request) => self.take(sockets, kind, request, Some(handle), at),
            Err(BodyTooLarge { bytes }) => {
                let decoded = request::too_large(kind, bytes, handle, &self.limits);
                self.serve(sockets, kind, decoded, at, 0)
            }
        })
    }

    fn take(
        &mut self,
        sockets: &mut Sockets,
        kind: RequestKind,
        message: Bytes,
        handle: Option<RequestHandle>,
        at: Duration,
    ) -> Incoming {
        if let (RequestKind::Get, true, Some(handle)) = (kind, message.is_empty(), handle) {
            sockets.reply(&ReplyTo::Connection(handle), answer::limits(&self.limits), None);
            return Incoming::Answered;
        }
        let bytes = message.len();
        let route = handle.map_or(ReplyRoute::Named(&self.directory), ReplyRoute::SameConnection);
        let searched = self.reads_traceparents.then(|| message.clone());
        let decoded = request::decode(kind, message, route, &self.limits);
        let mut incoming = self.serve(sockets, kind, decoded, at, bytes);
        if let (Incoming::Event { trace, .. }, Some(message)) = (&mut incoming, searched) {
            *trace = traceparent(kind, message);
        }
        incoming
    }

    fn serve(
        &mut self,
        sockets: &mut Sockets,
        kind: RequestKind,
        decoded: Decoded,
        at: Duration,
        bytes: usize,
    ) -> Incoming {
        match decoded {
            Decoded::Request(pending, make_event, branch) => {
                let client = client_number(&pending.reply_to);
                self.tickets += 1;
                let request_id = RequestId(self.tickets);
                self.waiting.insert(request_id, (pending, kind, at));
                let event = make_event(request_id);
                Incoming::Event { request_id, client, at, bytes, event, branch, trace: None }
            }
            Decoded::Bad { why, reply_to } => {
                if let Some(pending) = reply_to {
                    let bytes = answer::bad_request(&pending, &why, &self.address);
                    sockets.reply(&pending.reply_to, bytes, self.answered_until(kind, at));
                }
                Incoming::Bad { kind: kind.name(), why }
            }
        }
    }

    /// Answers a request that the door has refused. Returns the kind of the request.
    pub fn refuse(
        &mut self,
        sockets: &mut Sockets,
        request_id: RequestId,
        why: Refusal,
    ) -> Option<RequestKind> {
        let (pending, kind, at) = self.waiting.remove(&request_id)?;
        let refused = match &pending.context {
            ReplyContext::Start => ClientReply::Undecided { id: String::new(), why },
            ReplyContext::Commit { id } | ReplyContext::Abort { id } => {
                ClientReply::Undecided { id: id.clone(), why }
            }
            ReplyContext::Keys { .. } | ReplyContext::Continue | ReplyContext::Scan { .. } => {
                ClientReply::Refused(why)
            }
        };
        let parts = answer::encode(&pending, refused, &self.address, 0);
        sockets.reply(&pending.reply_to, parts, self.answered_until(kind, at));
        Some(kind)
    }

    /// Sends the reply to a request, unless it is too late. Returns `None` if the request was already answered.
    pub fn answer(
        &mut self,
        sockets: &mut Sockets,
        request_id: RequestId,
        answer: ClientReply,
        now: Now,
    ) -> Option<AnsweredRequest> {
        let (pending, kind, since) = self.waiting.remove(&request_id)?;
        if self.is_late(kind, since, now.elapsed) {
            return Some(AnsweredRequest { kind, since, copied: 0, is_late: true });
        }
        let parts = answer::encode(&pending, answer, &self.address, now.wall_ns);
        let copied = parts.copied();
        let joined = sockets.reply(&pending.reply_to, parts, self.answered_until(kind, since));
        Some(AnsweredRequest { kind, since, copied: copied + joined, is_late: false })
    }

    /// Where the reply to a request goes. `None` if the request was already answered.
    pub fn reply_address(&self, request_id: RequestId) -> Option<&ReplyTo> {
        self.waiting.get(&request_id).map(|(pending, _, _)| &pending.reply_to)
    }

    /// The number of requests that wait for their reply.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }
}
