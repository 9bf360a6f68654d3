//! Commits that go to a store without a sidecar.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use tokio::runtime::Handle;

use aft_config::Config;
use aft_core::{Commit, HybridClock, IdSource, Key, Version, WrittenKey};
use aft_storage::{CommitBatch, Storage};

use crate::measure::{COMMIT, Stopwatch, Work};
use crate::messages::key;
use crate::sidecar::StoreArgs;
use crate::{BenchError, cannot};

/// What each commit writes.
#[derive(Debug, Clone)]
pub(crate) struct Shape {
    /// Number of values in a commit.
    pub(crate) writes: usize,
    pub(crate) value: Bytes,
    /// Number of keys to choose from.
    pub(crate) keys: usize,
}

impl Shape {
    pub(crate) fn new(writes: usize, value_bytes: usize, keys: usize) -> Self {
        Self { writes, value: vec![7; value_bytes].into(), keys }
    }

    /// The keys of one commit.
    pub(crate) fn any_keys(&self) -> Vec<String> {
        let first = fastrand::usize(..self.keys);
        (first..first + self.writes).map(|number| key(number % self.keys)).collect()
    }
}

/// Makes commits of one shape, each with a new transaction id.
pub(crate) struct Batches {
    shape: Shape,
    ids: IdSource,
    clock: HybridClock,
}

impl Batches {
    pub(crate) fn new(shape: Shape) -> Self {
        let seed = fastrand::u64(..);
        Self { shape, ids: IdSource::new(seed), clock: HybridClock::new(seed) }
    }

    pub(crate) fn make(&mut self) -> Result<CommitBatch, BenchError> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now = now.as_nanos() as u64;
        let version =
            Version { timestamp: self.clock.next(now), writer: self.ids.first_attempt(now) };
        let written = |name: &String| Key::parse(name).map(|key| WrittenKey::new(key, false));
        let keys = self.shape.any_keys().iter().map(written).collect::<Result<_, _>>();
        let commit = Commit::new(version, keys.map_err(cannot("name a key"))?, "bench".into());
        let values = vec![self.shape.value.clone(); commit.keys.len()];
        Ok(CommitBatch { commit: Arc::new(commit), values, fast_ballot: true, guards: None })
    }
}

/// A store of `aft` in this process.
pub(crate) struct Library {
    runtime: Handle,
    store: Arc<dyn Storage>,
}

impl Library {
    /// Opens the store as a sidecar with these options does.
    pub(crate) fn open(runtime: &Handle, store: &StoreArgs) -> Result<Self, BenchError> {
        // A node has one log on a shared store, so this one differs from the sidecars of the run.
        let options = store.args.iter().map(String::as_str).chain(["--port-offset=20"]);
        let config = Config::of(&options.collect::<Vec<_>>()).map_err(cannot("name the store"))?;
        let store = runtime.block_on(aft_store_open::open(&config.store_config(), runtime));
        Ok(Self { runtime: runtime.clone(), store: store.map_err(cannot("open the store"))? })
    }

    /// Commits as the work of one client.
    pub(crate) fn commits(&self, shape: &Shape) -> Work<'_> {
        let mut batches = Batches::new(shape.clone());
        Box::new(move || {
            let batch = batches.make()?;
            let watch = Stopwatch::start();
            self.runtime.block_on(self.store.commit(batch)).map_err(cannot("commit"))?;
            Ok(watch.stop(COMMIT))
        })
    }
}

impl Drop for Library {
    fn drop(&mut self) {
        self.runtime.block_on(self.store.close());
    }
}
