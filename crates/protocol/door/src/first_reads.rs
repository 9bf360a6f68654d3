//! Lets the first reads of a request travel with the look at its id, on a node that asks the store for both.

use crate::attempt::{Attempt, Found};
use crate::plan::Plan;
use crate::task::Task;
use aft_api::v1::Failure;
use aft_core::Key;
use aft_node::{ClientReply, EarlyLookUp, Errand, Event};

/// Most keys in an early look-up. A replay reads none of them.
pub(crate) const EARLY_KEYS_MAX: usize = 256;

impl Task {
    /// Does what [`begin`](Self::begin) does, and looks these keys up meanwhile.
    pub(crate) async fn begin_with_reads(
        &self,
        plan: &Plan,
        keys: Vec<Key>,
    ) -> Result<(String, Found, Option<EarlyLookUp>), Failure> {
        let errand =
            (!keys.is_empty()).then(|| Errand::LookUp(keys, self.shared.node.room_for_values()));
        let looking_up = errand.map(|errand| {
            self.ask_beside(|request_id| Event::Errand { request_id, errand, is_idle: false })
        });
        let begun = self.begin(plan).await;
        let mut early = None;
        // After a failure, the read asks again and reports the cause.
        if let Some(looking_up) = looking_up
            && let Ok(ClientReply::Report(reported)) = looking_up.await
        {
            early = reported.early;
        }
        begun.map(|(id, found)| (id, found, early))
    }

    /// The keys of the first step, if they can travel with the look at the id.
    pub(crate) fn early_keys(&self, plan: &Plan) -> Vec<Key> {
        let asks_for_both = self.shared.node.mode().looks_up_each_read() && plan.once.id.is_some();
        let first = plan.steps.first().filter(|_| asks_for_both && plan.resume.is_none());
        let keys = first.into_iter().flat_map(|step| step.read_keys());
        let keys: Vec<_> = keys.take(EARLY_KEYS_MAX + 1).cloned().collect();
        if keys.len() > EARLY_KEYS_MAX { Vec::new() } else { keys }
    }

    /// See [`Node::last_known`](aft_node::Node::last_known).
    pub(crate) async fn last_known(&self, keys: Vec<Key>) -> Option<EarlyLookUp> {
        self.consult(move |now, node| node.last_known(now, keys)).await
    }

    /// See [`Node::use_look_up`](aft_node::Node::use_look_up).
    pub(crate) async fn use_look_up(&self, attempt: &Attempt, early: EarlyLookUp) {
        let txn = attempt.stored.clone();
        self.consult(move |_, node| node.use_look_up(&txn, early)).await;
    }
}
