//! The channels on which a daemon speaks to the other daemons of its cluster.
//!
//! | options | link | plain ports |
//! | --- | --- | --- |
//! | none | no | only on loopback |
//! | `--plain-peers` | no | yes |
//! | `--cluster-key` and `--plain-peers` | yes | yes, for receivers without a link |
//! | `--cluster-key` | yes | no |
//!
//! A daemon with both options speaks to daemons of all rows. So a cluster moves to the key in two rolling restarts.

mod key;
mod plain_peers;
mod probe;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Once};

use aft_link::RefusalLog;
use aft_transport::address::{NodeAddress, may_be_remote};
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
    /// Whether the plain ports are in use beside the link, and beyond loopback.
    pub plain_peers: bool,
}

impl KeyOptions {
    /// Refuses unprotected traffic with other machines, unless the operator has asked for it. `own` is the address of this
    /// daemon, and `others` are the daemons that its options name.
    pub fn check<'a>(
        &self,
        own: IpAddr,
        others: impl IntoIterator<Item = &'a str>,
    ) -> Result<(), LinkError> {
        if !self.is_for_loopback_only() {
            return Ok(());
        }
        if !own.is_loopback() {
            return Err(LinkError::NoKey(own.to_string()));
        }
        match others.into_iter().find(|name| may_be_remote(name)) {
            Some(name) => Err(LinkError::NoKey(name.to_owned())),
            None => Ok(()),
        }
    }

    fn is_for_loopback_only(&self) -> bool {
        self.file.is_none() && !self.plain_peers
    }
}

/// Why the link cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// The key file cannot be used. Holds its path and the reason.
    #[error("--cluster-key: {0}")]
    Key(String),
    /// The daemon would use the plain ports beyond loopback. Holds the address.
    #[error(
        "{0} is not a loopback address, and without a cluster key, everyone who reaches the daemons can read and end \
         their transactions. Make a key with aft keys new, and give it to all daemons in --cluster-key; or, if a \
         firewall protects their ports, give --plain-peers"
    )]
    NoKey(String),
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
    is_for_loopback_only: bool,
    remote_peer_warning: Arc<Once>,
    refusals: Arc<RefusalLog>,
    plain_peers: Arc<PlainPeers>,
}

impl Channels {
    /// Reads the key, if there is one. `own` is the address of this daemon.
    pub fn open(own: NodeAddress, options: &KeyOptions) -> Result<Self, LinkError> {
        options.check(own.ip(), None)?;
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
        Ok(Self {
            own,
            key,
            has_plain,
            is_for_loopback_only: options.is_for_loopback_only(),
            remote_peer_warning: Arc::new(Once::new()),
            refusals: Arc::default(),
            plain_peers: Arc::default(),
        })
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
    pub fn dialer(&self) -> Result<Option<aft_link::Link>, LinkError> {
        self.link(false)
    }

    fn link(&self, listens: bool) -> Result<Option<aft_link::Link>, LinkError> {
        let Some(key) = self.key.clone() else { return Ok(None) };
        let address = self.own.socket(LINK_PORT).ok_or(LinkError::PortOffset)?;
        self.open_link(key, address, listens).map(Some)
    }

    /// Opens a link that listens on a port of its own, to which no offset is added. Fails without a key.
    pub fn listen_on(&self, port: u16) -> Result<aft_link::Link, LinkError> {
        let missing = || LinkError::Key("this daemon cannot run without a key".to_owned());
        let key = self.key.clone().ok_or_else(missing)?;
        self.open_link(key, SocketAddr::new(self.own.ip(), port), true)
    }

    fn open_link(
        &self,
        key: WatchedKey,
        address: SocketAddr,
        listens: bool,
    ) -> Result<aft_link::Link, LinkError> {
        let options = aft_link::Options {
            ip: address.ip(),
            port: listens.then_some(address.port()),
            key: Arc::new(move || key.current()),
            demands_key: !self.has_plain,
            accepted_max: link_connections_max(),
            refusals: self.refusals.clone(),
        };
        aft_link::Link::open(options).map_err(|why| LinkError::Listen(address, why))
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
        // The start cannot refuse an address that comes later, from a host name, a manager or a reloaded file.
        if self.is_for_loopback_only && !to.ip().is_loopback() {
            return self.warn_of_remote_peer(to.ip());
        }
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

    fn warn_of_remote_peer(&self, peer: IpAddr) {
        self.remote_peer_warning.call_once(|| {
            tracing::warn!(
                event = "peer.needs_key",
                peer = %peer,
                "this daemon sends nothing to a peer beyond loopback, because it has no cluster key; \
                 give it --cluster-key, or --plain-peers"
            );
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_machines_need_a_key_or_an_explicit_permission() {
        let keyed = KeyOptions { file: Some("cluster.pem".into()), plain_peers: false };
        let plain = KeyOptions { file: None, plain_peers: true };
        for (own, other, is_local) in [
            ("127.0.0.1", "127.0.0.2:10", true),
            ("::1", "localhost", true),
            ("10.0.0.1", "127.0.0.2", false),
            ("0.0.0.0", "127.0.0.2", false),
            ("127.0.0.1", "10.0.0.2:10", false),
        ] {
            let own: IpAddr = own.parse().unwrap();
            assert_eq!(
                KeyOptions::default().check(own, [other]).is_ok(),
                is_local,
                "{own} {other}"
            );
            assert!(keyed.check(own, [other]).is_ok());
            assert!(plain.check(own, [other]).is_ok());
        }
    }
}
