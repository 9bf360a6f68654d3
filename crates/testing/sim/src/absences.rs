//! The run of `--feature absences`: what happens to a node or a request that is away while the store forgets.
//!
//! - Near the end of the run, a node is frozen just after it has sent a commit, for longer than deletions stay. It gets no
//!   messages, and its elapsed time may stand still. Its requests reach the store as late.
//! - From then on, the further copies of other requests may be as late, too.
//! - Some nodes run with a shorter lifetime and retry window than the first one.

use std::time::Duration;

use super::backend::Request;
use super::clock::HEARD_FOR;
use super::site::{RETRY_WINDOW, SHORT_RETRY_WINDOW, TRANSACTION_LIFE};
use super::world::{SimEvent, World};
use super::{Feature, Flaw};
use aft_node::{Event, NodeConfig, StoreRequest};
use aft_storage::horizon::{HorizonKeeper, Retention};

/// Longer than a deletion stays, with the time for a sweep.
const AWAY_FOR: Duration = Duration::from_secs(190);
/// A node leaves within this many requests before the end, so that clients do not write all keys again afterwards.
const LAST_REQUESTS: usize = 120;

/// The node that is away.
#[derive(Debug, Clone, Copy)]
pub(super) struct Absence {
    site: usize,
    until: Duration,
    /// Whether the node's elapsed time stands still.
    is_hidden: bool,
}

impl World<'_> {
    pub(super) fn has_absences(&self) -> bool {
        self.options.feature == Some(Feature::Absences) && !self.options.fair
    }

    /// The times of the present incarnation at a site. The first site has the longest ones, and the judge holds the store to them.
    pub(super) fn retention(&self, site: usize) -> Retention {
        let is_short = self.has_absences() && site > 0 && !self.incarnation(site).is_multiple_of(3);
        Retention {
            txn_lifetime: if is_short { TRANSACTION_LIFE / 2 } else { TRANSACTION_LIFE },
            clock_bound: super::clock::CLOCK_BOUND,
            retry_window: if is_short { SHORT_RETRY_WINDOW } else { self.retry_window() },
            orphans_after: NodeConfig::default().orphans_after,
        }
    }

    /// The window after which some node may refuse an id.
    pub(super) fn shortest_window(&self) -> Duration {
        let is_short = self.has_absences() || self.faults.short_window;
        if is_short { SHORT_RETRY_WINDOW } else { RETRY_WINDOW }
    }

    pub(super) fn new_keeper(&self, site: usize) -> HorizonKeeper {
        match self.options.flaw {
            Some(Flaw::KeepsNoTimes) => HorizonKeeper::of_command(self.retention(site)),
            _ => HorizonKeeper::of_sidecar(self.retention(site)),
        }
    }

    /// Lets a node leave if the time for that has come, and a commit of the node is on its way to the store.
    pub(super) fn leave_if_due(&mut self, site: usize) -> bool {
        let is_due = self.has_absences()
            && self.absence.is_none()
            && self.requests_left() < LAST_REQUESTS
            && !self.clients.are_stopped()
            && self.follows_log();
        if !is_due || !self.is_scheduled(|what| is_commit_of(site, what)) {
            return false;
        }
        self.report.counts.note("node: is away while the store forgets");
        let is_hidden = self.rng.bool();
        self.absence = Some(Absence { site, until: self.elapsed + AWAY_FOR, is_hidden });
        self.put_off(|what| is_write_of(site, what), |rng| (rng.u32(..4) > 0).then_some(AWAY_FOR));
        self.freeze_for(site, AWAY_FOR);
        if is_hidden {
            self.hide_time(site, AWAY_FOR);
            self.report.counts.note("node: the elapsed time hides an absence");
        }
        true
    }

    /// Whether a node may still compare its clock with readings from before an absence that its elapsed time does not show.
    pub(super) fn returns_from_hidden_absence(&self, site: usize, at: Duration) -> bool {
        self.absence
            .is_some_and(|away| away.is_hidden && away.site == site && at < away.until + HEARD_FOR)
    }

    /// The delay of a further copy of a request, if the copy is to arrive when the absent node is back.
    pub(super) fn delay_until_return(&mut self) -> Option<Duration> {
        let left = self.absence?.until.checked_sub(self.elapsed)?;
        self.rng.bool().then(|| {
            self.report.counts.note("store: a request is away while the store forgets");
            left
        })
    }

    /// Whether a message is lost because its receiver is away.
    pub(super) fn is_lost_by_absence(&self, what: &SimEvent) -> bool {
        let SimEvent::Arrive { site, event: Event::Peer(_), .. } = what else { return false };
        self.absence.is_some_and(|away| away.site == *site && self.elapsed < away.until)
    }

    /// At the end of a run, waits until the absent node and its requests are back.
    pub(super) fn wait_for_return(&mut self) {
        if let Some(away) = self.absence {
            self.advance(away.until.saturating_sub(self.elapsed));
        }
    }
}

fn is_commit_of(sender: usize, what: &SimEvent) -> bool {
    match what {
        SimEvent::Execute { site, call, .. } => {
            let is_commit = matches!(call.request(), Request::Write { may_decide, .. } if !may_decide.is_empty());
            *site == sender && is_commit
        }
        _ => is_write_of(sender, what),
    }
}

fn is_write_of(sender: usize, what: &SimEvent) -> bool {
    match what {
        SimEvent::Execute { site, call, .. } => {
            *site == sender && matches!(call.request(), Request::Write { .. })
        }
        SimEvent::Do { site, request: StoreRequest::Commit(..), .. } => *site == sender,
        _ => false,
    }
}
