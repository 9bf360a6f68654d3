//! Finds out whether a session has a process of the server to itself.
//!
//! A pooler gives the server's connection to another client when a transaction ends, even if it has passed on a part of the next request.
//! So behind a pooler, the store sends no request while an earlier one can end a transaction, and leaves no state in the session.
//!
//! At the login, a client gets a key with which it can cancel statements. The key of a server has the number of its process. A
//! pooler that changes that process between transactions must make up a key.
//!
//! The client library shows the key only in a request to cancel. So this module lets it write one into memory.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::Client;
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};

/// Whether the process with this number has given the client its key.
pub(super) async fn is_direct(client: &Client, process: i32) -> bool {
    let mut request = Vec::new();
    let written = client.cancel_token().cancel_query_raw(Recorder(&mut request), Unencrypted).await;
    // The request ends with the number and a secret, of four bytes each.
    let key = request.last_chunk::<8>().filter(|_| written.is_ok());
    key.is_some_and(|key| key.starts_with(&process.to_be_bytes()))
}

/// Keeps what is written, and agrees to TLS.
struct Recorder<'a>(&'a mut Vec<u8>);

/// Takes the place of TLS.
struct Unencrypted;

impl<'a> TlsConnect<Recorder<'a>> for Unencrypted {
    type Stream = Recorder<'a>;
    type Error = Infallible;
    type Future = Ready<Result<Recorder<'a>, Infallible>>;

    fn connect(self, stream: Recorder<'a>) -> Self::Future {
        ready(Ok(stream))
    }
}

impl TlsStream for Recorder<'_> {
    fn channel_binding(&self) -> ChannelBinding {
        ChannelBinding::none()
    }
}

impl AsyncRead for Recorder<'_> {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        answer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        answer.put_slice(b"S");
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Recorder<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.0.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
