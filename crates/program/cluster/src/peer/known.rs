//! The nodes to which this node sends requests.
//!
//! Clients name nodes: in a hand-over, in a commit and in a session token. Such a name must not make this node connect to
//! an address of the client's choice. So a request goes only to a member, or to a node that has sent gossip. The latter
//! is joining or leaving, and the list of members does not show that yet. A node repeats its requests, so a request
//! that is held back here arrives as soon as its receiver is known.

use std::collections::{BTreeSet, VecDeque};

use aft_node::{Address, PeerMessage};
use aft_transport::address::NodeAddress;

/// The most nodes that are remembered and are no members. The oldest one is forgotten first.
const HEARD_MAX: usize = 256;

/// See the [module's page](self).
#[derive(Default)]
pub(super) struct KnownNodes {
    members: BTreeSet<Address>,
    heard: VecDeque<Address>,
}

impl KnownNodes {
    /// `own` is the address of this node. A member that is named by its IP alone also stands for the node there that has the same
    /// port offset as this one: operators give all nodes one `--port-offset`, and leave it out of `--peer`.
    pub(super) fn set_members(&mut self, own: NodeAddress, members: &[Address]) {
        let bare = members.iter().filter_map(|member| member.parse().ok());
        let alike = bare.map(|ip| own.with_ip(ip).to_string().into());
        self.members = members.iter().cloned().chain(alike).collect();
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

    pub(super) fn has(&self, node: &str) -> bool {
        self.members.contains(node) || self.heard.iter().any(|heard| **heard == *node)
    }
}
