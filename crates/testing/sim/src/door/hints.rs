//! The hints of the store: each door gets those that it wants, late or not at all.
//!
//! These choices have a random stream of their own.

use std::collections::BTreeMap;
use std::time::Duration;

use aft_core::Commit;
use aft_storage::hints::{Hint, Reach};
use fastrand::Rng;

use super::DoorEvent;
use crate::world::{SimEvent, World};

/// What reaches a door from its subscription.
#[derive(Debug)]
pub(crate) enum Tidings {
    /// The subscription with this reach has begun.
    Subscribed(Reach),
    Hint(Hint),
}

/// How the hints of a run travel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    Sure,
    /// Some hints are lost, and some take seconds.
    Unsure,
    /// Subscriptions succeed, and no hint comes, as when the connection has died without a sign.
    Silent,
    /// No subscription succeeds, as behind a pooler.
    Closed,
}

pub(crate) struct Subscriptions {
    rng: Rng,
    way: Way,
    by_site: BTreeMap<usize, Subscription>,
    /// Number of subscriptions so far.
    count: u64,
}

struct Subscription {
    number: u64,
    incarnation: u64,
    reach: Reach,
    has_begun: bool,
}

impl Subscriptions {
    pub(super) fn draw(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed.rotate_left(23) ^ 0x4157);
        let ways = [Way::Sure, Way::Sure, Way::Unsure, Way::Unsure, Way::Silent, Way::Closed];
        let way = rng.choice(ways).unwrap_or(Way::Sure);
        Self { rng, way, by_site: BTreeMap::new(), count: 0 }
    }

    /// Whether a door that expects hints may wait for them in vain.
    pub(super) fn may_be_lost(&self) -> bool {
        matches!(self.way, Way::Unsure | Way::Silent)
    }

    fn delay(&mut self) -> Duration {
        let is_late = self.way == Way::Unsure && self.rng.u32(..4) == 0;
        Duration::from_micros(self.rng.u64(50..if is_late { 8_000_000 } else { 5_000 }))
    }
}

impl World<'_> {
    /// Ends and begins subscriptions as the door of a site wants, like the daemon's task.
    pub(super) fn follow_hint_wishes(&mut self, site: usize) {
        let (now, incarnation) = (self.now(site).elapsed, self.incarnation(site));
        let (Some(door), all) = (&mut self.sites[site].door, &mut self.doors.hints) else { return };
        let wanted = door.wanted_hints(now).filter(|_| all.way != Way::Closed);
        let present = all.by_site.get(&site).filter(|one| one.incarnation == incarnation);
        if present.map(|one| one.reach) == wanted {
            return;
        }
        if present.is_some() {
            door.hints_arrive(None);
        }
        all.by_site.remove(&site);
        let Some(reach) = wanted else { return };
        all.count += 1;
        let (number, delay) = (all.count, all.delay());
        all.by_site.insert(site, Subscription { number, incarnation, reach, has_begun: false });
        let tidings = Tidings::Subscribed(reach);
        self.schedule(delay, SimEvent::Door(DoorEvent::Tidings { site, number, tidings }));
    }

    /// Sends the hint of a commit that has taken effect.
    pub(crate) fn send_hints(&mut self, commit: &Commit) {
        if !self.doors.hints.by_site.is_empty() {
            self.spread(&Hint::of(commit));
        }
    }

    fn spread(&mut self, hint: &Hint) {
        let is_for_all = hint.has_work();
        let hears =
            |one: &Subscription| one.has_begun && (one.reach == Reach::Commits || is_for_all);
        let hearing = self.doors.hints.by_site.iter().filter(|(_, one)| hears(one));
        for (site, number) in hearing.map(|(site, one)| (*site, one.number)).collect::<Vec<_>>() {
            let all = &mut self.doors.hints;
            if all.way == Way::Silent || all.way == Way::Unsure && all.rng.u32(..3) == 0 {
                self.report.counts.note("store: a hint is lost");
                continue;
            }
            let (delay, tidings) = (all.delay(), Tidings::Hint(hint.clone()));
            let is_late = delay > Duration::from_secs(1);
            self.report.counts.note(if is_late {
                "store: a hint is late"
            } else {
                "store: a hint comes"
            });
            self.schedule(delay, SimEvent::Door(DoorEvent::Tidings { site, number, tidings }));
        }
    }

    /// Hands tidings to a door, unless their subscription has ended.
    pub(super) fn tell_door(&mut self, site: usize, number: u64, tidings: Tidings) {
        let incarnation = self.incarnation(site);
        let is_current =
            |one: &&mut Subscription| (one.number, one.incarnation) == (number, incarnation);
        let Some(subscription) = self.doors.hints.by_site.get_mut(&site).filter(is_current) else {
            return;
        };
        subscription.has_begun = true;
        self.note(site, number, &tidings);
        let Some(door) = &mut self.sites[site].door else { return };
        match tidings {
            Tidings::Subscribed(reach) => door.hints_arrive(Some(reach)),
            Tidings::Hint(hint) => door.hinted(&hint),
        }
        self.run_door(site);
    }
}
