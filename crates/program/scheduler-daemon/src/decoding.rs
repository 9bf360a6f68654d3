//! The limits on the messages of clients, and the reasons why one is refused before the scheduler sees it.

use aft_door::fields::{Nested, has_at_most};
use aft_transport::address::{host, parse_endpoint};
use aft_wire::anna::AnnaError;
use bytes::Bytes;
use prost::Message;

pub(crate) const MESSAGE_BYTES_MAX: usize = 128 << 20;
/// An empty element takes two bytes in a message, and up to fifty times as much in memory.
pub(crate) const FIELDS_MAX: usize = 1_000_000;
/// The most characters of a client's text in an error.
const QUOTED_CHARS_MAX: usize = 100;
const HOST_NAME_BYTES_MAX: usize = 254;

/// What is wrong with a message. Nothing that it asks for has taken effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadMessage {
    #[error("{what} has {bytes} bytes, and the limit is {max}")]
    TooLarge { what: &'static str, bytes: usize, max: usize },
    #[error("the message has more than {max} {what}")]
    TooMany { what: &'static str, max: usize },
    #[error("the message cannot be decoded: {0}")]
    Undecodable(String),
    #[error("the key is empty")]
    EmptyKey,
    #[error("the response address {0:?} is not of the form tcp://HOST:PORT")]
    Address(String),
    #[error("only last-writer-wins values and sets can be stored, and not the lattice type {0}")]
    Lattice(i32),
    #[error("the message does not come from a REQ socket")]
    NoEnvelope,
    #[error(
        "names that begin with _aft. are reserved; if an earlier release of the adapter has sent this one, install \
         aft_cloudburst {} on the client", env!("CARGO_PKG_VERSION")
    )]
    ReservedName,
    #[error("the scheduler does not know the command; it has the release {}", env!("CARGO_PKG_VERSION"))]
    UnknownCommand,
}

impl BadMessage {
    pub(crate) fn undecodable(why: impl std::fmt::Display) -> Self {
        Self::Undecodable(why.to_string())
    }

    /// Clients show little but the number of an error, so the log has the words. Each kind is logged once a second.
    pub(crate) fn log(&self) {
        self.log_for(None);
    }

    /// The same for a get or a put of this key.
    pub(crate) fn log_for(&self, key: Option<&str>) {
        let why = self.to_string();
        let key = key.map(|key| &key[..key.floor_char_boundary(QUOTED_CHARS_MAX)]);
        tracing::warn!(
            event = "scheduler.message_invalid",
            kind = self.kind(),
            key,
            "a message of a client is refused: {why:.400}"
        );
    }

    pub(crate) fn anna_error(&self) -> AnnaError {
        if matches!(self, Self::Lattice(_)) { AnnaError::Lattice } else { AnnaError::Invalid }
    }

    fn kind(&self) -> &'static str {
        match self {
            Self::TooLarge { .. } => "too_large",
            Self::TooMany { .. } => "too_many",
            Self::Undecodable(_) => "undecodable",
            Self::EmptyKey => "empty_key",
            Self::Address(_) => "address",
            Self::Lattice(_) => "lattice",
            Self::NoEnvelope => "no_envelope",
            Self::ReservedName => "reserved_name",
            Self::UnknownCommand => "unknown_command",
        }
    }
}

pub(crate) fn check_size(what: &'static str, bytes: usize, max: usize) -> Result<(), BadMessage> {
    if bytes > max { Err(BadMessage::TooLarge { what, bytes, max }) } else { Ok(()) }
}

/// Counts the fields of a message, and then decodes it. Its values share the memory of `message`.
pub(crate) fn decode<M: Message + Default>(
    message: Bytes,
    nested: &Nested,
    fields_max: usize,
) -> Result<M, BadMessage> {
    // Each field takes at least a byte, so most messages are too short to need the count.
    if message.len() > fields_max && !has_at_most(&message, nested, fields_max) {
        return Err(BadMessage::TooMany { what: "fields", max: fields_max });
    }
    M::decode(message).map_err(BadMessage::undecodable)
}

/// The endpoint at which a client wants a response. A client must not make the scheduler write to a local socket file.
pub(crate) fn response_endpoint(address: &str) -> Result<String, BadMessage> {
    let endpoint = match address.strip_prefix("tcp://localhost:") {
        Some(port) => parse_endpoint(&format!("tcp://127.0.0.1:{port}")),
        None if named_endpoint(address).is_some() => Some(address.to_owned()),
        None => parse_endpoint(address),
    };
    endpoint.ok_or_else(|| BadMessage::Address(address.chars().take(QUOTED_CHARS_MAX).collect()))
}

/// The host name and the port of an endpoint. `None` for one with an IP address, and for any other text.
pub(crate) fn named_endpoint(endpoint: &str) -> Option<(&str, u16)> {
    let (name, port) = host(endpoint.strip_prefix("tcp://")?)?;
    let is_short = endpoint.len() <= "tcp://:65535".len() + HOST_NAME_BYTES_MAX;
    (port > 0 && is_short).then_some((name, port))
}
