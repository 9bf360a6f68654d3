//! Session tokens as text: URL-safe base64 without padding.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;

use crate::error::Error;

/// The header with the session token of a commit in a response, and with the tokens of commits that a request must see.
pub(crate) const HEADER: &str = "aft-session-token";
/// The longest token that is decoded, in bytes. Those of a sidecar are less than half as long.
const TEXT_BYTES_MAX: usize = 4096;

/// `None` if the transaction wrote nothing, and so has no token.
pub(crate) fn text(token: &[u8]) -> Option<String> {
    (!token.is_empty()).then(|| BASE64_URL_SAFE_NO_PAD.encode(token))
}

pub(crate) fn parse(text: &str) -> Result<Bytes, Error> {
    let is_plausible = (1..=TEXT_BYTES_MAX).contains(&text.len());
    let token = is_plausible.then(|| BASE64_URL_SAFE_NO_PAD.decode(text).ok()).flatten();
    token.map(Bytes::from).ok_or_else(|| {
        let why = "this is not a session token; use the token from the reply to a commit";
        Error::invalid("bad_token", why)
    })
}

pub(crate) fn parse_all(texts: &[String]) -> Result<Vec<Bytes>, Error> {
    texts.iter().map(|text| parse(text)).collect()
}
