//! Faults of a service that last for seconds, and meet all calls of a kind.

use std::time::Duration;

use fastrand::Rng;

use super::wire::Request;
use crate::fault_profile::{FaultProfile, StoreFault};

/// Length of an outage. It exceeds the time limits of the backends.
const LENGTH: Duration = Duration::from_secs(5);

/// What a service does during an outage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outage {
    /// The host answers no call.
    Silence,
    /// The service refuses each write that decides no outcome, such as the steps of sweeps and collections.
    NoBackgroundWork,
}

impl Outage {
    /// The outage at this time of a run. Only runs in which single calls hang have outages.
    pub(crate) fn at(elapsed: Duration, seed: u64, faults: &FaultProfile) -> Option<Self> {
        let hangs =
            |(fault, share): &(StoreFault, f64)| *fault == StoreFault::Hangs && *share > 0.0;
        let period = elapsed.as_secs() / LENGTH.as_secs();
        match Rng::with_seed(seed.rotate_left(32) ^ period).u8(0..32) {
            _ if !faults.further.iter().any(hangs) => None,
            0 => Some(Self::Silence),
            1 => Some(Self::NoBackgroundWork),
            _ => None,
        }
    }

    /// The fault of a call during this outage, and its name in a report's counts.
    pub(crate) fn fault(self, request: &Request) -> Option<(StoreFault, &'static str)> {
        match (self, request) {
            (Self::Silence, _) => Some((StoreFault::Hangs, "the store's host is silent")),
            (Self::NoBackgroundWork, Request::Write { may_decide, .. })
                if may_decide.is_empty() =>
            {
                Some((StoreFault::Refuses, "the store refuses background work"))
            }
            (Self::NoBackgroundWork, _) => None,
        }
    }
}
