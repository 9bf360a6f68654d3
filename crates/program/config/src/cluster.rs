//! The other nodes.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::{ArgAction, Args};

use super::units::{milliseconds, seconds};
use super::{ConfigError, refused};
use aft_transport::address;

/// The most schedulers that one sidecar dials.
const SCHEDULERS_MAX: usize = 64;

/// The other nodes of the cluster.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Cluster")]
pub struct Cluster {
    /// Other nodes, to which this node announces its commits: IP or IP:OFFSET
    ///
    /// A host name can stand for the IP. It is resolved every 5 seconds, to addresses of the same family as --ip.
    /// Give several nodes with commas or by repeating the option. Each of them needs this node in its own list. SIGHUP
    /// reads this list, and nothing else, from the --config file again. --manager and --dns may add more nodes.
    #[arg(long, value_name = "IP[:OFFSET],...", value_delimiter = ',', action = ArgAction::Append)]
    pub peer: Vec<String>,
    /// Manager of the cluster (see aft manager): IP or IP:OFFSET
    ///
    /// The node asks the manager for the other nodes once a second, and announces its commits to the manager. While the
    /// manager does not answer, the node keeps the members that it knows.
    #[arg(long, value_name = "IP[:OFFSET]")]
    pub manager: Option<String>,
    /// DNS name that resolves to the addresses of all nodes, such as a headless service
    ///
    /// The node resolves the name every 5 seconds. All nodes behind the name need the --port-offset of this node.
    #[arg(long, value_name = "NAME")]
    pub dns: Option<String>,
    /// File with the secret of the cluster (see aft keys)
    ///
    /// With a key, the daemons of a cluster speak mutual TLS on TCP port 7778, and their plain ports stay closed. A
    /// daemon reads a changed file within seconds, and refuses a file that all users may read or write.
    #[arg(long, value_name = "FILE")]
    pub cluster_key: Option<PathBuf>,
    /// Speak to daemons without the cluster key, on unencrypted ports that only a firewall protects
    ///
    /// Without this option and without --cluster-key, all addresses of the cluster must be loopback addresses. A running
    /// cluster moves to a key in two rolling restarts: first with both options, and then with the key alone.
    #[arg(long, value_name = "BOOL", default_value = "false", default_missing_value = "true",
          num_args = 0..=1, require_equals = true, action = ArgAction::Set)]
    pub plain_peers: bool,
    /// Schedulers that this node dials although no executor names them: IP or IP:PORT
    ///
    /// A scheduler (see aft scheduler) reaches the store through the sidecars that have dialled it. Give several
    /// schedulers with commas or by repeating the option. Needs --cluster-key.
    #[arg(long, value_name = "IP[:PORT],...", value_delimiter = ',', action = ArgAction::Append)]
    pub scheduler: Vec<String>,
    /// Time between two announcements of new commits
    #[arg(long, value_name = "DURATION", default_value = "100ms", value_parser = milliseconds(0.001..=60.0))]
    pub gossip_interval: Duration,
    /// Largest clock skew with which this node still commits on a shared store
    ///
    /// The node compares this machine's clock with most of the clocks that it hears of: those of other nodes and of the
    /// store.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = seconds(0.001..=1e10))]
    pub clock_bound: Duration,
}

impl Cluster {
    /// Whether the node may have other nodes.
    pub fn is_clustered(&self) -> bool {
        self.peer_names().next().is_some() || self.manager.is_some() || self.dns.is_some()
    }

    /// The nodes that `--peer` names: addresses and host names.
    pub fn peers(&self) -> Vec<Arc<str>> {
        self.peer_names().filter_map(|name| address::peer(name).ok()).map(Arc::from).collect()
    }

    /// The schedulers that `--scheduler` names.
    pub fn schedulers(&self) -> Vec<String> {
        let names = self.scheduler.iter().map(|name| name.trim());
        names.filter(|name| !name.is_empty()).map(str::to_owned).collect()
    }

    /// The manager.
    pub fn manager(&self) -> Option<Arc<str>> {
        address::normalize(self.manager.as_deref()?).ok().map(Arc::from)
    }

    /// A node that cannot reach this one at a loopback address, if there is one.
    pub fn remote_node(&self) -> Option<&str> {
        self.peer_names().chain(self.manager.as_deref()).find(|name| address::may_be_remote(name))
    }

    /// The option that names other nodes, if one is given.
    pub(super) fn source(&self) -> Option<&'static str> {
        let peer = self.peer_names().next().map(|_| "peer");
        let manager = self.manager.as_ref().map(|_| "manager");
        peer.or(manager).or(self.dns.as_ref().map(|_| "dns"))
    }

    /// Checks all names. `own` is the name of this node.
    pub(super) fn check(&self, own: &str) -> Result<(), ConfigError> {
        for name in self.peer_names() {
            address::peer(name).map_err(|why| refused("peer", why))?;
        }
        if let Some(name) = &self.manager {
            address::check(name).map_err(|why| refused("manager", why))?;
            if self.manager().as_deref() == Some(own) {
                let why = "this is the node's own address, and both would bind the same ports";
                return Err(refused("manager", why));
            }
        }
        self.check_schedulers()?;
        let dns = self.dns.as_deref().map_or(Ok(()), |name| dns_name(name).map(drop));
        dns.map_err(|why| refused("dns", why))
    }

    fn check_schedulers(&self) -> Result<(), ConfigError> {
        let names = self.schedulers();
        let is_address =
            |name: &str| name.parse::<IpAddr>().is_ok() || name.parse::<SocketAddr>().is_ok();
        if let Some(name) = names.iter().find(|name| !is_address(name)) {
            return Err(refused("scheduler", format!("{name:?} is neither IP nor IP:PORT")));
        }
        if names.len() > SCHEDULERS_MAX {
            let why = format!("a sidecar dials at most {SCHEDULERS_MAX} schedulers");
            return Err(refused("scheduler", why));
        }
        if !names.is_empty() && self.cluster_key.is_none() {
            let why = "the link to a scheduler needs --cluster-key; make a key with aft keys new";
            return Err(refused("scheduler", why));
        }
        Ok(())
    }

    fn peer_names(&self) -> impl Iterator<Item = &str> {
        self.peer.iter().map(|name| name.trim()).filter(|name| !name.is_empty())
    }
}

/// Parses a DNS name.
pub fn dns_name(text: &str) -> Result<String, String> {
    let text = text.trim_end_matches(['\r', '\n']);
    if text.contains(|c: char| c.is_whitespace() || ",:".contains(c)) {
        return Err(format!("{text:?} is not a DNS name"));
    }
    Ok(text.to_owned())
}
