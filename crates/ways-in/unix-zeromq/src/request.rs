//! Decodes requests of clients. Each message becomes an event for the node, or an error. The error has a reply address
//! if one can be read from the message.

use bytes::Bytes;
use prost::Message;

use super::address::{self, AddressError};
use super::tuples::{is_lww, merges, reads, untouched, writes};
use super::{RequestKind, RequestLimits, SocketDirectory, token};
use aft_core::key::KEY_BYTES_MAX;
use aft_core::{AttemptId, IdError, Key, KeyError, KeyRange, TransactionId};
use aft_node::{Address, Branch, Event, Isolation, RequestId, SessionToken};
use aft_transport::address::{BadAddress, normalize};
use aft_transport::{BadFrame, ReplyTo, RequestHandle};
use aft_wire::anna::{AnnaError, KeyRequest, KeyTuple, LatticeType};
use aft_wire::{CommitRequest, MetadataRequest, ScanRequest, scan};

/// The key of the tuple that carries the transaction id.
const TRANSACTION_ID: &str = "TRANSACTION_ID";

/// The most nodes that a commit request may name.
const NODES_MAX: usize = 1_024;
/// The most session tokens in a start request.
const TOKENS_MAX: usize = 1_024;

/// Why a request is not served.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadRequest {
    /// The code of the request's kind is unknown.
    #[error(
        "{0} is not a kind of request; use 1 for start, 2 get, 3 put, 4 continue, 5 commit, 6 abort, 7 scan, 8 transact"
    )]
    UnknownKind(u8),
    /// The bytes on the connection do not form a request.
    #[error("a client sent bytes that are not a request: {0}")]
    Frame(BadFrame),
    /// The message cannot be decoded. Holds the type of the message and the decoder's error.
    #[error("the message is not a valid {0}: {1}")]
    Undecodable(&'static str, String),
    /// A batched request cannot be decoded, for this reason.
    #[error("{0}")]
    Transact(String),
    /// The reply address is missing or not allowed.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// The transaction id is missing or malformed.
    #[error(transparent)]
    Id(#[from] IdError),
    /// The request names more than one transaction.
    #[error("the request names more than one transaction id")]
    TwoIds,
    /// A get or put without keys.
    #[error("the request names no keys")]
    NoKeys,
    /// The request has too many keys. Holds their number and the limit.
    #[error("the request names {0} keys, at most {1} are allowed")]
    TooManyKeys(usize, usize),
    /// The message would take too long to decode.
    #[error("the message has more than {max} fields; at most {max} are allowed", max = scan::FIELDS_MAX)]
    TooManyFields,
    /// A request of an executor would take too much memory to decode. Holds the limit on keys.
    #[error("the request has more parts than {0} keys need (keys-max)")]
    TooManyParts(usize),
    /// A commit request names too many nodes.
    #[error("the request names more than {NODES_MAX} nodes; at most {NODES_MAX} are allowed")]
    TooManyNodes,
    /// A start request has too many session tokens. Holds their number.
    #[error("the request has {0} session tokens, at most {TOKENS_MAX} are allowed")]
    TooManyTokens(usize),
    /// The number of keys in a page is not allowed. Holds that number and the limit.
    #[error("the limit of a scan is {0}; allowed are 1 to {1}")]
    ScanLimit(u32, usize),
    /// A scan begins after a text that is no key.
    #[error("start_after is no key: {0}")]
    ScanStart(KeyError),
    /// A scan has a prefix that is longer than any key.
    #[error("the prefix has {0} bytes, which is longer than any key")]
    ScanPrefix(usize),
    /// The isolation level is unknown. Holds its number.
    #[error(
        "there is no isolation level {0}; use 0 for read-atomic, 1 update-atomic, 2 serializable"
    )]
    Isolation(i32),
    /// The message is too large. Holds its size and the limit, in bytes.
    #[error("the message has {0} bytes, at most {1} are allowed (message-bytes-max)")]
    TooLarge(usize, usize),
    /// The address of a node is malformed.
    #[error(transparent)]
    Node(#[from] BadAddress),
    /// A session token in a start request cannot be read. Holds the token.
    #[error("{0:?} is not a session token; use the token from the reply to a commit")]
    SessionToken(String),
    /// No tuple of the request can be served. Holds the reason for the first one.
    #[error("{0}")]
    AllRefused(String),
}

impl BadRequest {
    /// A short name for the error, used in metrics.
    pub fn label(&self) -> &'static str {
        match self {
            Self::UnknownKind(_) => "kind",
            Self::Frame(_) => "frame",
            Self::Undecodable(..) | Self::Transact(_) => "undecodable",
            Self::Address(_) => "reply_address",
            Self::Id(_) => "transaction_id",
            Self::TwoIds => "two_transaction_ids",
            Self::NoKeys => "no_keys",
            Self::TooManyKeys(..) => "too_many_keys",
            Self::TooManyFields | Self::TooManyParts(_) => "too_many_fields",
            Self::TooManyNodes => "too_many_nodes",
            Self::TooManyTokens(_) => "too_many_tokens",
            Self::ScanLimit(..) | Self::ScanStart(_) | Self::ScanPrefix(_) => "scan",
            Self::Isolation(_) => "isolation",
            Self::TooLarge(..) => "too_large",
            Self::Node(_) => "node",
            Self::SessionToken(_) => "token",
            Self::AllRefused(_) => "tuples_refused",
        }
    }
}

/// How the destination of a reply is found.
#[derive(Clone, Copy)]
pub(super) enum ReplyRoute<'a> {
    /// The request names a socket in this directory.
    Named(&'a SocketDirectory),
    /// The reply goes to the connection that carried the request. The request must not name an address.
    SameConnection(RequestHandle),
}

impl ReplyRoute<'_> {
    fn reply_to(self, address: &str) -> Result<ReplyTo, AddressError> {
        match self {
            Self::Named(directory) => address::check(address, directory).map(ReplyTo::Endpoint),
            Self::SameConnection(handle) if address.is_empty() => Ok(ReplyTo::Connection(handle)),
            Self::SameConnection(_) => Err(AddressError::unasked(address)),
        }
    }

    /// How to answer a request that cannot be read at all. `None` if the request came on a ZeroMQ socket.
    fn fallback_reply(self, kind: RequestKind) -> Option<PendingReply> {
        let Self::SameConnection(handle) = self else { return None };
        let context = match kind {
            RequestKind::Start => ReplyContext::Start,
            RequestKind::Continue => ReplyContext::Continue,
            RequestKind::Commit => ReplyContext::Commit { id: String::new() },
            RequestKind::Abort => ReplyContext::Abort { id: String::new() },
            RequestKind::Scan => ReplyContext::Scan { with_values: false },
            RequestKind::Get | RequestKind::Put => ReplyContext::Keys {
                is_put: kind == RequestKind::Put,
                request_id: String::new(),
                reply_tuples: Vec::new(),
            },
        };
        Some(PendingReply { reply_to: ReplyTo::Connection(handle), context })
    }

    /// The position of the socket's name in a text that begins with a reply address.
    fn name_begins(self, text: &str) -> usize {
        match self {
            Self::Named(directory) => address::name_begins(text, directory).unwrap_or(0),
            Self::SameConnection(_) => 0,
        }
    }
}

/// The destination and the content of a reply that is still to be sent.
#[derive(Debug)]
pub(super) struct PendingReply {
    pub(super) reply_to: ReplyTo,
    pub(super) context: ReplyContext,
}

/// The parts of a request that its reply must repeat.
#[derive(Debug)]
pub(super) enum ReplyContext {
    Start,
    Keys { is_put: bool, request_id: String, reply_tuples: Vec<ReplyTuple> },
    Continue,
    Commit { id: String },
    Abort { id: String },
    Scan { with_values: bool },
}

impl ReplyContext {
    /// The kind of the request, for the log.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Keys { is_put: false, .. } => "get",
            Self::Keys { is_put: true, .. } => "put",
            Self::Continue => "continue",
            Self::Commit { .. } => "commit",
            Self::Abort { .. } => "abort",
            Self::Scan { .. } => "scan",
        }
    }
}

/// One tuple of the reply to a get or put.
#[derive(Debug)]
pub(super) struct ReplyTuple {
    pub(super) key: String,
    /// The lattice type of the value in the request.
    pub(super) lattice: LatticeType,
    /// The error for this tuple, if it was refused before the node saw it.
    pub(super) refused: Option<(AnnaError, String)>,
}

impl ReplyTuple {
    pub(super) fn of(key: String) -> Self {
        Self { key, lattice: LatticeType::Lww, refused: None }
    }
}

type MakeEvent = Box<dyn FnOnce(RequestId) -> Event>;

/// The branch that a request names. 0 stands for none.
fn branch(number: u64) -> Option<Branch> {
    (number != 0).then_some(Branch(number))
}

/// The result of decoding a request.
pub(super) enum Decoded {
    Request(PendingReply, MakeEvent, Option<Branch>),
    Bad { why: BadRequest, reply_to: Option<PendingReply> },
}

/// Why a request is refused, and how to answer it if that is known.
struct Refused(BadRequest, Option<PendingReply>);

impl Refused {
    fn silent(why: impl Into<BadRequest>) -> Self {
        Self(why.into(), None)
    }
}

pub(super) fn decode(
    kind: RequestKind,
    message: Bytes,
    route: ReplyRoute<'_>,
    limits: &RequestLimits,
) -> Decoded {
    let decoded = match kind {
        _ if message.len() > limits.message_bytes_max => {
            let why = BadRequest::TooLarge(message.len(), limits.message_bytes_max);
            Err(unreadable(kind, message, route, why))
        }
        RequestKind::Start => start(&message, route),
        RequestKind::Abort => abort(&message, route),
        RequestKind::Get | RequestKind::Put => keys(kind, message, route, limits),
        RequestKind::Commit => commit(message, route),
        RequestKind::Continue => continue_from(message, route),
        RequestKind::Scan => scan_keys(message, route, limits),
    };
    match decoded {
        Ok((pending, make_event, branch)) => Decoded::Request(pending, make_event, branch),
        Err(Refused(why, reply_to)) => {
            let reply_to = reply_to.or_else(|| route.fallback_reply(kind));
            Decoded::Bad { why, reply_to }
        }
    }
}

/// Refuses a request whose body was too large to be kept.
pub(super) fn too_large(
    kind: RequestKind,
    bytes: usize,
    from: RequestHandle,
    limits: &RequestLimits,
) -> Decoded {
    let why = BadRequest::TooLarge(bytes, limits.message_bytes_max);
    Decoded::Bad { why, reply_to: ReplyRoute::SameConnection(from).fallback_reply(kind) }
}

type Request = Result<(PendingReply, MakeEvent, Option<Branch>), Refused>;

/// Decodes a start request: `<reply address>`, then `~<id>` if there is an id, then `~<token>` for each commit that the
/// transaction must see. An id that contains `~` or `=` is escaped.
fn start(message: &Bytes, route: ReplyRoute<'_>) -> Request {
    let text = utf8(message, "start request")?;
    // The path of the directory may contain a tilde, but the name of a socket may not.
    let name_begins = route.name_begins(text);
    let tilde = text.get(name_begins..).and_then(|name| name.find('~'));
    let (address, id) = match tilde.and_then(|tilde| text.split_at_checked(name_begins + tilde)) {
        Some((address, rest)) => (address, rest.strip_prefix('~')),
        None => (text, None),
    };
    let reply_to = route.reply_to(address).map_err(Refused::silent)?;
    let pending = PendingReply { reply_to, context: ReplyContext::Start };
    match start_parts(id) {
        Ok((id, after)) => {
            Ok((pending, Box::new(move |request_id| Event::Start { request_id, id, after }), None))
        }
        Err(why) => Err(Refused(why, Some(pending))),
    }
}

/// Decodes the part of a start request after the reply address.
fn start_parts(
    rest: Option<&str>,
) -> Result<(Option<TransactionId>, Vec<SessionToken>), BadRequest> {
    let Some(rest) = rest else { return Ok((None, Vec::new())) };
    let tokens = rest.matches('~').count();
    if tokens > TOKENS_MAX {
        return Err(BadRequest::TooManyTokens(tokens));
    }
    let mut parts = rest.split('~');
    let id = parts.next().unwrap_or_default();
    // An empty id is valid only if tokens follow.
    let id =
        if id.is_empty() && rest.len() > 1 { None } else { Some(TransactionId::requested(id)?) };
    let after = parts.map(|text| {
        token::parse(text).map_err(|text| BadRequest::SessionToken(address::shown(&text)))
    });
    Ok((id, after.collect::<Result<_, _>>()?))
}

/// Decodes an abort request: `<attempt id, or escaped transaction id>~<reply address>`.
fn abort(message: &Bytes, route: ReplyRoute<'_>) -> Request {
    let text = utf8(message, "abort request")?;
    let Some((id, address)) = text.split_once('~') else {
        return Err(Refused::silent(AddressError::Missing));
    };
    let reply_to = route.reply_to(address).map_err(Refused::silent)?;
    let pending = PendingReply { reply_to, context: ReplyContext::Abort { id: id.to_owned() } };
    match AttemptId::named(id) {
        Ok(txn) => {
            Ok((pending, Box::new(move |request_id| Event::Abort { request_id, txn }), None))
        }
        Err(why) => Err(Refused(why.into(), Some(pending))),
    }
}

fn commit(message: Bytes, route: ReplyRoute<'_>) -> Request {
    if scan::count(message.clone(), 3) > NODES_MAX {
        return Err(unreadable(RequestKind::Commit, message, route, BadRequest::TooManyNodes));
    }
    if !scan::is_cheap_to_decode(message.clone(), 0) {
        return Err(unreadable(RequestKind::Commit, message, route, BadRequest::TooManyFields));
    }
    let request = CommitRequest::decode(message.clone()).map_err(|error| {
        let why = BadRequest::Undecodable("CommitRequest", error.to_string());
        unreadable(RequestKind::Commit, message, route, why)
    })?;
    let reply_to = route.reply_to(&request.response_address).map_err(Refused::silent)?;
    let pending =
        PendingReply { reply_to, context: ReplyContext::Commit { id: request.tid.clone() } };
    match commit_parts(&request) {
        Ok((txn, addresses, isolation)) => Ok((
            pending,
            Box::new(move |request_id| Event::Commit { request_id, txn, addresses, isolation }),
            None,
        )),
        Err(why) => Err(Refused(why, Some(pending))),
    }
}

fn commit_parts(
    request: &CommitRequest,
) -> Result<(AttemptId, Vec<Address>, Isolation), BadRequest> {
    let txn = AttemptId::named(&request.tid)?;
    let isolation = aft_wire::Isolation::try_from(request.isolation);
    let isolation = isolation.map_err(|_| BadRequest::Isolation(request.isolation))?;
    let named = request.addresses.iter().filter(|one| !one.is_empty());
    let named = named.map(|one| Ok(normalize(one)?.into()));
    Ok((txn, named.collect::<Result<_, BadRequest>>()?, isolation_of(isolation)))
}

fn scan_keys(message: Bytes, route: ReplyRoute<'_>, limits: &RequestLimits) -> Request {
    let request = ScanRequest::decode(message).map_err(|error| {
        Refused::silent(BadRequest::Undecodable("ScanRequest", error.to_string()))
    })?;
    let reply_to = route.reply_to("").map_err(Refused::silent)?;
    let (with_values, branch) = (request.values, branch(request.branch));
    let pending = PendingReply { reply_to, context: ReplyContext::Scan { with_values } };
    match scan_parts(request, limits) {
        Ok((txn, range, keys_max)) => Ok((
            pending,
            Box::new(move |request_id| Event::Scan {
                request_id,
                txn,
                range: range.into(),
                keys_max,
                with_values,
            }),
            branch,
        )),
        Err(why) => Err(Refused(why, Some(pending))),
    }
}

fn scan_parts(
    request: ScanRequest,
    limits: &RequestLimits,
) -> Result<(Option<AttemptId>, KeyRange, usize), BadRequest> {
    let txn = match request.tid.as_str() {
        "" => None,
        id => Some(AttemptId::named(id)?),
    };
    let keys_max = usize::try_from(request.limit).unwrap_or(usize::MAX);
    if keys_max == 0 || keys_max > limits.keys_max {
        return Err(BadRequest::ScanLimit(request.limit, limits.keys_max));
    }
    if request.prefix.len() > KEY_BYTES_MAX {
        return Err(BadRequest::ScanPrefix(request.prefix.len()));
    }
    let after = match request.start_after.as_str() {
        "" => None,
        after => Some(Key::parse(after).map_err(BadRequest::ScanStart)?),
    };
    Ok((txn, KeyRange { prefix: request.prefix, after, up_to: None }, keys_max))
}

fn continue_from(message: Bytes, route: ReplyRoute<'_>) -> Request {
    if !scan::is_cheap_to_decode(message.clone(), 0) {
        return Err(unreadable(RequestKind::Continue, message, route, BadRequest::TooManyFields));
    }
    let request = MetadataRequest::decode(message.clone()).map_err(|error| {
        let why = BadRequest::Undecodable("MetadataRequest", error.to_string());
        unreadable(RequestKind::Continue, message, route, why)
    })?;
    let reply_to = route.reply_to(&request.response_address).map_err(Refused::silent)?;
    let pending = PendingReply { reply_to, context: ReplyContext::Continue };
    let parts = AttemptId::named(&request.tid).map_err(BadRequest::from);
    match parts.and_then(|txn| Ok((txn, normalize(&request.address)?))) {
        Ok((txn, upstream)) => {
            let upstream = upstream.into();
            Ok((
                pending,
                Box::new(move |request_id| Event::Continue { request_id, txn, upstream }),
                None,
            ))
        }
        Err(why) => Err(Refused(why, Some(pending))),
    }
}

fn keys(
    kind: RequestKind,
    message: Bytes,
    route: ReplyRoute<'_>,
    limits: &RequestLimits,
) -> Request {
    let message_bytes = message.len();
    // Counted before decoding allocates memory for the tuples. One tuple carries the transaction id.
    let tuples = scan::count(message.clone(), 2);
    if tuples > limits.keys_max.saturating_add(1) {
        let why = BadRequest::TooManyKeys(tuples, limits.keys_max);
        return Err(unreadable(kind, message, route, why));
    }
    if !scan::is_cheap_to_decode(message.clone(), 2) {
        return Err(unreadable(kind, message, route, BadRequest::TooManyFields));
    }
    let request = KeyRequest::decode(message.clone()).map_err(|error| {
        let why = BadRequest::Undecodable("KeyRequest", error.to_string());
        unreadable(kind, message, route, why)
    })?;
    let reply_to = route.reply_to(&request.response_address).map_err(Refused::silent)?;
    let (ids, tuples): (Vec<_>, Vec<_>) =
        request.tuples.into_iter().partition(|tuple| tuple.key == TRANSACTION_ID);
    let is_put = kind == RequestKind::Put;
    let pending = |reply_tuples| PendingReply {
        reply_to: reply_to.clone(),
        context: ReplyContext::Keys {
            is_put,
            request_id: request.request_id.clone(),
            reply_tuples,
        },
    };
    if tuples.len() > limits.keys_max {
        let why = BadRequest::TooManyKeys(tuples.len(), limits.keys_max);
        return Err(Refused(why, Some(pending(Vec::new()))));
    }
    let txn = match transaction_id(&ids) {
        Ok(txn) if !tuples.is_empty() => txn,
        Ok(_) => return Err(Refused(BadRequest::NoKeys, Some(pending(Vec::new())))),
        Err(why) => return Err(Refused(why, Some(pending(untouched(tuples))))),
    };
    if is_put && txn.is_none() && tuples.iter().any(|tuple| !is_lww(tuple)) {
        let (reply_tuples, values) = merges(tuples);
        let refused = reply_tuples.iter().find_map(|reply_tuple| reply_tuple.refused.as_ref());
        if let Some((_, why)) = refused {
            let why = BadRequest::AllRefused(why.clone());
            return Err(Refused(why, Some(pending(reply_tuples))));
        }
        return Ok((
            pending(reply_tuples),
            Box::new(move |request_id| Event::Merge { request_id, values }),
            None,
        ));
    }
    if is_put {
        let (reply_tuples, writes) = writes(tuples, message_bytes);
        let refused = reply_tuples.iter().find_map(|reply_tuple| reply_tuple.refused.as_ref());
        // A put without a transaction takes effect completely or not at all.
        if let Some((_, why)) = refused.filter(|_| txn.is_none() || writes.is_empty()) {
            let why = BadRequest::AllRefused(why.clone());
            return Err(Refused(why, Some(pending(reply_tuples))));
        }
        return Ok((
            pending(reply_tuples),
            Box::new(move |request_id| Event::Put { request_id, txn, writes }),
            branch(request.branch),
        ));
    }
    let (reply_tuples, keys) = reads(tuples);
    if keys.is_empty() {
        let why = reply_tuples
            .iter()
            .find_map(|reply_tuple| reply_tuple.refused.as_ref().map(|(_, why)| why.clone()));
        let why = BadRequest::AllRefused(why.unwrap_or_default());
        return Err(Refused(why, Some(pending(reply_tuples))));
    }
    Ok((
        pending(reply_tuples),
        Box::new(move |request_id| Event::Get { request_id, txn, keys }),
        branch(request.branch),
    ))
}

fn transaction_id(tuples: &[KeyTuple]) -> Result<Option<AttemptId>, BadRequest> {
    let id = match tuples {
        [] => return Ok(None),
        [tuple] => std::str::from_utf8(&tuple.payload).ok(),
        _ => return Err(BadRequest::TwoIds),
    };
    Ok(Some(AttemptId::named(id.ok_or(IdError::NotUtf8)?)?))
}

fn utf8<'a>(message: &'a Bytes, what: &'static str) -> Result<&'a str, Refused> {
    std::str::from_utf8(message)
        .map_err(|why| Refused::silent(BadRequest::Undecodable(what, why.to_string())))
}

/// Finds out how to answer a message that cannot be decoded or is too large.
fn unreadable(
    kind: RequestKind,
    message: Bytes,
    route: ReplyRoute<'_>,
    why: BadRequest,
) -> Refused {
    let fields = scan::fields(message);
    let id = || scan::text(&fields, 1);
    let (address_field, context) = match kind {
        RequestKind::Start | RequestKind::Abort | RequestKind::Scan => return Refused::silent(why),
        RequestKind::Commit => (2, ReplyContext::Commit { id: id() }),
        RequestKind::Continue => (2, ReplyContext::Continue),
        RequestKind::Get | RequestKind::Put => {
            let is_put = kind == RequestKind::Put;
            let request_id = scan::text(&fields, 4);
            let reply_tuples = match why {
                BadRequest::TooManyKeys(..) | BadRequest::TooManyFields => Vec::new(),
                _ => readable_tuples(&fields),
            };
            (3, ReplyContext::Keys { is_put, request_id, reply_tuples })
        }
    };
    match route.reply_to(&scan::text(&fields, address_field)) {
        Ok(reply_to) => Refused(why, Some(PendingReply { reply_to, context })),
        Err(_) => Refused::silent(why),
    }
}

fn readable_tuples(fields: &[(u32, Bytes)]) -> Vec<ReplyTuple> {
    let tuples = fields.iter().filter(|(tag, _)| *tag == 2).map(|(_, tuple)| tuple.clone());
    let keys = scan::first_texts(tuples, 1).into_iter();
    keys.filter(|key| key != TRANSACTION_ID).map(ReplyTuple::of).collect()
}

/// Decodes a request as it arrives on the socket `call`: its kind, then its body. For the fuzzers.
pub fn parse(bytes: &[u8]) {
    let Some((kind, body)) = bytes.split_first() else { return };
    let Some(kind) = RequestKind::ALL.get(usize::from(*kind) % RequestKind::ALL.len()) else {
        return;
    };
    let limits = RequestLimits {
        message_bytes_max: 1 << 20,
        value_bytes_max: 1 << 20,
        keys_max: 1000,
        client_txn_max: 1000,
        request_timeout: std::time::Duration::from_secs(4),
        retry_window: std::time::Duration::from_secs(60),
        guards: aft_storage::GuardSupport::KeysAndRanges,
    };
    let route = ReplyRoute::SameConnection(RequestHandle::default());
    if let Decoded::Request(_, make_event, _) =
        decode(*kind, Bytes::copy_from_slice(body), route, &limits)
    {
        make_event(RequestId(1));
    }
}

fn isolation_of(level: aft_wire::Isolation) -> Isolation {
    match level {
        aft_wire::Isolation::ReadAtomic => Isolation::ReadAtomic,
        aft_wire::Isolation::UpdateAtomic => Isolation::UpdateAtomic,
        aft_wire::Isolation::Serializable => Isolation::Serializable,
    }
}
