//! The run itself: the queue of simulated events on a virtual clock.
//!
//! Nodes, store, network and the other parts each have a file of their own, with their part of [`World`]'s methods.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::hash::{BuildHasher, Hash, Hasher};
use std::io::Write;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use foldhash::fast::{FixedState, FoldHasher};

use super::absences::Absence;
use super::backend::{self, SentCall, ServiceClock, SimulatedStore, WireFault};
use super::clients::{self, Actor, Clients};
use super::door::calls::Severity;
use super::door::{DoorEvent, DoorRun};
use super::ephemeral::Ephemerals;
use super::failover::FailoverSnapshot;
use super::fault_profile::FaultProfile;
use super::flawed::Migrations;
use super::forgetting::Lull;
use super::history::{History, LogicalTime, Value};
use super::judge::Violation;
use super::manager::Manager;
use super::network::Network;
use super::site::{Due, Site};
use super::storage::{CommitWaiters, ReportMode};
use super::work::Steps;
use super::{Feature, Options, Report, StoreKind};
use aft_core::{Commit, Consistency, IdSource, Key, Outcome, Timestamp, TransactionId, Version};
use aft_node::{Address, ClientReply, Event, OpId, RequestId, StoreRequest};
use aft_storage::memory::MemoryStore;

/// Start of the virtual wall clock, in nanoseconds since the Unix epoch.
pub(super) const EPOCH_NS: u64 = 1_790_000_000_000_000_000;

/// A simulated event. An event with an incarnation happens only if that incarnation still runs.
pub(super) enum SimEvent {
    /// An event reaches a node.
    Arrive { site: usize, incarnation: Option<u64>, event: Event },
    /// The store executes a request and reports the result.
    Do { site: usize, incarnation: u64, op: OpId, request: StoreRequest, report: ReportMode },
    /// A reply reaches its client.
    Answer { request_id: RequestId, answer: ClientReply },
    /// A client takes its next step.
    Step(Actor),
    /// A node restarts.
    Restart { site: usize },
    /// A frozen node goes on.
    Thaw { site: usize, incarnation: u64 },
    /// Nodes are cut off from each other, or reach each other again.
    ChangeNetwork,
    /// A clock is set.
    SetClock,
    /// Another program writes past the sidecar.
    Foreign,
    /// The occasional events are drawn.
    Disturb,
    /// A drained node ends.
    End { site: usize, incarnation: u64 },
    /// The manager reads the store's log.
    Manage,
    /// The store returns to an earlier state.
    FailOver { before: FailoverSnapshot },
    /// A backend's call reaches the service.
    Execute { site: usize, incarnation: u64, number: u64, call: SentCall, report: ReportMode },
    /// The answer to a call reaches the backend, or the backend learns of the fault.
    Answered { site: usize, incarnation: u64, call: SentCall, fault: Option<WireFault> },
    /// A node looks for commits of others in the store in memory.
    Follow { site: usize, incarnation: u64 },
    /// A process dies, unless its node serves already.
    DieEarly { site: usize, incarnation: u64 },
    /// With the flaw `Haunted`, a dead node sends a heartbeat.
    Haunt { site: usize },
    /// Something passes between a door and its clients.
    Door(DoorEvent),
}

/// Where the clients of a run send their requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Workload {
    Node,
    /// Each node has a door. Only the occasional events of `disturb.rs` pass it by.
    Door,
}

pub(super) struct World<'a> {
    pub(super) rng: Rng,
    pub(super) elapsed: Duration,
    pub(super) options: Options,
    pub(super) history: History,
    pub(super) faults: FaultProfile,
    pub(super) consistency: &'a dyn Fn() -> Box<dyn Consistency>,
    pub(super) sites: Vec<Site>,
    pub(super) network: Network,
    /// The store in memory, which the nodes use if there is no service.
    pub(super) store: Arc<MemoryStore>,
    /// The service under the nodes' backends.
    pub(super) service: Option<Arc<dyn SimulatedStore>>,
    pub(super) service_clock: ServiceClock,
    /// Number of calls to the service so far.
    pub(super) calls_sent: u64,
    /// Time of the last call that the service never answers.
    pub(super) last_hung_call: Option<Duration>,
    /// The seed of the run.
    pub(super) seed: u64,
    /// Transaction ids for which a node has sent a commit to its backend.
    pub(super) sent_ids: BTreeSet<TransactionId>,
    pub(super) landed: BTreeSet<Version>,
    /// Transaction ids that committed with writes.
    pub(super) landed_ids: BTreeSet<TransactionId>,
    /// The latest committed version of each key.
    pub(super) newest: BTreeMap<Key, Version>,
    /// The greatest timestamp of a guarded commit. The store refuses older writes of the keys that the commit has checked.
    pub(super) guarded_up_to: Timestamp,
    pub(super) clients: Clients,
    pub(super) workload: Workload,
    pub(super) doors: DoorRun,
    pub(super) lull: Lull,
    pub(super) absence: Option<Absence>,
    pub(super) ephemerals: Ephemerals,
    pub(super) report: Report,
    pub(super) incarnations: u64,
    pub(super) commit_waiters: CommitWaiters,
    /// Requests that a flaw has answered.
    pub(super) answered_early: BTreeSet<RequestId>,
    pub(super) migrations: Migrations,
    pub(super) manager: Manager,
    pub(super) forger: IdSource,
    /// Commits that do not exist, but were announced to nodes.
    pub(super) forged: Vec<Arc<Commit>>,
    /// Commits whose log entry in the store in memory is unreadable.
    pub(super) damaged: BTreeSet<Version>,
    /// Whether any data was damaged.
    pub(super) is_damaged: bool,
    /// Whether data was damaged that the store cannot repair, so that some reads may fail until the end.
    pub(super) is_unreadable: bool,
    /// The merged sets in the store.
    pub(super) sets: BTreeMap<Key, BTreeSet<Value>>,
    /// The elements that clients were told to be merged.
    pub(super) merged: Vec<(Key, Value)>,
    /// The steps of the nodes' consistency levels.
    pub(super) steps: Steps,
    /// The scheduled events, in the order of their times. Boxed, because the map moves its entries.
    queue: BTreeMap<(Duration, u64), Box<SimEvent>>,
    queued: u64,
    tickets: u64,
    moments: LogicalTime,
    last_value: Value,
    requests: usize,
    /// Time of the next check for unanswered requests.
    look_at: Duration,
    fingerprint: FoldHasher<'static>,
}

static SEEDLESS: LazyLock<FixedState> = LazyLock::new(|| FixedState::with_seed(0));

impl<'a> World<'a> {
    pub(super) fn new(
        seed: u64,
        options: &Options,
        workload: Workload,
        consistency: &'a dyn Fn() -> Box<dyn Consistency>,
    ) -> Self {
        let service = backend::service(options, seed);
        let mut options = options.clone();
        if service.as_ref().is_some_and(|service| !service.is_shared()) {
            options.nodes = 1;
        }
        let mut rng = Rng::with_seed(seed);
        let mut faults = FaultProfile::draw(&mut rng, options.nodes);
        if options.fair {
            faults.make_fair();
        }
        faults.fit(&options);
        if workload == Workload::Door {
            options.clients = 0;
            faults.fit_doors(options.nodes);
            if options.feature.is_some() && rng.bool() {
                faults.make_clocks_exact();
            }
        }
        if let Some(service) = &service {
            faults.draw_further(&mut rng, service.further_faults());
        }
        // A chain needs hundreds of calls to Anna, so hardly any gets through under the usual rates of faults.
        let is_on_anna = matches!(options.store, StoreKind::Anna | StoreKind::AnnaIsolation);
        if is_on_anna
            && matches!(options.feature, Some(Feature::Chains | Feature::Sets))
            && rng.bool()
        {
            faults.make_mild();
        }
        match (options.feature == Some(Feature::Calls)).then(|| Severity::of(seed, &options)) {
            Some(Severity::Calm) => {
                faults = faults.calm();
                service.iter().for_each(|service| service.end_faults());
            }
            Some(Severity::Mild | Severity::Rivals) => faults.make_mild(),
            Some(Severity::Usual) | None => {}
        }
        // The plain keys of the store in memory take no members from commits. The catalog of DAGs is a set, too.
        faults.has_plain_keys &= !matches!(options.feature, Some(Feature::Sets | Feature::Calls));
        let store = match faults.has_plain_keys {
            true => MemoryStore::with_plain_keys(),
            false => MemoryStore::new(),
        };
        let store = if options.nodes > 1 || faults.is_shared { store.shared() } else { store };
        let ephemerals = Ephemerals::draw(seed, &options);
        let mut world = Self {
            rng,
            elapsed: Duration::ZERO,
            sites: Site::all(&options),
            clients: Clients::new(&options, ephemerals.first),
            ephemerals,
            workload,
            doors: DoorRun::new(seed, &options),
            lull: Lull::draw(seed, &options),
            absence: None,
            history: History::default(),
            faults,
            consistency,
            network: Network::default(),
            store: Arc::new(store),
            service,
            service_clock: ServiceClock::default(),
            calls_sent: 0,
            last_hung_call: None,
            seed,
            sent_ids: BTreeSet::new(),
            landed: BTreeSet::new(),
            landed_ids: BTreeSet::new(),
            newest: BTreeMap::new(),
            guarded_up_to: Timestamp::default(),
            report: Report::default(),
            incarnations: 0,
            commit_waiters: CommitWaiters::new(),
            answered_early: BTreeSet::new(),
            migrations: Migrations::default(),
            manager: Manager::default(),
            forger: IdSource::new(seed),
            forged: Vec::new(),
            damaged: BTreeSet::new(),
            is_damaged: false,
            is_unreadable: false,
            sets: BTreeMap::new(),
            merged: Vec::new(),
            steps: Steps::default(),
            options,
            queue: BTreeMap::new(),
            queued: 0,
            tickets: 0,
            moments: 0,
            last_value: 0,
            requests: 0,
            look_at: Duration::ZERO,
            fingerprint: SEEDLESS.build_hasher(),
        };
        for site in 0..world.sites.len() {
            world.restart(site);
        }
        clients::set_out(&mut world);
        if world.sites.len() > 1 {
            world.change_network();
        }
        if world.faults.has_manager {
            world.schedule(Duration::from_millis(300), SimEvent::Manage);
        }
        world.schedule(Duration::from_millis(100), SimEvent::Disturb);
        world.expect_steps();
        if world.service.is_some() || world.faults.has_plain_keys {
            world.plant_initial_values();
            world.schedule(Duration::from_millis(50), SimEvent::Foreign);
        }
        world
    }

    pub(super) fn run(mut self) -> (History, Report) {
        // A resident node does not wait for the transactions of an ephemeral one.
        self.history.is_fair =
            self.faults.is_fair() && !self.has_ephemerals() && !self.has_absences();
        self.history.retry_window = self.retry_window();
        while self.requests < self.options.requests && self.run_next(Duration::MAX) {}
        self.quiesce();
        (std::mem::take(&mut self.history), self.into_report())
    }

    pub(super) fn into_report(self) -> Report {
        Report { fingerprint: self.fingerprint.finish(), ..self.report }
    }

    /// Runs the next event, if it is due before `end`.
    pub(super) fn run_next(&mut self, end: Duration) -> bool {
        let due = self.next_due();
        let next = self.queue.first_key_value().map(|((at, _), _)| *at);
        let ticks = due.is_some_and(|(due, ..)| next.is_none_or(|next| due < next));
        match (due, self.queue.first_entry()) {
            (Some((at, site, due)), _) if ticks && at <= end => {
                self.elapsed = self.elapsed.max(at);
                match due {
                    Due::Tick => self.handle(site, Event::Tick),
                    Due::Door => self.run_door(site),
                    Due::Wake => self.with_process(site, |_| {}),
                }
            }
            (_, Some(first)) if !ticks && first.key().0 <= end => {
                let ((at, _), sim_event) = first.remove_entry();
                self.elapsed = self.elapsed.max(at);
                self.dispatch(*sim_event);
            }
            _ => return false,
        }
        if self.elapsed >= self.look_at {
            self.look_at = self.elapsed + Duration::from_millis(500);
            self.look_for_unanswered();
        }
        true
    }

    /// The earliest deadline of a running node or of its backend.
    fn next_due(&self) -> Option<(Duration, usize, Due)> {
        let due = |(place, site): (usize, &Site)| {
            let (at, due) = site.next_due()?;
            Some((at, place, due))
        };
        self.sites.iter().enumerate().filter_map(due).min()
    }

    fn dispatch(&mut self, sim_event: SimEvent) {
        if self.is_lost_by_absence(&sim_event) {
            return;
        }
        let Some(sim_event) = self.hold_if_frozen(sim_event) else { return };
        match sim_event {
            SimEvent::Arrive { site, incarnation, event } => {
                if incarnation.is_none_or(|incarnation| self.is_current(site, incarnation)) {
                    self.handle(site, event);
                }
            }
            SimEvent::Do { site, incarnation, op, request, report } => {
                self.store_does(site, incarnation, op, request, report);
            }
            SimEvent::Answer { request_id, answer } => {
                self.note(0, digest(&answer), &answer);
                clients::answered(self, request_id, answer);
            }
            SimEvent::Step(actor) => match self.rest_of_lull(actor) {
                Some(rest) => self.schedule(rest, SimEvent::Step(actor)),
                None => clients::step(self, actor),
            },
            SimEvent::Execute { site, incarnation, number, call, report } => {
                self.execute_call(site, incarnation, number, call, report);
            }
            SimEvent::Answered { site, incarnation, call, fault }
                if self.is_current(site, incarnation) =>
            {
                self.with_process(site, |_| call.answer(fault));
            }
            SimEvent::Follow { site, incarnation } if self.is_current(site, incarnation) => {
                self.follow(site)
            }
            SimEvent::DieEarly { site, incarnation } if self.is_current(site, incarnation) => {
                self.die_early(site);
            }
            SimEvent::Thaw { site, incarnation } if self.is_current(site, incarnation) => {
                self.thaw(site)
            }
            // The events were meant for a dead node.
            SimEvent::Answered { .. }
            | SimEvent::Follow { .. }
            | SimEvent::DieEarly { .. }
            | SimEvent::Thaw { .. } => {}
            SimEvent::Restart { site } => self.restart(site),
            SimEvent::ChangeNetwork => self.change_network(),
            SimEvent::SetClock => self.step_clock(),
            SimEvent::Foreign => self.write_past_the_sidecar(),
            SimEvent::Disturb => self.disturb(),
            SimEvent::End { site, incarnation } => self.end(site, incarnation),
            SimEvent::Manage => self.manage(),
            SimEvent::FailOver { before } => self.fail_over(before),
            SimEvent::Haunt { site } => self.haunt(site),
            SimEvent::Door(event) => self.door_event(event),
        }
    }

    pub(super) fn schedule(&mut self, delay: Duration, sim_event: SimEvent) {
        self.queued += 1;
        self.queue.insert((self.elapsed + delay, self.queued), Box::new(sim_event));
    }

    /// Whether a commit is still on its way to the store. No client may wait for it any more.
    pub(super) fn is_commit_under_way(&self) -> bool {
        self.is_scheduled(|what| {
            matches!(what, SimEvent::Do { request: StoreRequest::Commit(..), .. })
        })
    }

    pub(super) fn is_scheduled(&self, which: impl Fn(&SimEvent) -> bool) -> bool {
        self.queue.values().any(|what| which(what))
    }

    /// Number of requests that clients still make.
    pub(super) fn requests_left(&self) -> usize {
        self.options.requests.saturating_sub(self.requests)
    }

    /// Delays the queued events that fulfil a condition, each by its own time.
    pub(super) fn put_off(
        &mut self,
        which: impl Fn(&SimEvent) -> bool,
        mut delay: impl FnMut(&mut Rng) -> Option<Duration>,
    ) {
        let chosen: Vec<_> =
            self.queue.iter().filter(|(_, what)| which(what)).map(|(at, _)| *at).collect();
        for at in chosen {
            if let Some(delay) = delay(&mut self.rng)
                && let Some(sim_event) = self.queue.remove(&at)
            {
                self.schedule(delay, *sim_event);
            }
        }
    }

    /// Drops the queued events that fulfil a condition.
    pub(super) fn forget(&mut self, which: impl Fn(&SimEvent) -> bool) {
        self.queue.retain(|_, what| !which(what));
    }

    /// Sends a request to a node, which may be dead.
    pub(super) fn request(
        &mut self,
        site: usize,
        make: impl FnOnce(RequestId) -> Event,
    ) -> RequestId {
        self.tickets += 1;
        self.requests += 1;
        self.begin_lull(self.requests);
        let request_id = RequestId(self.tickets);
        let delay = Duration::from_micros(self.rng.u64(20..300));
        self.schedule(delay, SimEvent::Arrive { site, incarnation: None, event: make(request_id) });
        request_id
    }

    /// The next position in the order of what clients do and see.
    pub(super) fn moment(&mut self) -> LogicalTime {
        self.moments += 1;
        self.moments
    }

    pub(super) fn new_value(&mut self) -> Value {
        self.last_value += 1;
        self.last_value
    }

    pub(super) fn any_key(&mut self) -> Key {
        let number = self.rng.usize(0..self.options.keys);
        key(number)
    }

    pub(super) fn any_site(&mut self) -> usize {
        self.rng.usize(0..self.sites.len())
    }

    pub(super) fn address(&self, site: usize) -> Address {
        self.sites[site].address.clone()
    }

    /// The commit of a transaction id.
    pub(super) fn committed(&self, id: &TransactionId) -> Option<Arc<Commit>> {
        // The store may have deleted the commit, so the history is searched first.
        let mut landed = self.history.landed.iter().rev();
        let found = landed.find(|landed| landed.commit.version.writer.transaction_id() == *id);
        if let Some(landed) = found {
            return Some(landed.commit.clone());
        }
        let outcome = self.service.as_ref().and_then(|service| service.outcome(id));
        match outcome {
            Some(Outcome::Committed(commit)) => Some(commit),
            _ => None,
        }
    }

    pub(super) fn broken(&mut self, promise: &'static str, what: String) {
        self.report.violations.push(Violation { promise, what });
    }

    /// Adds an event to the run's fingerprint, and prints it if a trace is wanted.
    pub(super) fn note<T: Debug>(&mut self, site: usize, detail: u64, what: &T) {
        if self.options.trace {
            // The reader may have closed the pipe, as `head` does. The run goes on, and its summary reports the failure.
            let _ = writeln!(
                std::io::stdout(),
                "{:.6} n{} {what:?}",
                self.elapsed.as_secs_f64(),
                site + 1
            );
        }
        std::mem::discriminant(what).hash(&mut self.fingerprint);
        (self.elapsed, site, detail).hash(&mut self.fingerprint);
    }
}

/// Hash of a reply, for the fingerprint.
pub(super) fn digest(answer: &ClientReply) -> u64 {
    let mut hasher = SEEDLESS.build_hasher();
    match answer {
        ClientReply::Started(id) => id.hash(&mut hasher),
        ClientReply::Decided { id, committed, .. } => (id, committed).hash(&mut hasher),
        ClientReply::Values(values) => values.iter().for_each(|read| read.value.hash(&mut hasher)),
        ClientReply::Listed { keys, .. } => {
            keys.iter().for_each(|(key, read)| (key, &read.value).hash(&mut hasher));
        }
        ClientReply::Written(results) | ClientReply::Autocommitted { results, .. } => {
            results.iter().for_each(|r| r.is_ok().hash(&mut hasher));
        }
        ClientReply::Undecided { why, .. } | ClientReply::Refused(why) => {
            why.label().hash(&mut hasher)
        }
        ClientReply::Continued | ClientReply::Packed(_) | ClientReply::Report(_) => {}
    }
    hasher.finish()
}

pub(super) fn key(number: usize) -> Key {
    // The name is not empty, so it is a valid key.
    Key::parse(&format!("k{number}")).unwrap_or_else(|_| unreachable!())
}

pub(super) fn encode(value: Value) -> Bytes {
    Bytes::copy_from_slice(&value.to_be_bytes())
}

pub(super) fn decode(bytes: &[u8]) -> Option<Value> {
    Some(Value::from_be_bytes(bytes.try_into().ok()?))
}
