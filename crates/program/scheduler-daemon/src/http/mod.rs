//! Calls of DAGs over HTTP, behind the guards of the sidecar's gateway. `docs/cloudburst/http.md` explains the routes.
//!
//! # Layout
//!
//! - `routes` has the handlers, which hand the same requests to the server as commands do.
//! - `arguments` and `preferences` read a request. `outcomes` makes the response, and `plain_data` reads a result for it.

mod arguments;
mod outcomes;
mod plain_data;
mod preferences;
mod routes;

use std::net::SocketAddr;
use std::path::PathBuf;

use aft_grpc_http::{Gateway, GatewayError, Options, TlsFiles};
use aft_transport::{LocalUsers, service_http_connections_max};

pub(crate) use routes::Calls;

/// The page of the manual that lists the paths.
pub(crate) const PAGE: &str = "docs/cloudburst/http.md";
/// The most levels of arrays and objects in an argument or a result. The conversions recurse once for each.
const DEPTH_MAX: usize = 64;

/// Where a scheduler takes calls over HTTP, and from whom.
#[derive(Debug, Clone)]
pub struct HttpOptions {
    /// The address of the port.
    pub address: SocketAddr,
    /// Serve with TLS only.
    pub tls: Option<TlsFiles>,
    /// The file of tokens. If set, each request needs a token.
    pub tokens: Option<PathBuf>,
    /// Serve only root and the scheduler's own user.
    pub is_for_local_users: bool,
}

impl HttpOptions {
    /// Reads the files, and opens the port.
    pub(crate) fn open(&self) -> Result<Gateway, GatewayError> {
        Gateway::open(Options {
            tls: self.tls.clone(),
            tokens: self.tokens.clone(),
            only_users: self.is_for_local_users.then(LocalUsers::default),
            ..Options::for_routes(self.address, service_http_connections_max())
        })
    }
}
