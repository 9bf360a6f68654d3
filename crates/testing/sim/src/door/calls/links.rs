//! The links between schedulers and sidecars. They lose, delay and reorder messages, and are cut in one direction or in both.

use std::collections::BTreeMap;
use std::time::Duration;

use aft_calls::{ToScheduler, ToSidecar, to_scheduler, to_sidecar};
use aft_scheduler::Link;

use super::{CallEvent, schedulers, sidecars};
use crate::world::World;

/// Statuses are so frequent that they would get most faults.
const STATUS_WEIGHT: f64 = 0.1;
/// The messages around a commit get more faults, because the hardest rules are about them.
const COMMIT_WEIGHT: f64 = 3.0;

/// The end of a link at which a process is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Endpoint {
    Scheduler(usize),
    Sidecar(usize),
}

#[derive(Default)]
pub(super) struct Links {
    /// Until when nothing gets from the first endpoint to the second.
    cuts: BTreeMap<(Endpoint, Endpoint), Duration>,
    /// When the last message so far arrives.
    pub(super) last_arrival: Duration,
}

/// How likely a fault is at a message of a scheduler, compared with other messages.
pub(super) fn weight_of_order(message: &ToSidecar) -> f64 {
    match &message.message {
        Some(to_sidecar::Message::Commit(_)) => COMMIT_WEIGHT,
        Some(to_sidecar::Message::Ask(request)) if request.once.is_some() => COMMIT_WEIGHT,
        _ => 1.0,
    }
}

/// The same for a message of a sidecar.
pub(super) fn weight_of_report(message: &ToScheduler) -> f64 {
    match &message.message {
        Some(to_scheduler::Message::Status(_)) => STATUS_WEIGHT,
        Some(to_scheduler::Message::Response(it)) if !it.token.is_empty() => COMMIT_WEIGHT,
        _ => 1.0,
    }
}

impl World<'_> {
    /// A link has the number of its sidecar's incarnation, because a connection ends with its process.
    pub(super) fn send_to_sidecar(&mut self, scheduler: usize, on: Link, message: ToSidecar) {
        let Some(site) = self.sites.iter().position(|site| site.incarnation == on.0) else {
            return;
        };
        let weight = weight_of_order(&message);
        let event = CallEvent::Sidecar(site, sidecars::Input::Message(on, message));
        self.transmit((Endpoint::Scheduler(scheduler), Endpoint::Sidecar(site)), weight, event);
    }

    pub(super) fn send_to_scheduler(
        &mut self,
        site: usize,
        scheduler: usize,
        message: ToScheduler,
    ) {
        let weight = weight_of_report(&message);
        let input = schedulers::Input::Message(Link(self.incarnation(site)), message);
        let event = CallEvent::Scheduler(scheduler, input);
        self.transmit((Endpoint::Sidecar(site), Endpoint::Scheduler(scheduler)), weight, event);
    }

    fn transmit(&mut self, direction: (Endpoint, Endpoint), weight: f64, event: CallEvent) {
        let calls = &mut self.doors.calls;
        if calls.links.cuts.get(&direction).is_some_and(|until| self.elapsed < *until) {
            return self.report.counts.note("link: cut off");
        }
        if calls.chance(calls.faults.lose * weight.max(1.0)) {
            return self.report.counts.note("link: message lost");
        }
        let mut delay = calls.latency();
        if calls.chance(calls.faults.delay * weight.max(1.0)) {
            self.report.counts.note("link: message late");
            delay += calls.outage();
        }
        calls.links.last_arrival = calls.links.last_arrival.max(self.elapsed + delay);
        self.schedule_call_event(delay, event);
    }

    /// Cuts a process off from one of its partners or from all, in one direction or in both.
    pub(super) fn cut_off(&mut self, endpoint: Endpoint) {
        let calls = &mut self.doors.calls;
        let mut partners: Vec<_> = match endpoint {
            Endpoint::Scheduler(_) => (0..calls.sidecars.len()).map(Endpoint::Sidecar).collect(),
            Endpoint::Sidecar(_) => (0..calls.schedulers.len()).map(Endpoint::Scheduler).collect(),
        };
        if calls.rng.bool() {
            partners = calls.rng.choice(partners).into_iter().collect();
        }
        let until = self.elapsed + calls.outage();
        let kept = calls.rng.choice([0..1, 1..2, 0..2]).unwrap_or_default();
        for partner in partners {
            let directions = [(endpoint, partner), (partner, endpoint)];
            calls
                .links
                .cuts
                .extend(directions[kept.clone()].iter().map(|direction| (*direction, until)));
        }
    }
}
