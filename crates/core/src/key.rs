//! User keys: any UTF-8 text of at least one byte. Slashes are allowed.

use std::borrow::Borrow;
use std::fmt;

use arcstr::ArcStr;

use super::reserved::{self, TOKENS};

/// The longest user key, in bytes.
pub const KEY_BYTES_MAX: usize = 32 * 1024;
/// Longer keys are cut to this number of characters in error messages.
const SHOWN_CHARACTERS_MAX: usize = 100;

/// The door stores the results of transaction ids under this prefix.
pub(crate) const RESULTS: &str = "_aft.results/";
/// The beginning of the keys of futures with a lifetime.
const EXPIRING_FUTURES: &str = "aft-future-";
/// The beginning of the keys under which Cloudburst's branch `aft-support` commits its functions and their list.
const FUNCTIONS: &str = "funcs:";
/// The beginnings of the keys of stages and of notes about aborted chains, below [`TOKENS`].
const OF_CHAINS: [&str; 2] = ["staged/", "aborted/"];

/// Why a text is not a valid key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The key is the empty string. It is refused because a request for it stops an Anna server.
    #[error("the key is empty; use a key of at least one byte")]
    Empty,
    /// The key is longer than [`KEY_BYTES_MAX`].
    #[error("the key has {0} bytes, at most {KEY_BYTES_MAX} are allowed")]
    TooLong(usize),
}

/// A user key. Clones share the text, so a clone is cheap. A key is one word long, since each stored key costs two.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Key(ArcStr);

impl Key {
    /// Checks a key that a client sent.
    pub fn parse(text: &str) -> Result<Self, KeyError> {
        match text.len() {
            0 => Err(KeyError::Empty),
            n if n > KEY_BYTES_MAX => Err(KeyError::TooLong(n)),
            _ => Ok(Self(text.into())),
        }
    }

    /// Stands for a key in a message if the key is not known.
    pub fn unknown() -> Self {
        Self("(unknown)".into())
    }

    /// The key as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the key holds the result of a transaction id. Such keys grow with the number of transactions, and users do not see
    /// them.
    pub fn is_result(&self) -> bool {
        self.0.starts_with(RESULTS)
    }

    /// Like [`is_result`](Self::is_result), but without the keys of tokens, which have the same prefix and other lifetimes.
    pub(crate) fn is_record_of_id(&self) -> bool {
        self.is_result() && !self.0.starts_with(TOKENS)
    }

    /// Whether Cloudburst's scheduler has made this key for a future: a UUID of version 8, whose third group is `8af7`.
    pub fn is_future(&self) -> bool {
        self.0.len() == 36 && self.0.get(13..19) == Some("-8af7-")
    }

    /// Whether the key holds data of the user: a value, a set or a message. A generated future is only a result.
    pub fn is_users(&self) -> bool {
        reserved::is_users(&self.0) && !self.is_future() && !self.is_expiring_future()
    }

    /// Whether Cloudburst's scheduler commits a registered function under this key.
    pub fn is_function(&self) -> bool {
        self.0.starts_with(FUNCTIONS)
    }

    /// Whether this is the key of a future with a lifetime.
    pub fn is_expiring_future(&self) -> bool {
        self.0.starts_with(EXPIRING_FUTURES)
    }

    /// Whether the key belongs to one call or function: a future with a lifetime, a stage, or a note about an aborted chain.
    /// All versions of such a key have the same lifetime, so when one has expired, no older one has a value.
    pub fn is_single_use(&self) -> bool {
        let below_tokens = self.0.strip_prefix(TOKENS).unwrap_or_default();
        self.is_expiring_future() || OF_CHAINS.iter().any(|prefix| below_tokens.starts_with(prefix))
    }

    /// The key as it appears in error messages: a long key is cut.
    pub fn abbreviated(&self) -> AbbreviatedKey<'_> {
        AbbreviatedKey(&self.0)
    }
}

/// Displays the beginning of a long key, followed by its length.
#[derive(Debug)]
pub struct AbbreviatedKey<'a>(&'a str);

impl fmt::Display for AbbreviatedKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.char_indices().nth(SHOWN_CHARACTERS_MAX) {
            None => f.write_str(self.0),
            Some((cut, _)) => {
                write!(f, "{}... ({} bytes)", self.0.get(..cut).unwrap_or_default(), self.0.len())
            }
        }
    }
}

impl Borrow<str> for Key {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&*self.0, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_hold_a_part_of_a_long_key() {
        let shown = |text: &str| Key::parse(text).unwrap().abbreviated().to_string();
        assert_eq!(shown("short/é"), "short/é");
        let long = shown(&"é".repeat(KEY_BYTES_MAX / 2));
        assert!(long.len() < 300 && long.ends_with("... (32768 bytes)"), "{long}");
    }
}
