//! The faults of a run, drawn once per seed. Some seeds have few faults and some have many.

use fastrand::Rng;

use super::{Feature, Flaw, Options, StoreKind};

/// A mild run has this share of the usual faults.
const MILD_SHARE: f64 = 0.02;

/// The probability of each fault on each occasion where the fault can happen.
#[derive(Debug, Default)]
pub(super) struct FaultProfile {
    /// The store fails before it executes a request.
    pub(super) fail_before: f64,
    /// The store fails after it has executed a request.
    pub(super) fail_after: f64,
    /// The store reports a failure, and executes the request long afterwards.
    pub(super) fail_then_do: f64,
    /// The store refuses a commit.
    pub(super) refuse: f64,
    /// The faults that only the service of this run has.
    pub(super) further: Vec<(StoreFault, f64)>,
    /// A request to the store takes seconds.
    pub(super) slow: f64,
    /// A node crashes.
    pub(super) crash: f64,
    /// A node freezes for a while, and then goes on as if nothing had happened.
    pub(super) freeze: f64,
    /// A reply never reaches its client.
    pub(super) lose_answer: f64,
    /// A message between nodes is lost.
    pub(super) lose_message: f64,
    /// A message between nodes arrives twice.
    pub(super) repeat_message: f64,
    /// A message takes up to seconds, so that later messages overtake it.
    pub(super) delay_message: f64,
    /// Nodes are cut off from each other.
    pub(super) partition: f64,
    /// The clock of a starting node is wrong by more than nodes accept.
    pub(super) wrong_clock: f64,
    /// A clock that is set while its node runs is wrong by more than nodes accept. If this is zero, no clock is set.
    pub(super) step_clock: f64,
    /// A wrong clock is wrong by years.
    pub(super) wild_clock: f64,
    /// All clocks agree within milliseconds, so the judge can check leases and due times.
    pub(super) has_exact_clocks: bool,
    /// The store has a clock, which is right.
    pub(super) store_tells_time: bool,
    /// A node cannot read the store's log when it looks for commits of others.
    pub(super) blind: f64,
    /// A lone node assumes that other processes use its store, and looks for their commits.
    pub(super) is_shared: bool,
    /// Other programs write to the store in memory, too.
    pub(super) has_plain_keys: bool,
    /// Outcomes are kept for about a minute, and clients sleep for longer. All clocks are nearly right.
    pub(super) short_window: bool,
    /// A manager sends recovered commits and the list of members to the nodes.
    pub(super) has_manager: bool,
    /// At intervals, a node is drained.
    pub(super) drain: f64,
    /// At intervals, many requests come at once.
    pub(super) burst: f64,
    /// At intervals, a client merges values of another lattice.
    pub(super) merge: f64,
    /// At intervals, a node receives news of a commit that does not exist.
    pub(super) forge: f64,
    /// At intervals, an entry of the log is damaged, or other data of a service.
    pub(super) damage: f64,
    /// At intervals, the store loses its most recent changes.
    pub(super) fail_over: f64,
}

/// How one call of the store goes wrong. A call has at most one fault.
///
/// Every store and every service has the first four faults. A service opts into the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StoreFault {
    /// The call is not confirmed and is not executed.
    FailsBefore,
    /// The call is executed and not confirmed.
    FailsAfter,
    /// The call is not confirmed, and is executed seconds later.
    LandsLater,
    /// The store reports that it did not execute the call. The report is true.
    Refuses,
    /// As for `Refuses`: the service receives too many calls.
    Throttles,
    /// The sender never receives an answer. The call may be executed.
    Hangs,
    /// The call is confirmed, and is executed again seconds later.
    Repeats,
}

impl StoreFault {
    /// The fault's name in a report's counts.
    pub(super) fn label(self) -> &'static str {
        match self {
            Self::FailsBefore => "fails before",
            Self::FailsAfter => "fails after",
            Self::LandsLater => "lands later",
            Self::Refuses => "refuses",
            Self::Throttles => "throttles",
            Self::Hangs => "never answers",
            Self::Repeats => "executes twice",
        }
    }
}

impl FaultProfile {
    /// Draws the fault of a call to the store, if the call has one. Each fault has its own share of the dice,
    /// so that no fault hides another one.
    pub(super) fn store_fault(&self, rng: &mut Rng, can_refuse: bool) -> Option<StoreFault> {
        let mut dice = rng.f64();
        let shares = [
            (StoreFault::FailsBefore, self.fail_before),
            (StoreFault::FailsAfter, self.fail_after),
            (StoreFault::LandsLater, self.fail_then_do),
            (StoreFault::Refuses, if can_refuse { self.refuse } else { 0.0 }),
        ];
        for (fault, share) in shares.into_iter().chain(self.further.iter().copied()) {
            if dice < share {
                return Some(fault);
            }
            dice -= share;
        }
        None
    }

    /// Draws the fault profile of one run.
    pub(super) fn draw(rng: &mut Rng, nodes: usize) -> Self {
        let mut drawn = Self::draw_faults(rng, nodes);
        drawn.has_manager = nodes > 1 && rng.u32(0..3) == 0;
        let mut rarely = |most: f64| if rng.u32(0..4) == 0 { rng.f64() * most } else { 0.0 };
        (drawn.drain, drawn.burst) = (rarely(0.15), rarely(0.3));
        (drawn.merge, drawn.forge, drawn.damage) = (rarely(0.5), rarely(0.4), rarely(0.4));
        if rng.u32(0..10) == 0 {
            drawn.fail_over = rng.f64();
            // A store that belongs to one node runs in the node's process, so it loses nothing before that
            // process ends.
            drawn.is_shared = true;
        }
        drawn.has_plain_keys = rng.bool();
        if rng.u32(0..8) == 0 {
            drawn.short_window = true;
            (drawn.wrong_clock, drawn.step_clock, drawn.wild_clock) = (0.0, 0.0, 0.0);
        }
        drawn
    }

    fn draw_faults(rng: &mut Rng, nodes: usize) -> Self {
        let mut share = |most: f64| if rng.bool() { rng.f64() * most } else { 0.0 };
        let store = Self {
            fail_before: share(0.2),
            fail_after: share(0.2),
            fail_then_do: share(0.15),
            refuse: share(0.15),
            slow: share(0.3),
            crash: share(0.03),
            lose_answer: share(0.05),
            ..Self::default()
        };
        if nodes == 1 {
            let (wrong_clock, step_clock, wild_clock) = (1.0, share(1.0), share(0.5));
            let (is_shared, store_tells_time) = (rng.bool(), rng.bool());
            return Self {
                wrong_clock,
                step_clock,
                wild_clock,
                is_shared,
                store_tells_time,
                ..store
            };
        }
        Self {
            freeze: share(0.004),
            lose_message: share(0.4),
            repeat_message: share(0.3),
            delay_message: share(0.3),
            partition: share(0.6),
            wrong_clock: share(0.5),
            blind: share(0.8),
            step_clock: share(0.7),
            wild_clock: share(0.3),
            store_tells_time: rng.bool(),
            ..store
        }
    }

    /// Whether every node can always announce in time which versions it needs.
    pub(super) fn is_fair(&self) -> bool {
        self.crash + self.freeze + self.wrong_clock + self.step_clock == 0.0
            && self.drain + self.forge + self.damage + self.fail_over == 0.0
    }

    /// Removes the faults that would make the run [unfair](Self::is_fair).
    pub(super) fn make_fair(&mut self) {
        (self.crash, self.freeze) = (0.0, 0.0);
        (self.wrong_clock, self.step_clock) = (0.0, 0.0);
        (self.drain, self.forge, self.damage) = (0.0, 0.0, 0.0);
        self.fail_over = 0.0;
    }

    /// Removes the faults that cannot occur with these options.
    pub(super) fn fit(&mut self, options: &Options) {
        if !options.garbage {
            self.damage = 0.0;
        }
        let needs_failovers =
            matches!(options.flaw, Some(Flaw::InexactGuards | Flaw::KeepsHistory));
        if options.failovers || needs_failovers {
            (self.fail_over, self.is_shared) = (self.fail_over.max(0.5), true);
        }
        if options.feature == Some(Feature::Absences) {
            // Only then does the store in memory forget keys.
            (self.is_shared, self.store_tells_time, self.has_plain_keys) = (true, true, false);
        }
        self.has_manager &= options.store == StoreKind::Memory;
        let tells_time = !matches!(
            options.store,
            StoreKind::Memory | StoreKind::Embedded | StoreKind::Anna | StoreKind::AnnaIsolation
        );
        if tells_time && options.nodes == 1 {
            // A lone node with a wrong clock commits nothing on such a store.
            self.wrong_clock *= 0.3;
        }
    }

    /// Adapts the faults to a run with doors.
    pub(super) fn fit_doors(&mut self, nodes: usize) {
        if nodes == 1 {
            // What a wrong clock has written cannot be deleted for up to an hour.
            self.wrong_clock *= 0.3;
        }
    }

    /// Lets the store and the nodes fail only seldom. The network stays as it is.
    pub(super) fn make_mild(&mut self) {
        let further = self.further.iter_mut().map(|(_, share)| share);
        let of_store = [&mut self.fail_before, &mut self.fail_after, &mut self.fail_then_do];
        let others = [&mut self.refuse, &mut self.slow, &mut self.crash];
        further.chain(of_store).chain(others).for_each(|share| *share *= MILD_SHARE);
    }

    /// Makes all clocks exact, for the whole run.
    pub(super) fn make_clocks_exact(&mut self) {
        self.has_exact_clocks = true;
        self.wrong_clock = 0.0;
        self.step_clock = 0.0;
    }

    /// Draws the probabilities of the faults that only this run's service has.
    pub(super) fn draw_further(&mut self, rng: &mut Rng, faults: &[StoreFault]) {
        let mut share = || if rng.bool() { rng.f64() * 0.05 } else { 0.0 };
        self.further = faults.iter().map(|fault| (*fault, share())).collect();
    }

    /// The same profile without any faults.
    pub(super) fn calm(&self) -> Self {
        let Self { is_shared, store_tells_time, short_window, has_manager, has_plain_keys, .. } =
            *self;
        Self {
            is_shared,
            store_tells_time,
            short_window,
            has_manager,
            has_plain_keys,
            has_exact_clocks: self.has_exact_clocks,
            ..Self::default()
        }
    }
}
