//! The bytes inside TLS. A frame has the length of its body (4 bytes, big-endian), a kind (1 byte), and the body.
//!
//! A small message is one frame with the kind of the message. A large message is a frame [`BEGIN`], and then frames
//! [`CHUNK`]. Small messages may come between the chunks.

use bytes::Bytes;

use crate::budget::{Budget, Reservation, count_dropped};

const HEAD_BYTES: usize = 5;
/// The longest body of a frame.
pub(crate) const BODY_BYTES_MAX: usize = 64 << 10;
/// The longest message.
pub(crate) const MESSAGE_BYTES_MAX: usize = 512 << 20;

/// The first frame of the side that has accepted. In TLS 1.3, the side that dials cannot tell otherwise that its key
/// was accepted.
pub(crate) const WELCOME: u8 = 0xf0;
/// The connection ends soon. The side that has dialed sends its next messages on a new one.
pub(crate) const RENEW: u8 = 0xf1;
/// A large message begins. The body has the length of the message (4 bytes, big-endian) and its kind.
pub(crate) const BEGIN: u8 = 0xf2;
/// The next part of the large message.
pub(crate) const CHUNK: u8 = 0xf3;

/// Why a connection's bytes are no frames.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadFrame {
    #[error("a frame has {0} bytes, and at most {BODY_BYTES_MAX} are allowed")]
    LongFrame(usize),
    #[error("a message has {0} bytes, and at most {MESSAGE_BYTES_MAX} are allowed")]
    LongMessage(usize),
    #[error("the chunks of a message do not fit its beginning")]
    Chunks,
}

/// The head of a frame. It is also the body of [`BEGIN`].
pub(crate) fn head(kind: u8, length: usize) -> [u8; HEAD_BYTES] {
    let [a, b, c, d] = u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
    [a, b, c, d, kind]
}

fn split_head(bytes: &[u8]) -> Option<(u8, usize, &[u8])> {
    let (&[a, b, c, d, kind], rest) = bytes.split_first_chunk::<HEAD_BYTES>()?;
    Some((kind, u32::from_be_bytes([a, b, c, d]) as usize, rest))
}

/// Appends a frame.
pub(crate) fn write(out: &mut Vec<u8>, kind: u8, body: &[u8]) {
    out.extend_from_slice(&head(kind, body.len()));
    out.extend_from_slice(body);
}

/// A large message that has not arrived whole.
struct Partial {
    kind: u8,
    missing: usize,
    /// `None` if the budget had no room. The chunks are then skipped.
    body: Option<(Vec<u8>, Reservation)>,
}

/// Turns the bytes of one connection into messages.
pub(crate) struct Decoder {
    /// The beginning of a frame.
    rest: Vec<u8>,
    partial: Option<Partial>,
    budget: Budget,
}

impl Decoder {
    /// `budget` bounds the large messages that are arriving.
    pub(crate) fn new(budget: Budget) -> Self {
        Self { rest: Vec::new(), partial: None, budget }
    }

    /// Takes the next bytes, and appends the kind and the body of each message that they complete.
    pub(crate) fn feed(
        &mut self,
        bytes: &[u8],
        messages: &mut Vec<(u8, Bytes)>,
    ) -> Result<(), BadFrame> {
        if self.rest.is_empty() {
            let used = self.frames(bytes, messages)?;
            self.rest.extend_from_slice(&bytes[used..]);
            return Ok(());
        }
        let mut joined = std::mem::take(&mut self.rest);
        joined.extend_from_slice(bytes);
        let used = self.frames(&joined, messages)?;
        if used < joined.len() {
            joined.drain(..used);
            self.rest = joined;
        }
        Ok(())
    }

    /// Decodes the whole frames at the beginning of `bytes`, and returns their length.
    fn frames(&mut self, bytes: &[u8], messages: &mut Vec<(u8, Bytes)>) -> Result<usize, BadFrame> {
        let mut left = bytes;
        while let Some((kind, length, rest)) = split_head(left) {
            if length > BODY_BYTES_MAX {
                return Err(BadFrame::LongFrame(length));
            }
            let Some((body, rest)) = rest.split_at_checked(length) else { break };
            match kind {
                BEGIN => self.begin(body)?,
                CHUNK => messages.extend(self.chunk(body)?),
                _ => messages.push((kind, Bytes::copy_from_slice(body))),
            }
            left = rest;
        }
        Ok(bytes.len() - left.len())
    }

    fn begin(&mut self, body: &[u8]) -> Result<(), BadFrame> {
        let (Some((kind, missing, [])), None) = (split_head(body), &self.partial) else {
            return Err(BadFrame::Chunks);
        };
        if missing > MESSAGE_BYTES_MAX {
            return Err(BadFrame::LongMessage(missing));
        }
        let body = self.budget.reserve(missing).map(|room| (Vec::with_capacity(missing), room));
        count_dropped("full", usize::from(body.is_none()));
        self.partial = Some(Partial { kind, missing, body });
        Ok(())
    }

    fn chunk(&mut self, chunk: &[u8]) -> Result<Option<(u8, Bytes)>, BadFrame> {
        let partial = self.partial.as_mut().ok_or(BadFrame::Chunks)?;
        partial.missing = partial.missing.checked_sub(chunk.len()).ok_or(BadFrame::Chunks)?;
        if let Some((body, _)) = &mut partial.body {
            body.extend_from_slice(chunk);
        }
        let whole = self.partial.take_if(|partial| partial.missing == 0);
        Ok(whole.and_then(|whole| Some((whole.kind, whole.body?.0.into()))))
    }
}

/// Decodes frames that arrive in pieces. For the fuzzers.
pub fn parse(bytes: &[u8]) {
    let mut decoder = Decoder::new(Budget::new(1 << 20));
    let _ = bytes.chunks(7).try_for_each(|piece| decoder.feed(piece, &mut Vec::new()));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(frames: &[(u8, &[u8])]) -> Vec<u8> {
        let mut bytes = Vec::new();
        frames.iter().for_each(|(kind, body)| write(&mut bytes, *kind, body));
        bytes
    }

    fn decoded(bytes: &[u8], piece: usize, room: usize) -> Result<Vec<(u8, Bytes)>, BadFrame> {
        let (mut decoder, mut messages) = (Decoder::new(Budget::new(room)), Vec::new());
        bytes.chunks(piece).try_for_each(|piece| decoder.feed(piece, &mut messages))?;
        Ok(messages)
    }

    #[test]
    fn messages_arrive_in_pieces_of_any_size() {
        let bytes =
            encoded(&[(BEGIN, &head(3, 4)), (CHUNK, b"ab"), (1, b""), (CHUNK, b"cd"), (2, b"x")]);
        for piece in 1..=bytes.len() {
            let expected = [(1, "".into()), (3, "abcd".into()), (2, "x".into())];
            assert_eq!(decoded(&bytes, piece, 4).unwrap(), expected);
        }
    }

    #[test]
    fn a_message_without_room_is_skipped_and_room_comes_back() {
        let large = |body: &[u8]| encoded(&[(BEGIN, &head(3, body.len())), (CHUNK, body)]);
        let bytes = [large(b"abcd"), large(b"efg"), large(b"hij")].concat();
        assert_eq!(decoded(&bytes, 9, 3).unwrap(), [(3, "efg".into()), (3, "hij".into())]);
    }

    #[test]
    fn lengths_are_checked_before_the_body_arrives() {
        let (frame, message) = (BODY_BYTES_MAX + 1, MESSAGE_BYTES_MAX + 1);
        for (bytes, why) in [
            (head(1, frame).to_vec(), BadFrame::LongFrame(frame)),
            (encoded(&[(BEGIN, &head(1, message))]), BadFrame::LongMessage(message)),
            (encoded(&[(CHUNK, b"a")]), BadFrame::Chunks),
            (encoded(&[(BEGIN, b"a")]), BadFrame::Chunks),
            (encoded(&[(BEGIN, &head(1, 1)), (CHUNK, b"ab")]), BadFrame::Chunks),
            (encoded(&[(BEGIN, &head(1, 1)), (BEGIN, &head(1, 1))]), BadFrame::Chunks),
        ] {
            assert_eq!(decoded(&bytes, 100, 100), Err(why));
        }
    }
}
