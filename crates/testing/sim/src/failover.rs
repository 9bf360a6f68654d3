//! A store that loses its most recent changes, as a server does after a failover, or a file whose end was not
//! written. Commits and deletions that were acknowledged in that time are lost.
//!
//! The store breaks the promises about those commits. All other promises hold: see [`super::judge`].

use std::time::Duration;

use super::backend::Restore;
use super::history::LogicalTime;
use super::world::{SimEvent, World};

/// Largest time span that a failover loses, in milliseconds.
const LOST_MS_MAX: u64 = 1_500;

/// The state of the store before a failover.
pub(super) struct FailoverSnapshot {
    restore: Restore,
    /// Number of commits that had taken effect.
    landed: usize,
    /// Time of the previous failover.
    failed_over: LogicalTime,
}

impl World<'_> {
    /// Schedules a failover: a short time from now, the store returns to its present state.
    pub(super) fn expect_failover(&mut self) {
        let restore = match &self.service {
            Some(service) => service.snapshot(),
            None => {
                let (store, held) = (self.store.clone(), self.store.backup());
                Some(Box::new(move || store.restore(held)) as _)
            }
        };
        let Some(restore) = restore else { return };
        let before = FailoverSnapshot {
            restore,
            landed: self.history.landed.len(),
            failed_over: self.history.failed_over,
        };
        let delay = Duration::from_millis(self.rng.u64(1..LOST_MS_MAX));
        self.schedule(delay, SimEvent::FailOver { before });
    }

    pub(super) fn fail_over(
        &mut self,
        FailoverSnapshot { restore, landed, failed_over }: FailoverSnapshot,
    ) {
        // If another failover came first, its losses must not come back.
        if failed_over != self.history.failed_over {
            return;
        }
        self.note(0, landed as u64, &"the store fails over");
        self.report.counts.note("store: fails over");
        restore();
        let lost = self.history.landed.split_off(landed);
        lost.iter().for_each(|_| self.report.counts.note("store: loses a commit"));
        self.history.lost.extend(lost);
        self.history.failed_over = self.moment();
        self.doors.failed_over = Some(self.elapsed);
        let landed = std::mem::take(&mut self.history.landed);
        self.newest.clear();
        self.landed.clear();
        self.landed_ids.clear();
        landed.into_iter().for_each(|landed| self.land(landed));
    }
}
