//! Refuses HTTP/1 requests that have both `Content-Length` and `Transfer-Encoding`.
//!
//! Proxies disagree about the end of such a request, so a part of it could pass for a request of another client. The HTTP
//! library ignores the length instead of refusing the request. [`Checked`] follows the requests on a connection. It makes
//! the second of the two headers invalid, and the library then answers with the status 400.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const LENGTH: &[u8] = b"content-length";
const ENCODING: &[u8] = b"transfer-encoding";
/// The first words of an HTTP/2 connection.
const HTTP2: &[u8] = b"PRI * HTTP/2.0";
/// The beginning of a line that is kept: enough for the names above.
const KEPT_BYTES: usize = 20;

/// A connection whose requests are checked while they are read.
pub(crate) struct Checked<S> {
    stream: S,
    requests: Requests,
}

/// Follows the requests on a connection.
#[derive(Default)]
struct Requests {
    place: Place,
    /// The beginning of the line, up to [`KEPT_BYTES`].
    line: Vec<u8>,
    /// Whether the head has a line before this one.
    has_lines: bool,
    /// The header `Content-Length` of this request.
    length: Option<u64>,
    is_encoded: bool,
    /// Whether the lines come after a body in chunks.
    has_ended: bool,
}

/// Where the next byte belongs.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Place {
    /// The head of a request, or the trailers after a body in chunks.
    #[default]
    Head,
    /// The value of `Content-Length`.
    Length,
    /// The rest of a line that says nothing here.
    RestOfLine,
    /// A body, or a chunk with its line end, with this many bytes to come.
    Body(u64),
    /// The size of the next chunk.
    ChunkSize(u64),
    /// The extensions after the size of a chunk.
    RestOfChunkLine(u64),
    /// HTTP/2, or a request that the library refuses.
    Unchecked,
}

impl<S> Checked<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self { stream, requests: Requests::default() }
    }
}

impl Requests {
    fn check(&mut self, mut bytes: &mut [u8]) {
        while let Some(first) = bytes.first_mut() {
            let read = match self.place {
                Place::Unchecked => return,
                Place::Body(left) => {
                    let read = usize::try_from(left).unwrap_or(usize::MAX).min(bytes.len());
                    self.body(left - read as u64);
                    read
                }
                _ => {
                    self.byte(first);
                    1
                }
            };
            bytes = bytes.get_mut(read..).unwrap_or_default();
        }
    }

    /// Goes on after a part of a body.
    fn body(&mut self, left: u64) {
        self.place = match left {
            0 if self.is_encoded => Place::ChunkSize(0),
            0 => Place::Head,
            left => Place::Body(left),
        };
    }

    fn byte(&mut self, byte: &mut u8) {
        match (self.place, *byte) {
            (Place::Head | Place::Length | Place::RestOfLine, b'\n') => self.end_of_line(),
            (Place::Head, b':') => self.end_of_name(byte),
            (Place::Head, _) if self.line.len() < KEPT_BYTES => self.line.push(*byte),
            (Place::Length, digit @ b'0'..=b'9') => {
                let length = self.length.unwrap_or_default().checked_mul(10);
                let length = length.and_then(|length| length.checked_add(u64::from(digit - b'0')));
                self.length = length;
                self.place = if length.is_some() { Place::Length } else { Place::Unchecked };
            }
            (Place::ChunkSize(size) | Place::RestOfChunkLine(size), b'\n') => self.chunk(size),
            (Place::ChunkSize(size), digit) => {
                self.place = match char::from(digit).to_digit(16) {
                    None => Place::RestOfChunkLine(size),
                    Some(_) if size > u64::MAX >> 8 => Place::Unchecked,
                    Some(digit) => Place::ChunkSize((size << 4) | u64::from(digit)),
                };
            }
            _ => {}
        }
    }

    /// Checks the name of a header. `colon` is the byte after the name.
    fn end_of_name(&mut self, colon: &mut u8) {
        self.place = Place::RestOfLine;
        if self.has_ended {
            return;
        }
        if self.line.eq_ignore_ascii_case(LENGTH) {
            // A second length replaces the first one. The library refuses lengths that differ.
            self.length = Some(0);
            self.place = Place::Length;
        } else if self.line.eq_ignore_ascii_case(ENCODING) {
            self.is_encoded = true;
        } else {
            return;
        }
        if self.is_encoded && self.length.is_some() {
            // No name contains this byte.
            *colon = 0;
            self.place = Place::Unchecked;
        }
    }

    fn end_of_line(&mut self) {
        let is_empty = self.place == Place::Head && matches!(&self.line[..], b"" | b"\r");
        if !self.has_lines && self.line.starts_with(HTTP2) {
            self.place = Place::Unchecked;
            return;
        }
        self.line.clear();
        self.place = Place::Head;
        if !is_empty {
            self.has_lines = true;
        } else if self.has_lines {
            self.end_of_head();
        }
    }

    /// Begins the body after the head, or the next request after the trailers.
    fn end_of_head(&mut self) {
        self.has_lines = false;
        if std::mem::take(&mut self.has_ended) {
            return;
        }
        let length = self.length.take().unwrap_or_default();
        if self.is_encoded { self.place = Place::ChunkSize(0) } else { self.body(length) }
    }

    fn chunk(&mut self, size: u64) {
        if size > 0 {
            // The line end after the chunk belongs to it.
            self.place = Place::Body(size.saturating_add(2));
            return;
        }
        // Trailers follow, and end like a head.
        self.is_encoded = false;
        self.has_ended = true;
        self.has_lines = true;
        self.place = Place::Head;
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Checked<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let this = &mut *self;
        ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
        this.requests.check(buffer.filled_mut().get_mut(before..).unwrap_or_default());
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Checked<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: &str = "PUT /a HTTP/1.1\r\nContent-Length: 47\r\n\r\nTransfer-Encoding: a\r\nContent-Length: 1\r\n\r\n1234";
    const CHUNKS: &str = "\r\nPUT /a HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n1a;x=1\r\nContent-Length: 12345678\r\n\r\n0\r\n\
                          Content-Length: 5\r\n\r\n";
    const PLAIN: &str = "GET /a HTTP/1.1\r\nHost: a:1\r\n\r\n";

    /// Whether a request is refused. The requests arrive in parts of `size` bytes.
    fn is_refused(requests: &str, size: usize) -> bool {
        let mut checked = Requests::default();
        let mut bytes = requests.as_bytes().to_vec();
        bytes.chunks_mut(size).for_each(|part| checked.check(part));
        bytes != requests.as_bytes()
    }

    #[test]
    fn only_a_request_with_both_headers_is_refused() {
        let conflicts = [
            "PUT /a HTTP/1.1\r\nContent-Length: 1\r\nTRANSFER-ENCODING: chunked\r\n\r\n",
            "PUT /a HTTP/1.1\r\nTransfer-Encoding: chunked\r\ncontent-length: 0\r\n\r\n",
        ];
        for size in 1..60 {
            let valid = [LONG, CHUNKS, PLAIN, CHUNKS, LONG, PLAIN].concat();
            assert!(!is_refused(&valid, size), "parts of {size} bytes");
            for conflict in conflicts {
                assert!(is_refused(&format!("{valid}{conflict}"), size), "parts of {size} bytes");
            }
        }
    }

    #[test]
    fn other_protocols_pass_unchanged() {
        let http2 = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\nContent-Length: 1\r\nTransfer-Encoding: a\r\n";
        assert!(!is_refused(http2, 7));
    }
}
