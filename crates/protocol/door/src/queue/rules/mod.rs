//! The decision of a round: a pure function from records, candidates and requests to writes and replies.
//!
//! It takes the `reports` of consumers and the `drops` of operators, ends leases, keeps the places of `overdue` jobs, and chooses `deliveries`.
//! If it lacks a record, it stops and names the record. The round then reads the record, and calls the function again.

mod deliveries;
mod drops;
mod messages;
mod overdue;
mod pools;
mod reports;
#[cfg(test)]
mod tests;
mod writes;

use std::collections::{BTreeMap, BTreeSet};

use super::batch::{Batch, Reply};
use super::change::Change;
use super::dead_letters::DeadLetter;
use super::group::Receipt;
use super::records::{Need, Records};
use super::registry::Binding;
use super::source::{Demand, Fetched, Position};
use crate::records::{Consumer, GroupState, History};
use aft_node::NodeConfig;
use aft_storage::queue::Group;
use aft_storage::ready::Finding as ReleaseReason;

pub(super) struct Input<'a> {
    pub(super) group: &'a Group,
    pub(super) batch: &'a Batch,
    pub(super) records: &'a Records,
    pub(super) fetched: &'a Fetched,
    pub(super) position: Option<Position>,
    /// Whether the round has time for further candidates.
    pub(super) may_fetch: bool,
    /// How many tries of this round have lost a conflict.
    pub(super) conflicts: usize,
    pub(super) now_ns: u64,
    /// After an [outage](super::outage), no lease ends and no job times out before this time. Otherwise 0.
    pub(super) grace_end_ns: u64,
    /// The number of this door, and what its [queue](super::registry::Queue) knows.
    pub(super) door: u64,
    pub(super) committed: &'a BTreeSet<String>,
    pub(super) bound: &'a BTreeMap<String, Binding>,
    pub(super) node: &'a NodeConfig,
    /// Whether the node may not have heard of the messages in the deliveries of other nodes, or among the candidates.
    pub(super) may_lack_deliveries: bool,
    pub(super) may_lack_candidates: bool,
}

#[derive(Default)]
pub(super) struct Decision {
    /// `Some` if the decision is not final, because consumers could take further candidates.
    pub(super) demand: Option<Demand>,
    pub(super) now_ns: u64,
    pub(super) state: GroupState,
    pub(super) change: Change,
    pub(super) replies: Vec<Reply>,
    pub(super) acknowledged: BTreeSet<String>,
    pub(super) dead_letters: Vec<DeadLetter>,
    /// The dead letters whose messages get their blocked attempts back.
    pub(super) recalled_letters: BTreeSet<String>,
    pub(super) overdue: Vec<overdue::OverdueJob>,
    /// The deliveries that end otherwise than by their consumer's acknowledgement.
    pub(super) lost: Vec<Receipt>,
    /// The messages whose deliveries end because their own consumers have acknowledged them.
    pub(super) settled: BTreeSet<String>,
    /// The messages whose deliveries begin.
    pub(super) delivered: BTreeSet<String>,
    /// The messages that consumers hold afterwards.
    pub(super) held: BTreeSet<String>,
    /// The messages that are acknowledged, or come again.
    pub(super) changed: BTreeSet<String>,
    /// The messages that were handled or gone before.
    pub(super) passed: Vec<String>,
    /// Why candidates are not delivered.
    pub(super) releases: BTreeMap<String, ReleaseReason>,
    pub(super) renews_group: bool,
    pub(super) next_change_ns: Option<u64>,
}

struct Rules<'a> {
    input: &'a Input<'a>,
    made: Decision,
    /// The histories that the decision writes.
    histories: BTreeMap<String, History>,
    /// The ordering keys whose next message must wait.
    busy_keys: BTreeSet<String>,
    has_swept: bool,
    /// The messages that the decision delivers or makes dead letters, and the bytes of those letters.
    messages: usize,
    dead_bytes: usize,
}

pub(super) fn decide(input: &Input<'_>) -> Result<Decision, Need> {
    let Input { batch, records, now_ns, .. } = *input;
    let mut rules = Rules {
        input,
        made: Decision { now_ns, state: records.state.clone(), ..Decision::default() },
        histories: BTreeMap::new(),
        busy_keys: BTreeSet::new(),
        has_swept: false,
        messages: 0,
        dead_bytes: 0,
    };
    batch.departures.iter().try_for_each(|departure| rules.depart(departure))?;
    let mut replies = vec![Reply::default(); batch.requests.len()];
    for (request, reply) in batch.requests.iter().zip(&mut replies).filter(|(one, _)| one.is_new) {
        rules.report(request, reply)?;
    }
    if batch.has_taker() {
        rules.deliver(&mut replies)?;
    }
    for (request, reply) in batch.requests.iter().zip(&mut replies) {
        reply.ended.extend(rules.ended_of(&request.call));
    }
    rules.return_blocked_attempts()?;
    rules.drop_idle_consumers();
    rules.release_held();
    // The source is up to date, and the index of this node may not be. So a candidate may only seem gone, held or paused.
    if input.may_lack_candidates && !rules.made.releases.is_empty() {
        return Err(Need::LogScan);
    }
    if rules.made.demand.is_none() && !rules.spares_holders() {
        rules.write();
    }
    Ok(Decision { replies, ..rules.made })
}

impl Rules<'_> {
    fn consumer(&mut self, name: &str) -> Option<&mut Consumer> {
        self.made.state.consumers.iter_mut().find(|consumer| consumer.name == name)
    }

    fn release(&mut self, id: &str, reason: ReleaseReason) {
        self.made.releases.insert(id.to_owned(), reason);
    }

    fn is_held(&self, id: &str) -> bool {
        self.made.state.consumers.iter().any(|consumer| consumer.delivery_of(id).is_some())
    }

    fn expect_change_at(&mut self, at_ns: u64) {
        let next_ns = &mut self.made.next_change_ns;
        *next_ns = Some(next_ns.map_or(at_ns, |other| other.min(at_ns)));
    }
}
