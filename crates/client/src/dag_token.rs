//! The token that one function of a transaction hands to the next ones. docs/formats.md has its layout.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;

use crate::Error;

/// Begins each field of the sealed part.
const SEALED: &[u8] = b"\x0a\x010\x7a";
const LEVELS: [&str; 3] = ["read-atomic", "update-atomic", "serializable"];

/// A running transaction between two functions. Its text is safe in URLs and headers, and shows no key or value.
///
/// The clients of all languages take the same text.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    text: String,
    pub(crate) attempt: String,
}

impl Token {
    fn parse(text: &str) -> Option<Self> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).ok()?;
        let (&version @ 1..=4, mut rest) = bytes.split_first()? else { return None };
        let mut fields = Vec::new();
        while let Some((length, further)) = rest.split_first_chunk() {
            let (field, further) = further.split_at_checked(u16::from_be_bytes(*length).into())?;
            fields.push(field);
            rest = further;
        }
        let (head, commits) = fields.split_at_checked(1 + usize::from(version))?;
        let text_at = |at: usize| std::str::from_utf8(head.get(at)?).ok();
        let attempt = text_at(0)?;
        let has_known_level = text_at(3).is_none_or(|level| LEVELS.contains(&level));
        let is_sealed = commits.iter().any(|field| field.starts_with(SEALED));
        let is_whole = is_sealed && !attempt.is_empty() && rest.is_empty();
        (is_whole && has_known_level)
            .then(|| Self { text: text.to_owned(), attempt: attempt.to_owned() })
    }
}

impl FromStr for Token {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let why = "this is not the token of a function: hand on what `hand_on` gave, unchanged";
        Self::parse(text).ok_or_else(|| Error::invalid("token", why))
    }
}

impl fmt::Display for Token {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Token").field(&self.attempt).finish()
    }
}
