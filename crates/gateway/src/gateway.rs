//! The gateway from its start to its end.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use aft_service::{Rights, Service};
use http::HeaderMap;
use rustls::ServerConfig;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{interval, timeout};
use tonic_health::server::HealthReporter;

use crate::access::Tokens;
use crate::connections::Connections;
use crate::error::Error;
use crate::files::FromFiles;
use crate::server::{Port, Protocol};
use crate::{TlsFiles, grpc, http as http_api};

/// How often the certificates and tokens are read again.
pub(crate) const REFRESH_EACH: Duration = Duration::from_secs(1);
/// How long the last responses may take when the sidecar ends.
const END_MAX: Duration = Duration::from_secs(2);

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

/// What all requests share.
pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) tls: Option<FromFiles<Arc<ServerConfig>>>,
    tokens: Option<FromFiles<Tokens>>,
    /// Becomes true when the sidecar begins to end. It then serves running transactions, and begins no new ones.
    pub(crate) draining: watch::Sender<bool>,
    /// Whether the sidecar can take new work.
    pub(crate) ready: watch::Sender<bool>,
    /// Becomes true when the sidecar has ended. Connections then end after their last response.
    pub(crate) ending: watch::Sender<bool>,
}

impl Shared {
    /// The rights of the sender of a request. `None` for all rights.
    pub(crate) fn rights(&self, headers: &HeaderMap) -> Result<Option<Arc<Rights>>, Error> {
        self.tokens.as_ref().map(|tokens| tokens.get().rights(headers)).transpose()
    }

    /// Whether each request needs a token.
    pub(crate) fn needs_tokens(&self) -> bool {
        self.tokens.is_some()
    }
}

/// The addresses on which the gateway serves. If an option asked for port 0, this is the port that the system chose.
#[derive(Debug, Clone, Copy, Default)]
pub struct Addresses {
    /// The address of gRPC.
    pub grpc: Option<SocketAddr>,
    /// The address of HTTP.
    pub http: Option<SocketAddr>,
}

/// The open ports. Connections wait until the gateway [serves](Gateway::serve) them.
pub struct Gateway {
    shared: Arc<Shared>,
    grpc: Option<TcpListener>,
    http: Option<TcpListener>,
    connections: Arc<Connections>,
}

/// A gateway that serves.
pub struct Serving {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

type Files = (Option<FromFiles<Arc<ServerConfig>>>, Option<FromFiles<Tokens>>);

impl Options {
    /// Checks the files of certificates and tokens.
    pub fn check_files(&self) -> Result<(), GatewayError> {
        self.files().map(drop)
    }

    fn files(&self) -> Result<Files, GatewayError> {
        let tls = self.tls.as_ref().map(TlsFiles::open).transpose().map_err(GatewayError::Tls)?;
        Ok((tls, self.tokens.clone().map(Tokens::open).transpose()?))
    }
}

impl Gateway {
    /// Reads the files and opens the ports.
    pub fn open(options: Options) -> Result<Self, GatewayError> {
        let (tls, tokens) = options.files()?;
        let ready = watch::Sender::new(true);
        let (draining, ending) = (watch::Sender::new(false), watch::Sender::new(false));
        Ok(Self {
            grpc: listen("grpc", options.grpc)?,
            http: listen("http", options.http)?,
            connections: Connections::new(options.connections_max),
            shared: Arc::new(Shared { options, tls, tokens, draining, ready, ending }),
        })
    }

    /// The addresses of the open ports.
    pub fn addresses(&self) -> Addresses {
        let address = |listener: &Option<TcpListener>| listener.as_ref()?.local_addr().ok();
        Addresses { grpc: address(&self.grpc), http: address(&self.http) }
    }

    /// Serves in tasks of a runtime, and hands the requests to `door`.
    pub fn serve(self, runtime: &Handle, door: Arc<dyn Service>) -> io::Result<Serving> {
        let _entered = runtime.enter();
        let addresses = self.addresses();
        let Self { shared, grpc, http, connections } = self;
        let health = HealthReporter::new();
        let mut tasks = JoinSet::new();
        let ports = [
            (grpc, Protocol::Grpc, grpc::router(&shared, health.clone())),
            (http, Protocol::Http, http_api::router(&shared, addresses.http)),
        ];
        for (listener, protocol, router) in ports {
            let Some(listener) = listener else { continue };
            let listener = tokio::net::TcpListener::from_std(listener)?;
            let is_loopback = listener.local_addr()?.ip().is_loopback();
            let (shared, door, connections) = (shared.clone(), door.clone(), connections.clone());
            let port = Port::new(shared, door, connections, protocol, router, is_loopback);
            tasks.spawn(Arc::new(port).serve(listener));
        }
        tasks.spawn(connections.guard());
        if shared.tls.is_some() || shared.tokens.is_some() {
            tasks.spawn(refresh(shared.clone()));
        }
        tokio::spawn(grpc::report_health(shared.clone(), health));
        Ok(Serving { shared, tasks })
    }
}

impl Serving {
    /// Set this to true when the sidecar begins to end, so that clients learn it. Running transactions go on.
    pub fn draining(&self) -> watch::Sender<bool> {
        self.shared.draining.clone()
    }

    /// Set this to whether the sidecar can take new work, for the health service of gRPC.
    pub fn ready(&self) -> watch::Sender<bool> {
        self.shared.ready.clone()
    }

    /// Closes the ports, and waits a while for the last responses.
    pub async fn end(mut self) {
        self.tasks.shutdown().await;
        self.shared.draining.send_replace(true);
        self.shared.ending.send_replace(true);
        // Each connection holds a receiver until it ends.
        let _ = timeout(END_MAX, self.shared.ending.closed()).await;
    }
}

fn listen(
    option: &'static str,
    address: Option<SocketAddr>,
) -> Result<Option<TcpListener>, GatewayError> {
    let Some(address) = address else { return Ok(None) };
    let open = || {
        let listener = TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        Ok(Some(listener))
    };
    open().map_err(|source| GatewayError::Listen { option, address, source })
}

/// Keeps certificates and tokens current.
async fn refresh(shared: Arc<Shared>) {
    let mut ticks = interval(REFRESH_EACH);
    loop {
        ticks.tick().await;
        let shared = shared.clone();
        // Reading may block.
        let reading = tokio::task::spawn_blocking(move || {
            shared.tls.iter().for_each(FromFiles::refresh);
            shared.tokens.iter().for_each(FromFiles::refresh);
        });
        let _ = reading.await;
    }
}
