//! The life of one node. It starts, handles events, and crashes between any two effects. Then it restarts
//! with another incarnation and another wall clock. Or it freezes for a while without noticing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::backend::{Process, Request};
use super::clock::{CLOCK_BOUND, WallClock};
use super::history::LogicalTime;
use super::network::address;
use super::world::{SimEvent, Workload, World};
use super::{Flaw, Options, clients, counts};
use fastrand::Rng;

use aft_core::Commit;
use aft_door::Door;
use aft_node::{
    Address, AttemptEnd, Branch, ClientReply, Effect, Event, Node, NodeConfig, Now, PeerMessage,
    RequestId,
};
use aft_storage::horizon::HorizonKeeper;
use aft_storage::{GuardSupport, LogEnd, LogPage, LogPosition, Storage};

/// Largest number of nodes in a run.
pub const SITES_MAX: usize = 9;
/// Interval at which a node looks in the store for commits of others.
pub(super) const FOLLOWED_EACH: Duration = Duration::from_secs(1);
/// The writes of a dead node land within this number of microseconds. This is longer than the node's next
/// incarnations live.
const LATEST_US: u64 = 60_000_000;
/// Promised time for the answer to a commit or an abort, if the node lives.
pub(super) const OUTCOME_WITHIN: Duration = Duration::from_secs(10);
/// Promised time for the answer to every other request.
pub(super) const REQUEST_WITHIN: Duration = Duration::from_secs(4);
const ANSWERED: &str = "every request is answered in time";
/// Longer than the delay of any retry, and than the error of a wrong clock.
pub(super) const RETRY_WINDOW: Duration = Duration::from_secs(7200);
/// Shorter than the sleep of some clients. Half of it is still more than the difference of two right clocks.
pub(super) const SHORT_RETRY_WINDOW: Duration = Duration::from_secs(50);
const SWEPT_EACH: Duration = Duration::from_secs(5);
/// So much shorter that the collector finds most garbage before a sweep does.
const COLLECTOR_EACH: Duration = Duration::from_millis(700);
const NEVER: Duration = Duration::from_secs(1_000_000);
/// A node aborts a transaction that gets no request for this time.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(2);
pub(super) const TRANSACTION_LIFE: Duration = Duration::from_secs(8);

/// What happens on a site when its time has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Due {
    /// A deadline of the node.
    Tick,
    /// A task of the backend has slept long enough.
    Wake,
    /// A deadline of the door.
    Door,
}

/// A place where a node runs, with all its incarnations.
pub(super) struct Site {
    pub(super) address: Address,
    pub(super) node: Option<Node>,
    /// The door of the last node that has started, in a run with doors. It works only while the node lives.
    pub(super) door: Option<Door>,
    /// The process around the node's backend. The process opens the store before its node runs. `None` if the run uses the
    /// store in memory.
    pub(super) process: Option<Process>,
    /// Number of the incarnation. Numbers are unique over all nodes.
    pub(super) incarnation: u64,
    pub(super) clock: WallClock,
    /// Requests without an answer yet, each with its arrival time and its promised answer time.
    pub(super) open: BTreeMap<RequestId, (Duration, Duration)>,
    /// Position up to which the node has followed the store's log.
    pub(super) position: LogPosition,
    /// Keeps the horizon of the store in memory.
    pub(super) keeper: Option<HorizonKeeper>,
    /// Time of the last failover of the store in memory that the node knows of.
    pub(super) failed_over: LogicalTime,
    /// The events that wait for a frozen node. `None` while the node runs.
    pub(super) frozen: Option<Vec<SimEvent>>,
    /// How much of its freezes the clock of the elapsed time has not counted.
    pub(super) hidden_time: Duration,
    /// Whether the node has died for ever.
    pub(super) is_removed: bool,
    /// Whether the node is drained and must begin nothing new.
    pub(super) drains: bool,
    /// Whether the store supports guarded commits, in the present incarnation.
    pub(super) guards: bool,
    /// Whether the present incarnation has such low limits that it refuses some requests for ever.
    pub(super) is_tight: bool,
    /// Whether the index of some incarnation was too small, on a store that cannot find older versions.
    pub(super) had_short_index: bool,
}

impl Site {
    pub(super) fn all(options: &Options) -> Vec<Self> {
        let site = |number| Self {
            address: address(number),
            node: None,
            door: None,
            process: None,
            incarnation: 0,
            clock: WallClock::default(),
            open: BTreeMap::new(),
            position: LogPosition::default(),
            keeper: None,
            failed_over: 0,
            frozen: None,
            hidden_time: Duration::ZERO,
            is_removed: false,
            drains: false,
            guards: false,
            is_tight: false,
            had_short_index: false,
        };
        (0..options.nodes.clamp(1, SITES_MAX)).map(site).collect()
    }

    /// The next thing that happens here without an event, with its time.
    pub(super) fn next_due(&self) -> Option<(Duration, Due)> {
        if self.frozen.is_some() {
            return None;
        }
        let tick = self.node.as_ref().and_then(Node::next_deadline).map(|at| (at, Due::Tick));
        let wake = self.process.as_ref().and_then(Process::next_timer).map(|at| (at, Due::Wake));
        let door = self.node.as_ref().and(self.door.as_ref()).and_then(Door::next_deadline);
        let (at, due) = tick.into_iter().chain(wake).chain(door.map(|at| (at, Due::Door))).min()?;
        Some((at.saturating_add(self.hidden_time), due))
    }

    /// The node with its door, unless the node is dead or frozen.
    pub(super) fn running_door(&mut self) -> Option<(&mut Node, &mut Door)> {
        self.node.as_mut().zip(self.door.as_mut()).filter(|_| self.frozen.is_none())
    }

    /// Notes that a request has arrived, which must be answered `within` a time.
    pub(super) fn expect_answer(&mut self, request_id: RequestId, at: Duration, within: Duration) {
        self.open.insert(request_id, (at, within));
    }

    /// Whether nothing is under way on this node.
    pub(super) fn is_at_rest(&self) -> bool {
        if self.is_removed {
            return true;
        }
        let is_idle = self.node.as_ref().is_some_and(Node::is_idle);
        is_idle && self.frozen.is_none() && self.open.is_empty() && !self.drains
    }
}

impl World<'_> {
    /// Whether this incarnation still runs. It may not serve yet.
    pub(super) fn is_current(&self, site: usize, incarnation: u64) -> bool {
        let site = &self.sites[site];
        (site.node.is_some() || site.process.is_some()) && site.incarnation == incarnation
    }

    pub(super) fn now(&self, site: usize) -> Now {
        let wall_ns = self.sites[site].clock.read(self.elapsed);
        Now { wall_ns, elapsed: self.elapsed.saturating_sub(self.sites[site].hidden_time) }
    }

    pub(super) fn incarnation(&self, site: usize) -> u64 {
        self.sites[site].incarnation
    }

    pub(super) fn restart(&mut self, number: usize) {
        if self.sites[number].is_removed {
            return;
        }
        self.incarnations += 1;
        self.draw_clock(number);
        let site = &mut self.sites[number];
        (site.incarnation, site.frozen, site.drains) = (self.incarnations, None, false);
        site.hidden_time = Duration::ZERO;
        if self.service.is_some() {
            return self.start_process(number);
        }
        let (commits, is_damaged) = self.log_at_start(number);
        if self.skips_log(number) {
            let newest = commits.iter().map(|commit| commit.version.timestamp).max();
            let newest = (!self.follows_log()).then(|| newest.unwrap_or_default());
            let end = LogEnd { position: self.sites[number].position.clone(), newest };
            return self.start_node_at(number, &end, None);
        }
        self.start_node(number, &commits, is_damaged, None);
    }

    /// Whether the present incarnation starts at the end of the log, with an empty cache.
    pub(super) fn skips_log(&self, number: usize) -> bool {
        self.options.garbage && self.incarnation(number) % 5 >= 3
    }

    /// Starts the node of the present incarnation at the end of the log.
    pub(super) fn start_node_at(
        &mut self,
        number: usize,
        end: &LogEnd,
        store: Option<&dyn Storage>,
    ) {
        self.report.counts.note("node: starts at the end of the log");
        self.start_node(number, &[], false, store);
        let now = self.now(number);
        if let Some(node) = &mut self.sites[number].node {
            node.skip_log(now, end);
        }
    }

    /// Starts the node of the present incarnation. `commits` are the commits in the log. `is_damaged` says whether a part of
    /// the log was unreadable. `store` is `None` if the run uses the store in memory.
    pub(super) fn start_node(
        &mut self,
        number: usize,
        commits: &[Arc<Commit>],
        is_damaged: bool,
        store: Option<&dyn Storage>,
    ) {
        let incarnation = self.incarnation(number);
        let small = self.rng.bool();
        let (forgetful, tight) = (self.rng.u32(0..8) == 0, self.rng.u32(0..8) == 0);
        let has_little_memory = small && incarnation % 3 == 1;
        // The door writes its records beside the values of clients.
        let few_bytes = if self.workload == Workload::Door { 600 } else { 120 };
        let profile = store.map_or_else(|| self.store.profile(), |store| store.profile());
        self.sites[number].guards = !matches!(profile.guards, GuardSupport::Nothing(_));
        self.sites[number].is_tight = tight;
        // The queue lists keys. If the store cannot do that, the node must know all keys.
        let may_evict = self.workload == Workload::Node || profile.lists_keys;
        let finds_older_versions = store.is_none() || profile.index_is_cache;
        self.sites[number].had_short_index |= may_evict && small && !finds_older_versions;
        let hoards = self.options.flaw == Some(Flaw::Hoarding);
        let config = NodeConfig {
            address: address(number),
            incarnation: incarnation.to_string().into(),
            node_tag: incarnation,
            clock_bound: CLOCK_BOUND,
            plain_keys: store
                .map_or(self.faults.has_plain_keys, |store| store.profile().has_plain_keys),
            // So each kind of store has runs with pushes, and runs without. A forged message would need the key.
            has_keyed_peers: self.faults.has_plain_keys && self.faults.forge == 0.0,
            guards: profile.guards,
            chains_commits: profile.chains_commits,
            checks_latest: profile.checks_latest,
            carried_bytes_max: if small { 0 } else { 100 },
            told_keys_max: if incarnation.is_multiple_of(2) { 1 } else { 32 },
            // The records of a run are so small that one survey would cost more.
            survey_bytes_min: usize::from(incarnation.is_multiple_of(5)),
            lists_keys: profile.lists_keys,
            has_peers: self.sites.len() > 1,
            shares_store: self.follows_log(),
            idle_max: IDLE_MAX,
            lifetime_max: self.retention(number).txn_lifetime,
            // So small that versions have to be fetched, and outcomes asked for.
            cache_bytes_max: if small { 500 } else { 1 << 20 },
            // So small that fetches take several requests and wait for each other, and that pages end early.
            fetch_bytes_max: if has_little_memory { 256 } else { 1 << 28 },
            page_bytes_max: if has_little_memory { 12 } else { 1 << 20 },
            recent_outcomes_max: if small && (forgetful || self.sites.len() == 1) {
                4
            } else {
                1_000
            },
            attempt_tombstones_max: if small && forgetful { 4 } else { 1_000 },
            // So low that requests are refused.
            txn_max: if tight { 6 } else { 1_000 },
            buffer_bytes_max: if tight { few_bytes } else { 1 << 20 },
            collects: self.options.garbage
                && store.is_none_or(|store| store.profile().collects_garbage),
            forgotten_before: store
                .map(|store| store.profile().forgotten_before)
                .unwrap_or_default(),
            index_keys_max: match (may_evict, small) {
                (true, true) => 2,
                (true, false) => 1_000,
                (false, _) => 1_000_000,
            },
            index_results_max: if small { 1 } else { usize::MAX },
            collect_each: Duration::from_millis(100),
            // So small that the older versions of a key leave the index.
            index_bytes_max: if has_little_memory && profile.index_is_cache {
                1
            } else {
                usize::MAX
            },
            index_is_cache: profile.index_is_cache,
            collector_each: (profile.index_is_cache && !hoards).then_some(COLLECTOR_EACH),
            collector_first: COLLECTOR_EACH,
            sweep_each: if hoards { NEVER } else { SWEPT_EACH },
            retry_window: self.retention(number).retry_window,
            // So small that bursts exceed them.
            gossip_batch_max: if small { 4 } else { 512 },
            gossip_recent_max: if small { 16 } else { 100_000 },
            ..NodeConfig::default()
        };
        let consistency = self.steps.counting((self.consistency)(), self.options.flaw);
        let (config, seed) = self.start_of(number, config);
        let mut node = Node::new(config, consistency, seed);
        if store.is_none() {
            self.sites[number].keeper = Some(self.new_keeper(number));
            self.look_at_horizon(number).into_iter().for_each(|found| node.start_at_horizon(found));
        }
        let now = self.now(number);
        for commit in commits {
            node.load(now, commit);
        }
        if is_damaged {
            self.report.counts.note("log: is damaged at the start");
            node.distrust_log();
        }
        if self.workload == Workload::Door {
            let door = Door::new(aft_door::Config::default(), &node, self.seed_of_door(number));
            self.sites[number].door = Some(door);
        }
        self.sites[number].node = Some(node);
        self.start_agent(number);
        if store.is_none() && self.follows_log() {
            self.schedule(FOLLOWED_EACH, SimEvent::Follow { site: number, incarnation });
        }
        self.introduce_manager(number, incarnation);
        if self.sites.len() > 1 {
            let event = Event::Members(self.residents());
            let slow = self.rng.u32(0..10) == 0;
            let delay = Duration::from_micros(self.rng.u64(..if slow { 2_000_000 } else { 500 }));
            self.schedule(
                delay,
                SimEvent::Arrive { site: number, incarnation: Some(incarnation), event },
            );
        }
    }

    /// The time for which outcomes are kept in this run.
    pub(super) fn retry_window(&self) -> Duration {
        if self.faults.short_window { SHORT_RETRY_WINDOW } else { RETRY_WINDOW }
    }

    /// Whether nodes look in the store's log for commits of other processes. A lone node does so only on a
    /// shared store.
    pub(super) fn follows_log(&self) -> bool {
        match &self.service {
            Some(service) => service.is_shared(),
            None => self.sites.len() > 1 || self.faults.is_shared,
        }
    }

    /// The commits that a node reads from the store in memory before it serves, and whether a part of the log was
    /// unreadable.
    pub(super) fn log_at_start(&mut self, number: usize) -> (Vec<Arc<Commit>>, bool) {
        let (mut commits, mut position) = (Vec::new(), LogPosition::default());
        let mut is_damaged = false;
        while let Ok((page, has_damage)) = self.readable_log(&position) {
            commits.extend(page.commits);
            is_damaged |= has_damage;
            position = page.next;
            if page.end {
                break;
            }
        }
        self.sites[number].position = position;
        self.sites[number].failed_over = self.history.failed_over;
        (commits, is_damaged)
    }

    /// A node looks for commits of others in the store in memory.
    pub(super) fn follow(&mut self, number: usize) {
        let incarnation = self.sites[number].incarnation;
        self.schedule(FOLLOWED_EACH, SimEvent::Follow { site: number, incarnation });
        if self.rng.f64() < self.faults.blind {
            self.report.counts.note("log: cannot be read");
            return;
        }
        self.tell_store_clock(number, incarnation);
        let failed_over = self.notice_failover(number).then_some(Event::StoreFailedOver);
        let skipped = (failed_over.is_some() && self.skip_log(number)).then_some(Event::LogSkipped);
        let page = self.readable_log(&self.sites[number].position.clone());
        for event in [Some(Event::LogScanStarted), failed_over, skipped].into_iter().flatten() {
            self.schedule(
                Duration::ZERO,
                SimEvent::Arrive { site: number, incarnation: Some(incarnation), event },
            );
        }
        let Ok((LogPage { commits, next, .. }, is_damaged)) = page else { return };
        self.sites[number].position = next;
        let delay = Duration::from_micros(self.rng.u64(50..5_000));
        if self.options.flaw == Some(Flaw::Unread) {
            let event = Event::LogScanFinished;
            return self.schedule(
                delay,
                SimEvent::Arrive { site: number, incarnation: Some(incarnation), event },
            );
        }
        let damaged = is_damaged.then_some(Event::LogDamaged);
        let ended = (self.options.flaw != Some(Flaw::Mute)).then_some(Event::LogScanFinished);
        let horizon = self.look_at_horizon(number).map(Event::StoreHorizon);
        for event in
            [Some(Event::CommitsInLog(commits)), damaged, horizon, ended].into_iter().flatten()
        {
            self.schedule(
                delay,
                SimEvent::Arrive { site: number, incarnation: Some(incarnation), event },
            );
        }
    }

    pub(super) fn handle(&mut self, number: usize, event: Event) {
        if self.has_no_port_for(number, &event) {
            return;
        }
        let ticket = ticket_of(&event).inspect(|_| self.reseed(number));
        let branch = ticket.and_then(|request_id| self.clients.branch_of(request_id));
        self.handle_asked_at(number, self.now(number).elapsed, branch, event);
        self.run_door(number);
    }

    /// Hands an event to a node, and carries out the effects. The deadline of a request counts from `asked_at`.
    pub(super) fn handle_asked_at(
        &mut self,
        number: usize,
        asked_at: Duration,
        branch: Option<Branch>,
        event: Event,
    ) {
        let Some(mut event) = self.spoil_log(number, event) else { return };
        let now = self.now(number);
        if let Some((node, door)) = self.sites[number].running_door() {
            door.before(node, &event);
            self.spoil_behind_door(number, &mut event);
        }
        let request_id = ticket_of(&event);
        self.report.counts.note(counts::of_event(&event));
        let within = answered_within(&event);
        self.note(number, request_id.map_or(0, |request_id| request_id.0), &event);
        let elapsed = self.elapsed;
        // Gossip and ticks are very frequent. With the full weight, nodes would die of nothing else.
        let is_frequent = matches!(
            event,
            Event::Tick
                | Event::Peer(
                    PeerMessage::Commits(_)
                        | PeerMessage::GraceRequest(_)
                        | PeerMessage::GraceReply(_)
                )
                | Event::CommitsInLog(_)
                | Event::StoreClock { .. }
                | Event::StoreHorizon(_)
                | Event::StoreHistory(_)
                | Event::LogDamaged
                | Event::LogScanStarted
                | Event::LogScanFinished
        );
        let weight = if is_frequent { 0.02 } else { 1.0 };
        let site = &mut self.sites[number];
        if let Some(request_id) = request_id
            && site.node.is_some()
        {
            site.expect_answer(request_id, elapsed, within);
        }
        self.watch_commit(&event);
        let kind = counts::of_event(&event);
        self.sites[number].drains |= matches!(event, Event::Drain);
        let Some(node) = &mut self.sites[number].node else {
            if request_id.is_some() && self.sites[number].process.is_some() {
                // Nothing listens yet, so the connection is refused.
                clients::notice_absence(self, number);
            }
            return;
        };
        let mut effects = Vec::new();
        node.handle_in_branch(now, asked_at, branch, event, &mut effects);
        self.count_steps(number, kind, effects.len());
        // A node may crash between any two effects, before the first one and after the last.
        let dies = self.rng.f64() < self.faults.crash * weight;
        let survived = if dies { self.rng.usize(0..=effects.len()) } else { effects.len() };
        for effect in effects.into_iter().take(survived) {
            self.act(number, effect);
        }
        if dies {
            return self.crash(number);
        }
        self.check_in_if_wanted(number);
        if self.leave_if_due(number) {
            return;
        }
        if self.rng.f64() < self.faults.freeze * weight {
            self.freeze(number);
        } else {
            self.freeze_by_platform(number, weight);
        }
    }

    fn act(&mut self, number: usize, effect: Effect) {
        if let Some(door) = &mut self.sites[number].door {
            door.after(&effect);
        }
        self.note_migrations(number, &effect);
        self.report.counts.note(counts::of_effect(&effect));
        match effect {
            Effect::Reply { request_id, answer } => {
                self.note(number, request_id.0, &"reply");
                self.note_answered(number, request_id);
                if matches!(answer, ClientReply::Started(_)) && self.sites[number].drains {
                    self.broken("a node that drains begins nothing", format!("{request_id:?}"));
                }
                if let ClientReply::Started(attempt) = &answer {
                    self.note_started(number, attempt);
                }
                if Door::owns(request_id) {
                    return self.answer_door(number, request_id, answer);
                }
                let answer = self.spoil_retry(answer);
                if !self.was_answered_early(request_id) {
                    self.tell(request_id, answer);
                }
            }
            Effect::Store { op, mut request } => {
                self.spoil_chain(&mut request);
                self.spoil_guards(&mut request);
                self.disturb_list(&mut request);
                self.note(number, op.0, &request);
                self.store_is_asked(number, op, request);
            }
            Effect::Send { to, message } => {
                self.note(number, 0, &message);
                self.send(number, &to, message);
            }
            Effect::Ended { attempt, end } => {
                self.note(number, 0, &(&attempt, &end));
                // The outcomes of other attempts are stored, and are noted at that time.
                let is_unstored =
                    attempt.is_first() && attempt.transaction_id().created_ns().is_some();
                if matches!(end, AttemptEnd::ReadOnly) && is_unstored {
                    self.history.note_empty(&attempt, self.elapsed, false);
                }
                if let AttemptEnd::Aborted(why) = &end {
                    self.clock_refused(number, &attempt, why);
                }
            }
            Effect::Expect(_) => {}
        }
    }

    /// Checks that a request is answered once, and in time.
    pub(super) fn note_answered(&mut self, number: usize, request_id: RequestId) {
        match self.sites[number].open.remove(&request_id) {
            Some((since, within)) if self.elapsed > since + within => {
                let took = self.elapsed - since;
                self.broken(ANSWERED, format!("{request_id:?} was answered after {took:?}"));
            }
            Some(_) => {}
            None => self.broken("answered once", format!("{request_id:?} was answered again")),
        }
    }

    /// Sends a reply to its client.
    pub(super) fn tell(&mut self, request_id: RequestId, answer: aft_node::ClientReply) {
        self.report.counts.note(counts::of_answer(&answer));
        if let ClientReply::Undecided { why, .. } = &answer {
            self.report.counts.note(why.label());
        }
        if self.rng.f64() < self.faults.lose_answer {
            self.report.counts.note("client: answer lost");
        } else {
            let delay = Duration::from_micros(self.rng.u64(20..300));
            self.schedule(delay, SimEvent::Answer { request_id, answer });
        }
    }

    /// Counts the transactions of this incarnation that needed a deleted version.
    pub(super) fn count_gone(&mut self, number: usize) {
        // A commit that never existed also counts as deleted, so the count would be wrong.
        if !self.forged.is_empty() {
            return;
        }
        let node = self.sites[number].node.as_ref();
        self.report.gone += node.map_or(0, |node| node.status().garbage.gone);
    }

    /// A node dies for ever.
    pub(super) fn remove_site(&mut self, number: usize) {
        self.note(number, 0, &"bury");
        self.report.counts.note("node: dies for ever");
        self.count_gone(number);
        let site = &mut self.sites[number];
        (site.node, site.process, site.frozen, site.is_removed) = (None, None, None, true);
        site.open.clear();
        if self.options.flaw == Some(Flaw::Haunted) {
            self.haunt(number);
        }
    }

    /// Ends a drained node, even if requests are still under way.
    pub(super) fn end(&mut self, number: usize, incarnation: u64) {
        if !self.is_current(number, incarnation) {
            return;
        }
        self.report.counts.note("node: ends after it was drained");
        if self.closes_store(number) {
            // The process ends when the store is closed.
            self.count_gone(number);
            let site = &mut self.sites[number];
            site.node = None;
            site.open.clear();
            self.with_process(number, Process::close);
        } else {
            self.crash(number);
        }
    }

    pub(super) fn crash(&mut self, number: usize) {
        self.note(number, 0, &"crash");
        self.count_gone(number);
        let site = &mut self.sites[number];
        site.node = None;
        site.open.clear();
        if site.process.take().is_some() {
            self.hold_up_writes(number);
        } else if !self.follows_log() {
            // The store is a part of the process, and ends with it.
            self.forget(|sim_event| matches!(sim_event, SimEvent::Do { .. }));
        }
        clients::notice_absence(self, number);
        self.report.crashes += 1;
        self.report.counts.note("node: crashes");
        let delay = Duration::from_millis(self.rng.u64(1..3_000));
        self.schedule(delay, SimEvent::Restart { site: number });
    }

    /// Delays the writes that the dead node has sent.
    fn hold_up_writes(&mut self, number: usize) {
        let is_write = |sim_event: &SimEvent| match sim_event {
            SimEvent::Execute { site, call, .. } => {
                *site == number && matches!(call.request(), Request::Write { .. })
            }
            _ => false,
        };
        let late = |rng: &mut Rng| Duration::from_micros(rng.u64(0..LATEST_US));
        self.put_off(is_write, |rng| rng.bool().then(|| late(rng)));
    }

    pub(super) fn look_for_unanswered(&mut self) {
        let elapsed = self.elapsed;
        let mut late = Vec::new();
        for site in self.sites.iter_mut().filter(|site| site.frozen.is_none()) {
            site.open.retain(|request_id, (since, within)| {
                let is_late = elapsed > *since + *within;
                late.extend(is_late.then_some(*request_id));
                !is_late
            });
        }
        for request_id in late {
            self.broken(ANSWERED, format!("{request_id:?} was not answered"));
        }
    }

    /// The newest timestamp, in nanoseconds, that this node's sweeps treat as old. Garbage below it is gone
    /// after a sweep.
    pub(super) fn swept_to(&self, number: usize) -> u64 {
        let age = TRANSACTION_LIFE + CLOCK_BOUND + Duration::from_secs(75);
        let age = u64::try_from(age.as_nanos()).unwrap_or(u64::MAX);
        self.now(number).wall_ns.saturating_sub(age)
    }
}

/// The promised answer time for a request of this kind.
fn answered_within(event: &Event) -> Duration {
    match event {
        Event::Commit { .. } | Event::Outcome { .. } | Event::Abort { .. } => OUTCOME_WITHIN,
        Event::Token { asked: aft_node::TokenRequest::Abort(_), .. }
        | Event::Token { asked: aft_node::TokenRequest::LookUp(_), .. } => OUTCOME_WITHIN,
        _ => REQUEST_WITHIN,
    }
}

fn ticket_of(event: &Event) -> Option<RequestId> {
    match event {
        Event::Start { request_id, .. }
        | Event::Get { request_id, .. }
        | Event::Put { request_id, .. }
        | Event::Scan { request_id, .. }
        | Event::Commit { request_id, .. }
        | Event::Outcome { request_id, .. }
        | Event::Abort { request_id, .. }
        | Event::Continue { request_id, .. }
        | Event::Token { request_id, .. }
        | Event::Favour { request_id, .. }
        | Event::Errand { request_id, .. }
        | Event::Merge { request_id, .. } => Some(*request_id),
        Event::CommitsInLog(_)
        | Event::StoreClock { .. }
        | Event::StoreHorizon(_)
        | Event::StoreHistory(_)
        | Event::LogDamaged
        | Event::StoreFailedOver
        | Event::LogSkipped
        | Event::LogScanStarted
        | Event::LogScanFinished
        | Event::Members(_)
        | Event::Listeners(_)
        | Event::Peer(_)
        | Event::ReplyArriving(_)
        | Event::Stored { .. }
        | Event::Tick
        | Event::Drain => None,
    }
}
