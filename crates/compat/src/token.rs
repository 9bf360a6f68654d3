//! Session tokens in the form that clients carry: opaque bytes, and base64 in a start request.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use prost::Message;

use aft_core::{AttemptId, Timestamp};
use aft_node::{Origin, SessionToken};
use aft_wire::CommitToken;

/// The bytes of a token in the reply to a commit.
pub(super) fn encode(token: &SessionToken) -> Vec<u8> {
    let (id, timestamp) = (token.attempt.to_string(), token.at.0);
    let mut message = CommitToken { id, timestamp, ..CommitToken::default() };
    if let Some((origin, number)) = &token.place {
        message.node = origin.node.to_string();
        message.incarnation = origin.incarnation.to_string();
        message.number = *number;
    }
    message.encode_to_vec()
}

/// The longest address or incarnation of a node in a token, in bytes. Real ones are shorter. The limit matters because
/// a transaction keeps both for as long as it runs.
const NAME_BYTES_MAX: usize = 512;

/// Parses a token from a start request. Returns the text as the error if it is not a token.
pub fn parse(text: &str) -> Result<SessionToken, String> {
    let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| text.to_owned())?;
    let message = CommitToken::decode(&bytes[..]).map_err(|_| text.to_owned())?;
    let attempt = AttemptId::parse(&message.id).map_err(|_| text.to_owned())?;
    if message.node.len().max(message.incarnation.len()) > NAME_BYTES_MAX {
        return Err(text.to_owned());
    }
    let place = (!message.node.is_empty()).then(|| {
        let (node, incarnation) = (message.node.into(), message.incarnation.into());
        (Origin { node, incarnation }, message.number)
    });
    Ok(SessionToken { attempt, at: Timestamp(message.timestamp), place })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_come_back() {
        let origin = Origin { node: "10.0.0.7:1".into(), incarnation: "x".into() };
        for place in [None, Some((origin, 9))] {
            let (attempt, at) = (AttemptId::parse("t.1").unwrap(), Timestamp(5));
            let token = SessionToken { attempt, at, place };
            assert_eq!(parse(&URL_SAFE_NO_PAD.encode(encode(&token))), Ok(token));
        }
        let endless = Origin { node: "10.0.0.7".into(), incarnation: "x".repeat(1000).into() };
        let (attempt, at) = (AttemptId::parse("t.1").unwrap(), Timestamp(5));
        let token = SessionToken { attempt, at, place: Some((endless, 9)) };
        assert!(parse(&URL_SAFE_NO_PAD.encode(encode(&token))).is_err());
        for text in ["", "?", "AAAA", "t.1"] {
            assert_eq!(parse(text), Err(text.to_owned()));
        }
    }
}
