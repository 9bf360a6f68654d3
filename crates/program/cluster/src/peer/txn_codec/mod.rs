//! Encodes and decodes messages about a transaction that runs on several nodes.
//!
//! The messages keep the form of the original AFT:
//!
//! - A migration request is a string.
//! - A request for a buffered value is an `AftQuery`.
//! - A request about the commit is an `AftCommitRequest`.
//!
//! Additional fields hold what the original's messages cannot express.

mod buffered_read;
mod commit_calls;
mod migration;
mod precedence;
#[cfg(test)]
mod tests;

use bytes::Bytes;

use super::codec::{BadMessage, count, origin, record_limits, reply_to};
use aft_core::{AttemptId, Key, Timestamp, Write, abbreviated};
use aft_node::{Hop, Isolation, JOINED_READS_MAX, NODES_MAX, SessionToken, TXN_KEYS_MAX};
use aft_wire::scan::FieldLimit;
use aft_wire::{CommitToken, Expiry};

pub(super) use buffered_read::{
    decode_buffered_read_reply, decode_buffered_read_request, encode_buffered_read_reply,
    encode_buffered_read_request,
};
pub(super) use commit_calls::{
    decode_commit_request, decode_commit_response, encode_finished, encode_forward_reply,
    encode_forward_request, encode_gather_reply, encode_gather_request, encode_probe_reply,
    encode_probe_request,
};
pub(super) use migration::{
    decode_migration_reply, decode_migration_request, encode_migration_reply,
    encode_migration_request,
};
pub(super) use precedence::{decode_precedence, encode_precedence};

fn invalid(what: impl std::fmt::Display) -> BadMessage {
    BadMessage::Invalid(what.to_string())
}

/// The most keys that a transaction writes. The limit is doubled here, because the writes of two nodes can be merged
/// before a node checks its own limit.
const WRITES_MAX: usize = 2 * TXN_KEYS_MAX;
/// The most entries of a transaction's read set.
const READS_MAX: usize = JOINED_READS_MAX;
/// The longest reason from another node that is kept, in characters.
const REASON_MAX: usize = 400;

/// The beginning of a reason that another node gave.
fn reason(text: &str) -> String {
    text.chars().take(REASON_MAX).collect()
}

fn attempt(text: &str) -> Result<AttemptId, BadMessage> {
    AttemptId::parse(text)
        .map_err(|error| invalid(format!("the id {:?}: {error}", abbreviated(text))))
}

fn key(text: &str) -> Result<Key, BadMessage> {
    Key::parse(text).map_err(|error| invalid(format!("the key {:?}: {error}", abbreviated(text))))
}

fn request_limits() -> Vec<FieldLimit> {
    vec![FieldLimit::new(1, 1).with(record_limits(WRITES_MAX)), FieldLimit::new(22, 2 * NODES_MAX)]
}

/// The isolation level of a message.
fn isolation(level: aft_wire::Isolation) -> Isolation {
    match level {
        aft_wire::Isolation::ReadAtomic => Isolation::ReadAtomic,
        aft_wire::Isolation::UpdateAtomic => Isolation::UpdateAtomic,
        aft_wire::Isolation::Serializable => Isolation::Serializable,
    }
}

fn wire_isolation(level: Isolation) -> aft_wire::Isolation {
    match level {
        Isolation::ReadAtomic => aft_wire::Isolation::ReadAtomic,
        Isolation::UpdateAtomic | Isolation::SerializableIfWriting => {
            aft_wire::Isolation::UpdateAtomic
        }
        Isolation::Serializable => aft_wire::Isolation::Serializable,
    }
}

fn wire_visit(visit: &Hop) -> aft_wire::Visit {
    aft_wire::Visit {
        node: visit.origin.node.to_string(),
        incarnation: visit.origin.incarnation.to_string(),
        steps: visit.steps,
        puts: visit.puts,
    }
}

fn visit(visit: &aft_wire::Visit) -> Result<Hop, BadMessage> {
    let origin = origin(&visit.node, &visit.incarnation)?;
    Ok(Hop { origin, steps: count(visit.steps)?, puts: count(visit.puts)? })
}

/// The expiry of a write. `None` if the value stays.
fn wire_expiry(position: u32, write: &Write) -> Option<Expiry> {
    (write.expires != Timestamp::NEVER).then_some(Expiry { position, at_ns: write.expires.0 })
}

fn writes(values: Vec<Bytes>, expiries: &[Expiry]) -> Vec<Write> {
    let mut writes: Vec<_> = values.into_iter().map(Write::from).collect();
    for expiry in expiries {
        let place = usize::try_from(expiry.position).unwrap_or(usize::MAX);
        if let Some(write) = writes.get_mut(place) {
            write.expires = Timestamp(expiry.at_ns);
        }
    }
    writes
}

fn write_token(token: &SessionToken) -> CommitToken {
    let (id, timestamp) = (token.attempt.to_string(), token.at.0);
    let mut message = CommitToken { id, timestamp, ..CommitToken::default() };
    if let Some((origin, number)) = &token.place {
        message.node = origin.node.to_string();
        message.incarnation = origin.incarnation.to_string();
        message.number = *number;
    }
    message
}

fn read_token(message: &CommitToken) -> Result<SessionToken, BadMessage> {
    let attempt = attempt(&message.id)?;
    let place = match message.node.as_str() {
        "" => None,
        node => Some((origin(node, &message.incarnation)?, message.number)),
    };
    Ok(SessionToken { attempt, at: Timestamp(message.timestamp), place })
}
