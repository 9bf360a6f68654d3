//! The ports for clients over the network.

use std::sync::Arc;

use aft_door::Service;
use aft_grpc_http::{Gateway, GatewayError, Options, Serving};
use aft_transport::{LocalUsers, network_connections_max};
use aft_unix_zeromq::UNIX_SOCKET_NAME;
use tokio::runtime::Runtime;
use tokio::sync::watch;

use aft_cluster::peer::ClientPorts;
use aft_config::Config;

/// The most threads for the network.
const THREADS_MAX: usize = 8;

/// What the configuration says about the gateway. `None` if the gateway has no port.
pub(crate) fn options(config: &Config) -> Option<Options> {
    let network = &config.network;
    if network.grpc.is_none() && network.http.is_none() {
        return None;
    }
    Some(Options {
        grpc: network.grpc,
        http: network.http,
        tls: network.tls(),
        tokens: network.tokens.clone(),
        only_users: network.is_for_local_users().then(|| local_users(config)),
        node: config.node_address(),
        message_bytes_max: config.limits.message_bytes_max,
        value_bytes_max: config.limits.value_bytes_max,
        keys_max: config.limits.keys_max,
        connections_max: network_connections_max(),
    })
}

/// The users of this machine who need no token on loopback: those who may use the sidecar's sockets.
pub(super) fn local_users(config: &Config) -> LocalUsers {
    LocalUsers::of_socket(config.serving.ipc_dir.join(UNIX_SOCKET_NAME))
}

/// Opens the ports, if the configuration has any.
pub(super) fn open(config: &Config) -> Result<Option<Gateway>, GatewayError> {
    let Some(options) = options(config) else { return Ok(None) };
    let gateway = Gateway::open(options)?;
    tracing::info!(event = "network.listening", ports = shown(Some(&gateway)).trim(), "gateway");
    Ok(Some(gateway))
}

/// The addresses of the ports, for the line "ready".
pub(super) fn shown(gateway: Option<&Gateway>) -> String {
    let Some(addresses) = gateway.map(Gateway::addresses) else { return String::new() };
    let ports = [("grpc", addresses.grpc), ("http", addresses.http)];
    let shown = |(name, address)| Option::map(address, |address| format!(" {name}={address}"));
    ports.into_iter().filter_map(shown).collect()
}

/// A gateway that serves in threads of its own.
pub(super) struct Running {
    serving: Serving,
    runtime: Runtime,
}

impl Running {
    /// Starts to serve.
    pub(super) fn start(gateway: Gateway, door: Arc<dyn Service>) -> std::io::Result<Self> {
        // A request that changes the thread costs several times as much as the work of the gateway. So a small machine has
        // one thread for the network.
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads((cores / 4).clamp(1, THREADS_MAX))
            .thread_name("aft-network")
            .enable_all()
            .build()?;
        Ok(Self { serving: gateway.serve(runtime.handle(), door)?, runtime })
    }

    /// Becomes true when the sidecar begins to end: see [`Serving::draining`].
    pub(super) fn draining(&self) -> watch::Sender<bool> {
        self.serving.draining()
    }

    /// Whether the sidecar can take new work: see [`Serving::ready`].
    pub(super) fn ready(&self) -> watch::Sender<bool> {
        self.serving.ready()
    }

    /// Closes the ports after the last responses.
    pub(super) fn end(self) {
        self.runtime.block_on(self.serving.end());
        self.runtime.shutdown_background();
    }
}

/// Where the gateway serves, for load balancers.
pub(super) fn client_ports(gateway: Option<&Gateway>) -> ClientPorts {
    let addresses = gateway.map(Gateway::addresses);
    addresses
        .map(|on| ClientPorts { grpc: on.grpc, http: on.http, is_unready: false })
        .unwrap_or_default()
}
