//! Finds out whether Anna still serves new names while one of its nodes is dead, or after a restart of its routing.
//!
//! Anna asks one storage node for the replication factor of a name before it serves that name for the first time. No other node has
//! this factor. New keys, futures and the ids of callers need new names. So commits can fail while all known names, and with them the logs, can still be read.

use super::{AnnaStore, names};

/// Number of new names in a probe. One of ten nodes is met with a probability of 97 %.
const NAMES: usize = 32;
const CAUSE: &str = "a storage node of Anna is silent, and Anna does not answer for some new names; new keys and ids of callers \
                     need new names, so start that node again, or another one at its address";
const EMPTY_ROUTING: &str = "Anna's routing knows no storage node, as after its restart; new keys and ids of callers need it, so \
                             stop all sidecars and other clients of Anna, and then announce the storage nodes to it again";

const NO_MAJORITY: &str = "commits wait, because fewer than a majority of a key's replicas in Anna answer or are named by its routing \
                           (--anna-durability majority); bring the missing storage nodes back";

/// The result of the last probe.
#[derive(Default)]
pub(super) struct Outage {
    /// Number of silent storage threads at the last probe.
    silent: u64,
    /// Makes the names new. Anna remembers each name that it has served, so they change only with `silent`.
    round: u64,
    /// Number of the first name of this round that Anna has not answered.
    next: usize,
    /// Why commits fail. `None` if Anna serves new names.
    cause: Option<String>,
    /// The count of [`KeyValue::empty_routings`](crate::KeyValue::empty_routings) before the last probe of the routing.
    empty_routings: u64,
    /// Number of names that probes of the routing have found. The client remembers their addresses.
    routed: usize,
    is_routing_empty: bool,
}

impl Outage {
    /// Why commits fail, if they do.
    pub(super) fn cause(&self) -> Option<String> {
        self.is_routing_empty.then(|| EMPTY_ROUTING.to_owned()).or_else(|| self.cause.clone())
    }

    /// The round of the probe that is due, if there is one.
    fn next_round(&mut self, silent: u64) -> Option<u64> {
        let has_changed = std::mem::replace(&mut self.silent, silent) != silent && silent > 0;
        self.round += u64::from(has_changed && self.cause.is_none());
        (has_changed || self.cause.is_some()).then_some(self.round)
    }
}

impl AnnaStore {
    /// Why commits fail because of Anna's nodes, if they do.
    pub(super) fn outage_cause(&self) -> Option<String> {
        self.missing_majority().or_else(|| self.outage.lock().cause())
    }

    /// Why commits wait, if too few replicas answer.
    pub(super) fn missing_majority(&self) -> Option<String> {
        self.kv.lacks_majority().then(|| NO_MAJORITY.to_owned())
    }

    /// Reads new names after a storage thread has fallen silent, until Anna answers for all of them.
    pub(super) async fn probe_new_names(&self) {
        self.probe_routing().await;
        let Some(round) = self.outage.lock().next_round(self.kv.silent_threads()) else { return };
        let first = self.outage.lock().next;
        // Each unanswered name leaves questions in Anna that wait for the dead node, so the first one ends the probe.
        for number in first..NAMES {
            if self.kv.get(&names::probe(&self.name, round, number)).await.is_err() {
                let outage = &mut *self.outage.lock();
                outage.next = number;
                outage.cause = Some(CAUSE.to_owned());
                return;
            }
        }
        let outage = &mut *self.outage.lock();
        outage.next = 0;
        outage.cause = None;
    }

    /// Reads a new name after the routing has named no storage node, until it names one.
    async fn probe_routing(&self) {
        let before = self.kv.empty_routings();
        let number = {
            let outage = &mut *self.outage.lock();
            let is_unchanged = std::mem::replace(&mut outage.empty_routings, before) == before;
            if is_unchanged && !outage.is_routing_empty {
                return;
            }
            NAMES + outage.routed
        };
        let has_failed = self.kv.get(&names::probe(&self.name, 0, number)).await.is_err();
        let is_empty = has_failed && self.kv.empty_routings() > before;
        let outage = &mut *self.outage.lock();
        outage.routed += usize::from(!has_failed);
        outage.is_routing_empty = is_empty;
    }
}
