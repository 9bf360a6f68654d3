//! A primary that crashes, and in some runs a synchronous standby that goes away and takes over.
//!
//! With that standby, no fault may lose an acknowledged commit. So the judge takes a commit as stored only when the standby has
//! it. In the other runs, an asynchronous standby may take over.

use std::ops::Range;

use fastrand::Rng;

use aft_core::TransactionId;
use aft_store_postgres::call::{Call, Failure, Reply};
use aft_store_postgres::log::LogMark;
use aft_store_postgres::model::Tables;

use crate::Flaw;
use crate::backend::News;

/// Database transactions that always run beside the commits, so that the log is not in the order of its numbers.
const RUNNING: usize = 3;
/// Transaction numbers that other programs use up before each read of the log, without a write to the disk.
const FOREIGN_NUMBERS: Range<i64> = 0..100;
/// Longest time between two faults in milliseconds. Each run has one of these values.
const CALM_MAX_MS: [u64; 3] = [1_500, 10_000, 60_000];
/// Longest absence of the standby in milliseconds.
const AWAY_MAX_MS: u64 = 5_000;

/// One in this many groups of commits does not get the lock of the store.
const BUSY_ONE_IN: u8 = 8;

/// The servers of a run.
pub(super) struct Servers {
    primary: Tables,
    has_standby: bool,
    /// `Some` while the standby is away.
    lag: Option<Lag>,
    /// Number of crashes and failovers so far. Each of them ends all sessions.
    generation: u64,
    calm_max_ms: u64,
    /// Time of the next fault or of the standby's return, in nanoseconds since the Unix epoch. `None` before the first call.
    next_change_ns: Option<u64>,
    rng: Rng,
    flaw: Option<Flaw>,
    news: News,
}

/// What an absent standby has, and what it lacks.
struct Lag {
    standby: Tables,
    /// The transaction ids that the primary may have decided alone.
    undecided: Vec<TransactionId>,
}

impl Servers {
    pub fn new(flaw: Option<Flaw>, seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let (mut primary, has_standby) = (Tables::new(RUNNING), rng.bool());
        if has_standby {
            primary.require_standby();
        }
        primary.omit_write_sets_above(super::super::whole_bytes_max(seed));
        // Each sidecar then keeps lists of its own.
        if seed % 4 == 3 {
            primary.drop_ready_lists();
        }
        Self {
            primary,
            has_standby,
            lag: None,
            generation: 0,
            calm_max_ms: CALM_MAX_MS[rng.usize(..CALM_MAX_MS.len())],
            next_change_ns: None,
            rng,
            flaw,
            news: News::default(),
        }
    }

    /// The tables that survive every fault.
    pub fn durable(&self) -> &Tables {
        self.lag.as_ref().map_or(&self.primary, |lag| &lag.standby)
    }

    pub fn generation(&self) -> u64 {
        self.generation
    }

    pub fn lose_entry(&mut self, id: &str) -> bool {
        self.primary.lose_ready_entry(id)
    }

    pub fn take_news(&mut self) -> News {
        std::mem::take(&mut self.news)
    }

    pub fn end_faults(&mut self) {
        self.catch_up();
        self.next_change_ns = Some(u64::MAX);
    }

    /// Runs a statement that was sent in a session of this `generation`.
    pub fn run(&mut self, call: &Call, generation: u64, now_ns: u64) -> Result<Reply, Failure> {
        self.advance(now_ns);
        if generation != self.generation {
            return Err(Failure::Unknown("the session has ended".to_owned()));
        }
        if let Call::Log { after, except, .. } = call {
            self.primary.use_numbers(self.rng.i64(FOREIGN_NUMBERS));
            // A process that starts without the standby may show commits that a failover loses (docs/stores/postgres.md).
            if except.is_none() && *after == LogMark::default() {
                self.catch_up();
            }
        }
        let is_deletion = matches!(
            call,
            Call::Collect(..)
                | Call::ForgetKeys { .. }
                | Call::ForgetKeysOf { .. }
                | Call::Forget { .. }
        );
        if is_deletion && self.lag.is_some() {
            // The judge must find the versions of a commit when the standby gets the commit.
            return Err(Failure::NotDone("a lock is not available".to_owned()));
        }
        if matches!(call, Call::DecideGroup(_)) {
            if self.rng.u8(..BUSY_ONE_IN) == 0 {
                self.news.events.push("postgres: the store is too busy for a group");
                return Ok(Reply::Busy);
            }
            self.news.events.push("postgres: commits go together");
        }
        let reply = self.primary.run(call, now_ns.cast_signed(), self.rng.usize(..))?;
        self.wait_for_standby(call, &reply)?;
        Ok(self.with_flaw(reply))
    }

    /// Ends the transaction of a call. If the standby is away, an operator cancels the wait, and the effect stays visible.
    fn wait_for_standby(&mut self, call: &Call, reply: &Reply) -> Result<(), Failure> {
        let Some(lag) = &mut self.lag else { return Ok(()) };
        match (call, reply) {
            (Call::Decide(decision), Reply::Outcome(_)) => lag.undecided.push(decision.id.clone()),
            (Call::DecideGroup(group), Reply::Group(replies))
                if replies.contains(&Some(Reply::Outcome(None))) =>
            {
                lag.undecided.extend(group.iter().map(|decision| decision.id.clone()));
            }
            (Call::Confirm | Call::EnableGuards, _) => {}
            _ => return Ok(()),
        }
        self.news.events.push("postgres: a wait for the standby is canceled");
        match self.flaw {
            Some(Flaw::HidesCanceledWait) => Ok(()),
            _ => Err(Failure::Unknown("the wait for the standby was canceled".to_owned())),
        }
    }

    fn with_flaw(&self, mut reply: Reply) -> Reply {
        match (self.flaw, &mut reply) {
            (Some(Flaw::TrustsUnwrittenNumbers), Reply::Log { now, last_entry, .. }) => {
                *last_entry = Some(now.end - 1);
            }
            (
                Some(Flaw::ReadsWithoutStandby),
                Reply::Records { primary, .. }
                | Reply::Latest { primary, .. }
                | Reply::Picked { primary, .. }
                | Reply::Page { primary, .. },
            ) => *primary = None,
            (Some(Flaw::FollowsWithoutStandby), Reply::Log { primary, .. }) => *primary = None,
            _ => {}
        }
        reply
    }

    /// Lets the next fault begin or end, if its time has come.
    fn advance(&mut self, now_ns: u64) {
        match self.next_change_ns {
            Some(due_ns) if now_ns < due_ns => return,
            Some(_) => self.change(),
            None => {}
        }
        let longest_ms = if self.lag.is_some() { AWAY_MAX_MS } else { self.calm_max_ms };
        self.next_change_ns = Some(now_ns + self.rng.u64(1..longest_ms) * 1_000_000);
    }

    fn change(&mut self) {
        match (self.lag.is_some(), self.rng.u8(0..4)) {
            (true, 0) => self.catch_up(),
            (true, 1..=2) => self.fail_over(),
            (false, 0..=1) if self.has_standby => {
                self.lag = Some(Lag { standby: self.primary.clone(), undecided: Vec::new() });
            }
            _ => {
                self.primary.recover_from_crash();
                self.generation += 1;
                self.news.events.push("postgres: a backend crashes");
            }
        }
    }

    fn catch_up(&mut self) {
        let Some(lag) = self.lag.take() else { return };
        self.news.may_be_decided.extend(lag.undecided);
        self.news.events.push("postgres: the standby catches up");
    }

    fn fail_over(&mut self) {
        let Some(lag) = self.lag.take() else { return };
        self.promote(lag.standby);
    }

    /// The tables of an asynchronous standby that gets nothing from now on. `None` if the standby is synchronous.
    pub fn asynchronous_standby(&self) -> Option<Tables> {
        (!self.has_standby).then(|| self.primary.clone())
    }

    pub fn promote(&mut self, standby: Tables) {
        self.primary = standby;
        self.primary.promote();
        self.generation += 1;
        self.news.events.push("postgres: the standby is promoted");
    }
}
