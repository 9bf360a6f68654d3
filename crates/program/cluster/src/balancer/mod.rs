//! `aft lb`: names a live node to each client.
//!
//! The members come from the same sources as those of a sidecar. The balancer asks each member for its load several times
//! within the node timeout, and sends clients only to nodes that answer (`nodes.rs`). Clients without a key get the less
//! loaded of two random nodes. Clients with a key get the node that rendezvous hashing chooses (`rendezvous.rs`).
//!
//! No promise depends on the balancer, and it stores nothing. So any number of balancers can serve one cluster. One thread
//! owns the sockets to the nodes (`server.rs`), and `http.rs` serves beside it.

mod health;
mod http;
mod nodes;
mod rendezvous;
mod server;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;

use crate::channels::{self, Channels, KeyOptions, LinkError};
use crate::members::{self, Members};
use crate::peer::{BadAddress, NodeAddress};
use aft_node::Address;
use aft_ops::admin;
use aft_ops::announce::announce;
use aft_ops::signals;
use aft_ops::startup::{Process, SystemError, system};
use aft_store_open::StorageKind;
use aft_transport::TransportError;

use health::BalancerHealth;
use server::{Balancer, Server};

/// Default address of the admin endpoint.
pub const DEFAULT_ADMIN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9468);

/// Options of a load balancer.
#[derive(Debug, Clone)]
pub struct Options {
    /// IP address on which the balancer listens, and at which nodes reach it.
    pub ip: IpAddr,
    /// Number that is added to the balancer's ports, and to those of nodes that come from DNS.
    pub port_offset: u16,
    /// Nodes of the cluster.
    pub peers: Vec<String>,
    /// Manager that lists nodes.
    pub manager: Option<String>,
    /// DNS name that resolves to the addresses of nodes.
    pub dns: Option<String>,
    /// The cluster key, if there is one.
    pub key: KeyOptions,
    /// A node that does not answer for this time gets no clients.
    pub node_timeout: Duration,
    /// Address of the HTTP interface for clients.
    pub http: Option<SocketAddr>,
    /// Where the admin endpoint serves, and who may use it.
    pub admin: aft_grpc_http::AdminOptions,
}

/// The reason why a load balancer did not start.
#[derive(Debug, thiserror::Error)]
pub enum BalancerError {
    /// The port offset leads beyond the last port.
    #[error("a port-offset of {0} is too large: ports end at 65535")]
    PortOffset(u16),
    /// The balancer's own name is not a valid address.
    #[error(transparent)]
    Address(#[from] BadAddress),
    /// A socket could not be opened.
    #[error(
        "{0}; clients and nodes speak to the load balancer there. Choose another --port-offset or --ip"
    )]
    Socket(#[from] TransportError),
    /// The link cannot be used.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// An HTTP server could not listen.
    #[error("cannot listen on {address}: {source}; choose another --{option}")]
    Listen {
        /// The option that names the address.
        option: &'static str,
        /// Address that was tried.
        address: SocketAddr,
        /// Error of the operating system.
        source: std::io::Error,
    },
    /// The file of tokens cannot be used.
    #[error(transparent)]
    Tokens(#[from] aft_grpc_http::GatewayError),
    /// The operating system refused a resource.
    #[error(transparent)]
    System(#[from] SystemError),
}

/// Runs a load balancer until the process gets a signal to end.
pub fn run(options: &Options) -> Result<(), BalancerError> {
    let name = crate::peer::node_name(options.ip, options.port_offset);
    tracing::info!(
        event = "daemon.starting",
        version = env!("CARGO_PKG_VERSION"),
        address = name,
        node_timeout_s = options.node_timeout.as_secs_f64(),
        "starting"
    );
    let Process { runtime, prometheus, mut signals, hangup } =
        Process::start(StorageKind::built_names())?;
    runtime.block_on(async {
        signals::ignore_hangups(hangup);
        let balancer = Arc::new(Balancer::new(options).map_err(system("random bytes"))?);
        let channels =
            Channels::open(NodeAddress::new(options.ip, options.port_offset), &options.key)?;
        tokio::spawn(channels.clone().follow_key());
        let server = Server::bind(options, channels.clone(), balancer.clone())?;
        let http = listen(options, &balancer).await?;
        let access = aft_grpc_http::AdminAccess::open(&options.admin)?;
        let admin = admin::open(options.admin.address, DEFAULT_ADMIN).await;
        let admin = admin.map_err(cannot_listen("admin", options.admin.address))?;
        follow_members(options, &channels, &balancer);
        let thread = std::thread::Builder::new().name("aft-lb".into());
        thread.spawn(move || server.run()).map_err(system("a thread"))?;
        let admin_address = admin.as_ref().map(|(_, address)| *address);
        if let Some((listener, _)) = admin {
            let health = BalancerHealth::new(balancer, channels, name.clone());
            tokio::spawn(admin::serve(listener, Arc::new(health), prometheus, access));
        }
        let shown =
            |address: Option<SocketAddr>| address.map_or("none".to_owned(), |a| a.to_string());
        announce(format!(
            "ready address={name} http={} admin={}",
            shown(http),
            shown(admin_address)
        ));
        let signal = signals.termination().await;
        tracing::info!(
            event = "daemon.ending",
            "{signal}: ending at once, as a load balancer has nothing to finish"
        );
        Ok::<(), BalancerError>(())
    })?;
    runtime.shutdown_background();
    Ok(())
}

fn cannot_listen(
    option: &'static str,
    address: SocketAddr,
) -> impl FnOnce(std::io::Error) -> BalancerError {
    move |source| BalancerError::Listen { option, address, source }
}

/// Starts the HTTP interface, if there is one. Returns its address.
async fn listen(
    options: &Options,
    balancer: &Arc<Balancer>,
) -> Result<Option<SocketAddr>, BalancerError> {
    let Some(address) = options.http else { return Ok(None) };
    let listener = TcpListener::bind(address).await.map_err(cannot_listen("http", address))?;
    // For port 0, the system has chosen a port.
    let address = listener.local_addr().map_err(cannot_listen("http", address))?;
    let router = http::router(balancer.clone(), address);
    tokio::spawn(aft_transport::http::serve(listener, router));
    Ok(Some(address))
}

/// Passes the members on to the balancer now, and after each change.
fn follow_members(options: &Options, channels: &Channels, balancer: &Arc<Balancer>) {
    let balancer = balancer.clone();
    let members = Members::new(None, move |nodes| balancer.set_members(nodes));
    members.set_peers(options.peers.iter().map(|name| Address::from(name.as_str())));
    tokio::spawn(members::resolve_peers(options.ip, members.clone()));
    let manager = options.manager.as_deref().map(Address::from);
    tokio::spawn(channels::find_key_demands(channels.clone(), members.clone(), manager.clone()));
    if let Some(manager) = manager {
        tokio::spawn(members::poll_manager(manager, channels.clone(), members.clone()));
    }
    if let Some(name) = &options.dns {
        tokio::spawn(members::resolve(name.clone(), options.port_offset, members));
    }
}
