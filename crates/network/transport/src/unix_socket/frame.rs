//! The format of requests and replies on a connection:
//!
//! | field | bytes | content |
//! | --- | --- | --- |
//! | length | 4 | number of bytes after this field, big-endian |
//! | number | 4 | chosen by the client; the reply has the same number |
//! | kind | 1 | kind of request; replies lack this field |
//! | body | the rest | |

use std::io::{self, Read};

use bytes::{Buf, Bytes};

const LENGTH_BYTES: usize = 4;
const NUMBER_BYTES: usize = 4;
const KIND_BYTES: usize = 1;
const REQUEST_HEAD_BYTES: usize = LENGTH_BYTES + NUMBER_BYTES + KIND_BYTES;
/// Bytes before the body of a reply.
pub(super) const ANSWER_HEAD_BYTES: usize = LENGTH_BYTES + NUMBER_BYTES;
/// The most bytes read at once.
pub(super) const READ_BYTES: usize = 64 * 1024;
/// The most bytes read at once while a larger request is incomplete.
const LARGE_READ_BYTES: usize = 256 * 1024;
/// A body up to this size, in bytes, is copied out of the read buffer. So is a body that is only a small part of the
/// buffer. Copying is cheaper than keeping the whole buffer alive.
const COPY_BYTES_MAX: usize = 8 * 1024;
/// A request is refused with a reply if it is at most this many times too large. A still larger length is probably not
/// a length at all, and ends the connection.
const TOO_LARGE_TIMES: usize = 4;

/// A request as it arrived.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Frame {
    pub(super) number: u32,
    pub(super) kind: u8,
    pub(super) body: Result<Bytes, BodyTooLarge>,
}

/// The body of a request is larger than the sidecar accepts, and was discarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BodyTooLarge {
    /// The size of the body, in bytes.
    pub bytes: usize,
}

/// Why the rest of a connection's bytes cannot be understood.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadFrame {
    /// The length field is larger than for any request that gets a reply.
    #[error("the length field announces a request of {bytes} bytes; at most {max} are allowed")]
    TooLong {
        /// The length field of the request, in bytes.
        bytes: usize,
        /// The largest allowed length, in bytes.
        max: usize,
    },
    /// The length field is too small for a number and a kind.
    #[error("the length field announces a request of {0} bytes; the shortest request has 5")]
    TooShort(usize),
}

/// Received bytes that are not served yet. An empty buffer uses no memory.
#[derive(Debug, Default)]
pub(super) struct ReadBuffer {
    bytes: Vec<u8>,
    /// Number of bytes at the start of `bytes` that are already served.
    taken: usize,
    /// Bytes that are still to come of a request that is too large. They are discarded.
    unwanted: usize,
}

impl ReadBuffer {
    /// Reads available bytes from a stream. Returns their number, or 0 at the end of the stream.
    pub(super) fn read(
        &mut self,
        stream: &mut impl Read,
        scratch: &mut [u8],
        body_bytes_max: usize,
    ) -> io::Result<usize> {
        let missing = self.missing(body_bytes_max);
        if missing <= scratch.len() {
            let bytes = stream.read(scratch)?;
            self.append(scratch.get(..bytes).unwrap_or_default());
            return Ok(bytes);
        }
        self.drop_taken();
        let before = self.bytes.len();
        let at_once = missing.min(LARGE_READ_BYTES);
        // The buffer grows at most as fast as bytes arrive, so a client cannot reserve memory by announcing a large
        // request.
        self.bytes.reserve_exact(missing.min(before.max(at_once)));
        self.bytes.resize(before + at_once, 0);
        let read = stream.read(self.bytes.get_mut(before..).unwrap_or_default());
        self.bytes.truncate(before + read.as_ref().map_or(0, |bytes| *bytes));
        read
    }

    fn append(&mut self, some: &[u8]) {
        if self.taken >= READ_BYTES {
            self.drop_taken();
        }
        self.bytes.extend_from_slice(some);
    }

    /// Removes served bytes, and frees memory that only earlier requests needed.
    fn drop_taken(&mut self) {
        self.bytes.drain(..std::mem::take(&mut self.taken));
        self.bytes.shrink_to(2 * self.bytes.len() + READ_BYTES);
    }

    fn rest(&self) -> &[u8] {
        self.bytes.get(self.taken..).unwrap_or_default()
    }

    /// The length of the first request, including its length field. `None` if the length field is incomplete.
    fn announced(&self, body_bytes_max: usize) -> Result<Option<usize>, BadFrame> {
        let Some(length) = self.rest().first_chunk().map(|length| u32::from_be_bytes(*length))
        else {
            return Ok(None);
        };
        let bytes = length as usize;
        let max = body_bytes_max
            .saturating_mul(TOO_LARGE_TIMES)
            .saturating_add(NUMBER_BYTES + KIND_BYTES);
        if bytes > max {
            return Err(BadFrame::TooLong { bytes, max });
        }
        if bytes < NUMBER_BYTES + KIND_BYTES {
            return Err(BadFrame::TooShort(bytes));
        }
        Ok(Some(LENGTH_BYTES + bytes))
    }

    /// The least number of bytes that must still arrive before [`take`](Self::take) returns something.
    fn missing(&self, body_bytes_max: usize) -> usize {
        let wanted = match self.announced(body_bytes_max) {
            Ok(Some(bytes)) if bytes - REQUEST_HEAD_BYTES > body_bytes_max => REQUEST_HEAD_BYTES,
            Ok(Some(bytes)) => bytes,
            Ok(None) => LENGTH_BYTES,
            Err(_) => 0,
        };
        wanted.saturating_sub(self.rest().len())
    }

    /// Whether [`take`](Self::take) returns a request or an error.
    pub(super) fn is_ready(&self, body_bytes_max: usize) -> bool {
        self.unwanted == 0 && self.missing(body_bytes_max) == 0
    }

    /// Whether the client has sent only a part of a request.
    pub(super) fn is_unfinished(&self, body_bytes_max: usize) -> bool {
        self.unwanted > 0 || (!self.rest().is_empty() && !self.is_ready(body_bytes_max))
    }

    /// The memory that the buffer uses, in bytes.
    pub(super) fn held_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    /// Takes the first request, if all of it has arrived.
    pub(super) fn take(&mut self, body_bytes_max: usize) -> Result<Option<Frame>, BadFrame> {
        self.skip_unwanted();
        let taken = match self.announced(body_bytes_max)? {
            Some(bytes) if self.is_ready(body_bytes_max) => {
                Some(self.take_first(bytes, body_bytes_max))
            }
            _ => None,
        };
        self.skip_unwanted();
        Ok(taken)
    }

    fn take_first(&mut self, bytes: usize, body_bytes_max: usize) -> Frame {
        let mut head = self.rest().get(LENGTH_BYTES..REQUEST_HEAD_BYTES).unwrap_or_default();
        let (number, kind) = (head.get_u32(), head.get_u8());
        let body_bytes = bytes - REQUEST_HEAD_BYTES;
        let body = if body_bytes > body_bytes_max {
            self.taken += REQUEST_HEAD_BYTES;
            self.unwanted = body_bytes;
            Err(BodyTooLarge { bytes: body_bytes })
        } else if self.taken == 0 && bytes > COPY_BYTES_MAX && bytes >= self.bytes.capacity() / 2 {
            let rest = self.bytes.split_off(bytes);
            let whole = std::mem::replace(&mut self.bytes, rest);
            Ok(Bytes::from(whole).slice(REQUEST_HEAD_BYTES..))
        } else {
            let body = self.rest().get(REQUEST_HEAD_BYTES..bytes).unwrap_or_default();
            let body = Bytes::copy_from_slice(body);
            self.taken += bytes;
            Ok(body)
        };
        Frame { number, kind, body }
    }

    fn skip_unwanted(&mut self) {
        let skipped = self.unwanted.min(self.rest().len());
        self.taken += skipped;
        self.unwanted -= skipped;
        if self.taken == self.bytes.len() {
            self.bytes = Vec::new();
            self.taken = 0;
        }
    }
}

/// The bytes before the body of a reply. `None` if the body is too long for the length field.
pub(super) fn answer_head(number: u32, body_bytes: usize) -> Option<[u8; ANSWER_HEAD_BYTES]> {
    let length = u32::try_from(NUMBER_BYTES + body_bytes).ok()?;
    let mut head = [0; ANSWER_HEAD_BYTES];
    let (of_length, of_number) = head.split_at_mut(LENGTH_BYTES);
    of_length.copy_from_slice(&length.to_be_bytes());
    of_number.copy_from_slice(&number.to_be_bytes());
    Some(head)
}

/// A request as the client sends it. `None` if the body is too long for the length field.
pub(in super::super) fn request(number: u32, kind: u8, body: &[u8]) -> Option<Vec<u8>> {
    let length = u32::try_from(NUMBER_BYTES + KIND_BYTES + body.len()).ok()?;
    let (length, number) = (length.to_be_bytes(), number.to_be_bytes());
    Some([&length[..], &number, &[kind], body].concat())
}

/// The length of a reply's body and the number of the request, read from the bytes before the body.
pub(in super::super) fn parse_answer_head(head: [u8; ANSWER_HEAD_BYTES]) -> Option<(usize, u32)> {
    let mut head = &head[..];
    let (length, number) = (head.get_u32() as usize, head.get_u32());
    Some((length.checked_sub(NUMBER_BYTES)?, number))
}

/// Takes all requests from a stream. The first byte sets the size of the pieces in which the stream arrives. For
/// the fuzzers.
pub fn parse(bytes: &[u8]) {
    const BODY_BYTES_MAX: usize = 1 << 16;
    let Some((part, stream)) = bytes.split_first() else { return };
    let (mut read_buffer, mut scratch) = (ReadBuffer::default(), vec![0; READ_BYTES]);
    for mut part in stream.chunks(usize::from(*part) + 1) {
        while let Ok(1..) = read_buffer.read(&mut part, &mut scratch, BODY_BYTES_MAX) {}
        loop {
            match read_buffer.take(BODY_BYTES_MAX) {
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(_) => return,
            }
        }
        // A client cannot make the buffer large without sending bytes.
        assert!(read_buffer.held_bytes() <= 2 * (bytes.len() + READ_BYTES + LARGE_READ_BYTES));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MAX: usize = 100_000;

    fn frames() -> impl Strategy<Value = Vec<(u32, u8, Vec<u8>)>> {
        let body = prop_oneof![
            prop::collection::vec(any::<u8>(), 0..50),
            (0..2 * MAX).prop_map(|bytes| vec![7; bytes])
        ];
        prop::collection::vec((any::<u32>(), any::<u8>(), body), 0..8)
    }

    /// A stream that returns its bytes in pieces of the given sizes.
    struct Pieces<'a, I> {
        rest: &'a [u8],
        sizes: I,
    }

    impl<I: Iterator<Item = usize>> Read for Pieces<'_, I> {
        fn read(&mut self, room: &mut [u8]) -> io::Result<usize> {
            let size = self.sizes.next().unwrap().min(room.len());
            let (some, rest) = self.rest.split_at(size.min(self.rest.len()));
            room[..some.len()].copy_from_slice(some);
            self.rest = rest;
            Ok(some.len())
        }
    }

    proptest! {
        #[test]
        fn requests_are_found_wherever_the_stream_is_cut(
            frames in frames(),
            cuts in prop::collection::vec(1..50_000usize, 1..20),
        ) {
            let sent: Vec<u8> = frames
                .iter()
                .flat_map(|(number, kind, body)| request(*number, *kind, body).unwrap())
                .collect();
            let mut stream = Pieces { rest: &sent, sizes: cuts.into_iter().cycle() };
            let (mut read_buffer, mut found) = (ReadBuffer::default(), Vec::new());
            let mut scratch = vec![0; READ_BYTES];
            while read_buffer.read(&mut stream, &mut scratch, MAX).unwrap() > 0 {
                while let Some(Frame { number, kind, body }) = read_buffer.take(MAX).unwrap() {
                    let body = body.map(|body| body.to_vec()).map_err(|BodyTooLarge { bytes }| bytes);
                    found.push((number, kind, body));
                }
                prop_assert!(!read_buffer.is_ready(MAX));
                prop_assert!(read_buffer.held_bytes() <= 2 * read_buffer.bytes.len() + LARGE_READ_BYTES);
            }
            prop_assert!(!read_buffer.is_unfinished(MAX));
            prop_assert_eq!(read_buffer.held_bytes(), 0);
            let expected: Vec<_> = frames
                .into_iter()
                .map(|(number, kind, body)| match body.len() {
                    bytes if bytes > MAX => (number, kind, Err(bytes)),
                    _ => (number, kind, Ok(body)),
                })
                .collect();
            prop_assert_eq!(found, expected);
        }

        #[test]
        fn no_bytes_do_harm(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            let mut read_buffer = holding(&bytes);
            while let Ok(Some(_)) = read_buffer.take(MAX) {}
        }
    }

    fn holding(bytes: &[u8]) -> ReadBuffer {
        ReadBuffer { bytes: bytes.to_vec(), ..ReadBuffer::default() }
    }

    #[test]
    fn what_cannot_be_a_request_is_told_by_its_length() {
        let take = |bytes: &[u8]| holding(bytes).take(10);
        assert_eq!(take(&[0, 0, 0, 4]), Err(BadFrame::TooShort(4)));
        assert_eq!(take(&[0, 0, 0, 46]), Err(BadFrame::TooLong { bytes: 46, max: 45 }));
        assert_eq!(take(&[0, 0, 0, 15]), Ok(None));
        // The first bytes that a ZeroMQ socket sends.
        let greeting = [0xff, 0, 0, 0, 0, 0, 0, 0, 1, 0x7f];
        assert!(matches!(take(&greeting), Err(BadFrame::TooLong { .. })));
    }

    #[test]
    fn a_small_request_keeps_no_large_one_alive() {
        let sent = [request(1, 2, &vec![7; 90_000]).unwrap(), request(2, 2, &[8; 9_000]).unwrap()];
        let mut read_buffer = holding(&sent.concat());
        let large = read_buffer.take(MAX).unwrap().unwrap().body.unwrap();
        assert!(read_buffer.held_bytes() < 10_000, "the second request has a buffer of its own");
        drop(large);
        assert_eq!(read_buffer.take(MAX).unwrap().unwrap().body.unwrap(), vec![8; 9_000]);
    }

    #[test]
    fn answers_say_which_request_is_meant() {
        let head = answer_head(7, 4).unwrap();
        assert_eq!(head, [0, 0, 0, 8, 0, 0, 0, 7]);
        assert_eq!(parse_answer_head(head), Some((4, 7)));
        assert_eq!(parse_answer_head([0, 0, 0, 3, 0, 0, 0, 7]), None);
    }
}
