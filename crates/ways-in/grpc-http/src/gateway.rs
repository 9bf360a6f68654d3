//! The gateway from its start to its end.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use aft_door::Service;
use aft_transport::accept_loop::accept_all;
use axum::Router;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{interval, timeout};
use tonic_health::server::HealthReporter;

use crate::connections::Connections;
use crate::files::FromFiles;
use crate::options::{GatewayError, Options, REFRESH_EACH};
use crate::server::{Port, Protocol};
use crate::shared::Shared;
use crate::{grpc, http as http_api};

/// How long the last responses may take when the sidecar ends.
const END_MAX: Duration = Duration::from_secs(2);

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

impl Gateway {
    /// Reads the files and opens the ports.
    pub fn open(options: Options) -> Result<Self, GatewayError> {
        let (tls, tokens) = options.files()?;
        let token_changes = watch::Sender::new(());
        let ready = watch::Sender::new(true);
        let (draining, ending) = (watch::Sender::new(false), watch::Sender::new(false));
        Ok(Self {
            grpc: listen("grpc", options.grpc)?,
            http: listen("http", options.http)?,
            connections: Connections::new(options.connections_max),
            shared: Arc::new(Shared {
                options,
                tls,
                tokens,
                token_changes,
                draining,
                ready,
                ending,
            }),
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
        let health = HealthReporter::new();
        let routers = [
            (Protocol::Grpc, grpc::router(&self.shared, health.clone())),
            (Protocol::Http, http_api::router(&self.shared, self.addresses().http)),
        ];
        let serving = self.start(Some(&door), routers)?;
        tokio::spawn(grpc::report_health(serving.shared.clone(), health));
        Ok(serving)
    }

    /// Serves the routes of a daemon that has no door on the port of HTTP. `page` is the part of the manual that lists them.
    pub fn serve_routes(
        self,
        runtime: &Handle,
        routes: Router,
        page: &'static str,
    ) -> io::Result<Serving> {
        let _entered = runtime.enter();
        self.start(None, [(Protocol::Http, http_api::completed(routes, page))])
    }

    fn start(
        self,
        door: Option<&Arc<dyn Service>>,
        routers: impl IntoIterator<Item = (Protocol, Router)>,
    ) -> io::Result<Serving> {
        let Self { shared, mut grpc, mut http, connections } = self;
        let mut tasks = JoinSet::new();
        for (protocol, router) in routers {
            let listener = if protocol == Protocol::Grpc { grpc.take() } else { http.take() };
            let Some(listener) = listener else { continue };
            let listener = tokio::net::TcpListener::from_std(listener)?;
            let is_loopback = listener.local_addr()?.ip().is_loopback();
            let port = Port::new(
                shared.clone(),
                door.cloned(),
                connections.clone(),
                protocol,
                router,
                is_loopback,
            );
            tasks.spawn(accept_all(listener, Arc::new(port)));
        }
        tasks.spawn(connections.guard());
        if shared.tls.is_some() || shared.tokens.is_some() {
            tasks.spawn(refresh(shared.clone()));
        }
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
            if let Some(tokens) = &shared.tokens {
                let before = tokens.get();
                tokens.refresh();
                shared.token_changes.send_if_modified(|()| !Arc::ptr_eq(&before, &tokens.get()));
            }
        });
        let _ = reading.await;
    }
}
