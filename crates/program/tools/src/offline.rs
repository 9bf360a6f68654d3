//! Opens a store for a command that is no sidecar: a store that no process uses, or a store that sidecars share.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{Handle, Runtime};
use tokio::time::{sleep, timeout};

use aft_config::Config;
use aft_ops::io_runtime::io_runtime;
use aft_ops::store_health::{MonitoredStore, maintain};
use aft_storage::{Storage, StorageError};
use aft_store_embedded::OpenError;
use aft_store_open::{self as stores, StorageKind, StoreError};

/// The name of this process in Anna.
const NAME: &str = "aft-at-rest";
/// How long a command repeats one call to the store, and the pause between two tries.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(200);

/// Why a command cannot work on a store.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    /// The store lives in the memory of a sidecar.
    #[error(
        "a store in memory belongs to its sidecar; choose another --storage, or ask the sidecar: aft inspect --node \
         ADDR:PORT"
    )]
    Memory,
    /// The directory holds no store.
    #[error("there is no store in {} (--data-dir)", .0.display())]
    Missing(PathBuf),
    /// Another process uses the store.
    #[error(
        "a sidecar or another command uses the store in {}. A sidecar collects its garbage itself. To see what the store \
         holds, ask the sidecar at its --admin address: aft inspect --node ADDR:PORT",
        .0.display()
    )]
    InUse(PathBuf),
    /// The store cannot be opened for another reason.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The operating system refused threads.
    #[error("the operating system refused an asynchronous runtime: {0}")]
    System(std::io::Error),
}

/// A store that a command has opened, with the threads that the store needs. Dropping this value closes the store.
pub(crate) struct OpenStore {
    pub(crate) storage: Arc<dyn Storage>,
    handle: Handle,
    runtime: Option<Runtime>,
    /// Anna does not know a process that only reads, so there is nothing to close.
    must_close: bool,
}

impl OpenStore {
    /// Opens an existing store for a command that only reads.
    pub(crate) fn to_read(config: &Config) -> Result<Self, OfflineError> {
        Self::open(config.store.kind != StorageKind::Anna, async {
            check(config)?;
            stores::open_to_read(&config.store_config(), NAME).await.map_err(in_use)
        })
    }

    /// Opens an existing store to delete its garbage.
    pub(crate) fn to_sweep(config: &Config) -> Result<Self, OfflineError> {
        if config.store.kind == StorageKind::Anna {
            // Only sidecars sweep Anna, which the store's profile says.
            return Self::to_read(config);
        }
        Self::open(true, async {
            check(config)?;
            stores::open(&config.store_config(), &Handle::current()).await.map_err(in_use)
        })
    }

    /// Opens or creates a store to write to it, as a sidecar with this configuration would.
    pub(crate) fn to_fill(config: &Config) -> Result<Self, OfflineError> {
        Self::open(true, async {
            if config.store.kind == StorageKind::Memory {
                return Err(OfflineError::Memory);
            }
            let store = stores::open_to_fill(&config.store_config(), &Handle::current())
                .await
                .map_err(in_use)?;
            tokio::spawn(maintain(MonitoredStore::new(store.clone())));
            Ok(store)
        })
    }

    fn open(
        must_close: bool,
        opening: impl Future<Output = Result<Arc<dyn Storage>, OfflineError>>,
    ) -> Result<Self, OfflineError> {
        let runtime = io_runtime().map_err(OfflineError::System)?;
        match runtime.block_on(opening) {
            Ok(storage) => {
                let handle = runtime.handle().clone();
                Ok(Self { storage, handle, runtime: Some(runtime), must_close })
            }
            Err(error) => {
                runtime.shutdown_background();
                Err(error)
            }
        }
    }

    /// Runs calls of the store on this thread.
    pub(crate) fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        self.handle.block_on(work)
    }

    /// Runs `work` with the store on this thread, and closes the store.
    pub(crate) fn run<T>(self, work: impl AsyncFnOnce(&dyn Storage) -> T) -> T {
        self.block_on(work(&*self.storage))
    }
}

impl Drop for OpenStore {
    fn drop(&mut self) {
        if self.must_close {
            self.block_on(self.storage.close());
        }
        // Requests to a store that does not answer must not delay the end of the process.
        self.runtime.take().into_iter().for_each(Runtime::shutdown_background);
    }
}

/// Repeats a call while the store is busy or does not confirm it, for [`PATIENCE`] at most.
pub(crate) async fn patiently<T, F>(call: impl Fn() -> F) -> Result<T, StorageError>
where
    F: Future<Output = Result<T, StorageError>>,
{
    let mut last = StorageError::Unconfirmed(format!("no answer within {} s", PATIENCE.as_secs()));
    let repeated = timeout(PATIENCE, async {
        loop {
            match call().await {
                Err(error @ (StorageError::Unconfirmed(_) | StorageError::Refused(_))) => {
                    last = error
                }
                answer => return answer,
            }
            sleep(PAUSE).await;
        }
    });
    let answer = repeated.await;
    answer.unwrap_or(Err(last))
}

/// A sidecar creates a missing store. A command that did so would hide a wrong `--data-dir`.
fn check(config: &Config) -> Result<(), OfflineError> {
    let data_dir = &config.store.data_dir;
    match config.store.kind {
        StorageKind::Memory => Err(OfflineError::Memory),
        // After an error, such as a lack of permission, the store itself names the cause.
        StorageKind::Embedded if matches!(data_dir.join("format").try_exists(), Ok(false)) => {
            Err(OfflineError::Missing(data_dir.clone()))
        }
        _ => Ok(()),
    }
}

fn in_use(error: StoreError) -> OfflineError {
    match error {
        StoreError::Embedded(OpenError::InUse(path)) => OfflineError::InUse(path),
        error => OfflineError::Store(error),
    }
}
