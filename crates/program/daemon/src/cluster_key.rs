//! Opens the channels to other nodes and to schedulers, which the cluster key protects.

use tokio::runtime::Runtime;

use aft_cluster::channels::{Channels, KeyOptions, LinkError};
use aft_cluster::peer::{NodeAddress, PeerError};
use aft_config::Config;

/// The channels to other nodes. `None` if the node can have none.
pub(super) fn peer_channels(config: &Config) -> Result<Option<Channels>, PeerError> {
    if !config.cluster.is_clustered() {
        return Ok(None);
    }
    Ok(Some(Channels::open(own_address(config), &key_options(config)?)?))
}

/// The channels to schedulers, which are those of the peers if there are any. `None` without a key, because the link gives a
/// scheduler the whole store.
pub(super) fn scheduler_channels(
    config: &Config,
    of_peers: Option<&Channels>,
    runtime: &Runtime,
) -> Result<Option<Channels>, PeerError> {
    let Some(file) = config.cluster.cluster_key.clone() else { return Ok(None) };
    if let Some(channels) = of_peers {
        return Ok(Some(channels.clone()));
    }
    // A sidecar without peers opens no plain port, whatever --plain-peers says.
    let options = KeyOptions { file: Some(file), plain_peers: false };
    let channels = Channels::open(own_address(config), &options)?;
    runtime.spawn(channels.clone().follow_key());
    Ok(Some(channels))
}

fn own_address(config: &Config) -> NodeAddress {
    NodeAddress::new(config.serving.ip, config.serving.port_offset)
}

/// The options of the link, if they protect the traffic of a sidecar that has other nodes.
pub(super) fn key_options(config: &Config) -> Result<KeyOptions, LinkError> {
    let cluster = &config.cluster;
    let key = KeyOptions { file: cluster.cluster_key.clone(), plain_peers: cluster.plain_peers };
    key.check(config.serving.ip, cluster.remote_node())?;
    Ok(key)
}
