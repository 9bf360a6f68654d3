//! `aft gc`: sweeps a store for garbage that no sidecar collected. Several processes can share the work by hashing.
//!
//! Sidecars sweep their stores themselves. A process that does nothing else is useful for a store without running
//! sidecars, and for a shared store that is so large that the sidecars would take long.

use std::time::Duration;

use serde::Serialize;
use tokio::time::sleep;

use crate::offline::{OfflineError, OpenStore};
use aft_config::{Config, node_config};
use aft_node::NodeConfig;
use aft_ops::clock::Clock;
use aft_ops::io_runtime::io_runtime;
use aft_ops::logging::LogOnChange;
use aft_ops::signals::Signals;
use aft_storage::horizon::{Horizon, HorizonKeeper};
use aft_storage::memory::MemoryStore;
use aft_storage::{ClockReading, Share, Storage, StorageError, Sweep, Swept};

/// Number of sweeps after which `--once` ends. The second sweep finds the records whose last versions the first one
/// deleted.
const PASSES_ONCE: u64 = 2;
/// With `--once`, a failed call is repeated this number of times before the process gives up.
const TRIES: u32 = 10;
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(1);

/// Why the garbage was not collected, or not completely.
#[derive(Debug, thiserror::Error)]
pub enum GcError {
    /// The store cannot be opened.
    #[error(transparent)]
    Offline(#[from] OfflineError),
    /// Only sidecars can sweep this kind of store.
    #[error(
        "only sidecars can sweep this store, because each sidecar sweeps the log that it has written. aft gc has \
         nothing to do here"
    )]
    SidecarsOnly,
    /// This machine's clock is wrong, so the age of garbage is not known. Holds the allowed difference.
    #[error(
        "this machine's clock differs from the store's clock by more than {0:?} (--clock-bound), so aft gc could \
         delete outcomes that are still needed. Set the clock"
    )]
    Clock(Duration),
    /// The store failed too often in a row. Holds the last error.
    #[error("gave up after {TRIES} tries: {0}")]
    Store(StorageError),
    /// The operating system refused a signal handler.
    #[error("the operating system refused handlers of SIGTERM and SIGINT: {0}")]
    System(#[from] std::io::Error),
}

/// The options of `aft gc`.
#[derive(Debug, Clone, Copy)]
pub struct GcOptions {
    /// The part of the garbage that this process deletes.
    pub share: Share,
    /// Whether to end after two complete sweeps. Otherwise the process sweeps until a signal ends it.
    pub once: bool,
    /// The most entries that the process examines in a second. `None`: no limit.
    pub entries_per_s: Option<u32>,
}

/// The work that was done since the start.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub struct GcSummary {
    /// Number of complete sweeps.
    pub passes: u64,
    /// Total of all sweeps: entries that were examined, and garbage that was deleted.
    pub swept: Swept,
    /// Time since the start, in seconds.
    pub seconds: f64,
}

/// Sweeps the store until the work is done, or until SIGTERM or SIGINT arrives. Calls `progress` with the totals after
/// each call of the store.
pub fn run(
    config: &Config,
    options: &GcOptions,
    progress: impl FnMut(&GcSummary),
) -> Result<GcSummary, GcError> {
    OpenStore::to_sweep(config)?.run(async |store| {
        if !store.profile().collects_garbage {
            return Err(GcError::SidecarsOnly);
        }
        sweep(Target::Store(store), node_config(config, store, 0), options, progress).await
    })
}

/// Takes a step of a sweep in another process. The error is a text for the user.
pub type RemoteStep<'a> = &'a mut dyn FnMut(&Sweep) -> Result<Swept, String>;

/// Does what [`run`] does, for an embedded store that another process has open.
pub fn run_remotely(
    config: &Config,
    options: &GcOptions,
    step: RemoteStep<'_>,
    progress: impl FnMut(&GcSummary),
) -> Result<GcSummary, GcError> {
    // The times of a sweep depend on the options alone.
    let config = node_config(config, &MemoryStore::default(), 0);
    io_runtime()?.block_on(sweep(Target::Remote(step), config, options, progress))
}

async fn sweep(
    target: Target<'_>,
    mut config: NodeConfig,
    options: &GcOptions,
    progress: impl FnMut(&GcSummary),
) -> Result<GcSummary, GcError> {
    let most = options.entries_per_s.map_or(usize::MAX, |most| most as usize);
    config.sweep_entries = config.sweep_entries.min(most);
    let keeper = HorizonKeeper::of_command(config.retention());
    let (horizon, done) = Default::default();
    let mut sweeper =
        Sweeper { target, options: *options, config, keeper, horizon, done, progress };
    let mut signals = Signals::listen()?;
    tokio::select! {
        ended = sweeper.run() => ended?,
        name = signals.termination() => tracing::info!(event = "daemon.ending", "{name}: ending"),
    }
    Ok(sweeper.done)
}

enum Target<'a> {
    Store(&'a dyn Storage),
    Remote(RemoteStep<'a>),
}

struct Sweeper<'a, P> {
    target: Target<'a>,
    options: GcOptions,
    config: NodeConfig,
    keeper: HorizonKeeper,
    horizon: Horizon,
    done: GcSummary,
    progress: P,
}

impl<P: FnMut(&GcSummary)> Sweeper<'_, P> {
    async fn run(&mut self) -> Result<(), GcError> {
        let clock = Clock::start();
        let mut error_log = LogOnChange::new("cannot sweep the store");
        let mut failures = 0;
        loop {
            let began = clock.elapsed();
            let reading = match self.target {
                Target::Store(store) => store.clock().await,
                Target::Remote(_) => None,
            };
            let now_ns = clock.now().wall_ns;
            let bound = self.config.clock_bound;
            if reading.is_some_and(|reading| reading.differs_by_more(now_ns, bound)) {
                return Err(GcError::Clock(bound));
            }
            let swept = match self.step(reading, clock).await {
                Err(error) if self.options.once && failures == TRIES => {
                    return Err(GcError::Store(error));
                }
                result => error_log.note(result),
            };
            let Some(swept) = swept else {
                failures += 1;
                sleep(PAUSE_AFTER_FAILURE).await;
                continue;
            };
            failures = 0;
            self.done.swept += swept;
            self.done.seconds = clock.elapsed().as_secs_f64();
            self.done.passes += u64::from(swept.end);
            (self.progress)(&self.done);
            if swept.end && self.is_over() {
                return Ok(());
            }
            sleep(self.pause(&swept, clock.elapsed().saturating_sub(began))).await;
        }
    }

    /// One step of the sweep, unless a newer version of aft has changed the format.
    async fn step(
        &mut self,
        reading: Option<ClockReading>,
        clock: Clock,
    ) -> Result<Swept, StorageError> {
        if let Target::Store(store) = self.target {
            store.watch_format().await?;
            if let Some(horizon) = self.keeper.look(store, reading, clock.elapsed()).await? {
                self.note_horizon(horizon);
            }
        }
        let now_ns = clock.now().wall_ns;
        let ended_before = self.config.superseded_before(now_ns);
        let share = self.options.share;
        let sweep = self.config.sweep(now_ns, Some(now_ns), ended_before, share, &self.horizon);
        match &mut self.target {
            Target::Store(store) => store.sweep(&sweep).await,
            Target::Remote(step) => step(&sweep).map_err(StorageError::Unconfirmed),
        }
    }

    fn note_horizon(&mut self, horizon: Horizon) {
        let own = self.config.retention();
        let kept = horizon.retention.longest(own);
        if kept != self.horizon.retention.longest(own) && kept != own {
            tracing::warn!(
                event = "gc.kept_longer",
                "garbage stays for longer than the options of this command say, because the store keeps {kept}; see aft retention"
            );
        }
        self.horizon = horizon;
    }

    /// Logs a complete sweep. Returns whether it was the last one.
    fn is_over(&self) -> bool {
        let GcSummary { passes, swept, seconds } = self.done;
        tracing::info!(
            event = "gc.swept",
            passes,
            entries = swept.looked_at,
            versions = swept.versions,
            records = swept.records,
            outcomes = swept.outcomes,
            orphans = swept.orphans,
            seconds,
            "swept the whole store; the numbers are totals since the start"
        );
        self.options.once && passes >= PASSES_ONCE
    }

    /// The pause after a call of the store that took the time `took`.
    fn pause(&self, swept: &Swept, took: Duration) -> Duration {
        if swept.end && !self.options.once {
            return self.config.sweep_each;
        }
        let Some(per_s) = self.options.entries_per_s else { return Duration::ZERO };
        let due = swept.looked_at as f64 / f64::from(per_s.max(1));
        Duration::from_secs_f64(due).saturating_sub(took)
    }
}
