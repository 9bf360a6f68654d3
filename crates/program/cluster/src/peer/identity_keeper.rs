//! Reads and writes the store's identity for the [check of peers](super::store_check), outside of the thread that owns the sockets.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use aft_ops::clock::random_seed;
use aft_ops::logging::LogOnChange;
use aft_storage::{Storage, StorageError, StoreIdentity};

/// How long the start waits for each of its two requests. A sidecar also serves while its store takes no writes.
const START_WAIT_MAX: Duration = Duration::from_secs(2);
/// Shortest time between two reads, because other daemons decide when one is due.
const READ_PAUSE: Duration = Duration::from_millis(20);
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

/// The result of a read that has succeeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IdentityRead {
    /// The store's identity now.
    pub(super) identity: StoreIdentity,
    /// The identity of a refused peer, if the read has found that one in the store and has replaced it.
    pub(super) copied: Option<StoreIdentity>,
}

/// Asks for a read. Holds the identities of the refused peers.
pub(super) type ReadRequest = Vec<StoreIdentity>;

/// Keeps the identity of the store current, so that this sidecar can tell its peers from those of another store.
pub struct IdentityKeeper {
    store: Arc<dyn Storage>,
    /// The identity at the start. `None` if the store could neither write nor show one.
    pub(super) first: Option<StoreIdentity>,
    pub(super) sender: mpsc::UnboundedSender<ReadRequest>,
    requests: mpsc::UnboundedReceiver<ReadRequest>,
    error_log: LogOnChange<StorageError>,
}

impl IdentityKeeper {
    /// Gives the store a new identity.
    pub async fn start(store: Arc<dyn Storage>) -> Self {
        let mut error_log = LogOnChange::new("cannot get the identity by which peers are checked");
        let first = error_log.note(first_identity(&*store).await);
        let (sender, requests) = mpsc::unbounded_channel();
        Self { store, first, sender, requests, error_log }
    }

    /// Serves the requests until the runtime ends. `report` gets the result of each read, or `None` after a failure.
    pub async fn run(mut self, report: impl Fn(Option<IdentityRead>)) {
        while self.first.is_none() {
            sleep(FAILURE_PAUSE).await;
            self.first = self.error_log.note(first_identity(&*self.store).await);
            report(self.first.map(|identity| IdentityRead { identity, copied: None }));
        }
        while let Some(refused) = self.requests.recv().await {
            let read = self.error_log.note(read(&*self.store, &refused).await);
            report(read);
            sleep(if read.is_some() { READ_PAUSE } else { FAILURE_PAUSE }).await;
        }
    }
}

/// The stored identity may have come with a copy of another store, so it serves only if the store takes no new one.
async fn first_identity(store: &dyn Storage) -> Result<StoreIdentity, StorageError> {
    match in_time(replace(store)).await {
        Ok(identity) => Ok(identity),
        Err(error) => in_time(store.identity()).await?.ok_or(error),
    }
}

async fn in_time<T>(
    request: impl Future<Output = Result<T, StorageError>>,
) -> Result<T, StorageError> {
    let late = |_| StorageError::Unconfirmed(format!("no response within {START_WAIT_MAX:?}"));
    timeout(START_WAIT_MAX, request).await.map_err(late)?
}

async fn read(
    store: &dyn Storage,
    refused: &[StoreIdentity],
) -> Result<IdentityRead, StorageError> {
    match store.identity().await? {
        Some(identity) if !refused.contains(&identity) => {
            Ok(IdentityRead { identity, copied: None })
        }
        // The store has lost its identity, or a copy of a refused peer's store was loaded into it.
        copied => Ok(IdentityRead { identity: replace(store).await?, copied }),
    }
}

async fn replace(store: &dyn Storage) -> Result<StoreIdentity, StorageError> {
    if let Some(newer) = store.newer_format() {
        return Err(newer.into());
    }
    let number = random_seed().map_err(|why| StorageError::Refused(why.to_string()))?;
    let identity = StoreIdentity::of_random(number);
    store.replace_identity(identity).await?;
    Ok(identity)
}
