//! Session tokens in a start request: base64.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

pub(super) use aft_door::tokens::encode;
use aft_node::SessionToken;

/// Parses a token from a start request. Returns the text as the error if it is not a token.
pub fn parse(text: &str) -> Result<SessionToken, String> {
    let bytes = URL_SAFE_NO_PAD.decode(text).ok();
    bytes.and_then(|bytes| aft_door::tokens::decode(&bytes)).ok_or_else(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use aft_core::{AttemptId, Timestamp};
    use aft_node::Origin;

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
