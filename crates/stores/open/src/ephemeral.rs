//! Opens a store for an ephemeral sidecar: with one connection, few round trips and a short wait.

use std::sync::Arc;
use std::time::Duration;

use aft_storage::Storage;
use aft_storage::clock::since_boot;
use aft_store_embedded::OpenError;
use tokio::runtime::Handle;

use super::{Boxed, StorageKind, Store, StoreConfig, StoreError, open, postgres, redis};
use aft_options::ConfigError;

/// How long the sidecar tries to open a store that is away or in use. A function waits meanwhile.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(3);
/// Pause between two attempts to open an embedded store that is in use.
const IN_USE_PAUSE: Duration = Duration::from_millis(20);

impl Store {
    /// Checks the options of the chosen store for an ephemeral sidecar, which needs fewer connections.
    pub fn check_for_ephemeral(&self) -> Result<(), ConfigError> {
        match self.kind {
            StorageKind::Postgres => self.postgres.check_with(1),
            _ => self.check(),
        }
    }
}

/// Opens the configured store for an ephemeral sidecar. Blocking work runs in `background`.
pub fn open_ephemeral<'a>(
    config: &'a StoreConfig<'a>,
    background: &'a Handle,
) -> Boxed<'a, Arc<dyn Storage>> {
    match config.store.kind {
        StorageKind::Postgres => Box::pin(postgres::open_ephemeral(config.store)),
        StorageKind::Redis => Box::pin(redis::open_ephemeral(config)),
        _ => Box::pin(open_when_free(config, background)),
    }
}

/// The sidecar before this one may still be closing the embedded store.
async fn open_when_free(
    config: &StoreConfig<'_>,
    background: &Handle,
) -> Result<Arc<dyn Storage>, StoreError> {
    let until = since_boot() + WAIT_MAX;
    loop {
        match open(config, background).await {
            Err(StoreError::Embedded(OpenError::InUse(_))) if since_boot() < until => {}
            opened => return opened,
        }
        tokio::time::sleep(IN_USE_PAUSE).await;
    }
}
