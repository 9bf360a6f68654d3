//! The options that an ephemeral sidecar cannot obey.

use aft_store_open::StorageKind;

use super::{Config, ConfigError, refused};

/// The address in the commits of all ephemeral nodes. No member of a cluster can have it.
pub(super) const NODE_ADDRESS: &str = "0.0.0.0";

impl Config {
    pub(super) fn check_ephemeral(&self) -> Result<(), ConfigError> {
        let kind = self.store.kind;
        if matches!(kind, StorageKind::Anna | StorageKind::DynamoDb | StorageKind::S3) {
            let why = format!(
                "--storage {} needs a sidecar that follows the commit log. Run a permanent aft sidecar with --grpc or --http, \
                 and give its URL to the clients; or use PostgreSQL, one Redis server or the embedded store",
                kind.name()
            );
            return Err(refused("ephemeral", why));
        }
        let unavailable = [
            (self.cluster.source(), "has no peers"),
            (self.cluster.cluster_key.as_ref().map(|_| "cluster-key"), "has no peers"),
            (self.network.grpc.map(|_| "grpc"), "has no port for gRPC"),
            (self.logs.history.as_ref().map(|_| "history"), "does not see all commits"),
        ];
        match unavailable.into_iter().find_map(|(name, why)| Some((name?, why))) {
            Some((name, why)) => {
                Err(refused(name, format!("an ephemeral sidecar {why}; leave out --{name}")))
            }
            None => Ok(()),
        }
    }
}
