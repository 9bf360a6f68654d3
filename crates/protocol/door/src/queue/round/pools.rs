//! Serves pools: consumers that hold several messages, and do not report those that transactions acknowledge.

use super::Round;
use crate::queue::change::has_guards;
use crate::queue::group::Receipt;
use crate::queue::request::Call;
use crate::queue::{MESSAGES_MAX, ids};
use aft_api::v1::Failure;

/// The most payloads that a sweep has in memory.
const PAYLOADS_AT_ONCE: usize = 16;

impl Round<'_> {
    /// Takes the handled and the cancelled messages from all pools, once in a round. Returns whether there were any.
    pub(super) async fn sweep_pools(&mut self) -> Result<bool, Failure> {
        // Without guards no transaction acknowledges, and a message that seems gone may only be unknown to this node.
        if std::mem::replace(&mut self.has_swept, true) || !has_guards(self.task) {
            return Ok(false);
        }
        let pools = self.state.consumers.iter().filter(|consumer| consumer.is_pool);
        let held = pools.flat_map(|pool| &pool.held).map(|one| one.message_id.clone()).collect();
        let mut done = self.handled_or_gone(held).await?;
        // The size of a commit is limited. The next round comes at once for the rest.
        if done.len() > MESSAGES_MAX {
            done.truncate(MESSAGES_MAX);
            self.expect_change_at(self.now_ns);
        }
        for id in &done {
            self.rely_on(id)?;
            self.pass(id);
            // Only a delayed message can be gone without an acknowledgement.
            if self.progress_of(id).await?.is_handled || !ids::is_delayed(id) {
                self.settled.insert(id.clone());
            }
        }
        done.sort_unstable();
        for pool in self.state.consumers.iter_mut().filter(|consumer| consumer.is_pool) {
            pool.held.retain(|one| done.binary_search(&one.message_id).is_err());
        }
        Ok(!done.is_empty())
    }

    async fn handled_or_gone(&mut self, ids: Vec<String>) -> Result<Vec<String>, Failure> {
        self.load_progress(ids.clone()).await?;
        let is_handled = |id: &String| self.progress.get(id).is_some_and(|one| one.is_handled);
        let (mut done, open): (Vec<_>, Vec<_>) = ids.into_iter().partition(is_handled);
        // The last group to handle a message removes it together with all its acknowledgements.
        for ids in open.chunks(PAYLOADS_AT_ONCE) {
            self.load_payloads(ids.to_vec()).await?;
            for id in ids {
                match self.payloads.get(id) {
                    Some(None) => done.push(id.clone()),
                    _ => drop(self.payloads.remove(id)),
                }
            }
        }
        Ok(done)
    }

    /// The number of further messages that a consumer may hold.
    pub(super) fn room_of(&mut self, call: &Call) -> usize {
        let held = self.consumer(&call.consumer).map_or(0, |own| own.held.len());
        if call.held_max == 0 { usize::MAX } else { call.held_max.saturating_sub(held) }
    }

    /// Whether a message waits for one with the same key that this pool holds.
    pub(super) fn holds_up_a_key(&self, call: &Call) -> bool {
        let own =
            self.state.consumers.iter().filter(|one| one.is_pool && one.name == call.consumer);
        let mut held = own.flat_map(|own| &own.held);
        let has_successor = |id: &str| match self.has_list() {
            true => ids::lane(id).is_some() && self.list_has_successor(),
            false => self.finder.reader.window.has_successor(id),
        };
        self.stored.declaration.shared && held.any(|one| has_successor(&one.message_id))
    }

    /// The receipts that a pool names and no longer holds.
    pub(super) fn ended_of(&self, call: &Call) -> Vec<String> {
        let own = self.state.consumers.iter().find(|consumer| consumer.name == call.consumer);
        let has_ended = |one: &&Receipt| own.is_none_or(|own| own.place_of(one).is_none());
        let ended = call.reports.holding.iter().filter(|_| call.held_max > 0).filter(has_ended);
        ended.map(|receipt| self.group.receipt_text(&receipt.id, receipt.number)).collect()
    }
}
