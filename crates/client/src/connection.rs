//! One connection to the socket `call`. It carries any number of requests at the same time.
//!
//! A caller writes its request itself, if the socket takes it at once. A background task reads the replies, and sends
//! what the socket did not take. So a caller that is cancelled never leaves half a request on the connection.

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use tokio::io::Interest;
use tokio::net::UnixStream;
use tokio::sync::{Notify, oneshot};
use tokio::task::AbortHandle;
use tokio::time::timeout;

/// Bytes before the body of a request, after the length field: the number and the kind.
const REQUEST_HEAD_BYTES: usize = 5;
/// Bytes before the body of a reply, with the length field.
const REPLY_HEAD_BYTES: usize = 8;
/// The most bytes of requests that wait for the socket. Further requests fail.
const UNSENT_BYTES_MAX: usize = 256 << 20;
/// A reply up to this size is copied out of the read buffer, so that it does not keep the whole buffer alive.
const COPY_BYTES_MAX: usize = 8 << 10;
/// The space for each read, in bytes.
const READ_BYTES: usize = 64 << 10;

/// Why a request has no reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum NoReply {
    /// The request was not sent: the connection is closed, or cannot take more requests.
    NotSent,
    /// The connection ended. The sidecar may have executed the request.
    Closed,
    /// The reply did not come in time. The sidecar may have executed the request.
    Late,
}

pub(crate) struct Connection {
    shared: Arc<Shared>,
    background: AbortHandle,
}

struct Shared {
    stream: UnixStream,
    state: Mutex<State>,
    /// Tells the background task that bytes wait for the socket.
    has_unsent: Notify,
}

#[derive(Default)]
struct State {
    last_number: u32,
    waiting: HashMap<u32, oneshot::Sender<Bytes>>,
    unsent: BytesMut,
    is_closed: bool,
}

impl Connection {
    pub(crate) async fn open(path: &Path) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            stream: UnixStream::connect(path).await?,
            state: Mutex::default(),
            has_unsent: Notify::new(),
        });
        let background = tokio::spawn(serve(CloseOnDrop(shared.clone()))).abort_handle();
        Ok(Self { shared, background })
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.shared.state.lock().is_closed
    }

    /// Sends a request and waits for its reply.
    pub(crate) async fn call(
        &self,
        kind: u8,
        body: &[u8],
        within: Duration,
    ) -> Result<Bytes, NoReply> {
        let (sender, reply) = oneshot::channel();
        let number = self.shared.send(kind, body, Some(sender)).ok_or(NoReply::NotSent)?;
        let _request = WaitingRequest { shared: &self.shared, number };
        match timeout(within, reply).await {
            Ok(reply) => reply.map_err(|_| NoReply::Closed),
            Err(_) => Err(NoReply::Late),
        }
    }

    /// Sends a request, and ignores its reply.
    pub(crate) fn tell(&self, kind: u8, body: &[u8]) {
        self.shared.send(kind, body, None);
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.background.abort();
    }
}

/// Forgets a request when its caller stops waiting.
struct WaitingRequest<'a> {
    shared: &'a Shared,
    number: u32,
}

impl Drop for WaitingRequest<'_> {
    fn drop(&mut self) {
        self.shared.state.lock().waiting.remove(&self.number);
    }
}

impl Shared {
    /// Sends a request, or leaves the rest of it to the background task. Returns the request's number.
    fn send(&self, kind: u8, body: &[u8], reply: Option<oneshot::Sender<Bytes>>) -> Option<u32> {
        let length = u32::try_from(REQUEST_HEAD_BYTES + body.len()).ok()?;
        let mut state = self.state.lock();
        if state.is_closed || state.unsent.len() > UNSENT_BYTES_MAX {
            return None;
        }
        state.last_number = state.last_number.wrapping_add(1);
        let number = state.last_number;
        if let Some(reply) = reply {
            state.waiting.insert(number, reply);
        }
        let had_unsent = !state.unsent.is_empty();
        state.unsent.put_u32(length);
        state.unsent.put_u32(number);
        state.unsent.put_u8(kind);
        state.unsent.put_slice(body);
        if !had_unsent {
            if self.flush(&mut state).is_err() {
                // The sidecar has closed the connection, and has at most a part of this request.
                state.is_closed = true;
                state.unsent.clear();
                state.waiting.remove(&number);
                return None;
            }
            if !state.unsent.is_empty() {
                self.has_unsent.notify_one();
            }
        }
        Some(number)
    }

    /// Gives the socket as many bytes as it takes now.
    fn flush(&self, state: &mut State) -> io::Result<()> {
        while !state.unsent.is_empty() {
            match self.stream.try_write(&state.unsent) {
                Ok(bytes) => state.unsent.advance(bytes),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
        // A large request leaves a large buffer.
        if state.unsent.capacity() > READ_BYTES {
            state.unsent = BytesMut::new();
        }
        Ok(())
    }

    /// Hands complete replies to their callers. Returns `false` if the bytes are no reply.
    fn deliver(&self, buffer: &mut BytesMut) -> bool {
        while let Some((length, number)) = head(buffer) {
            let Some(body) = length.checked_sub(4) else { return false };
            if buffer.len() < REPLY_HEAD_BYTES + body {
                buffer.reserve(REPLY_HEAD_BYTES + body - buffer.len());
                return true;
            }
            buffer.advance(REPLY_HEAD_BYTES);
            let reply = buffer.split_to(body);
            let reply = if body <= COPY_BYTES_MAX {
                Bytes::copy_from_slice(&reply)
            } else {
                reply.freeze()
            };
            if let Some(caller) = self.state.lock().waiting.remove(&number) {
                let _ = caller.send(reply);
            }
        }
        true
    }
}

/// The length field and the number of the first reply in the buffer.
fn head(buffer: &BytesMut) -> Option<(usize, u32)> {
    let (length, rest) = buffer.split_first_chunk()?;
    let number = rest.first_chunk()?;
    Some((usize::try_from(u32::from_be_bytes(*length)).ok()?, u32::from_be_bytes(*number)))
}

/// Reads replies and sends waiting requests until the connection ends.
async fn serve(closing: CloseOnDrop) {
    let shared = &closing.0;
    let mut buffer = BytesMut::new();
    loop {
        let has_unsent = !shared.state.lock().unsent.is_empty();
        let interest =
            if has_unsent { Interest::READABLE | Interest::WRITABLE } else { Interest::READABLE };
        let ready = tokio::select! {
            ready = shared.stream.ready(interest) => ready,
            () = shared.has_unsent.notified() => continue,
        };
        let Ok(ready) = ready else { return };
        if ready.is_writable() && shared.flush(&mut shared.state.lock()).is_err() {
            return;
        }
        if ready.is_readable() {
            buffer.reserve(READ_BYTES);
            match shared.stream.try_read_buf(&mut buffer) {
                Ok(0) => return,
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_) => return,
            }
            if !shared.deliver(&mut buffer) {
                return;
            }
        }
    }
}

/// Tells callers that the connection has ended, also if its task is aborted or its runtime ends.
struct CloseOnDrop(Arc<Shared>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.is_closed = true;
        state.waiting.clear();
        state.unsent = BytesMut::new();
    }
}
