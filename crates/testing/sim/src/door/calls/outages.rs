//! Kills, stops, pauses and cuts off schedulers. Beside a second one, some outages last until that has taken the calls over.

use std::time::Duration;

use super::CallEvent;
use super::links::Endpoint;
use super::schedulers::Input;
use crate::world::World;

/// The other scheduler takes a journal over after about 7 s, so the first one often returns while that runs the same calls.
const TAKEOVER_MS: std::ops::Range<u64> = 6_000..11_000;

impl World<'_> {
    pub(super) fn disturb_scheduler(&mut self, number: usize, weight: f64) {
        let may_stall = self.has_running_peer(number);
        let calls = &mut self.doors.calls;
        let faults = calls.faults.scheduler;
        if calls.chance(faults.kill * weight) {
            self.kill_scheduler(number);
        } else if calls.chance(faults.pause * weight) {
            self.report.counts.note("scheduler: is paused");
            calls.schedulers[number].paused_until = self.elapsed + calls.outage();
        } else if calls.chance(faults.cut * weight) {
            self.report.counts.note("scheduler: is cut off");
            self.cut_off(Endpoint::Scheduler(number));
        } else if calls.chance(calls.faults.stop * weight) {
            self.stop_scheduler(number);
        } else if may_stall && calls.chance(calls.faults.stall * weight) {
            self.stall_scheduler(number);
        }
    }

    fn has_running_peer(&self, number: usize) -> bool {
        let mut processes = self.doors.calls.schedulers.iter().enumerate();
        processes.any(|(other, process)| {
            other != number && process.scheduler.is_some() && process.paused_until <= self.elapsed
        })
    }

    fn stall_scheduler(&mut self, number: usize) {
        let window = self.retry_window();
        let calls = &mut self.doors.calls;
        let time = if self.faults.short_window && calls.rng.bool() {
            self.report.counts.note("scheduler: is paused beyond the retry window");
            3 * window
        } else {
            self.report.counts.note("scheduler: is paused beyond a takeover");
            Duration::from_millis(calls.rng.u64(TAKEOVER_MS))
        };
        calls.schedulers[number].paused_until = self.elapsed + time;
    }

    /// Replaces the other process, and holds this one up for about as long as the new one needs to find its calls.
    pub(super) fn start_rival_of(&mut self, number: usize) {
        if !self.has_running_peer(number) {
            return;
        }
        self.report.counts.note("scheduler: gets a rival");
        let calls = &mut self.doors.calls;
        let time = Duration::from_millis(calls.rng.u64(500..4_000));
        calls.schedulers[number].paused_until = self.elapsed + time;
        self.kill_scheduler(1 - number);
    }

    fn stop_scheduler(&mut self, number: usize) {
        self.note(number, 0, &"the scheduler is told to stop");
        self.report.counts.note("scheduler: is stopped");
        let process = &mut self.doors.calls.schedulers[number];
        process.is_stopping = true;
        process.scheduler.iter_mut().for_each(|scheduler| scheduler.shut_down(self.elapsed));
    }

    pub(super) fn kill_scheduler(&mut self, number: usize) {
        self.report.counts.note("scheduler: is killed");
        self.doors.calls.schedulers[number].is_stopping = false;
        self.end_scheduler(number);
    }

    /// Ends the process, and starts another one later.
    pub(super) fn end_scheduler(&mut self, number: usize) {
        self.note(number, 0, &"the scheduler ends");
        let may_stay_away = self.has_running_peer(number);
        let calls = &mut self.doors.calls;
        // Mostly so soon that some nodes have not heard of its last commits.
        let delay = match may_stay_away && calls.chance(0.3) {
            _ if calls.faults.rival > 0.0 => Duration::ZERO,
            true => Duration::from_millis(calls.rng.u64(TAKEOVER_MS)),
            false => calls.outage() / 8,
        };
        let has_moved = calls.chance(0.25);
        calls.has_orphans = true;
        let process = &mut calls.schedulers[number];
        process.scheduler = None;
        process.timer_at = None;
        process.moves += u32::from(has_moved);
        let has_stopped = std::mem::take(&mut process.is_stopping);
        self.record_calls(|calls| calls.note_end_of(number, has_stopped));
        self.schedule_call_event(delay, CallEvent::Scheduler(number, Input::Start));
    }

    pub(super) fn last_pause_end(&self) -> Duration {
        let ends = self.doors.calls.schedulers.iter().map(|process| process.paused_until);
        ends.max().unwrap_or_default()
    }
}
