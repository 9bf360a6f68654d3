//! Logs messages from other nodes that this node ignores.

use std::collections::BTreeSet;

use super::BadMessage;

/// The most nodes whose names are kept. Senders choose the names.
const NODES_MAX: usize = 1_024;

/// Logs ignored messages. Remembers the nodes that use a newer protocol, because all their messages are alike.
#[derive(Debug, Default)]
pub struct BadMessageLog {
    newer: BTreeSet<String>,
}

impl BadMessageLog {
    /// Logs that a message was ignored, and why. A newer protocol is logged once for each node. The sender chose the
    /// length of some texts, so the line is cut.
    pub fn ignored(&mut self, why: &BadMessage) {
        let (kind, text) = (why.label(), why.to_string());
        match why {
            BadMessage::Newer { node, .. } => {
                if self.newer.len() < NODES_MAX && self.newer.insert(node.clone()) {
                    // Without the field `kind`, which would limit the log to one of several nodes.
                    tracing::warn!(event = "peer.gossip_ignored", node = %node, "ignoring gossip of another node: {text:.400}");
                }
            }
            // The refusal of the sender was logged, once.
            BadMessage::OtherStore => {}
            BadMessage::BadCommit(why) => {
                tracing::warn!(
                    event = "peer.commit_damaged",
                    kind,
                    "ignored a damaged commit that another node announced: {why:.400}"
                );
            }
            _ => tracing::warn!(
                event = "peer.message_invalid",
                kind,
                "ignored a bad message from another node: {text:.400}"
            ),
        }
    }
}
