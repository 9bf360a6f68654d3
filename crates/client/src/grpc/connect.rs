//! Connections to a gRPC port.

use std::io;
use std::sync::Arc;

use http::{HeaderMap, Request, Response, Uri};
use hyper::body::Incoming;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio_rustls::TlsConnector;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;

/// A connection that any number of clients can use at the same time.
pub type Connection = BoxCloneSyncService<Request<Body>, Response<Incoming>, hyper::Error>;

/// What a client needs for a sidecar that other machines can reach. The default is no TLS and no token.
#[derive(Clone, Default)]
pub struct Credentials {
    /// The authorities that the client trusts, and its own certificate if the sidecar has `--tls-client-ca`.
    pub tls: Option<ClientConfig>,
    /// A token from the sidecar's `--tokens`.
    pub token: Option<String>,
}

/// Connects to a port without TLS. The clients in [`v1`](super::v1) also need the result of [`origin`].
pub async fn connect(address: impl ToSocketAddrs) -> io::Result<Connection> {
    Ok(service(open(address, None).await?, HeaderMap::new()))
}

/// The address in the requests of a client. The server ignores it.
pub fn origin() -> Uri {
    Uri::from_static("http://aft")
}

/// How to begin TLS, and the name that the server's certificate must have.
#[derive(Clone)]
pub(super) struct Tls(TlsConnector, ServerName<'static>);

impl Tls {
    /// `None` if the host is neither a DNS name nor an IP address.
    pub(super) fn new(mut config: ClientConfig, host: &str) -> Option<Self> {
        config.alpn_protocols = vec![b"h2".to_vec()];
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned()).ok()?;
        Some(Self(Arc::new(config).into(), name))
    }
}

pub(super) async fn open(
    address: impl ToSocketAddrs,
    tls: Option<Tls>,
) -> io::Result<SendRequest<Body>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    match tls {
        Some(Tls(connector, name)) => handshake(connector.connect(name, stream).await?).await,
        None => handshake(stream).await,
    }
}

async fn handshake<S>(stream: S) -> io::Result<SendRequest<Body>>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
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
