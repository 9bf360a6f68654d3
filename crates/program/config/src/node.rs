//! What the options mean for a node.

use std::sync::Arc;
use std::time::Duration;

use aft_node::NodeConfig;
use aft_storage::{GuardSupport, Storage};

use super::{Config, ConsistencyKind};

/// How long a node of a cluster waits for the reading of another clock before it relies on its own clock. Other nodes
/// send their readings within some gossip intervals.
const CLOCKS_WITHIN: Duration = Duration::from_secs(1);
/// The node refuses a start, get, put or continue after this time, so that the refusal arrives within 4 s.
const GIVEN_UP_AFTER: Duration = Duration::from_millis(3_800);
/// Longest pause of the collector. A step that finds nothing to do costs one read.
const COLLECTOR_EACH: Duration = Duration::from_secs(10);

/// What the store can check for guarded commits.
pub fn guards(config: &Config, store: &dyn Storage) -> GuardSupport {
    match config.transactions.consistency {
        ConsistencyKind::ReadAtomic => store.profile().guards,
        ConsistencyKind::Lww => GuardSupport::Nothing("it runs with --consistency lww"),
    }
}

/// The configuration of a node.
pub fn node_config(config: &Config, store: &dyn Storage, seed: u64) -> NodeConfig {
    let address: Arc<str> = config.node_address().into();
    let is_ephemeral = config.serving.ephemeral;
    let collects = config.garbage.collect_garbage && store.profile().collects_garbage;
    let index_is_cache = store.profile().index_is_cache;
    let collector_each = (config.garbage.collect_each * 10).min(COLLECTOR_EACH);
    NodeConfig {
        node_tag: seed,
        address,
        incarnation: format!("{seed:016x}").into(),
        clock_bound: config.cluster.clock_bound,
        clocks_within: if config.cluster.is_clustered() { CLOCKS_WITHIN } else { Duration::ZERO },
        gossip_interval: config.cluster.gossip_interval,
        has_peers: config.cluster.is_clustered(),
        shares_store: store.profile().is_shared,
        is_ephemeral,
        plain_keys: store.profile().has_plain_keys,
        has_keyed_peers: config.cluster.cluster_key.is_some() && !config.cluster.plain_peers,
        request_timeout: GIVEN_UP_AFTER,
        guards: guards(config, store),
        chains_commits: store.profile().chains_commits,
        checks_latest: store.profile().checks_latest,
        lists_keys: store.profile().lists_keys,
        idle_max: config.transactions.txn_timeout,
        lifetime_max: config.transactions.txn_lifetime,
        retry_window: config.transactions.retry_window,
        forgotten_before: store.profile().forgotten_before,
        value_bytes_max: config.limits.value_bytes_max,
        txn_bytes_max: config.limits.txn_bytes_max,
        buffer_bytes_max: config.limits.buffer_bytes_max,
        txn_max: config.limits.txn_max,
        cache_bytes_max: config.limits.cache_bytes_max as u64,
        // A node that follows no log needs the look-ups of a collecting node, also without the collector.
        collects: collects || (is_ephemeral && store.profile().is_shared),
        index_keys_max: config.limits.index_keys_max,
        index_bytes_max: if index_is_cache { config.limits.index_bytes_max } else { usize::MAX },
        index_is_cache,
        collector_each: (index_is_cache && collects).then_some(collector_each),
        collector_first: if is_ephemeral { Duration::ZERO } else { collector_each },
        collect_each: config.garbage.collect_each,
        sweep_each: config.garbage.sweep_each.0.unwrap_or_else(|| store.profile().sweep_interval),
        orphans_after: config.garbage.orphans_after,
        ..NodeConfig::default()
    }
}
