//! The nodes to which this node sends requests.
//!
//! Clients name nodes: in a hand-over, in a commit and in a session token. Such a name must not make this node connect to
//! an address of the client's choice. So a request goes only to a member, or to a node that has sent gossip. The latter
//! is joining or leaving, and the list of members does not show that yet. A node repeats its requests, so a request
//! that is held back here arrives as soon as its receiver is known.

use std::collections::{BTreeSet, VecDeque};

use aft_node::{Address, PeerMessage};

/// The most nodes that are remembered and are no members. The oldest one is forgotten first.
const HEARD_MAX: usize = 256;

/// See the [module's page](self).
#[derive(Default)]
pub(super) struct KnownNodes {
    members: BTreeSet<Address>,
    heard: VecDeque<Address>,
}

impl KnownNodes {
    pub(super) fn set_members(&mut self, members: &[Address]) {
        self.members = members.iter().cloned().collect();
    }

    /// Takes note of a message from another node.
    pub(super) fn receive(&mut self, message: &PeerMessage) {
        let PeerMessage::Commits(batch) = message else { return };
        if !self.has(&batch.origin.node) {
            if self.heard.len() == HEARD_MAX {
                self.heard.pop_front();
            }
            self.heard.push_back(batch.origin.node.clone());
        }
    }

    /// Whether a message may go to this address.
    pub(super) fn may_send(&self, to: &str, message: &PeerMessage) -> bool {
        match message {
            // No client chooses the receivers of these: they are members, managers, or have asked.
            PeerMessage::Commits(_)
            | PeerMessage::RecoveredCommits(_)
            | PeerMessage::GraceReply(_)
            | PeerMessage::MigrationReply(_)
            | PeerMessage::BufferedReadReply(_)
            | PeerMessage::GatherReply(_)
            | PeerMessage::ForwardReply(_)
            | PeerMessage::ProbeReply(_)
            | PeerMessage::LoadReply(_) => true,
            _ => self.has(to),
        }
    }

    fn has(&self, node: &str) -> bool {
        self.members.contains(node) || self.heard.iter().any(|heard| **heard == *node)
    }
}
