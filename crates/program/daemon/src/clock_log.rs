//! Logs when the node begins to refuse commits because of a clock, and when that ends.

use aft_node::{Node, Now, Refusal};

/// What the log has said last.
#[derive(Default)]
pub(super) struct ClockLog {
    is_off: bool,
}

impl ClockLog {
    /// Compares the clocks. The node has just got new readings.
    pub(super) fn note(&mut self, node: &Node, now: Now) {
        let skew = match node.agreed_time(now) {
            // A node that has just started knows no other clock.
            Err(Refusal::ClockSkew(skew)) if skew.from.is_empty() => return,
            Err(Refusal::ClockSkew(skew)) => Some(skew),
            _ => None,
        };
        if std::mem::replace(&mut self.is_off, skew.is_some()) == self.is_off {
            return;
        }
        match skew {
            Some(skew) => tracing::warn!(
                event = "clock.off",
                "commits are refused until the wrong clock is set: {skew}"
            ),
            None => {
                tracing::info!(event = "clock.agrees", "the clocks agree again, so commits go on")
            }
        }
    }
}
