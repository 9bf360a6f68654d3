//! The limits on the messages of clients, and the reasons why one is refused before the scheduler sees it.

use aft_door::fields::{Nested, has_at_most};
use aft_transport::address::parse_endpoint;
use aft_wire::anna::AnnaError;
use bytes::Bytes;
use prost::Message;

pub(crate) const MESSAGE_BYTES_MAX: usize = 128 << 20;
/// An empty element takes two bytes in a message, and up to fifty times as much in memory.
pub(crate) const FIELDS_MAX: usize = 1_000_000;
/// The most characters of a client's text in an error.
const QUOTED_CHARS_MAX: usize = 100;

/// What is wrong with a message. Nothing that it asks for has taken effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadMessage {
    #[error("{what} has {bytes} bytes, and the limit is {max}")]
    TooLarge { what: &'static str, bytes: usize, max: usize },
    #[error("the message has more than {max} {what}")]
    TooMany { what: &'static str, max: usize },
    #[error("the message cannot be decoded: {0}")]
    Undecodable(String),
    #[error("the response address {0:?} is not of the form tcp://IP:PORT")]
    Address(String),
    #[error("only last-writer-wins values and sets can be stored, and not the lattice type {0}")]
    Lattice(i32),
    #[error("the message does not come from a REQ socket")]
    NoEnvelope,
}

impl BadMessage {
    pub(crate) fn undecodable(why: impl std::fmt::Display) -> Self {
        Self::Undecodable(why.to_string())
    }

    /// Clients show little but the number of an error, so the log has the words. Each kind is logged once a second.
    pub(crate) fn log(&self) {
        let why = self.to_string();
        tracing::warn!(
            event = "scheduler.message_invalid",
            kind = self.kind(),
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
            Self::Address(_) => "address",
            Self::Lattice(_) => "lattice",
            Self::NoEnvelope => "no_envelope",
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

/// The endpoint at which a client wants a response. A client must not make the scheduler write to a local socket file,
/// nor wait for DNS, during which all other responses would wait.
pub(crate) fn response_endpoint(address: &str) -> Result<String, BadMessage> {
    let endpoint = match address.strip_prefix("tcp://localhost:") {
        Some(port) => parse_endpoint(&format!("tcp://127.0.0.1:{port}")),
        None => parse_endpoint(address),
    };
    endpoint.ok_or_else(|| BadMessage::Address(address.chars().take(QUOTED_CHARS_MAX).collect()))
}
