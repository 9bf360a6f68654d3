//! What this node reports to load balancers.
//!
//! The node itself remembers that an operator has drained it, so all load balancers agree. A restarted node is not
//! drained.

use std::sync::Arc;

use super::attempts::Attempts;
use super::peer::{LoadReply, LoadRequest, PeerMessage};
use super::{NodeConfig, Turn};

/// See the [module's page](self).
pub(super) struct Balancing {
    config: Arc<NodeConfig>,
    is_drained: bool,
}

impl Balancing {
    pub(super) fn new(config: Arc<NodeConfig>) -> Self {
        Self { config, is_drained: false }
    }

    /// Whether an operator has drained this node.
    pub(super) fn is_drained(&self) -> bool {
        self.is_drained
    }

    /// Replies with the load of this node.
    pub(super) fn on_load_request(
        &mut self,
        turn: &mut Turn<'_>,
        attempts: &Attempts,
        asked: LoadRequest,
    ) {
        self.is_drained = asked.drain.unwrap_or(self.is_drained);
        let reply = LoadReply {
            node: self.config.origin().node,
            number: asked.number,
            transactions: attempts.running.len() as u64,
            is_drained: self.is_drained,
            is_ending: attempts.is_draining(),
        };
        turn.send(asked.reply_to, PeerMessage::LoadReply(reply));
    }
}
