//! Grace periods: how a node finds out that no transaction needs the versions that it is about to delete.
//!
//! The node sends a request to all other nodes. Each of them replies when two conditions are met:
//! 1. It has scanned the store's log, and the scan began after the request had arrived. So it knows every commit that
//!    the requesting node knew, or newer ones.
//! 2. All transactions that ran there at the end of the scan have ended.
//!
//! Transactions that begin later choose among the newer commits. Each node that a migrating transaction has visited
//! keeps the transaction until its end. So the node where the transaction began replies on its behalf.
//!
//! On a shared store, a node may not know all other nodes: the driver has not named the members, or the log contains
//! commits of an unknown node. The grace period then lasts for the longest lifetime of a transaction, plus the clock
//! bound. After that time, every transaction that could read the superseded versions has ended.
//!
//! No promise depends on a reply: a transaction that finds a version gone is aborted, and its client is asked to retry.
//! So the node does not wait for a silent node, or for a transaction that exceeds the longest lifetime.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::attempts::Epochs;
use crate::peer::{Address, GraceReply, GraceRequest, Origin, PeerMessage};
use crate::replication::{Replication, SILENT_MAX};
use crate::{NodeConfig, Turn};
use aft_core::Commit;

/// Most remembered requests from nodes that are not members: nodes that are about to join, or strangers.
const STRANGERS_MAX: usize = 64;

/// A grace period of this node that has not ended yet.
#[derive(Debug)]
struct GracePeriod {
    number: u64,
    /// The attempts on this node that began up to this epoch must end first.
    epoch: u64,
    /// Nodes that have not replied.
    others: BTreeSet<Address>,
    /// The grace period does not end before this time.
    from: Duration,
    /// The grace period ends at this time even if replies are missing.
    until: Duration,
}

/// A grace request of another node.
#[derive(Debug)]
struct ReceivedGraceRequest {
    asker: Origin,
    number: u64,
    state: GraceState,
    /// When the request last arrived. A waiting node repeats its request.
    at: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GraceState {
    /// No log scan has begun since the request arrived.
    New,
    /// A log scan runs that began after the request had arrived.
    Reading,
    /// This node knows all commits that the requesting node knew. The attempts that began up to this epoch must end
    /// before the reply.
    Known(u64),
    Answered,
}

/// The grace period of this node, and the grace requests that this node has received.
#[derive(Debug)]
pub(crate) struct GracePeriods {
    config: Arc<NodeConfig>,
    /// The grace period that this node waits for.
    own: Option<GracePeriod>,
    /// Number of this node's last grace period.
    last: u64,
    /// The latest request of each node.
    asked: BTreeMap<Address, ReceivedGraceRequest>,
    /// Number of requests in `asked` that have no reply yet.
    open: usize,
    /// The requests in state [`Known`](GraceState::Known), ordered by the epoch that must be over.
    known: BTreeSet<(u64, Address)>,
    /// When the store's log last contained a commit of a node that is not a member.
    stranger_met: Option<Duration>,
}

impl GracePeriods {
    pub(super) fn new(config: Arc<NodeConfig>) -> Self {
        Self {
            config,
            own: None,
            last: 0,
            asked: BTreeMap::new(),
            open: 0,
            known: BTreeSet::new(),
            stranger_met: None,
        }
    }

    /// Drops all requests for which `keeps` returns false.
    fn retain(&mut self, keeps: impl Fn(&Address, &ReceivedGraceRequest) -> bool) {
        self.asked.retain(|asker, asked| keeps(asker, asked));
        self.open = self.asked.values().filter(|asked| asked.state != GraceState::Answered).count();
        let asked = &self.asked;
        self.known.retain(|(_, asker)| asked.contains_key(asker));
    }

    fn insert(&mut self, entry: ReceivedGraceRequest) {
        let asker = entry.asker.node.clone();
        match self.asked.insert(asker.clone(), entry).map(|before| before.state) {
            None | Some(GraceState::Answered) => self.open += 1,
            Some(GraceState::Known(epoch)) => {
                self.known.remove(&(epoch, asker));
            }
            Some(GraceState::New | GraceState::Reading) => {}
        }
    }

    /// Takes the next request that is due: all attempts that the request waited for have ended.
    fn take_due(&mut self, epochs: &Epochs) -> Option<(Origin, u64)> {
        self.known.first().filter(|(epoch, _)| epochs.is_over(*epoch))?;
        let (_, asker) = self.known.pop_first()?;
        let asked = self.asked.get_mut(&asker)?;
        asked.state = GraceState::Answered;
        self.open = self.open.saturating_sub(1);
        Some((asked.asker.clone(), asked.number))
    }

    /// Starts a grace period for the versions that are superseded now.
    pub(super) fn begin(
        &mut self,
        turn: &mut Turn<'_>,
        replication: &Replication,
        epochs: &mut Epochs,
    ) {
        self.last += 1;
        let now = turn.now.elapsed;
        let from = if self.may_have_strangers(now, replication) {
            now + Self::ages_out(replication)
        } else {
            now
        };
        // Longer than any transaction can still run that has begun by now, or that begins before all nodes know the
        // newer versions.
        let longest = now + replication.retention().txn_lifetime * 2 + SILENT_MAX;
        self.own = Some(GracePeriod {
            number: self.last,
            epoch: epochs.turn(),
            others: replication.who_may_run(now),
            from,
            until: longest.max(from),
        });
        self.ask_others(turn);
    }

    /// Ends the grace period if no transaction needs the versions that were superseded when it began. Returns whether it
    /// has ended.
    pub(super) fn try_end(
        &mut self,
        now: Duration,
        replication: &Replication,
        epochs: &Epochs,
    ) -> bool {
        let Some(own) = &mut self.own else { return true };
        if !own.others.is_empty() {
            let others = replication.who_may_run(now);
            own.others.retain(|other| others.contains(other));
        }
        let is_granted = epochs.is_over(own.epoch) && own.others.is_empty() && now >= own.from;
        let has_ended = is_granted || now >= own.until;
        if has_ended {
            self.own = None;
        }
        has_ended
    }

    /// Sends the grace request to all nodes that have not replied, because messages may be lost.
    pub(super) fn ask_others(&self, turn: &mut Turn<'_>) {
        let Some(own) = &self.own else { return };
        for to in own.others.iter().cloned() {
            let request = GraceRequest { asker: self.config.origin(), number: own.number };
            turn.send(to, PeerMessage::GraceRequest(request));
        }
    }

    /// Handles the reply of another node: no transaction there needs the superseded versions.
    pub(crate) fn on_reply(&mut self, answer: &GraceReply) {
        if answer.incarnation == self.config.incarnation
            && let Some(own) = &mut self.own
            && own.number == answer.number
        {
            own.others.remove(&answer.node);
        }
    }

    /// After this time, two kinds of transactions have ended, even if the clocks of their nodes are wrong:
    /// - transactions that had begun at the start of this time;
    /// - transactions that began before their node had read the newer versions in the log.
    fn ages_out(replication: &Replication) -> Duration {
        let longest = replication.retention();
        longest.txn_lifetime + longest.clock_bound
    }

    /// Whether the store may be in use by nodes that this node does not know.
    fn may_have_strangers(&self, now: Duration, replication: &Replication) -> bool {
        let met = self.stranger_met;
        let has_met = met.is_some_and(|met| now < met + Self::ages_out(replication) + SILENT_MAX);
        self.config.shares_store && (!replication.gossip.knows_members() || has_met)
    }

    /// Checks commits from the store's log for nodes that are not members.
    pub(crate) fn look_for_strangers(
        &mut self,
        now: Duration,
        replication: &Replication,
        commits: &[Arc<Commit>],
    ) {
        let is_known =
            |node: &Address| *node == self.config.address || replication.gossip.is_member(node);
        if replication.gossip.knows_members()
            && commits.iter().any(|commit| !commit.is_from_sql() && !is_known(&commit.replica))
        {
            self.stranger_met = Some(now);
        }
    }

    /// Handles a grace request of another node.
    pub(crate) fn on_request(
        &mut self,
        turn: &mut Turn<'_>,
        replication: &mut Replication,
        request: GraceRequest,
    ) {
        let at = turn.now.elapsed;
        let GraceRequest { asker, number } = request;
        if !self.asked.contains_key(&asker.node) && !self.may_ask(replication, &asker) {
            return replication.gossip.count_refused();
        }
        let before = self.asked.get_mut(&asker.node);
        if let Some(before) = before.filter(|k| k.asker == asker && k.number >= number) {
            before.at = at;
            if before.number == number && before.state == GraceState::Answered {
                self.grant(turn, &asker, number);
            }
            return;
        }
        self.insert(ReceivedGraceRequest { number, state: GraceState::New, asker, at });
    }

    /// Whether this node accepts a request from a node that has sent none before.
    fn may_ask(&self, replication: &Replication, asker: &Origin) -> bool {
        let is_member = |node: &Address| replication.gossip.is_member(node);
        let strangers = self.asked.keys().filter(|asker| !is_member(asker));
        is_member(&asker.node) || strangers.count() < STRANGERS_MAX
    }

    /// Handles the start of a log scan.
    pub(crate) fn log_scan_started(&mut self, now: Duration) {
        self.retain(|_, asked| now < asked.at + SILENT_MAX);
        let new = self.asked.values_mut().filter(|asked| asked.state == GraceState::New);
        new.for_each(|asked| asked.state = GraceState::Reading);
    }

    /// Handles the end of a log scan. The driver has handed in all commits that the scan found.
    pub(crate) fn log_scan_finished(&mut self, epochs: &mut Epochs) {
        if self.open == 0 {
            return;
        }
        let epoch = epochs.turn();
        let read = self.asked.values_mut().filter(|asked| asked.state == GraceState::Reading);
        for asked in read {
            asked.state = GraceState::Known(epoch);
            self.known.insert((epoch, asked.asker.node.clone()));
        }
    }

    /// Replies to all grace requests that are due.
    pub(crate) fn answer_due(&mut self, turn: &mut Turn<'_>, epochs: &Epochs) {
        while let Some((asker, number)) = self.take_due(epochs) {
            self.grant(turn, &asker, number);
        }
    }

    fn grant(&self, turn: &mut Turn<'_>, asker: &Origin, number: u64) {
        let message = PeerMessage::GraceReply(GraceReply {
            node: self.config.address.clone(),
            incarnation: asker.incarnation.clone(),
            number,
        });
        turn.send(asker.node.clone(), message);
    }

    /// Drops the requests of nodes that are not members.
    pub(crate) fn members_changed(&mut self, replication: &Replication) {
        self.retain(|asker, _| replication.gossip.is_member(asker));
    }
}

#[cfg(test)]
mod tests {
    use foldhash::fast::FixedState;

    use super::*;

    #[test]
    fn a_grace_period_lasts_until_the_attempts_and_the_other_nodes_need_nothing() {
        let mut turns = crate::testing::Turns::new();
        let config = Arc::new(NodeConfig { address: "a".into(), ..NodeConfig::default() });
        let mut replication = Replication::new(config.clone(), &FixedState::with_seed(1));
        replication.gossip.set_members(Duration::ZERO, vec!["a".into(), "b".into()]);
        let mut epochs = Epochs::default();
        let early = epochs.enter();
        let mut grace_periods = GracePeriods::new(config.clone());
        grace_periods.begin(&mut turns.at(1), &replication, &mut epochs);
        epochs.enter();
        let now = Duration::from_millis(2);
        assert!(!grace_periods.try_end(now, &replication, &epochs), "nothing has ended");
        epochs.leave(early);
        assert!(!grace_periods.try_end(now, &replication, &epochs), "b has not replied");
        let incarnation = config.incarnation.clone();
        grace_periods.on_reply(&GraceReply { node: "b".into(), incarnation, number: 1 });
        assert!(grace_periods.try_end(now, &replication, &epochs), "later attempts do not count");
    }
}
