//! The bodies of requests and responses, counted while they are in memory.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use aft_api::ErrorCode;
use axum::body::Body;
use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::BodyExt;
use hyper::body::Incoming;

use crate::connections::{Counted, OpenRequest};
use crate::error::Error;
use crate::replies::Share;

/// A response is sent in pieces of this size, so that the server sees whether the client goes on reading.
const PIECE_BYTES: usize = 256 << 10;

/// The body of a request.
pub(crate) struct Received {
    body: Incoming,
    request: Arc<OpenRequest>,
    is_waiting: bool,
}

/// The body of a response.
pub(crate) struct Sent {
    body: Body,
    request: Arc<OpenRequest>,
    /// What is left of the last frame of `body`.
    rest: Bytes,
    is_waiting: bool,
}

/// A frame of a response. It counts until the connection has let go of its last piece.
struct Held {
    data: Bytes,
    _memory: (Option<Share>, Counted),
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

/// Reads a body of up to `bytes_max` bytes, the value of `option`. `announced` is the length that the beginning of the
/// body tells, if any. Memory grows with the bytes that have come, and not with what a client announces.
pub(crate) async fn read_whole(
    mut body: Body,
    (bytes_max, option): (usize, &str),
    announced: fn(&[u8]) -> usize,
) -> Result<Bytes, Error> {
    let in_head = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    let check = |bytes: usize| {
        if bytes <= bytes_max {
            return Ok(bytes);
        }
        let why = format!("the request has more than {bytes_max} bytes ({option})");
        Err(Error::new(ErrorCode::TooLarge, "too_large", why))
    };
    let mut expected = check(in_head)?;
    let mut whole = Vec::new();
    while let Some(frame) = body.frame().await {
        let cut = |why| Error::invalid("bad_body", format_args!("the body ends early: {why}"));
        // Trailers say nothing here.
        let Ok(data) = frame.map_err(cut)?.into_data() else { continue };
        let length = check(whole.len() + data.len())?;
        if length > whole.capacity() {
            let most = if length <= expected { expected } else { bytes_max };
            whole.reserve_exact((2 * whole.capacity()).clamp(length, most) - whole.len());
        }
        whole.extend_from_slice(&data);
        expected = check(in_head.max(announced(&whole)))?;
    }
    Ok(whole.into())
}

impl Received {
    pub(crate) fn new(body: Incoming, request: Arc<OpenRequest>) -> Self {
        Self { body, request, is_waiting: false }
    }
}

impl http_body::Body for Received {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let this = &mut *self;
        let frame = Pin::new(&mut this.body).poll_frame(context);
        // After the response has begun, a client may keep the stream open, and send nothing for long.
        let is_waiting = frame.is_pending() && !this.request.has_response();
        this.request.set_waiting(&mut this.is_waiting, is_waiting);
        if let Poll::Ready(Some(Ok(frame))) = &frame {
            this.request.add_bytes(frame.data_ref().map_or(0, Bytes::len));
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        self.request.set_waiting(&mut self.is_waiting, false);
    }
}

impl Sent {
    pub(crate) fn new(body: Body, request: Arc<OpenRequest>) -> Self {
        request.begin_response();
        Self { body, request, rest: Bytes::new(), is_waiting: false }
    }
}

impl http_body::Body for Sent {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = &mut *self;
        // The server asks for more when the client has read enough of what came before.
        this.request.set_waiting(&mut this.is_waiting, false);
        if this.rest.is_empty() {
            let Some(frame) = ready!(Pin::new(&mut this.body).poll_frame(context)) else {
                return Poll::Ready(None);
            };
            match frame?.into_data() {
                Ok(data) => {
                    let memory = this.request.hold(data.len());
                    this.rest = Bytes::from_owner(Held { data, _memory: memory });
                }
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }
        // An empty rest would keep the frame in memory.
        let piece = match this.rest.len() > PIECE_BYTES {
            true => this.rest.split_to(PIECE_BYTES),
            false => std::mem::take(&mut this.rest),
        };
        this.request.set_waiting(&mut this.is_waiting, true);
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let (rest, body) = (self.rest.len() as u64, self.body.size_hint());
        let mut hint = SizeHint::new();
        hint.set_lower(rest + body.lower());
        if let Some(upper) = body.upper() {
            hint.set_upper(rest + upper);
        }
        hint
    }
}

impl Drop for Sent {
    fn drop(&mut self) {
        self.request.set_waiting(&mut self.is_waiting, false);
    }
}
