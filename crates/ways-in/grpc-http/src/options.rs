//! Where the gateway serves, and why it may not open.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use aft_transport::LocalUsers;

use crate::TlsFiles;

/// How often the certificates and tokens are read again.
pub(crate) const REFRESH_EACH: Duration = Duration::from_secs(1);

/// Where the gateway serves, and who may use it.
#[derive(Debug, Clone)]
pub struct Options {
    /// The address of gRPC.
    pub grpc: Option<SocketAddr>,
    /// The address of HTTP.
    pub http: Option<SocketAddr>,
    /// Serve with TLS only.
    pub tls: Option<TlsFiles>,
    /// The file of tokens. If set, each request needs a token.
    pub tokens: Option<PathBuf>,
    /// If set, only these users of the machine may send requests.
    pub only_users: Option<LocalUsers>,
    /// The address of the sidecar among the nodes of its cluster.
    pub node: String,
    /// The largest request, in bytes.
    pub message_bytes_max: usize,
    /// The largest value, in bytes.
    pub value_bytes_max: usize,
    /// The most keys in one request.
    pub keys_max: usize,
    /// The most connections.
    pub connections_max: usize,
}

impl Options {
    /// The options of a port for [`Gateway::serve_routes`](crate::Gateway::serve_routes), without TLS and tokens. Such routes
    /// have limits of their own, and no node.
    pub fn for_routes(address: SocketAddr, connections_max: usize) -> Self {
        Self {
            grpc: None,
            http: Some(address),
            tls: None,
            tokens: None,
            only_users: None,
            node: String::new(),
            message_bytes_max: 0,
            value_bytes_max: 0,
            keys_max: 0,
            connections_max,
        }
    }
}

/// Why the gateway did not open.
#[derive(Debug, thiserror::Error)]
pub enum GatewayError {
    /// A file of certificates cannot be used.
    #[error("--tls-cert, --tls-key or --tls-client-ca: {0}")]
    Tls(String),
    /// The file of tokens cannot be used.
    #[error("--tokens: {0}")]
    Tokens(String),
    /// A port cannot be opened.
    #[error("cannot listen on {address}: {source}; choose another --{option}")]
    Listen {
        /// The option with the address.
        option: &'static str,
        /// The address that was tried.
        address: SocketAddr,
        /// The error of the operating system.
        source: io::Error,
    },
}
