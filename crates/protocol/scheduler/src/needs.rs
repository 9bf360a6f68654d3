//! Tells the sidecars which code their executors should keep, and which keys the calls of other schedulers must leave alone.

use std::collections::BTreeSet;
use std::time::Duration;

use aft_calls::{Digests, Needs, Reservation, to_sidecar};

use crate::call::CallNumber;
use crate::orders::OrderId;
use crate::scheduler::Scheduler;

const SEND_EACH: Duration = Duration::from_secs(1);
/// Only progress rests on reservations, so they may be incomplete.
const RESERVATIONS_MAX: usize = 64;
const RESERVED_KEYS_MAX: usize = 1_024;

pub(crate) struct Announcements {
    /// A sidecar may know the editions of an earlier process at this address.
    first_edition: u64,
    sent_edition: u64,
    send_at: Duration,
    /// The calls that keep losing their keys to other schedulers, while an attempt of theirs is in progress.
    reserving: BTreeSet<CallNumber>,
}

impl Announcements {
    pub(crate) fn new(first_edition: u64) -> Self {
        Self { first_edition, sent_edition: 0, send_at: Duration::ZERO, reserving: BTreeSet::new() }
    }

    pub(crate) fn send_soon(&mut self) {
        self.send_at = Duration::ZERO;
    }

    pub(crate) fn reserve(&mut self, call: CallNumber) {
        self.reserving.insert(call);
        self.send_soon();
    }

    pub(crate) fn end_reservation(&mut self, call: CallNumber) {
        if self.reserving.remove(&call) {
            self.send_soon();
        }
    }
}

impl Scheduler {
    pub(crate) fn announce_needs(&mut self) {
        let edition = self.announcements.first_edition + self.directory.changes;
        if self.now < self.announcements.send_at && edition == self.announcements.sent_edition {
            return;
        }
        self.announcements.send_at = self.now + SEND_EACH;
        self.announcements.sent_edition = edition;
        let reservations = self.reservations();
        let sidecars: Vec<_> = self.cluster.editions().collect();
        let is_wanted = sidecars.iter().any(|(_, known)| *known != edition);
        let needed = is_wanted.then(|| self.directory.needed_code()).flatten();
        let code = needed.map(|ids| Digests { ids: ids.into_iter().cloned().collect() });
        for (sidecar, known) in sidecars {
            let code = code.as_ref().filter(|_| known != edition).cloned();
            let needs = Needs { edition, code, reservations: reservations.clone() };
            self.send(OrderId { sidecar, number: 0 }, to_sidecar::Message::Needs(needs));
        }
    }

    fn reservations(&self) -> Vec<Reservation> {
        let reservation = |number: &CallNumber| {
            let arrived_ms = self.unix_ms(self.calls.get(*number)?.arrived_at);
            let keys = self.line.keys_of(*number).take(RESERVED_KEYS_MAX).collect();
            Some(Reservation { arrived_ms, keys })
        };
        self.announcements.reserving.iter().take(RESERVATIONS_MAX).filter_map(reservation).collect()
    }
}
