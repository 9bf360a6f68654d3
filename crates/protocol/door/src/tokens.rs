//! Session tokens in the form that clients carry: opaque bytes.

use prost::Message;

use aft_core::{AttemptId, Timestamp};
use aft_node::{Origin, SessionToken};
use aft_wire::CommitToken;

/// The longest address or incarnation of a node in a token, in bytes. Real ones are shorter. The limit matters because
/// a transaction keeps both for as long as it runs.
const NAME_BYTES_MAX: usize = 512;
/// No token is longer, in bytes.
const TOKEN_BYTES_MAX: usize = 4 * NAME_BYTES_MAX;

/// The bytes of a token in the reply to a commit.
pub fn encode(token: &SessionToken) -> Vec<u8> {
    let (id, timestamp) = (token.attempt.as_str().to_owned(), token.at.0);
    let mut message = CommitToken { id, timestamp, ..CommitToken::default() };
    if let Some((origin, number)) = &token.place {
        message.node = origin.node.to_string();
        message.incarnation = origin.incarnation.to_string();
        message.number = *number;
    }
    message.encode_to_vec()
}

/// `None` if the bytes are no token.
pub fn decode(bytes: &[u8]) -> Option<SessionToken> {
    let message = (bytes.len() <= TOKEN_BYTES_MAX).then(|| CommitToken::decode(bytes))?.ok()?;
    let attempt = AttemptId::parse(&message.id).ok()?;
    if message.node.len().max(message.incarnation.len()) > NAME_BYTES_MAX {
        return None;
    }
    let place = (!message.node.is_empty()).then(|| {
        let (node, incarnation) = (message.node.into(), message.incarnation.into());
        (Origin { node, incarnation }, message.number)
    });
    Some(SessionToken { attempt, at: Timestamp(message.timestamp), place })
}
