//! The network between the nodes. It delays, loses, repeats and reorders messages, and cuts nodes off from
//! each other for a while.

use std::collections::BTreeSet;
use std::time::Duration;

use super::world::{SimEvent, World};
use super::{Flaw, site};
use aft_node::{Address, Event, PeerMessage};

/// Longest time for which nodes are cut off, in milliseconds.
const CUT_MS_MAX: u64 = 8_000;

/// The pairs of nodes that cannot reach each other.
#[derive(Default)]
pub(super) struct Network {
    cut: BTreeSet<(usize, usize)>,
    /// The migrations that were seen. A flaw breaks all migrations of an attempt to a node except the first.
    merged: BTreeSet<(usize, aft_core::AttemptId)>,
    /// With the flaw `Deaf`, the commits that each node takes for heard, although their gossip was lost.
    pub(super) unheard: BTreeSet<(usize, aft_core::Version)>,
}

impl World<'_> {
    /// A node sends a message.
    pub(super) fn send(&mut self, from: usize, to: &Address, message: PeerMessage) {
        let Some(to) = self.sites.iter().position(|site| site.address == *to) else {
            return;
        };
        self.report.messages += 1;
        let Some(mut message) = self.spoil_grace(from, to, message) else { return };
        self.spoil(to, &mut message);
        if to != from {
            let is_cut = self.network.cut.contains(&(from.min(to), from.max(to)));
            if is_cut || self.rng.f64() < self.faults.lose_message {
                let kind = if is_cut { "network: cut off" } else { "network: message lost" };
                self.report.counts.note(kind);
                return self.spoil_loss(to, message);
            }
            if self.rng.f64() < self.faults.repeat_message {
                self.report.counts.note("network: message repeated");
                self.deliver(to, message.clone());
            }
        }
        self.deliver(to, message);
    }

    /// A sender that is not a node, such as the manager, sends a message.
    pub(super) fn deliver_or_lose(&mut self, to: usize, message: PeerMessage) {
        if self.rng.f64() >= self.faults.lose_message {
            self.deliver(to, message);
        }
    }

    pub(super) fn deliver(&mut self, to: usize, message: PeerMessage) {
        let longest_us = if self.rng.f64() < self.faults.delay_message {
            self.report.counts.note("network: message late");
            if self.rng.u32(0..8) == 0 { 6_000_000 } else { 300_000 }
        } else {
            2_000
        };
        let delay = Duration::from_micros(self.rng.u64(50..longest_us));
        let event = Event::Peer(message);
        self.schedule(delay, SimEvent::Arrive { site: to, incarnation: None, event });
    }

    fn spoil(&mut self, to: usize, message: &mut PeerMessage) {
        let PeerMessage::MigrationReply(handed) = message else {
            return;
        };
        let spoils = match self.options.flaw {
            Some(Flaw::Amnesic) => true,
            // The first migration makes the attempt known on the node. Each later one is a merge.
            Some(Flaw::Credulous) => !self.network.merged.insert((to, handed.attempt.clone())),
            _ => false,
        };
        if self.options.flaw == Some(Flaw::Shallow)
            && let Ok(view) = &mut handed.view
        {
            view.writes.iter_mut().for_each(|(_, holder)| holder.depth = 0);
        }
        if self.options.flaw == Some(Flaw::Tokenless)
            && let Ok(view) = &mut handed.view
        {
            view.required.clear();
        }
        if spoils && let Ok(view) = &mut handed.view {
            view.reads.clear();
            view.missing.clear();
        }
    }

    /// Ends all cuts, and perhaps cuts nodes off anew.
    pub(super) fn change_network(&mut self) {
        self.network.cut.clear();
        if self.rng.f64() < self.faults.partition {
            let sides: Vec<bool> = self.sites.iter().map(|_| self.rng.bool()).collect();
            let single_link = self.rng.bool();
            for a in 0..sides.len() {
                for b in a + 1..sides.len() {
                    let apart = if single_link { self.rng.bool() } else { sides[a] != sides[b] };
                    if apart {
                        self.network.cut.insert((a, b));
                    }
                }
            }
        }
        let delay = Duration::from_millis(self.rng.u64(100..CUT_MS_MAX));
        self.schedule(delay, SimEvent::ChangeNetwork);
    }
}

/// The name of a node.
pub(super) fn address(number: usize) -> Address {
    assert!(number < site::SITES_MAX);
    format!("10.0.0.{}", number + 1).into()
}
