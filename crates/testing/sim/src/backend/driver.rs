//! The tasks of a process around its backend. They do the same as the daemon: `load` in
//! `crates/program/daemon/src/sidecar.rs`, `store_tasks.rs` and `check_ins.rs`.

use std::sync::Arc;
use std::time::Duration;

use aft_core::{Commit, Timestamp};
use aft_node::{Event, OpId, StoreRequest, store_requests};
use aft_storage::horizon::{Horizon, HorizonKeeper};
use aft_storage::runtime::Runtime;
use aft_storage::{
    ClockReading, LogEnd, LogPage, LogPosition, LogScope, Storage, StorageError, end_of_long_log,
};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Incarnation, SimulatedStore};
use crate::Flaw;
use crate::site::FOLLOWED_EACH;

/// How long a process repeats a step of its start that fails.
const REPEATED_FOR: Duration = Duration::from_secs(30);
const OPENING_PAUSE: Duration = Duration::from_millis(500);
const LOG_PAUSE: Duration = Duration::from_millis(200);
const CHECK_IN_PAUSE: Duration = Duration::from_millis(50);
const CLEAR_UP_PAUSE: Duration = Duration::from_secs(2);
const MAINTAINED_EACH: Duration = Duration::from_secs(1);

/// What the tasks report to the world.
pub(super) enum Message {
    /// The store is open and its log was read, so the node can serve.
    Opened(Box<OpenStore>),
    /// The store could not be opened, or its log could not be read.
    Failed(StorageError),
    /// An event for the node.
    Event(Event),
    /// The store was closed.
    Closed,
}

/// A store whose log was read to the end.
pub(super) struct OpenStore {
    pub(super) store: Arc<dyn Storage>,
    /// All commits in the log.
    pub(super) commits: Vec<Arc<Commit>>,
    /// Whether a part of the log was unreadable.
    pub(super) is_damaged: bool,
    /// The end of the log.
    position: LogPosition,
    /// Set if the node starts at the end of the log. `commits` are then only for the judge.
    pub(super) skipped_to: Option<LogEnd>,
    clock: Option<ClockReading>,
    /// When the last sweep has ended, if the store keeps this time.
    pub(super) last_sweep: Option<Timestamp>,
    /// The horizon from before the log was read.
    pub(super) horizon: Option<Horizon>,
    pub(super) keeper: HorizonKeeper,
}

/// Runs a backend. Each task has a clone of its own.
#[derive(Clone)]
pub(super) struct Driver {
    runtime: Arc<dyn Runtime>,
    /// Messages that the world has not received yet.
    messages: Arc<Mutex<Vec<Message>>>,
    /// With [`Flaw::Secretive`], the node is not told about unreadable log entries.
    hides_damage: bool,
    /// Whether the node begins at the end of the log, at its start and after a failover, if the store allows that.
    pub(super) skips_log: bool,
    pub(super) is_ephemeral: bool,
    pub(super) check_in_wish: Arc<Notify>,
}

impl Driver {
    pub(super) fn new(runtime: Arc<dyn Runtime>, flaw: Option<Flaw>) -> Self {
        let hides_damage = flaw == Some(Flaw::Secretive);
        Self {
            runtime,
            messages: Arc::default(),
            hides_damage,
            skips_log: false,
            is_ephemeral: false,
            check_in_wish: Arc::default(),
        }
    }

    pub(super) fn take_messages(&self) -> Vec<Message> {
        std::mem::take(&mut self.messages.lock())
    }

    fn send(&self, message: Message) {
        self.messages.lock().push(message);
    }

    fn tell(&self, event: Event) {
        self.send(Message::Event(event));
    }

    /// Opens the store and reads its log.
    pub(super) async fn open(
        self,
        service: Arc<dyn SimulatedStore>,
        incarnation: Incarnation,
        keeper: HorizonKeeper,
    ) {
        let opened = self.try_to_open(&*service, incarnation, keeper).await;
        self.send(opened.map(Box::new).map_or_else(Message::Failed, Message::Opened));
    }

    async fn try_to_open(
        &self,
        service: &dyn SimulatedStore,
        incarnation: Incarnation,
        mut keeper: HorizonKeeper,
    ) -> Result<OpenStore, StorageError> {
        let store = self.repeat(OPENING_PAUSE, || service.open(incarnation.clone())).await?;
        let (mut commits, mut is_damaged) = (Vec::new(), false);
        let mut position = LogPosition::default();
        if self.is_ephemeral {
            let (skipped_to, clock, last_sweep, horizon) = Default::default();
            return Ok(OpenStore {
                store,
                commits,
                is_damaged,
                position,
                skipped_to,
                clock,
                last_sweep,
                horizon,
                keeper,
            });
        }
        let reading = if store.profile().is_shared { store.clock().await } else { None };
        let horizon = self.look(&mut keeper, &*store, reading).await.ok().flatten();
        loop {
            let read = || store.commits_since(&position, LogScope::All);
            let LogPage { commits: found, next, end, damaged } =
                self.repeat(LOG_PAUSE, read).await?;
            commits.extend(found);
            is_damaged |= damaged > 0 && !self.hides_damage;
            position = next;
            if end {
                break;
            }
        }
        let skipped_to = if self.skips_log { store.log_end().await.ok().flatten() } else { None };
        let position = skipped_to.as_ref().map_or(position, |end| end.position.clone());
        if store.profile().is_shared {
            // An error needs no handling, because maintenance runs again.
            let _ = store.maintain().await;
        }
        let last_sweep = store.last_sweep().await.unwrap_or(Some(Timestamp(0)));
        // This comes last, because the node takes the reading for a new one.
        let clock = if store.profile().is_shared { store.clock().await } else { None };
        Ok(OpenStore {
            store,
            commits,
            is_damaged,
            position,
            skipped_to,
            clock,
            last_sweep,
            horizon,
            keeper,
        })
    }

    /// Takes a step of the start, and repeats it while it fails for a reason that may pass.
    async fn repeat<T, F>(&self, pause: Duration, step: impl Fn() -> F) -> Result<T, StorageError>
    where
        F: Future<Output = Result<T, StorageError>>,
    {
        let mut failed_since = None;
        loop {
            match step().await {
                Err(error) if may_pass(&error) => {
                    let now = self.runtime.since_boot();
                    if now >= *failed_since.get_or_insert(now) + REPEATED_FOR {
                        return Err(error);
                    }
                    self.runtime.sleep(pause).await;
                }
                done => return done,
            }
        }
    }

    /// Executes a request of the node.
    pub(super) async fn execute(self, store: Arc<dyn Storage>, op: OpId, request: StoreRequest) {
        let result = store_requests::execute(store, request).await;
        self.tell(Event::Stored { op, result });
    }

    /// Closes the store.
    pub(super) async fn close(self, store: Arc<dyn Storage>) {
        store.close().await;
        self.send(Message::Closed);
    }

    /// The tasks that run beside the node if other processes use the same store.
    pub(super) fn beside_node(&self, opened: &OpenStore) -> [aft_storage::runtime::Task; 3] {
        if let Some(reading) = opened.clock {
            self.tell(Event::StoreClock(reading));
        }
        let store = || opened.store.clone();
        [
            Box::pin(self.clone().follow(store(), opened.position.clone(), opened.keeper.clone())),
            Box::pin(self.clone().maintain(store())),
            Box::pin(self.clone().recover_dead_logs(store())),
        ]
    }

    /// Looks for commits of other processes in the log.
    async fn follow(
        self,
        store: Arc<dyn Storage>,
        mut position: LogPosition,
        mut keeper: HorizonKeeper,
    ) {
        let mut begins = true;
        let (mut scope, mut failovers) = (LogScope::Others, 0);
        let mut history = 0;
        loop {
            if std::mem::take(&mut begins) {
                self.tell(Event::LogScanStarted);
                // The node must know of the scan before the log is read. So this task waits until the event has arrived.
                self.runtime.sleep(Duration::from_nanos(1)).await;
            }
            let (page, reading) = store.commits_and_clock(&position, scope).await;
            reading.into_iter().for_each(|reading| self.tell(Event::StoreClock(reading)));
            if store.failovers() != failovers {
                let end = if self.skips_log { end_of_long_log(&*store, 0).await } else { None };
                self.tell(Event::StoreFailedOver);
                if end.is_some() {
                    self.tell(Event::LogSkipped);
                }
                position = end.map(|end| end.position).unwrap_or_default();
                scope = LogScope::All;
                failovers = store.failovers();
                // The node must have dropped its own commits before the log is read. Otherwise it could miss one.
                begins = true;
                continue;
            }
            if std::mem::replace(&mut history, store.history()) != history {
                self.tell(Event::StoreHistory(history));
            }
            let mut is_end = true;
            // After an error, the next read continues at the same position.
            if let Ok(page) = page {
                (position, is_end) = (page.next, page.end);
                if !page.commits.is_empty() {
                    self.tell(Event::CommitsInLog(page.commits));
                }
                if page.damaged > 0 && !self.hides_damage {
                    self.tell(Event::LogDamaged);
                }
                if is_end && self.look_at_horizon(&mut keeper, &*store, reading).await {
                    scope = LogScope::Others;
                    self.tell(Event::LogScanFinished);
                }
            }
            if is_end {
                begins = true;
                self.runtime.sleep(FOLLOWED_EACH).await;
            }
        }
    }

    async fn look(
        &self,
        keeper: &mut HorizonKeeper,
        store: &dyn Storage,
        reading: Option<ClockReading>,
    ) -> Result<Option<Horizon>, StorageError> {
        keeper.look_at(store, reading, self.runtime.wall_ns(), self.runtime.since_boot()).await
    }

    /// Returns `false` if a look was due and has failed.
    async fn look_at_horizon(
        &self,
        keeper: &mut HorizonKeeper,
        store: &dyn Storage,
        reading: Option<ClockReading>,
    ) -> bool {
        let found = self.look(keeper, store, reading).await;
        found.iter().flatten().for_each(|horizon| self.tell(Event::StoreHorizon(*horizon)));
        found.is_ok()
    }

    /// The only task beside an ephemeral node.
    pub(super) async fn check_in_when_wanted(
        self,
        store: Arc<dyn Storage>,
        mut keeper: HorizonKeeper,
    ) {
        let mut failovers = store.failovers();
        let mut is_first = true;
        loop {
            self.check_in_wish.notified().await;
            let reading = loop {
                self.tell(Event::LogScanStarted);
                self.runtime.sleep(Duration::from_nanos(1)).await;
                match store.check_in().await {
                    Ok(reading) => break reading,
                    Err(_) => self.runtime.sleep(CHECK_IN_PAUSE).await,
                }
            };
            if store.failovers() != failovers {
                failovers = store.failovers();
                self.tell(Event::StoreFailedOver);
            }
            self.tell(Event::StoreHistory(store.history()));
            self.tell(Event::StoreClock(reading));
            if std::mem::take(&mut is_first) {
                self.look_at_horizon(&mut keeper, &*store, Some(reading)).await;
                self.tell(Event::LogScanFinished);
            } else {
                self.tell(Event::LogScanFinished);
                self.look_at_horizon(&mut keeper, &*store, Some(reading)).await;
            }
        }
    }

    async fn maintain(self, store: Arc<dyn Storage>) {
        loop {
            // An error needs no handling, because maintenance runs again.
            let _ = store.watch_format().await;
            if store.newer_format().is_none() {
                let _ = store.maintain().await;
            }
            self.runtime.sleep(MAINTAINED_EACH).await;
        }
    }

    async fn recover_dead_logs(self, store: Arc<dyn Storage>) {
        self.runtime.sleep(store.profile().write_delay_max.unwrap_or_default()).await;
        loop {
            match store.recover_dead_logs(self.runtime.wall_ns()).await {
                Ok(commits) => return self.tell(Event::CommitsInLog(commits)),
                Err(_) => self.runtime.sleep(CLEAR_UP_PAUSE).await,
            }
        }
    }
}

/// Whether the reason of an error may pass without a change by an operator.
pub(super) fn may_pass(error: &StorageError) -> bool {
    matches!(error, StorageError::Unconfirmed(_) | StorageError::Refused(_))
}
