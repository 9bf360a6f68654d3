//! Occasional events beside the requests of clients: a node drains and ends, many requests come at once, a
//! log entry is damaged, or a node receives news of a commit that does not exist.

use std::time::Duration;

use super::Flaw;
use super::clients;
use super::world::{SimEvent, World};
use aft_node::Event;
use aft_storage::{LogPage, LogPosition, StorageError};

/// Longest time between two draws of such events, in milliseconds.
const LOOKS_MS_MAX: u64 = 3_000;
/// Longest time between the drain of a node and its end, in milliseconds.
const DRAINS_MS_MAX: u64 = 8_000;

impl World<'_> {
    /// Draws which of the occasional events happen now.
    pub(super) fn disturb(&mut self) {
        if self.clients.are_stopped() {
            return;
        }
        let delay = Duration::from_millis(self.rng.u64(50..LOOKS_MS_MAX));
        self.schedule(delay, SimEvent::Disturb);
        if self.rng.f64() < self.faults.drain {
            self.drain();
        }
        if self.rng.f64() < self.faults.burst {
            clients::burst(self);
        }
        if self.rng.f64() < self.faults.merge {
            clients::merge(self);
        }
        if self.rng.f64() < self.faults.forge && self.sites.len() > 1 {
            self.forge();
        }
        if self.rng.f64() < self.faults.damage {
            self.damage();
        }
        if self.rng.f64() < self.faults.fail_over {
            self.expect_failover();
        }
    }

    /// Drains a node: the node begins nothing new, and ends some time later.
    fn drain(&mut self) {
        let site = self.any_site();
        if self.sites[site].node.is_none() {
            return;
        }
        let incarnation = self.incarnation(site);
        if self.options.flaw == Some(Flaw::Restless) {
            self.sites[site].drains = true;
        } else {
            let event = Event::Drain;
            self.schedule(
                Duration::ZERO,
                SimEvent::Arrive { site, incarnation: Some(incarnation), event },
            );
        }
        let delay = Duration::from_millis(self.rng.u64(1..DRAINS_MS_MAX));
        self.schedule(delay, SimEvent::End { site, incarnation });
    }

    /// Damages data of the service, or an entry of the log in memory.
    fn damage(&mut self) {
        let Some(service) = self.service.clone() else { return self.damage_memory() };
        if let Some(damage) = service.damage(&mut self.rng) {
            self.note(0, 0, &format_args!("damaged: {}", damage.target));
            self.report.counts.note(damage.event);
            self.is_damaged = true;
            self.is_unreadable |= !damage.is_repairable;
        }
    }

    /// Damages an entry of the log in memory. A node that has not read the entry can no longer learn of the commit from the
    /// log.
    fn damage_memory(&mut self) {
        let page = self.store.commits_since_now(&LogPosition::default());
        let Ok(LogPage { commits, .. }) = page else { return };
        // Half of the time the entry is a recent one, which not all nodes know.
        let new = commits.len().saturating_sub(if self.rng.bool() { 2 } else { commits.len() });
        if let Some(commit) = self.rng.choice(commits.get(new..).unwrap_or_default()) {
            self.report.counts.note("log: an entry is damaged");
            self.damaged.insert(commit.version.clone());
            (self.is_damaged, self.is_unreadable) = (true, true);
        }
    }

    /// Reads the store's log from a position on. Returns the readable entries, and whether an entry was unreadable.
    pub(super) fn readable_log(
        &self,
        position: &LogPosition,
    ) -> Result<(LogPage, bool), StorageError> {
        let mut page = self.store.commits_since_now(position)?;
        let before = page.commits.len();
        page.commits.retain(|commit| !self.damaged.contains(&commit.version));
        let is_damaged = page.commits.len() < before && self.options.flaw != Some(Flaw::Secretive);
        Ok((page, is_damaged))
    }
}
