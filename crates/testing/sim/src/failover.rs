//! A store that loses its most recent changes, as a server does after a failover, or a file whose end was not
//! written. Commits and deletions that were acknowledged in that time are lost.
//!
//! The store breaks the promises about those commits. All other promises hold: see [`super::judge`].

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::Flaw;
use super::backend::Restore;
use super::history::{DurableCommit, Floor, LogicalTime, LostSpan, Observation, OperationKind};
use super::quiesce::SPREADS_WITHIN;
use super::world::{SimEvent, World};
use aft_core::Outcome;
use aft_node::StoreRequest;
use aft_storage::LogPosition;

/// Largest time span that a failover loses, in milliseconds.
pub(crate) const LOST_MS_MAX: u64 = 1_500;

/// The state of the store before a failover.
pub(super) struct FailoverSnapshot {
    restore: Restore,
    /// Number of commits that had taken effect.
    landed: usize,
    /// Time of the previous failover.
    failed_over: LogicalTime,
    /// When the store had this state, in the order of the clients' operations.
    moment: LogicalTime,
    /// The same on the virtual clock.
    at: Duration,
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
            moment: self.moment(),
            at: self.elapsed,
        };
        let delay = Duration::from_millis(self.rng.u64(1..LOST_MS_MAX));
        self.schedule(delay, SimEvent::FailOver { before });
    }

    pub(super) fn fail_over(
        &mut self,
        FailoverSnapshot { restore, landed, failed_over, moment, at }: FailoverSnapshot,
    ) {
        // If another failover came first, its losses must not come back.
        if failed_over != self.history.failed_over {
            return;
        }
        self.note(0, landed as u64, &"the store fails over");
        self.report.counts.note("store: fails over");
        restore();
        let mut lost = self.history.landed.split_off(landed);
        if let Some(service) = self.service.clone().filter(|service| service.has_several_masters())
        {
            let is_left = |landed: &mut DurableCommit| {
                let version = &landed.commit.version;
                let outcome = service.outcome(&version.writer.transaction_id());
                matches!(outcome, Some(Outcome::Committed(stored)) if stored.version == *version)
            };
            self.history.landed.extend(lost.extract_if(.., is_left));
            self.history.has_lost_parts = true;
        }
        self.history.failed_over = self.moment();
        let moments = moment..self.history.failed_over;
        self.history.lost_spans.push(LostSpan { moments, began: at });
        for lost in lost {
            self.report.counts.note("store: loses a commit");
            self.history.lost_at.insert(lost.commit.version.clone(), self.history.failed_over);
            self.history.lost.push(lost);
        }
        self.doors.failovers.push(self.elapsed);
        let landed = std::mem::take(&mut self.history.landed);
        self.newest.clear();
        self.landed.clear();
        self.landed_ids.clear();
        landed.into_iter().for_each(|landed| self.land(landed));
    }

    /// Whether the store in memory has failed over since a node has read its log. The node then reads the log again.
    pub(super) fn notice_failover(&mut self, number: usize) -> bool {
        let site = &mut self.sites[number];
        let is_news = site.failed_over != self.history.failed_over;
        if is_news {
            site.position = LogPosition::default();
            site.failed_over = self.history.failed_over;
        }
        is_news
    }

    /// Moves a node to the end of the log of the store in memory, if its incarnation skips the log. Returns whether it does.
    pub(super) fn skip_log(&mut self, number: usize) -> bool {
        let skips = self.skips_log(number);
        if skips {
            self.log_at_start(number);
        }
        skips
    }

    /// With the flaw `InexactGuards`, a guard passes if the store has only older versions than the one that was read.
    pub(super) fn spoil_guards(&self, request: &mut StoreRequest) {
        let (Some(Flaw::InexactGuards), StoreRequest::Commit(batch, _)) =
            (self.options.flaw, request)
        else {
            return;
        };
        for (key, read) in batch.guards.iter_mut().flat_map(|guards| &mut guards.keys) {
            if read.as_ref() > self.newest.get(key) {
                *read = self.newest.get(key).cloned();
            }
        }
    }

    /// After a failover, checks that each node shows what a node shows that has just started.
    pub(super) fn compare_with_new_node(&mut self) {
        if self.history.failed_over == 0 {
            return;
        }
        let began = self.elapsed;
        let sites = self.remaining_sites().into_iter();
        let shown: Vec<_> = sites.map(|site| (site, self.shown_at(site))).collect();
        let Some(new) = self.restart_one().and_then(|site| self.shown_at(site)) else { return };
        // The last writes of a dead node may land at any time.
        if self.history.landed.iter().any(|landed| landed.at + SPREADS_WITHIN > began) {
            return;
        }
        // Each node judges by its own clock whether a value has expired.
        let margin = self.elapsed - began + super::clock::CLOCK_BOUND;
        let around_now = around(self.right_ns(), margin);
        for (site, old) in shown {
            let mut pairs = old.iter().flatten().zip(&new);
            let landed = &self.history.landed;
            if let Some((old, new)) = pairs.find(|(old, new)| !agree(old, new, landed, &around_now))
            {
                let what = format!("node {} shows {old}, and a new one {new}", site + 1);
                self.broken("nodes agree after a failover", what);
            }
        }
    }

    /// What a node shows of all keys. `None` if it refuses the read, which is judged elsewhere.
    fn shown_at(&mut self, site: usize) -> Option<Vec<Observation>> {
        let place = self.probe(site, Floor { promise: "", versions: BTreeMap::new() });
        self.advance(Duration::from_secs(5));
        let read = self.history.attempts[place].operations.iter().find(|one| one.done.is_some())?;
        let OperationKind::Read { observations, .. } = &read.what else { return None };
        Some(observations.clone())
    }
}

fn around(time_ns: u64, margin: Duration) -> RangeInclusive<u64> {
    let margin_ns = u64::try_from(margin.as_nanos()).unwrap_or(u64::MAX);
    time_ns.saturating_sub(margin_ns)..=time_ns.saturating_add(margin_ns)
}

/// Whether two nodes show the same, apart from a value that only one of them takes for expired. Such a value ends within `now_ns`.
fn agree(
    one: &Observation,
    other: &Observation,
    landed: &[DurableCommit],
    now_ns: &RangeInclusive<u64>,
) -> bool {
    let ((Some(value), None) | (None, Some(value))) = (one.value, other.value) else {
        return one == other;
    };
    let writers = landed.iter().filter(|landed| landed.value_of(&one.key) == Some(value));
    let mut written = writers.filter_map(|landed| landed.commit.written(&one.key));
    written.any(|written| now_ns.contains(&written.expires.0))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use aft_core::{AttemptId, Commit, Timestamp, Version, WrittenKey};

    use super::*;
    use crate::world::key;

    #[test]
    fn either_node_may_be_the_first_to_find_a_value_expired() {
        let version =
            Version { timestamp: Timestamp(40), writer: AttemptId::parse("t.0").unwrap() };
        let written = WrittenKey { expires: Timestamp(50), ..WrittenKey::new(key(4), false) };
        let commit = Arc::new(Commit::new(version, vec![written], "node".into()));
        let landed = [DurableCommit::with(Duration::ZERO, commit, vec![Some(277)])];
        let [value, missing, older] =
            [Some(277), None, Some(9)].map(|value| Observation { key: key(4), value });
        for (old, new) in [(&value, &missing), (&missing, &value)] {
            assert!(agree(old, new, &landed, &(45..=60)));
            assert!(!agree(old, new, &landed, &(0..=45)), "no right clock shows the end yet");
        }
        assert!(!agree(&value, &older, &landed, &(45..=60)));
    }
}
