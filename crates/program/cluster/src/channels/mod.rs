//! The channels on which a daemon speaks to the other daemons of its cluster.
//!
//! | options | link | plain ports |
//! | --- | --- | --- |
//! | none | no | yes |
//! | `--cluster-key` and `--plain-peers` | yes | yes, for receivers without a link |
//! | `--cluster-key` | yes | no |
//!
//! A daemon of the second row speaks to daemons of all three. So a cluster moves to the key in two rolling restarts.

mod key;
mod plain_peers;
mod probe;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use aft_link::RefusalLog;
use aft_transport::address::NodeAddress;
use aft_transport::{Sockets, link_connections_max};

use key::WatchedKey;
pub use key::describe_key;
use plain_peers::PlainPeers;
pub use probe::find_key_demands;

/// The port of the link, before the port offset is added.
pub const LINK_PORT: u16 = 7778;

/// What the body of a message on the link is. Each kind has a port of its own among the plain ports.
pub(crate) mod kind {
    /// Gossip, and requests for the load. The kinds up to 6 are those of the other sockets of a node.
    pub(crate) const GOSSIP: u8 = 0;
    pub(crate) const LOAD_REPLY: u8 = 7;
    pub(crate) const MEMBERS_REQUEST: u8 = 8;
    pub(crate) const MEMBERS_REPLY: u8 = 9;
}

/// The options `--cluster-key` and `--plain-peers`.
#[derive(Debug, Clone, Default)]
pub struct KeyOptions {
    /// The file that `aft keys` has written.
    pub file: Option<PathBuf>,
    /// Whether the plain ports stay in use beside the link.
    pub plain_peers: bool,
}

/// Why the link cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// The key file cannot be used. Holds its path and the reason.
    #[error("--cluster-key: {0}")]
    Key(String),
    /// The port offset moves the port above 65535.
    #[error("the port-offset is too large: ports end at 65535")]
    PortOffset,
    /// The port cannot be opened.
    #[error("cannot listen on {0} for the link: {1}. Choose another --port-offset or --ip")]
    Listen(SocketAddr, std::io::Error),
}

/// See the [module's page](self). Clones share their state.
#[derive(Clone)]
pub struct Channels {
    own: NodeAddress,
    key: Option<WatchedKey>,
    has_plain: bool,
    refusals: Arc<RefusalLog>,
    plain_peers: Arc<PlainPeers>,
}

impl Channels {
    /// Reads the key, if there is one. `own` is the address of this daemon.
    pub fn open(own: NodeAddress, options: &KeyOptions) -> Result<Self, LinkError> {
        let key = options.file.as_deref().map(WatchedKey::open).transpose();
        let key = key.map_err(LinkError::Key)?;
        let has_plain = key.is_none() || options.plain_peers;
        if has_plain && !own.ip().is_loopback() {
            tracing::warn!(
                event = "peer.plain_ports",
                "everyone who reaches the plain ports of this daemon can read and end running transactions; \
                 use --cluster-key without --plain-peers"
            );
        }
        Ok(Self { own, key, has_plain, refusals: Arc::default(), plain_peers: Arc::default() })
    }

    /// Reads the key file again and again, until the runtime ends.
    pub async fn follow_key(self) {
        if let Some(key) = self.key {
            key.follow().await;
        }
    }

    /// The metrics of the key and of the plain peers, in Prometheus's text format.
    pub fn metrics(&self) -> String {
        self.plain_peers.metrics() + &self.key.as_ref().map(WatchedKey::metrics).unwrap_or_default()
    }

    /// The address of this daemon.
    pub(crate) fn own(&self) -> NodeAddress {
        self.own
    }

    /// Whether this daemon uses the plain ports.
    pub(crate) fn has_plain(&self) -> bool {
        self.has_plain
    }

    /// Notes on which channel a peer has spoken.
    pub(crate) fn heard(&self, peer: &Arc<str>, is_plain: bool) {
        if self.has_plain {
            self.plain_peers.note(peer, is_plain);
        }
    }

    /// Opens a link that listens. `None` without a key.
    pub(crate) fn listen(&self) -> Result<Option<aft_link::Link>, LinkError> {
        self.link(true)
    }

    /// Opens a link that only dials. `None` without a key.
    pub(crate) fn dialer(&self) -> Result<Option<aft_link::Link>, LinkError> {
        self.link(false)
    }

    fn link(&self, listens: bool) -> Result<Option<aft_link::Link>, LinkError> {
        let Some(key) = self.key.clone() else { return Ok(None) };
        let address = self.own.socket(LINK_PORT).ok_or(LinkError::PortOffset)?;
        let options = aft_link::Options {
            ip: address.ip(),
            port: listens.then_some(address.port()),
            key: Arc::new(move || key.current()),
            demands_key: !self.has_plain,
            accepted_max: link_connections_max(),
            refusals: self.refusals.clone(),
        };
        aft_link::Link::open(options).map(Some).map_err(|why| LinkError::Listen(address, why))
    }

    /// Sends a message to a daemon. `port` is the plain port for its kind.
    ///
    /// A daemon with both channels cannot know which one the receiver has until the link is open, so it uses both. The
    /// protocol allows that a message arrives twice.
    pub(crate) fn send(
        &self,
        sockets: &mut Sockets,
        to: NodeAddress,
        (kind, port): (u8, u16),
        body: Vec<u8>,
    ) {
        if let Some((link, address)) = sockets.link().zip(to.socket(LINK_PORT)) {
            if !self.has_plain || link.is_connected(address) {
                return link.send(address, kind, body);
            }
            link.send(address, kind, body.clone());
        }
        if let Some(endpoint) = to.endpoint(port).filter(|_| self.has_plain) {
            sockets.outbox().send(&endpoint, body);
        }
    }
}
