//! Drops messages for an operator, whose node may be much further from the store than the workers are.
//!
//! The group is [paused](crate::queue::purge_pause), but running jobs still renew and end. After a conflict, a round evades both.

use std::collections::BTreeSet;

use super::Rules;
use crate::queue::batch::Reply;
use crate::queue::group::Receipt;
use crate::queue::records::Need;
use crate::records::{Consumer, History};

impl Rules<'_> {
    /// Drops those of some messages that the group has not handled.
    pub(super) fn drop_messages(&mut self, ids: &[String], reply: &mut Reply) -> Result<(), Need> {
        if ids.is_empty() {
            return Ok(());
        }
        let mut open: BTreeSet<_> = ids.iter().cloned().collect();
        // Without guards, a message that seems gone may only be unknown to this node.
        if self.input.node.has_guards() {
            for id in self.handled_or_gone(ids.to_vec())? {
                open.remove(&id);
            }
        }
        // The end of each job is a conflict. So each further try leaves more of the held messages to the next round.
        let held: Vec<_> = open.iter().filter(|id| self.is_held(id)).cloned().collect();
        let held_max = held.len().div_ceil(self.input.conflicts.max(1).pow(2));
        for id in &held[held_max..] {
            reply.is_unfinished |= open.remove(id);
        }
        // A transaction that acknowledges a message meanwhile must either fail, or keep the message out of the count.
        for id in &open {
            self.made.change.guard(self.input.group.acknowledgement_key(id), None);
        }
        reply.ended = open.iter().cloned().collect();
        if self.spares_holders() {
            return self.drop_past_holders(&open);
        }
        self.keep_jobs_of(&open);
        self.acknowledge_ids(&reply.ended)
    }

    /// Whether the round neither writes nor guards a consumer's record, so that no renewal is a conflict.
    pub(super) fn spares_holders(&self) -> bool {
        let super::Input { batch, records, conflicts, .. } = *self.input;
        let only_drops =
            || batch.requests.iter().all(|request| !request.call.reports.dropped.is_empty());
        // Only its record tells a loop to skip the rest of a batch.
        let has_batch = |consumer: &Consumer| !consumer.is_pool && consumer.held.len() > 1;
        conflicts > 0
            && batch.departures.is_empty()
            && only_drops()
            && !records.state.consumers.iter().any(has_batch)
    }

    /// The deliveries stay until their consumers report them, as after a transaction's acknowledgement.
    fn drop_past_holders(&mut self, ids: &BTreeSet<String>) -> Result<(), Need> {
        let held = self.made.state.consumers.iter().flat_map(|consumer| &consumer.held);
        self.made.lost.extend(held.filter(|held| ids.contains(&held.message_id)).map(Receipt::of));
        for id in ids {
            self.acknowledge(id, self.history_of(id)? != History::default());
        }
        Ok(())
    }
}
