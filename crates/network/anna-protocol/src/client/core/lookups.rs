//! Look-ups: requests to the routing tier for the addresses of one key. Each key has at most one open look-up.
//!
//! A look-up usually asks one endpoint that is known to answer. It asks all endpoints in these cases:
//!
//! - No endpoint is known to answer.
//! - A try of the look-up has failed.
//! - 10 seconds have passed since the last look-up that checked which endpoints answer.
//!
//! A plain host name stands for four routing threads. Perhaps only one of them runs.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::FixedState;
use smallvec::SmallVec;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::OpId;
use super::addresses::Addr;
use super::questions::Standing;
use aft_core::timers::TimerId;

/// Interval at which a look-up asks all endpoints, to find out which of them answer.
const PROBE: Duration = Duration::from_secs(10);

/// Numbers of routing endpoints, each with the share in which a look-up counts there.
pub(super) type Targets = SmallVec<(usize, Standing), 4>;

/// An endpoint of the routing tier.
struct Endpoint {
    addr: Addr,
    is_alive: bool,
}

/// All endpoints of the routing tier, and which of them answer.
pub(super) struct Routing {
    endpoints: Vec<Endpoint>,
    probe_at: Duration,
}

impl Routing {
    pub(super) fn new(endpoints: impl Iterator<Item = Addr>) -> Self {
        let endpoint = |addr| Endpoint { addr, is_alive: false };
        Self { endpoints: endpoints.map(endpoint).collect(), probe_at: Duration::ZERO }
    }

    /// Number of endpoints.
    pub(super) fn len(&self) -> usize {
        self.endpoints.len()
    }

    pub(super) fn is_alive(&self, number: usize) -> bool {
        self.endpoints.get(number).is_some_and(|endpoint| endpoint.is_alive)
    }

    /// Chooses the endpoints to ask among the `admitted` ones.
    pub(super) fn choose(
        &mut self,
        now: Duration,
        admitted: Targets,
        is_retry: bool,
        key: &str,
    ) -> Targets {
        let mut alive = admitted.clone();
        alive.retain(|(number, _)| self.is_alive(*number));
        if alive.is_empty() || is_retry {
            return admitted;
        }
        if now >= self.probe_at {
            self.probe_at = now + PROBE;
            return admitted;
        }
        // A thread that has served the key answers even while the key's factor is on a dead node.
        if alive.iter().any(|(_, standing)| *standing == Standing::Served) {
            alive.retain(|(_, standing)| *standing == Standing::Served);
        }
        // For the same reason, all clients choose the same thread for a key (rendezvous hashing).
        let seed = xxh3_64(key.as_bytes());
        let rank = |number| self.addr(number).map(|addr| xxh3_64_with_seed(addr.as_bytes(), seed));
        alive.into_iter().max_by_key(|(number, _)| rank(*number)).into_iter().collect()
    }

    pub(super) fn addr(&self, number: usize) -> Option<&Addr> {
        self.endpoints.get(number).map(|endpoint| &endpoint.addr)
    }

    /// Notes whether an endpoint answers.
    pub(super) fn set_alive(&mut self, number: usize, is_alive: bool) {
        if let Some(endpoint) = self.endpoints.get_mut(number) {
            endpoint.is_alive = is_alive;
        }
    }
}

/// An open look-up.
pub(super) struct Lookup {
    /// Request numbers of the latest tries.
    pub(super) numbers: SmallVec<u64, 2>,
    /// Number of tries so far.
    pub(super) tries: u32,
    /// Start time of the current try.
    pub(super) since: Duration,
    /// Numbers of the endpoints that the current try asks.
    pub(super) asked: SmallVec<usize, 4>,
    /// Whether the look-up pauses because the routing tier knows no storage servers. `timer` ends the pause.
    pub(super) is_pausing: bool,
    /// Whether the routing tier answered the latest try that it knows no storage servers.
    pub(super) no_servers: bool,
    /// Whether the look-up is in the queue of those that wait for room among the open questions.
    pub(super) is_parked: bool,
    /// Whether the key has passed its vetting since the last try.
    pub(super) is_vetted: bool,
    /// Operations that wait for the addresses.
    pub(super) waiters: SmallVec<OpId, 1>,
    pub(super) timer: TimerId,
}

/// All open look-ups, by key.
pub(super) type Lookups = HashMap<Arc<str>, Lookup, FixedState>;
