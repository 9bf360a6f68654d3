//! Serves pools: consumers that hold several messages, and do not report those that transactions acknowledge.

use super::Rules;
use crate::queue::group::Receipt;
use crate::queue::records::Need;
use crate::queue::request::Call;
use crate::queue::{MESSAGES_MAX, ids};
use crate::records::Delivery;

impl Rules<'_> {
    /// Takes the handled and the cancelled messages from all pools, once in a round. Returns whether there were any.
    pub(super) fn sweep_pools(&mut self) -> Result<bool, Need> {
        // Without guards no transaction acknowledges, and a message that seems gone may only be unknown to this node.
        if std::mem::replace(&mut self.has_swept, true) || !self.input.node.has_guards() {
            return Ok(false);
        }
        let pools = self.made.state.consumers.iter().filter(|consumer| consumer.is_pool);
        let held = pools.flat_map(|pool| &pool.held).map(|one| one.message_id.clone());
        let mut done = self.handled_or_gone(held.collect())?;
        // The size of a commit is limited. The next round comes at once for the rest.
        if done.len() > MESSAGES_MAX {
            done.truncate(MESSAGES_MAX);
            self.expect_change_at(self.input.now_ns);
        }
        for id in &done {
            self.rely_on(id)?;
            // Only a delayed message can be gone without an acknowledgement.
            if self.is_handled(id)? || !ids::is_delayed(id) {
                self.made.settled.insert(id.clone());
            }
        }
        done.sort_unstable();
        for pool in self.made.state.consumers.iter_mut().filter(|consumer| consumer.is_pool) {
            pool.held.retain(|one| done.binary_search(&one.message_id).is_err());
        }
        let has_any = !done.is_empty();
        self.made.passed.append(&mut done);
        Ok(has_any)
    }

    pub(super) fn handled_or_gone(&self, ids: Vec<String>) -> Result<Vec<String>, Need> {
        self.need_progress(ids.iter())?;
        let records = self.input.records;
        let (mut done, mut unknown) = (Vec::new(), Vec::new());
        for id in ids {
            match (self.is_handled(&id)?, records.payloads.get(&id)) {
                // The last group to handle a message removes it together with all its acknowledgements.
                (true, _) | (_, Some(None)) => done.push(id),
                (_, None) if !records.stored.contains(&id) => unknown.push(id),
                _ => {}
            }
        }
        if unknown.is_empty() { Ok(done) } else { Err(Need::Presence(unknown)) }
    }

    /// The number of further messages that a consumer may hold.
    pub(super) fn room_of(&mut self, call: &Call) -> usize {
        let jobs = self.consumer(&call.consumer).map_or(0, |own| own.jobs());
        if call.held_max == 0 { usize::MAX } else { call.held_max.saturating_sub(jobs) }
    }

    /// Whether a message waits for one with the same key that this pool holds.
    pub(super) fn holds_up_a_key(&mut self, call: &Call) -> bool {
        let has_successor = self.input.fetched.rest.is_some_and(|rest| rest.has_successor);
        let is_shared = self.input.records.declaration.shared;
        let has_key = |one: &Delivery| ids::ordering_key(&one.message_id).is_some();
        let own = self.consumer(&call.consumer).filter(|_| is_shared && has_successor);
        own.is_some_and(|own| own.is_pool && own.held.iter().any(has_key))
    }

    /// The receipts that a pool names and no longer holds.
    pub(super) fn ended_of(&self, call: &Call) -> Vec<String> {
        let own = self.made.state.consumers.iter().find(|consumer| consumer.name == call.consumer);
        let has_ended = |one: &&Receipt| own.is_none_or(|own| !own.holds(one));
        let ended = call.reports.holding.iter().filter(|_| call.held_max > 0).filter(has_ended);
        ended.map(|receipt| receipt.text(self.input.group)).collect()
    }
}
