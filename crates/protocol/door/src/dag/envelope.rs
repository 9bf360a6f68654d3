//! The text of a token: Base64 for URLs of a version byte, and of fields that each begin with two bytes of length.
//!
//! The sealed part stands among the session tokens, in chunks that look like one, so that a client can treat all these fields
//! alike. docs/formats.md has the layout.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use prost::encoding::{decode_varint, encode_varint};

use aft_node::Isolation;

/// A chunk is a session token of the id `0`, with a further field 15.
const CHUNK_START: &[u8] = b"\x0a\x010\x7a";
/// A session token has at most 2,048 bytes.
const CHUNK_BYTES_MAX: usize = 2_000;
const LEVELS: [(Isolation, &str); 3] = [
    (Isolation::ReadAtomic, "read-atomic"),
    (Isolation::UpdateAtomic, "update-atomic"),
    (Isolation::Serializable, "serializable"),
];

/// What a token shows to its holder. The seal covers it, too.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Envelope {
    /// The attempt of the first function, as its caller names it.
    pub(super) attempt: String,
    /// The node that has made the token.
    pub(super) node: String,
    /// The transaction id. Empty if the attempt begins with it.
    pub(super) id: String,
    pub(super) isolation: Isolation,
}

impl Envelope {
    /// The bytes before the chunks.
    pub(super) fn head(&self) -> Vec<u8> {
        let level = LEVELS.iter().find(|(level, _)| *level == self.isolation);
        let level = level.map_or("", |(_, name)| name);
        let version = match (self.isolation, self.id.is_empty()) {
            (Isolation::ReadAtomic, true) => 1,
            (Isolation::ReadAtomic, false) => 2,
            _ => 3,
        };
        let mut bytes = vec![version];
        for field in [&self.attempt, &self.node, &self.id, level].iter().take(1 + version as usize)
        {
            push_field(&mut bytes, &[field.as_bytes()]);
        }
        bytes
    }

    pub(super) fn text(&self, sealed: &[u8]) -> String {
        let mut bytes = self.head();
        for chunk in sealed.chunks(CHUNK_BYTES_MAX) {
            let mut length = Vec::new();
            encode_varint(chunk.len() as u64, &mut length);
            push_field(&mut bytes, &[CHUNK_START, &length, chunk]);
        }
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// The most characters of a text whose sealed part has this size.
    pub(super) fn chars_with(&self, sealed_bytes: usize) -> usize {
        let framing = sealed_bytes.div_ceil(CHUNK_BYTES_MAX) * (CHUNK_START.len() + 4);
        ((self.head().len() + framing + sealed_bytes) * 4).div_ceil(3)
    }

    /// The envelope and the sealed part of a text. A client may have added a trace and session tokens, which do not count here.
    pub(super) fn parse(text: &str) -> Option<(Self, Vec<u8>)> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (&version @ 1..=4, mut rest) = bytes.split_first()? else { return None };
        let mut head: [&str; 5] = ["", "", "", "read-atomic", ""];
        for field in head.iter_mut().take(1 + version as usize) {
            *field = std::str::from_utf8(take_field(&mut rest)?).ok()?;
        }
        let [attempt, node, id, level, _trace] = head;
        let (isolation, _) = *LEVELS.iter().find(|(_, name)| *name == level)?;
        let mut sealed = Vec::new();
        while !rest.is_empty() {
            if let Some(mut chunk) = take_field(&mut rest)?.strip_prefix(CHUNK_START) {
                let length = decode_varint(&mut chunk).ok()?;
                sealed.extend_from_slice((length == chunk.len() as u64).then_some(chunk)?);
            }
        }
        let envelope =
            Self { attempt: attempt.into(), node: node.into(), id: id.into(), isolation };
        Some((envelope, sealed))
    }
}

/// All fields are far shorter than their two bytes of length allow.
fn push_field(bytes: &mut Vec<u8>, parts: &[&[u8]]) {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    bytes.extend(u16::try_from(length).unwrap_or(u16::MAX).to_be_bytes());
    parts.iter().for_each(|part| bytes.extend_from_slice(part));
}

fn take_field<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (field, rest) = rest.split_at_checked(u16::from_be_bytes(*length).into())?;
    *bytes = rest;
    Some(field)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_has_all_that_went_into_it_and_keeps_to_its_size() {
        for (id, isolation) in [("", LEVELS[0].0), ("é 7", LEVELS[0].0), ("", LEVELS[2].0)] {
            let envelope =
                Envelope { attempt: "a.1".into(), node: "n".into(), id: id.into(), isolation };
            for bytes in [1, 127, 2_000, 2_001, 70_000] {
                let sealed: Vec<_> = (0..bytes).map(|at| at as u8).collect();
                let text = envelope.text(&sealed);
                assert!(text.len() <= envelope.chars_with(bytes));
                assert_eq!(Envelope::parse(&text), Some((envelope.clone(), sealed)));
                assert_eq!(Envelope::parse(&text[..text.len() - 4]), None);
            }
        }
    }
}
