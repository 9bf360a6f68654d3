//! A node freezes for a while without noticing. Its events wait.

use std::time::Duration;

use super::door::DoorEvent;
use super::door::calls::CallEvent;
use super::world::{SimEvent, World};
use aft_node::Event;

impl World<'_> {
    /// Freezes a node, often for longer than any of its timeouts.
    pub(super) fn freeze(&mut self, number: usize) {
        let most = if self.rng.bool() { 500 } else { 15_000 };
        let time = Duration::from_millis(self.rng.u64(1..most));
        self.freeze_for(number, time);
    }

    pub(super) fn freeze_for(&mut self, number: usize, time: Duration) {
        self.note(number, 0, &"freeze");
        self.report.freezes += 1;
        self.report.counts.note("node: freezes");
        self.doors.freezes.push((number, self.elapsed..self.elapsed + time));
        let site = &mut self.sites[number];
        let incarnation = site.incarnation;
        site.frozen = Some(Vec::new());
        self.schedule(time, SimEvent::Thaw { site: number, incarnation });
    }

    /// Lets the elapsed time of a node miss a freeze.
    pub(super) fn hide_time(&mut self, number: usize, time: Duration) {
        self.sites[number].hidden_time += time;
        self.ephemerals.hides_time = true;
    }

    pub(super) fn thaw(&mut self, number: usize) {
        self.note(number, 0, &"thaw");
        let site = &mut self.sites[number];
        // Requests whose time ran out while the node was frozen get new time to be answered.
        site.open.values_mut().for_each(|(since, _)| *since = (*since).max(self.elapsed));
        for sim_event in site.frozen.take().unwrap_or_default() {
            self.schedule(Duration::ZERO, sim_event);
        }
        self.run_door(number);
    }

    /// Keeps the events of a frozen node until it goes on.
    pub(super) fn hold_if_frozen(&mut self, mut sim_event: SimEvent) -> Option<SimEvent> {
        if self.precedes_freeze(&sim_event) {
            return Some(sim_event);
        }
        self.read_clock_after_thaw(&mut sim_event);
        let site = match &sim_event {
            SimEvent::Arrive { site, .. }
            | SimEvent::Answered { site, .. }
            | SimEvent::Follow { site, .. }
            | SimEvent::Door(DoorEvent::Call { site, .. } | DoorEvent::Tidings { site, .. }) => {
                site
            }
            SimEvent::Door(DoorEvent::OfCalls(event))
                if let CallEvent::Sidecar(site, _) = &**event =>
            {
                site
            }
            _ => return Some(sim_event),
        };
        match &mut self.sites[*site].frozen {
            Some(held) => {
                held.push(sim_event);
                None
            }
            None => Some(sim_event),
        }
    }

    /// A sidecar checks in only once its node knows of that. The simulated backend sends its request also if a freeze has begun
    /// in the same instant, so the node must learn of the check-in first.
    fn precedes_freeze(&self, sim_event: &SimEvent) -> bool {
        let SimEvent::Arrive { site, event: Event::LogScanStarted, .. } = sim_event else {
            return false;
        };
        let last = self.doors.freezes.iter().rfind(|(frozen, _)| frozen == site);
        self.is_ephemeral(*site) && last.is_some_and(|(_, freeze)| freeze.start == self.elapsed)
    }

    /// A sidecar scans the log only once its node knows of the scan. So a scan that begins in a freeze reads the store's clock
    /// after the thaw. The simulated backend does not wait, and its reading is moved to that time.
    fn read_clock_after_thaw(&self, sim_event: &mut SimEvent) {
        let SimEvent::Arrive { site, event: Event::StoreClock(reading), .. } = sim_event else {
            return;
        };
        let mut held = self.sites[*site].frozen.iter().flatten();
        if held.any(|one| matches!(one, SimEvent::Arrive { event: Event::LogScanStarted, .. }))
            && let Some((_, freeze)) = self.doors.freezes.iter().rfind(|(frozen, _)| frozen == site)
        {
            let left = freeze.end.saturating_sub(self.elapsed);
            reading.wall_ns += u64::try_from(left.as_nanos()).unwrap_or(0);
        }
    }
}
