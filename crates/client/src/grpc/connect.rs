//! Connections to a gRPC port.

use std::io;

use http::{HeaderMap, Request, Response, Uri};
use hyper::body::Incoming;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::ToSocketAddrs;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;

use crate::port::{Stream, open};

/// A connection that any number of clients can use at the same time.
pub type Connection = BoxCloneSyncService<Request<Body>, Response<Incoming>, hyper::Error>;

/// Connects to a port without TLS. The clients in [`v1`](super::v1) also need the result of [`origin`].
pub async fn connect(address: impl ToSocketAddrs) -> io::Result<Connection> {
    Ok(service(handshake(Box::new(open(address).await?)).await?, HeaderMap::new()))
}

/// The address in the requests of a client. The server ignores it.
pub fn origin() -> Uri {
    Uri::from_static("http://aft")
}

pub(super) async fn handshake(stream: Box<dyn Stream>) -> io::Result<SendRequest<Body>> {
    let opened = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
    let (sender, connection) = opened.map_err(io::Error::other)?;
    // The task ends when the last clone of the sender is dropped.
    tokio::spawn(connection);
    Ok(sender)
}

/// Sends requests on a connection, each with these headers.
pub(super) fn service(sender: SendRequest<Body>, headers: HeaderMap) -> Connection {
    let send = move |mut request: Request<Body>| {
        request.headers_mut().extend(headers.clone());
        sender.clone().send_request(request)
    };
    BoxCloneSyncService::new(tower::service_fn(send))
}
