//! `aft manager`: lists the live nodes, and finds commits that no node announced.
//!
//! Nodes send the manager their gossip and a heartbeat each second (`nodes.rs`). The manager sends the
//! addresses of the live nodes to every program that asks. With access to the store, the manager also follows
//! the commit logs there. It announces commits to all nodes if the commit's own node died or was cut off
//! before it could announce them (`unannounced.rs`).
//!
//! No promise depends on the manager. While the manager is away, nodes keep the members that they know, and
//! follow the logs themselves each second. The manager stores nothing on disk: one second after its start it
//! has received a heartbeat from every node.
//!
//! One thread owns the sockets and the state (`server.rs`). `follow.rs` reads the store beside that thread.

mod client;
mod follow;
mod health;
mod nodes;
mod roster;
mod server;
mod unannounced;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use crate::channels::{Channels, KeyOptions, LinkError};
use crate::peer::{BadAddress, NodeAddress};
use aft_ops::admin;
use aft_ops::announce::announce;
use aft_ops::signals;
use aft_ops::startup::{Process, SystemError, system};
use aft_storage::Storage;
use aft_store_open::{StorageKind, StoreConfig, StoreError};
use aft_transport::TransportError;

pub(crate) use client::ManagerClient;
use health::ManagerHealth;
use server::{Handle, Server};
pub use server::{NodeStatus, Status};

/// Default address of the admin endpoint.
pub const DEFAULT_ADMIN: SocketAddr =
    SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 9466);

/// Options of a manager.
#[derive(Debug, Clone)]
pub struct Options {
    /// IP address on which the manager listens, and by which nodes know it.
    pub ip: IpAddr,
    /// Number that is added to each of the manager's ports.
    pub port_offset: u16,
    /// A node that sends nothing for this time is removed from the list of live nodes.
    pub node_timeout: Duration,
    /// Time that a node has to announce a commit after the manager has seen the commit in the log. After this
    /// time the manager announces the commit itself.
    pub gossip_bound: Duration,
    /// The cluster key, if there is one.
    pub key: KeyOptions,
}

/// The reason why a manager did not start.
#[derive(Debug, thiserror::Error)]
pub enum ManagerError {
    /// The port offset leads beyond the last port.
    #[error("a port-offset of {0} is too large: ports end at 65535")]
    PortOffset(u16),
    /// The manager's own name is not a valid address.
    #[error(transparent)]
    Address(#[from] BadAddress),
    /// A socket could not be opened.
    #[error("{0}; nodes speak to the manager there. Choose another --port-offset or --ip")]
    Socket(#[from] TransportError),
    /// The link cannot be used.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The store could not be opened.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The admin endpoint could not be opened.
    #[error("cannot listen on {address} for the admin endpoint: {source}; choose another --admin")]
    Admin {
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

/// A running manager. It serves on a thread of its own.
pub struct Manager {
    handle: Handle,
    channels: Channels,
    thread: JoinHandle<()>,
    following: Option<tokio::task::AbortHandle>,
}

impl Manager {
    /// Binds the sockets and begins to serve. With a store, the manager also follows the commit logs, in a
    /// task of the runtime that calls this function.
    pub fn start(options: &Options, store: Option<Arc<dyn Storage>>) -> Result<Self, ManagerError> {
        let channels =
            Channels::open(NodeAddress::new(options.ip, options.port_offset), &options.key)?;
        let server = Server::bind(options, channels.clone(), store.is_some())?;
        let handle = server.handle();
        let following = store.map(|store| {
            let follow = follow::follow(store, handle.clone(), options.gossip_bound);
            tokio::spawn(follow).abort_handle()
        });
        let thread = std::thread::Builder::new().name("aft-manager".into());
        let thread = thread.spawn(move || server.run()).map_err(system("a thread"))?;
        Ok(Self { handle, channels, thread, following })
    }

    /// Status of the manager, or `None` if its thread has ended.
    pub async fn status(&self) -> Option<Status> {
        self.handle.status().await
    }

    /// Stops the manager, and waits until its sockets are free again.
    pub fn end(self) {
        if let Some(following) = self.following {
            following.abort();
        }
        self.handle.end();
        // The thread ends early only by a panic, which was reported at that time.
        let _ = self.thread.join();
    }
}

/// Runs a manager until the process gets a signal to end. `store` names the store that the nodes share.
/// Without a store the manager does not look for unannounced commits.
pub fn run(
    options: &Options,
    store: Option<&StoreConfig<'_>>,
    admin: &aft_grpc_http::AdminOptions,
) -> Result<(), ManagerError> {
    let (access, admin) = (aft_grpc_http::AdminAccess::open(admin)?, admin.address);
    let storage = store.map_or("none".to_owned(), |config| config.store.description());
    let name = crate::peer::node_name(options.ip, options.port_offset);
    tracing::info!(
        event = "daemon.starting",
        version = env!("CARGO_PKG_VERSION"),
        address = name,
        node_timeout_s = options.node_timeout.as_secs_f64(),
        gossip_bound_s = options.gossip_bound.as_secs_f64(),
        storage,
        "starting"
    );
    let Process { runtime, prometheus, mut signals, hangup } =
        Process::start(StorageKind::built_names())?;
    runtime.block_on(async {
        signals::ignore_hangups(hangup);
        let listener = admin::open(admin, DEFAULT_ADMIN).await;
        let listener = listener.map_err(|source| ManagerError::Admin { address: admin, source })?;
        let opening = async {
            match store {
                Some(config) => aft_store_open::open_shared(config, &name).await.map(Some),
                None => Ok(None),
            }
        };
        // If the store is unavailable, the manager waits for it.
        let Some(store) = signals.unless_terminated(opening).await else { return Ok(()) };
        let store = store?;
        let manager = Manager::start(options, store)?;
        tokio::spawn(manager.channels.clone().follow_key());
        let address = listener.as_ref().map(|(_, address)| *address);
        if let Some((listener, _)) = listener {
            let health =
                ManagerHealth::new(manager.handle.clone(), manager.channels.clone(), name.clone());
            tokio::spawn(admin::serve(listener, Arc::new(health), prometheus, access));
        }
        announce(ready(&name, &storage, address));
        let signal = signals.termination().await;
        tracing::info!(
            event = "daemon.ending",
            "{signal}: ending at once, as a manager has nothing to finish"
        );
        manager.end();
        Ok::<(), ManagerError>(())
    })?;
    // The manager writes nothing to the store, so its open requests can be dropped.
    runtime.shutdown_background();
    tracing::info!(event = "daemon.ended", "ended");
    Ok(())
}

/// The line that tells the parent process that the manager serves.
fn ready(name: &str, storage: &str, admin: Option<SocketAddr>) -> String {
    let admin = admin.map_or("none".to_owned(), |address| address.to_string());
    format!("ready address={name} storage={storage:?} admin={admin}")
}
