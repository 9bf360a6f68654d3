//! Ephemeral nodes, in a run with `--ephemeral`. They have no peers, follow no log, and are often frozen.
//!
//! - All their incarnations are copies of one memory snapshot, which was taken after the start. So they begin with the same name
//!   and the same seeds, and only the seeds of each request tell them apart.
//! - During a freeze, the clock of the elapsed time may stand still, and the wall clock, too.
//! - The judge demands that their transactions see all commits that any client was told of before.
//!
//! These choices have a random stream of their own.

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;

use super::network::address;
use super::world::World;
use super::{Flaw, Options};
use aft_core::AttemptId;
use aft_node::{Address, Event, NodeConfig};

/// The address, the name and the seed in the snapshot.
const ADDRESS: &str = "0.0.0.0";
pub(crate) const SNAPSHOT_NAME: &str = "0";
const SNAPSHOT_SEED: u64 = 0;
/// The characters of a generated id that do not depend on its time.
const RANDOM_PART: std::ops::Range<usize> = 14..32;
/// Greatest probability of a freeze after an event.
const FREEZE_MAX: f64 = 0.02;
/// Longest freeze, in milliseconds. It outlasts a transaction, and the time for which a deletion stays in the store.
const FREEZE_MS_MAX: u64 = 200_000;

/// Which sites of a run have ephemeral nodes, and how often these are frozen.
pub(super) struct Ephemerals {
    rng: Rng,
    /// The sites from this number on.
    pub(super) first: usize,
    freeze: f64,
    /// The end of the last freeze.
    thawed_by: Duration,
    /// Whether the elapsed time of a node has stood still.
    pub(super) hides_time: bool,
    /// The random parts of the transaction ids that ephemeral nodes have made.
    random_parts: BTreeSet<String>,
}

impl Ephemerals {
    pub(super) fn draw(seed: u64, options: &Options) -> Self {
        let mut rng = Rng::with_seed(seed.rotate_left(17) ^ 0xE9E3);
        let first = if options.ephemeral { rng.usize(..options.nodes.max(1)) } else { usize::MAX };
        let freeze = if options.fair { 0.0 } else { rng.f64() * FREEZE_MAX };
        Self {
            rng,
            first,
            freeze,
            thawed_by: Duration::ZERO,
            hides_time: false,
            random_parts: BTreeSet::new(),
        }
    }
}

impl World<'_> {
    pub(super) fn is_ephemeral(&self, site: usize) -> bool {
        site >= self.ephemerals.first && self.options.flaw != Some(Flaw::TrustsIndex)
    }

    pub(super) fn has_ephemerals(&self) -> bool {
        self.options.ephemeral
    }

    /// The members of the cluster.
    pub(super) fn residents(&self) -> Vec<Address> {
        (0..self.sites.len()).filter(|site| !self.is_ephemeral(*site)).map(address).collect()
    }

    /// The configuration and the seed with which a node starts at a site.
    pub(super) fn start_of(&mut self, site: usize, config: NodeConfig) -> (NodeConfig, u64) {
        if !self.is_ephemeral(site) {
            return (config, self.rng.u64(..));
        }
        self.report.counts.note("ephemeral: a copy of the snapshot starts");
        let config = NodeConfig {
            is_ephemeral: true,
            has_peers: false,
            address: ADDRESS.into(),
            incarnation: SNAPSHOT_NAME.into(),
            node_tag: SNAPSHOT_SEED,
            collects: true,
            collector_each: config.collector_each.filter(|_| config.collects),
            collector_first: Duration::ZERO,
            ..config
        };
        (config, SNAPSHOT_SEED)
    }

    pub(super) fn seed_of_door(&mut self, site: usize) -> u64 {
        if self.is_ephemeral(site) { SNAPSHOT_SEED } else { self.rng.u64(..) }
    }

    /// Whether an event cannot arrive, because it needs a port.
    pub(super) fn has_no_port_for(&self, site: usize, event: &Event) -> bool {
        self.is_ephemeral(site) && matches!(event, Event::Peer(_) | Event::Members(_))
    }

    /// Gives an ephemeral node and its door new seeds, as the daemon does for each request.
    pub(super) fn reseed(&mut self, number: usize) {
        if !self.is_ephemeral(number) || self.options.flaw == Some(Flaw::KeepsSeeds) {
            return;
        }
        let (site, rng) = (&mut self.sites[number], &mut self.ephemerals.rng);
        site.node.iter_mut().for_each(|node| node.reseed(rng.u64(..)));
        site.door.iter_mut().for_each(|door| door.reseed(rng.u64(..)));
    }

    /// Checks the random part of a new id. The rest is the time, which may be the same in two copies.
    pub(super) fn note_started(&mut self, number: usize, attempt: &AttemptId) {
        let id = attempt.transaction_id();
        if !self.is_ephemeral(number) || !attempt.is_first() || id.created_ns().is_none() {
            return;
        }
        let random = id.as_str()[RANDOM_PART].to_owned();
        if !self.ephemerals.random_parts.insert(random) {
            self.broken(
                "copies of a snapshot make different ids",
                format!("{attempt} repeats one"),
            );
        }
    }

    /// Starts the check-in that an ephemeral node has asked for.
    pub(super) fn check_in_if_wanted(&mut self, number: usize) {
        if self.is_ephemeral(number)
            && self.sites[number].node.as_mut().is_some_and(|node| node.take_log_scan_wish())
        {
            self.with_process(number, |process| process.check_in());
        }
    }

    /// At the end of a run, waits until no ephemeral node is frozen.
    pub(super) fn wait_for_thaws(&mut self) {
        if self.ephemerals.thawed_by > self.elapsed {
            self.advance(self.ephemerals.thawed_by - self.elapsed);
        }
    }

    /// Now and then freezes an ephemeral node after an event with this weight.
    pub(super) fn freeze_by_platform(&mut self, number: usize, weight: f64) {
        let is_frozen = self.sites[number].frozen.is_some();
        if !self.is_ephemeral(number) || is_frozen || self.clients.are_stopped() {
            return;
        }
        let Ephemerals { rng, freeze, .. } = &mut self.ephemerals;
        if rng.f64() >= *freeze * weight {
            return;
        }
        let most = rng.choice([300, 300, 3_000, 3_000, 15_000, FREEZE_MS_MAX]).unwrap_or(1);
        let time = Duration::from_millis(rng.u64(1..=most));
        // A wall clock that stands still is not exact.
        let (hides_elapsed, hides_wall) = (rng.bool(), rng.bool() && !self.faults.has_exact_clocks);
        self.report.counts.note("ephemeral: is frozen");
        self.ephemerals.thawed_by = self.ephemerals.thawed_by.max(self.elapsed + time);
        self.freeze_for(number, time);
        if hides_elapsed {
            self.hide_time(number, time);
            self.report.counts.note("ephemeral: the elapsed time stands still");
        }
        if hides_wall && self.sites[number].clock.stand_still(time, self.elapsed) {
            self.report.counts.note("ephemeral: the wall clock stands still");
        }
    }
}
