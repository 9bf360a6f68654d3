//! The process of one incarnation of a node: opens its store on the virtual clock, then runs the node's requests and
//! the tasks beside the node.

use std::sync::Arc;
use std::time::Duration;

use aft_core::{Commit, Outcome, TransactionId};
use aft_node::{Event, OpId, StoreRequest, StoreResult};
use aft_storage::horizon::HorizonKeeper;
use aft_storage::{Storage, StorageError};
use parking_lot::Mutex;

use super::driver::{Driver, Message, OpenStore, may_pass};
use super::tasks::Tasks;
use super::wire::Wire;
use super::{Incarnation, SimulatedStore};
use crate::Flaw;
use crate::ephemeral::SNAPSHOT_NAME;
use crate::history::DurableCommit;
use crate::world::{SimEvent, World, decode};

/// Longest time, in milliseconds, until a process dies that is to die during its start. Most starts take about as long.
const STARTS_MS: u64 = 50;
/// A start is short, so a process dies during its start this many times as often as during one event.
const START_WEIGHT: f64 = 5.0;
/// Time within which a store answers, and a process starts, at the end of a run.
const ANSWERS_WITHIN: Duration = Duration::from_secs(60);

/// The process of one incarnation, with its backend and all tasks.
pub(crate) struct Process {
    /// The store. `None` until its log was read.
    store: Option<Arc<dyn Storage>>,
    /// The commits that the log had at the start. `None` if a part of the log was unreadable.
    log_at_start: Option<Vec<Arc<Commit>>>,
    /// Whether a call of this process failed, or was slow.
    pub(super) met_fault: bool,
    wire: Wire,
    tasks: Tasks,
    driver: Driver,
}

impl Process {
    fn new(wire: Wire, tasks: Tasks, flaw: Option<Flaw>) -> Self {
        let driver = Driver::new(tasks.runtime(), flaw);
        Self { store: None, log_at_start: None, met_fault: false, wire, tasks, driver }
    }

    fn open(
        &mut self,
        service: Arc<dyn SimulatedStore>,
        node: String,
        name: String,
        keeper: HorizonKeeper,
    ) {
        let (wire, runtime) = (self.wire.clone(), self.tasks.runtime());
        let is_ephemeral = self.driver.is_ephemeral;
        let name = if is_ephemeral { SNAPSHOT_NAME.to_owned() } else { name };
        let incarnation = Incarnation { node, name, is_ephemeral, wire, runtime };
        self.tasks.spawn(self.driver.clone().open(service, incarnation, keeper));
    }

    /// Starts the tasks beside the node.
    fn serve(&mut self, opened: OpenStore) {
        if self.driver.is_ephemeral {
            self.tasks.spawn(
                self.driver.clone().check_in_when_wanted(opened.store.clone(), opened.keeper),
            );
            self.store = Some(opened.store);
            return;
        }
        if opened.store.profile().is_shared {
            let tasks = self.driver.beside_node(&opened);
            tasks.into_iter().for_each(|task| self.tasks.spawn(task));
        }
        self.store = Some(opened.store);
        self.log_at_start = (!opened.is_damaged).then_some(opened.commits);
    }

    pub(crate) fn submit(&mut self, op: OpId, request: StoreRequest) {
        if let Some(store) = self.store.clone() {
            self.tasks.spawn(self.driver.clone().execute(store, op, request));
        }
    }

    /// Asks for a check-in of an ephemeral node.
    pub(crate) fn check_in(&mut self) {
        self.driver.check_in_wish.notify_one();
    }

    /// Closes the store, and then ends the process.
    pub(crate) fn close(&mut self) {
        if let Some(store) = self.store.clone() {
            self.tasks.spawn(self.driver.clone().close(store));
        }
    }

    /// Time at which a sleeping task goes on.
    pub(crate) fn next_timer(&self) -> Option<Duration> {
        self.tasks.next_timer()
    }
}

/// Whether the request with this result may have deleted something. Most sweeps delete nothing.
fn may_have_deleted(result: &StoreResult) -> bool {
    match result {
        StoreResult::Done(Ok(())) => true,
        StoreResult::Swept(Ok(swept)) => {
            swept.versions + swept.records + swept.outcomes + swept.orphans > 0
        }
        _ => false,
    }
}

impl World<'_> {
    /// The process of a new incarnation begins to open its store. The node starts when the log was read.
    pub(crate) fn start_process(&mut self, site: usize) {
        let Some(service) = self.service.clone() else { return };
        let (now, incarnation) = (self.now(site), self.incarnation(site));
        let wire = Wire::new(self.service_clock.clone());
        let mut process = Process::new(wire, Tasks::new(now), self.options.flaw);
        process.driver.skips_log = self.skips_log(site);
        process.driver.is_ephemeral = self.is_ephemeral(site);
        process.open(
            service,
            self.address(site).to_string(),
            incarnation.to_string(),
            self.new_keeper(site),
        );
        self.sites[site].process = Some(process);
        if self.rng.f64() < self.faults.crash * START_WEIGHT {
            let delay = Duration::from_millis(self.rng.u64(0..STARTS_MS));
            self.schedule(delay, SimEvent::DieEarly { site, incarnation });
        }
        self.with_process(site, |_| {});
    }

    /// Ends a process that does not serve yet.
    pub(crate) fn die_early(&mut self, site: usize) {
        if self.sites[site].node.is_none() {
            self.report.counts.note("node: crashes during its start");
            self.crash(site);
        }
    }

    /// Calls a function of a node's process, and runs the process until all its tasks wait.
    pub(crate) fn with_process(&mut self, site: usize, act: impl FnOnce(&mut Process)) {
        let now = self.now(site);
        let Some(process) = &mut self.sites[site].process else { return };
        act(process);
        process.tasks.run(now);
        let (messages, sent) = (process.driver.take_messages(), process.wire.take_sent());
        if self.note_news() {
            return self.crash(site);
        }
        sent.into_iter().for_each(|call| self.call_is_sent(site, call));
        messages.into_iter().for_each(|message| self.receive(site, message));
    }

    fn receive(&mut self, site: usize, message: Message) {
        match message {
            Message::Event(event) => {
                if let Event::Stored { result, .. } = &event
                    && may_have_deleted(result)
                {
                    self.newest_is_there("garbage was collected");
                }
                let incarnation = Some(self.incarnation(site));
                self.schedule(Duration::ZERO, SimEvent::Arrive { site, incarnation, event });
            }
            Message::Opened(opened) => {
                // A request of the last process may have taken effect without an answer. The new process may collect the commit.
                let ids =
                    opened.commits.iter().map(|commit| commit.version.writer.transaction_id());
                ids.collect::<Vec<_>>().iter().for_each(|id| self.look_for_commit(id));
                let store = Some(&*opened.store);
                match &opened.skipped_to {
                    Some(end) => self.start_node_at(site, end, store),
                    None => self.start_node(site, &opened.commits, opened.is_damaged, store),
                }
                if let (Some(node), Some(horizon)) = (&mut self.sites[site].node, opened.horizon) {
                    node.start_at_horizon(horizon);
                }
                let now = self.now(site);
                let hoards = self.options.flaw == Some(Flaw::Hoarding);
                let last_sweep = opened.last_sweep.filter(|_| !hoards);
                if let (Some(node), Some(ended)) = (&mut self.sites[site].node, last_sweep) {
                    node.note_last_sweep(now, ended);
                }
                self.with_process(site, |process| process.serve(*opened));
            }
            Message::Failed(error) => self.could_not_open(site, &error),
            Message::Closed => self.crash(site),
        }
    }

    /// Whether a process that ends in order closes its store first. No other process can use the store before that.
    pub(crate) fn closes_store(&self, site: usize) -> bool {
        let process = self.sites[site].process.as_ref();
        let store = process.and_then(|process| process.store.as_ref());
        store.is_some_and(|store| !store.profile().is_shared)
    }

    /// The process ends, and starts again later. This is a violation unless calls failed, the disk is full, or data was damaged.
    fn could_not_open(&mut self, site: usize, error: &StorageError) {
        self.note(site, 0, error);
        self.report.counts.note("node: cannot open its store");
        let met_fault = self.sites[site].process.as_ref().is_some_and(|process| process.met_fault);
        let is_full = self.service.as_ref().is_some_and(|service| service.is_full());
        let is_excused = if may_pass(error) { met_fault || is_full } else { self.is_unreadable };
        if !is_excused {
            self.broken("a store can be opened", format!("node {}: {error}", site + 1));
        }
        self.crash(site);
    }

    /// Sends a request to the store of a node, at the end of a run. `None` if the run uses the store in memory.
    pub(crate) fn ask_store<T: Send + 'static, F>(
        &mut self,
        ask: impl FnOnce(Arc<dyn Storage>) -> F,
    ) -> Option<Result<T, StorageError>>
    where
        F: Future<Output = Result<T, StorageError>> + Send + 'static,
    {
        self.service.as_ref()?;
        let site = self.remaining_sites().first().copied()?;
        let answer = Arc::new(Mutex::new(None));
        self.with_process(site, |process| {
            let Some(store) = process.store.clone() else { return };
            let (slot, request) = (answer.clone(), ask(store));
            process.tasks.spawn(async move {
                let answer = request.await;
                *slot.lock() = Some(answer);
            });
        });
        self.advance_until(|_| answer.lock().is_some());
        let answer = answer.lock().take();
        Some(answer.unwrap_or_else(|| Err(StorageError::Unconfirmed("no answer".to_owned()))))
    }

    /// Restarts a node at the end of a run. Returns the commits that the new process finds in the log, or `None` if it finds
    /// that a part of the log is unreadable.
    pub(crate) fn log_of_next_start(&mut self) -> Option<Vec<Arc<Commit>>> {
        let site = self.restart_one()?;
        self.sites[site].process.as_ref()?.log_at_start.clone()
    }

    /// Restarts a node at the end of a run, and waits until it serves. Returns the node's site.
    pub(crate) fn restart_one(&mut self) -> Option<usize> {
        let site = self.remaining_sites().first().copied()?;
        (self.sites[site].node, self.sites[site].process) = (None, None);
        self.restart(site);
        self.advance_until(|world| world.sites[site].node.is_some());
        if self.sites[site].node.is_none() {
            self.broken("comes back", format!("node {} did not start again", site + 1));
            return None;
        }
        Some(site)
    }

    /// Lets time pass until a condition is fulfilled.
    fn advance_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        let end = self.elapsed + ANSWERS_WITHIN;
        while self.elapsed < end && !is_done(self) {
            self.advance(Duration::from_millis(10));
        }
    }

    /// Notes the commit of a transaction id, if the service has one. The decision may be old.
    pub(crate) fn look_for_commit(&mut self, id: &TransactionId) {
        // An id that does not tell its age can commit again after its outcome was forgotten.
        if self.landed_ids.contains(id) && id.created_ns().is_some() {
            return;
        }
        let Some(service) = &self.service else { return };
        let Some(Outcome::Committed(commit)) = service.outcome(id) else { return };
        // What remains of a collected commit has no keys.
        if self.landed.contains(&commit.version) {
            return;
        }
        if commit.keys.is_empty() {
            return self.history.note_empty(&commit.version.writer, self.elapsed, true);
        }
        let values = service.values(&commit).into_iter().map(|value| decode(&value?)).collect();
        self.land(DurableCommit::with(self.elapsed, commit, values));
    }
}
