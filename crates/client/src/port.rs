//! A TCP port of a sidecar, with what gRPC and HTTP share: TLS and the token.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::authorities::system_tls;
use crate::transport::Lost;
use crate::{Error, ErrorCode};

const CONNECT_WITHIN: Duration = Duration::from_secs(10);
/// How much longer than on the socket a reply may take.
pub(crate) const NETWORK_DELAY: Duration = Duration::from_secs(4);

/// What a client needs for a sidecar that other machines can reach. The default is no TLS and no token.
#[derive(Clone, Default)]
pub struct Credentials {
    /// The authorities that the client trusts, and its own certificate if the sidecar has `--tls-client-ca`.
    pub tls: Option<ClientConfig>,
    /// A token from the sidecar's `--tokens`.
    pub token: Option<String>,
}

impl Credentials {
    /// The token of `AFT_TOKEN`. With TLS, the client trusts the authorities of the system, or those in `SSL_CERT_FILE`.
    pub(crate) fn of_environment(has_tls: bool) -> Result<Self, Error> {
        let token = std::env::var("AFT_TOKEN").ok().map(|token| token.trim().to_owned());
        let tls = has_tls.then(system_tls).transpose().map_err(|why| invalid(why.to_string()))?;
        Ok(Self { tls, token: token.filter(|token| !token.is_empty()) })
    }
}

/// A connection with or without TLS.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

pub(crate) struct Port {
    address: String,
    /// How to begin TLS, and the name that the server's certificate must have.
    tls: Option<(TlsConnector, ServerName<'static>)>,
    /// The headers of each request.
    pub(crate) headers: HeaderMap,
}

impl Port {
    /// `address` is `HOST:PORT`, and `protocol` is the name for TLS's negotiation.
    pub(crate) fn new(
        address: &str,
        protocol: &str,
        credentials: Credentials,
    ) -> Result<Self, Error> {
        let no_address = || invalid(format!("{address:?} is not HOST:PORT"));
        let has_port = |(_, port): &(&str, &str)| port.parse::<u16>().is_ok();
        let (host, _) = address.rsplit_once(':').filter(has_port).ok_or_else(no_address)?;
        let tls = credentials.tls.map(|mut config| {
            config.alpn_protocols = vec![protocol.into()];
            let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
            name.map(|name| (Arc::new(config).into(), name)).map_err(|_| no_address())
        });
        let authorization = credentials.token.map(|token| {
            let header = HeaderValue::try_from(format!("Bearer {token}"));
            header.map_err(|_| invalid("the token has characters that no header allows".into()))
        });
        let (tls, authorization) = (tls.transpose()?, authorization.transpose()?);
        let headers = authorization.into_iter().map(|value| (AUTHORIZATION, value)).collect();
        Ok(Self { address: address.into(), tls, headers })
    }

    /// Opens a connection, on which `handshake` begins the protocol.
    pub(crate) async fn connect<T, H>(
        &self,
        handshake: impl FnOnce(Box<dyn Stream>) -> H,
    ) -> Result<T, Lost>
    where
        H: Future<Output = io::Result<T>>,
    {
        let opening = async {
            let plain = open(&self.address).await?;
            let stream: Box<dyn Stream> = match &self.tls {
                Some((connector, name)) => Box::new(connector.connect(name.clone(), plain).await?),
                None => Box::new(plain),
            };
            handshake(stream).await
        };
        let opened = timeout(CONNECT_WITHIN, opening).await.unwrap_or_else(|late| Err(late.into()));
        opened
            .map_err(|why| Lost::unsent(format!("the sidecar at {self} cannot be reached: {why}")))
    }
}

impl fmt::Display for Port {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.address)
    }
}

pub(crate) async fn open(address: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn invalid(why: String) -> Error {
    Error::new(ErrorCode::Invalid, why)
}
