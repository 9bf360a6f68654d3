//! A simulated manager, which sends the nodes the commits in the store's log and the list of members.
//! Besides, messages that announce commits which do not exist.

use std::sync::Arc;
use std::time::Duration;

use super::door;
use super::world::{SimEvent, Workload, World};
use aft_core::{Commit, Timestamp, Version, WrittenKey};
use aft_node::{Address, Event, GossipBatch, Origin, PeerMessage, RecoveredCommits};
use aft_storage::LogPosition;

/// Interval between two reads of the store's log by the manager.
const LOOKS_EACH: Duration = Duration::from_secs(1);
/// Largest difference, in nanoseconds, between the right time and the timestamp of a commit that does not exist.
const FORGED_WITHIN_NS: u64 = 2_000_000_000;

/// The manager's state.
#[derive(Default)]
pub(super) struct Manager {
    /// Position up to which the manager has read the store's log.
    position: LogPosition,
}

/// The manager's own address. Messages to this address have no effect.
fn address() -> Address {
    "10.0.1.1".into()
}

impl World<'_> {
    /// Tells a node the manager's address, so that the node accepts the manager's messages.
    pub(super) fn introduce_manager(&mut self, site: usize, incarnation: u64) {
        if self.faults.has_manager {
            let event = Event::Listeners(vec![address()]);
            let delay = Duration::from_micros(self.rng.u64(..500));
            self.schedule(delay, SimEvent::Arrive { site, incarnation: Some(incarnation), event });
        }
    }

    /// The manager announces new commits of the log to all nodes, and sends some nodes the list of members.
    pub(super) fn manage(&mut self) {
        self.schedule(LOOKS_EACH, SimEvent::Manage);
        let page = self.readable_log(&self.manager.position.clone());
        let Ok((page, _)) = page else { return };
        self.manager.position = page.next;
        let alive: Vec<_> = self.sites.iter().map(|site| site.node.is_some()).collect();
        for site in 0..self.sites.len() {
            if !page.commits.is_empty() {
                let found = RecoveredCommits { manager: address(), commits: page.commits.clone() };
                self.deliver_or_lose(site, PeerMessage::RecoveredCommits(found));
            }
            // A node that has just died is missing in the list, and is added again after its restart.
            if alive[site] && self.rng.u32(0..10) == 0 {
                let there = alive.iter().enumerate().filter(|(_, is_there)| **is_there);
                let members = there.map(|(number, _)| self.address(number)).collect();
                let (incarnation, event) = (Some(self.incarnation(site)), Event::Members(members));
                self.schedule(Duration::ZERO, SimEvent::Arrive { site, incarnation, event });
            }
        }
    }

    /// Announces a commit that does not exist to a node, in the name of another node or of the manager.
    pub(super) fn forge(&mut self) {
        let (from, to) = (self.any_site(), self.any_site());
        if self.sites[from].node.is_none() || from == to {
            return;
        }
        self.report.counts.note("peer: tells of what does not exist");
        let commit = self.forged(from);
        let message = if self.faults.has_manager && self.rng.bool() {
            PeerMessage::RecoveredCommits(RecoveredCommits {
                manager: address(),
                commits: vec![commit],
            })
        } else {
            let incarnation = self.incarnation(from).to_string().into();
            let origin = Origin { node: self.address(from), incarnation };
            let wall_ns = self.now(from).wall_ns;
            // An empty range of numbers, so that no real commit counts as received.
            let (first, last) = (1, 0);
            let commits = vec![commit];
            PeerMessage::Commits(GossipBatch {
                origin,
                first,
                last,
                wall_ns,
                commits,
                values: Vec::new(),
            })
        };
        self.deliver(to, message);
    }

    fn forged(&mut self, replica: usize) -> Arc<Commit> {
        let now = self.now(replica).wall_ns;
        let writer = self.forger.first_attempt(now);
        // Nodes follow a timestamp from the future, as they follow a clock that is ahead.
        let reach = if self.faults.has_exact_clocks { 1 } else { 2 };
        let ahead = self.rng.u64(..reach * FORGED_WITHIN_NS);
        let timestamp = Timestamp(now.saturating_sub(FORGED_WITHIN_NS).saturating_add(ahead));
        let count = self.rng.usize(1..=3);
        let mut keys: Vec<_> = (0..count).map(|_| self.any_key()).collect();
        if self.workload == Workload::Door {
            keys.extend(door::shared_key(&mut self.rng));
        }
        keys.sort();
        keys.dedup();
        let fresh = self.rng.bool();
        let keys = keys.into_iter().map(|key| WrittenKey::new(key, fresh)).collect();
        let version = Version { timestamp, writer };
        let commit = Arc::new(Commit::new(version, keys, self.address(replica)));
        self.forged.push(commit.clone());
        commit
    }
}
