//! Starts a server with its sockets.

use fastrand::Rng;

use super::cluster::ClusterError;
use super::disk::{Disk, DiskError};
use super::faults::MisbehaviourError;
use super::handle::Handle;
use super::machine::{Server, Socket};
use super::options::{Options, PortOffset};
use super::store::Store;
use aft_transport::{OutboxLimits, Sockets, TransportError};

/// Port offsets that [`PortOffset::Free`] tries. The resulting ports are below the ports that the operating system
/// gives to outgoing connections.
const FREE_OFFSETS: std::ops::Range<u16> = 2_000..25_000;
const FREE_OFFSETS_TRIED_MAX: usize = 100;

/// Why a server did not start, or why it ended.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// A socket could not be bound.
    #[error("{0}; is another server running? Choose another --port-offset")]
    Transport(#[from] TransportError),
    /// With this port offset, some ports would be above 65535.
    #[error("a port offset of {0} is too large: ports end at 65535")]
    PortOffset(u16),
    /// The number of threads is out of range.
    #[error("{count} {tier} threads are not possible: choose between 1 and {max}")]
    Threads {
        /// Kind of the threads: `storage` or `routing`.
        tier: &'static str,
        /// Number of threads in the options.
        count: usize,
        /// Largest allowed number of threads.
        max: usize,
    },
    /// The cluster options are not valid.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The misbehaviour options are not valid.
    #[error(transparent)]
    Misbehaviour(#[from] MisbehaviourError),
    /// The stored values could not be read or written.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The operating system refused a resource.
    #[error("the operating system refused {what}: {source}")]
    System {
        /// The resource that was refused.
        what: &'static str,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The server's thread has panicked.
    #[error("the server has panicked")]
    Panicked,
}

/// Starts a server in a new thread.
pub fn start(options: Options) -> Result<Handle, ServerError> {
    options.check()?;
    let (disk, store) = match &options.data_dir {
        Some(directory) => {
            let (disk, values) = Disk::open(directory, options.sync)?;
            (Some(disk), Store::on_disk(values))
        }
        None => (None, Store::default()),
    };
    let (sockets, port_offset) = bind(&options)?;
    let (routing, storage) = (options.routing(port_offset), options.storage(port_offset));
    let kinds = (0..routing.len()).map(Socket::Routing);
    let kinds = kinds.chain((0..storage.len()).map(Socket::Storage));
    let peers = (0..storage.len()).map(Socket::Gossip).chain([Socket::Join]);
    let kinds = kinds.chain(peers.take(options.peers(port_offset).len())).collect();
    let (own, cluster) = (options.member(port_offset), &options.cluster);
    let server = Server::new(own, (routing, storage), cluster, store, options.misbehaviour);
    Handle::run(server, disk, sockets, kinds, port_offset)
        .map_err(|source| ServerError::System { what: "a thread", source })
}

/// Binds all sockets: first those of routing, then those of storage, then those for other servers. Returns the port
/// offset as well.
fn bind(options: &Options) -> Result<(Sockets, u16), ServerError> {
    let mut offsets = Rng::new();
    let mut tried = 0;
    loop {
        tried += 1;
        let (offset, is_last) = match options.port_offset {
            PortOffset::Fixed(offset) => (offset, true),
            PortOffset::Free => (offsets.u16(FREE_OFFSETS), tried == FREE_OFFSETS_TRIED_MAX),
        };
        match bind_at(options, offset) {
            Ok(sockets) => return Ok((sockets, offset)),
            Err(error) if is_last => return Err(error.into()),
            Err(_) => {}
        }
    }
}

fn bind_at(options: &Options, offset: u16) -> Result<Sockets, TransportError> {
    // Like Anna, keep messages for a server that is down, so that it gets the writes that it missed when it comes back.
    let limits = OutboxLimits { only_connected: false, ..OutboxLimits::default() };
    let mut sockets = Sockets::new(limits)?;
    let endpoints = [options.routing(offset), options.storage(offset), options.peers(offset)];
    for endpoint in endpoints.into_iter().flatten() {
        sockets.bind(&endpoint, usize::MAX)?;
    }
    Ok(sockets)
}
