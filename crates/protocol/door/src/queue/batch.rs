//! The requests that one round serves, and what it has for them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::group::Receipt;
use super::registry::Departure;
use super::request::Call;
use crate::task::TaskId;
use aft_api::v1::QueuedMessage;

pub(super) struct Batch {
    pub(super) requests: Vec<Pending>,
    pub(super) departures: Vec<Departure>,
    /// A commit or a hint has concerned the group since the last batch.
    pub(super) has_changed: bool,
}

/// A request in a round.
pub(super) struct Pending {
    pub(super) task: TaskId,
    pub(super) call: Arc<Call>,
    /// No earlier round has taken the request's reports.
    pub(super) is_new: bool,
    /// The request waits for messages.
    pub(super) takes: bool,
    /// The end of that wait.
    pub(super) until: Duration,
}

/// What a round has for one request.
#[derive(Default, Clone)]
pub(super) struct Reply {
    pub(super) messages: Vec<QueuedMessage>,
    /// The deliveries that have begun in this round.
    pub(super) receipts: Vec<Receipt>,
    pub(super) lost: Vec<String>,
    /// The receipts of a pool whose deliveries have ended. For an operator: the ids of the dropped messages.
    pub(super) ended: Vec<String>,
    /// A message is left that waits for the end of one that the pool holds.
    pub(super) is_held_up: bool,
    /// A message is left that the consumer must wait for.
    pub(super) is_blocked: bool,
    /// The round has not looked at all messages.
    pub(super) is_unfinished: bool,
}

impl Reply {
    /// Whether the consumer has nothing to do, and nothing to wait for.
    pub(super) fn is_empty(&self) -> bool {
        let has_reason = self.is_held_up || self.is_blocked || self.is_unfinished;
        self.messages.is_empty() && self.lost.is_empty() && self.ended.is_empty() && !has_reason
    }
}

#[derive(Clone)]
pub(super) struct Outcome {
    /// One reply for each request.
    pub(super) replies: Vec<Reply>,
    /// The names of the stored consumers.
    pub(super) consumers: BTreeSet<String>,
    /// The consumers whose records the round has looked for, if consumers have records of their own.
    pub(super) looked_for: Option<BTreeSet<String>>,
    pub(super) is_paused: bool,
    /// When a lease, a pause or a delay ends, as [`Now::elapsed`](aft_node::Now::elapsed).
    pub(super) next_change: Option<Duration>,
}

impl Batch {
    pub(super) fn takers(&self) -> impl Iterator<Item = &Call> {
        self.requests.iter().filter(|one| one.takes).map(|one| &*one.call)
    }

    pub(super) fn has_taker(&self) -> bool {
        self.takers().next().is_some()
    }

    pub(super) fn new_calls(&self) -> impl Iterator<Item = &Call> {
        self.requests.iter().filter(|one| one.is_new).map(|one| &*one.call)
    }

    /// The messages on which the waiting pools work.
    pub(super) fn held_by_pools(&self) -> impl Iterator<Item = &str> {
        let pools = self.takers().filter(|call| call.held_max > 0);
        pools.flat_map(|call| &call.reports.holding).map(|receipt| receipt.id.as_str())
    }

    /// Whether all requests wait for messages, and say nothing about any.
    pub(super) fn only_waits(&self) -> bool {
        let only_waits = |request: &Pending| {
            let (call, reports) = (&request.call, &request.call.reports);
            let is_silent = !request.is_new || reports.ends() == 0;
            request.takes && !call.wait.is_zero() && is_silent && reports.holding.is_empty()
        };
        self.departures.is_empty() && self.requests.iter().all(only_waits)
    }

    /// The names in the requests and the departures.
    pub(super) fn consumers(&self) -> impl Iterator<Item = &String> {
        let asking = self.requests.iter().map(|request| &request.call.consumer);
        let departed = self.departures.iter().map(|departure| &departure.consumer);
        asking.chain(departed).filter(|name| !name.is_empty())
    }

    /// The messages that the new requests name.
    pub(super) fn reported_ids(&self) -> impl Iterator<Item = &String> {
        self.new_calls().flat_map(|call| {
            let by_id = call.reports.acknowledged.iter().chain(&call.reports.dropped);
            call.reports.receipts().map(|receipt| &receipt.id).chain(by_id)
        })
    }

    pub(super) fn has_reports(&self) -> bool {
        let reports = |call: &Call| call.limit == 0 || call.reports.ends() > 0;
        !self.departures.is_empty() || self.new_calls().any(reports)
    }
}
