//! Session tokens.

use std::fmt;
use std::str::FromStr;

use aft_wire::CommitToken;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use prost::Message;

/// The timestamp in the token of a commit without writes.
const NO_WRITES: u64 = 1;
/// The timestamp in a cumulative token: see `docs/api.md`.
const CUMULATIVE: u64 = 2;

/// Names a commit. A transaction that starts with the token reads this commit or newer versions, on any node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionToken(Bytes);

impl SessionToken {
    /// `None` if there are no bytes: the transaction wrote nothing.
    pub(crate) fn of(bytes: &Bytes) -> Option<Self> {
        (!bytes.is_empty()).then(|| Self(bytes.clone()))
    }

    pub(crate) fn bytes(&self) -> Bytes {
        self.0.clone()
    }

    /// The timestamp of the commit, in nanoseconds since the Unix epoch. All values of the commit have it as their
    /// version. `None` if the creator of the token did not know the timestamp.
    pub fn timestamp(&self) -> Option<u64> {
        let token = CommitToken::decode(self.0.clone()).ok()?;
        Some(token.timestamp).filter(|timestamp| *timestamp != 0)
    }

    /// The incarnation that made the commit, and the number of the commit there. `None` if the token does not tell.
    pub(crate) fn place(&self) -> Option<(String, u64)> {
        let token = CommitToken::decode(self.0.clone()).ok()?;
        (!token.node.is_empty()).then_some((token.incarnation, token.number))
    }

    /// Whether the token only tells which attempt has committed.
    pub(crate) fn wrote_nothing(&self) -> bool {
        self.timestamp() == Some(NO_WRITES)
    }

    /// The token that names this commit and all earlier commits of the same incarnation.
    pub(crate) fn cumulative(&self) -> Option<Self> {
        let token = CommitToken::decode(self.0.clone()).ok()?;
        Some(Self(CommitToken { timestamp: CUMULATIVE, ..token }.encode_to_vec().into()))
    }
}

impl fmt::Display for SessionToken {
    /// Writes the token as text without spaces, to hand it to other programs.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&BASE64_URL_SAFE_NO_PAD.encode(&self.0))
    }
}

/// A text is not a session token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("this is not a session token; use the token from the reply to a commit")]
pub struct BadToken;

impl FromStr for SessionToken {
    type Err = BadToken;

    fn from_str(text: &str) -> Result<Self, BadToken> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).map_err(|_| BadToken)?;
        Self::of(&bytes.into()).ok_or(BadToken)
    }
}
