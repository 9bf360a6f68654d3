//! The horizon of the store in memory, whose nodes have no backend that would keep it.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::Flaw;
use super::world::World;
use aft_core::{Outcome, Timestamp};
use aft_node::Event;
use aft_storage::horizon::{self, Horizon};
use aft_storage::{ClockReading, CommitBatch, StorageError};

impl World<'_> {
    /// Whether the store in memory has marks. They need a clock.
    pub(super) fn has_marks(&self) -> bool {
        self.follows_log() && self.faults.store_tells_time
    }

    /// A node looks at the horizon, if that is due.
    pub(super) fn look_at_horizon(&mut self, site: usize) -> Option<Horizon> {
        let reading = ClockReading { wall_ns: self.right_ns(), slack: Duration::ZERO };
        let (reading, now) = (self.has_marks().then_some(reading), self.now(site));
        let keeper = self.sites[site].keeper.as_mut()?;
        at_once(keeper.look_at(&*self.store, reading, now.wall_ns, now.elapsed)).ok()?
    }

    /// Executes a commit as the driver of a node does.
    pub(super) fn commit_in_memory(&mut self, batch: CommitBatch) -> Result<Outcome, StorageError> {
        let store = &*self.store;
        let stored = at_once(horizon::read(store))?.unwrap_or_default();
        let is_late = batch.commit.version.timestamp < stored.commits_before;
        if is_late {
            self.report.counts.note("store: a commit is below the horizon");
        }
        if !is_late || self.options.flaw != Some(Flaw::TakesLateCommits) {
            return at_once(horizon::commit_or_abort(store, batch));
        }
        at_once(horizon::change(store, Horizon::without_marks))?;
        let outcome = store.commit_now(batch);
        at_once(horizon::change(store, |_| stored))?;
        outcome
    }

    /// With the flaw `HidesHorizon`, a node believes that it knows every deletion that may leave.
    pub(super) fn spoil_horizon(&self, event: &mut Event) {
        if let (Some(Flaw::HidesHorizon), Event::StoreHorizon(horizon)) = (self.options.flaw, event)
            && horizon.has_marks()
        {
            horizon.commits_before = Timestamp::LAST;
        }
    }
}

fn at_once<T>(call: impl Future<Output = T>) -> T {
    match pin!(call).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(answer) => answer,
        Poll::Pending => unreachable!("the store in memory never waits"),
    }
}
