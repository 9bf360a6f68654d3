//! The nodes as a load balancer knows them, and the choice of a node for a client.
//!
//! The balancer asks all members for their load in rounds. A node counts as live from the *start* of the last round that
//! it answered, so a late answer makes no dead node live. A silent node is never chosen after the timeout.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use super::rendezvous;
use crate::peer::ClientPorts;
use aft_node::{Address, LoadReply};

/// The number of rounds whose answers are accepted.
const ROUNDS_MAX: usize = 64;

/// The state of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum NodeState {
    /// Clients are sent to the node.
    Live,
    /// An operator has drained the node.
    Drained,
    /// The node is shutting down.
    Ending,
    /// The node cannot take new work. Its `/readyz` says why.
    Unready,
    /// The node did not answer within the timeout.
    Silent,
}

/// What a node has reported.
#[derive(Debug, Clone, Copy)]
struct Report {
    /// The node lived at this time or later.
    alive_at: Duration,
    transactions: u64,
    is_drained: bool,
    is_ending: bool,
    ports: ClientPorts,
    /// Number of clients that this balancer has sent to the node since the report.
    assigned: u64,
}

#[derive(Debug, Default)]
struct Member {
    report: Option<Report>,
    /// An order of an operator that the node has not confirmed yet.
    drain: Option<bool>,
}

impl Member {
    fn state(&self, now: Duration, timeout: Duration) -> NodeState {
        match self.report {
            Some(report) if now < report.alive_at + timeout => match report {
                Report { is_ending: true, .. } => NodeState::Ending,
                Report { is_drained: true, .. } => NodeState::Drained,
                Report { ports, .. } if ports.is_unready => NodeState::Unready,
                _ => NodeState::Live,
            },
            _ => NodeState::Silent,
        }
    }

    /// Number of transactions that run on the node, as far as the balancer can know.
    fn load(&self) -> u64 {
        self.report.map_or(0, |report| report.transactions.saturating_add(report.assigned))
    }
}

/// A member, for operators and clients.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub(super) struct NodeStatus {
    pub(super) node: String,
    pub(super) state: NodeState,
    /// Number of running transactions in the last report.
    pub(super) transactions: u64,
    /// Where the node serves gRPC.
    pub(super) grpc: Option<SocketAddr>,
    /// Where the node serves HTTP.
    pub(super) http: Option<SocketAddr>,
}

/// See the [module's page](self).
pub(super) struct Nodes {
    timeout: Duration,
    members: BTreeMap<Address, Member>,
    /// Number and start of the last rounds, the oldest first.
    rounds: VecDeque<(u64, Duration)>,
    next_round: u64,
    random: fastrand::Rng,
}

impl Nodes {
    /// `first_round` should be greater than the numbers of earlier balancers at the same address, so that answers to them
    /// do not count.
    pub(super) fn new(timeout: Duration, first_round: u64, seed: u64) -> Self {
        Self {
            timeout,
            members: BTreeMap::new(),
            rounds: VecDeque::with_capacity(ROUNDS_MAX),
            next_round: first_round,
            random: fastrand::Rng::with_seed(seed),
        }
    }

    /// Replaces the members. Members that stay keep their state.
    pub(super) fn set_members(&mut self, members: Vec<Address>) {
        let mut before = std::mem::take(&mut self.members);
        let state_of = |name: Address| {
            let state = before.remove(&name).unwrap_or_default();
            (name, state)
        };
        self.members = members.into_iter().map(state_of).collect();
    }

    /// Begins a round. Returns its number, and the members to ask, each with an order of an operator.
    pub(super) fn begin_round(&mut self, now: Duration) -> (u64, Vec<(Address, Option<bool>)>) {
        let number = self.next_round;
        self.next_round += 1;
        if self.rounds.len() == ROUNDS_MAX {
            self.rounds.pop_front();
        }
        self.rounds.push_back((number, now));
        let asked = self.members.iter().map(|(name, member)| (name.clone(), member.drain));
        (number, asked.collect())
    }

    /// Start of the last round.
    pub(super) fn last_round(&self) -> Option<Duration> {
        self.rounds.back().map(|(_, began)| *began)
    }

    /// A member has answered. Answers of other nodes, and answers to old rounds, change nothing.
    pub(super) fn receive(&mut self, reply: &LoadReply, ports: ClientPorts) {
        let round = self.rounds.iter().find(|(number, _)| *number == reply.number);
        let (Some((_, began)), Some(member)) = (round, self.members.get_mut(&reply.node)) else {
            return;
        };
        if member.report.is_some_and(|report| report.alive_at > *began) {
            return;
        }
        member.drain.take_if(|drain| *drain == reply.is_drained);
        member.report = Some(Report {
            alive_at: *began,
            transactions: reply.transactions,
            is_drained: reply.is_drained,
            is_ending: reply.is_ending,
            ports,
            assigned: 0,
        });
    }

    /// Chooses the node with fewer transactions among two random live nodes. `None` if no node is live.
    pub(super) fn choose(&mut self, now: Duration) -> Option<Address> {
        let live: Vec<Address> = self.live(now).cloned().collect();
        let first = self.random.usize(..live.len().max(1));
        // The second is another node than the first, if there is one.
        let second = (first + self.random.usize(1..live.len().max(2))) % live.len().max(1);
        let load = |index: usize| {
            live.get(index).and_then(|name| self.members.get(name)).map(Member::load)
        };
        let chosen = live.get(if load(second) < load(first) { second } else { first })?;
        if let Some(report) = self.members.get_mut(chosen).and_then(|member| member.report.as_mut())
        {
            report.assigned += 1;
        }
        Some(chosen.clone())
    }

    /// The live node for a key. All balancers with the same live nodes choose the same one.
    pub(super) fn choose_for(&self, now: Duration, key: &[u8]) -> Option<&str> {
        rendezvous::choose(self.live(now).map(|name| &**name), key)
    }

    /// The nodes that clients may be sent to, by name.
    pub(super) fn live(&self, now: Duration) -> impl Iterator<Item = &Address> {
        let timeout = self.timeout;
        let is_live = move |member: &Member| member.state(now, timeout) == NodeState::Live;
        self.members.iter().filter(move |(_, member)| is_live(member)).map(|(name, _)| name)
    }

    /// All members, by name.
    pub(super) fn status(&self, now: Duration) -> Vec<NodeStatus> {
        let names = self.members.keys();
        names.filter_map(|name| self.status_of(now, name)).collect()
    }

    /// One member.
    pub(super) fn status_of(&self, now: Duration, node: &str) -> Option<NodeStatus> {
        let member = self.members.get(node)?;
        let ports = member.report.map(|report| report.ports).unwrap_or_default();
        Some(NodeStatus {
            node: node.to_owned(),
            state: member.state(now, self.timeout),
            transactions: member.report.map_or(0, |report| report.transactions),
            grpc: ports.grpc,
            http: ports.http,
        })
    }

    /// Orders a member to be drained, or no longer to be drained. `None` withdraws the order. Returns whether the node is a
    /// member.
    pub(super) fn order_drain(&mut self, node: &str, drain: Option<bool>) -> bool {
        let member = self.members.get_mut(node);
        member.map(|member| member.drain = drain).is_some()
    }

    /// Whether a member has confirmed the last order. `None` if the node is no member.
    pub(super) fn is_confirmed(&self, node: &str) -> Option<bool> {
        self.members.get(node).map(|member| member.drain.is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn reply(node: &str, number: u64, transactions: u64) -> LoadReply {
        LoadReply { node: node.into(), number, transactions, is_drained: false, is_ending: false }
    }

    fn names(nodes: &Nodes, now: Duration) -> Vec<&str> {
        nodes.live(now).map(|name| &**name).collect()
    }

    fn three() -> Nodes {
        let mut nodes = Nodes::new(2 * SECOND, 1, 7);
        nodes.set_members(["a", "b", "c"].map(Address::from).to_vec());
        nodes
    }

    #[test]
    fn a_node_is_live_from_the_start_of_the_round_that_it_answered() {
        let mut nodes = three();
        assert_eq!(nodes.choose(SECOND), None, "no node has answered yet");
        let (round, asked) = nodes.begin_round(SECOND);
        assert_eq!(asked.len(), 3);
        nodes.begin_round(2 * SECOND);
        nodes.receive(&reply("a", round, 0), ClientPorts::default());
        nodes.receive(&reply("b", round + 1, 0), ClientPorts::default());
        nodes.receive(&reply("stranger", round, 0), ClientPorts::default());
        nodes.receive(&reply("c", round + 7, 0), ClientPorts::default());
        assert_eq!(names(&nodes, 2 * SECOND), ["a", "b"]);
        assert_eq!(names(&nodes, 3 * SECOND), ["b"], "the answer of a is two seconds old");
        nodes.receive(&reply("b", round, 0), ClientPorts::default());
        assert_eq!(names(&nodes, 3 * SECOND), ["b"], "an older answer changes nothing");
        assert!(names(&nodes, 4 * SECOND).is_empty());
        assert_eq!(nodes.choose_for(4 * SECOND, b"key"), None);
    }

    #[test]
    fn clients_go_to_the_node_with_fewer_transactions() {
        let mut nodes = three();
        let (round, _) = nodes.begin_round(SECOND);
        for (name, load) in [("a", 90), ("b", 0), ("c", 60)] {
            nodes.receive(&reply(name, round, load), ClientPorts::default());
        }
        let mut chosen = BTreeMap::<Address, u64>::new();
        for _ in 0..300 {
            *chosen.entry(nodes.choose(SECOND).unwrap()).or_default() += 1;
        }
        // The balancer counts the clients that it has sent, so the loads become equal: 150 each.
        for (name, expected) in [("a", 60), ("b", 150), ("c", 90)] {
            assert!(chosen[name].abs_diff(expected) <= 8, "{chosen:?}");
        }
    }

    #[test]
    fn a_drained_node_gets_no_clients_and_comes_back() {
        let mut nodes = three();
        assert!(nodes.order_drain("a", Some(true)) && !nodes.order_drain("d", Some(true)));
        for (is_drained, now) in [(true, SECOND), (false, 2 * SECOND)] {
            nodes.order_drain("a", Some(is_drained));
            let (round, asked) = nodes.begin_round(now);
            assert_eq!(asked[0], ("a".into(), Some(is_drained)));
            assert_eq!(nodes.is_confirmed("a"), Some(false));
            nodes
                .receive(&LoadReply { is_drained, ..reply("a", round, 0) }, ClientPorts::default());
            assert_eq!(nodes.is_confirmed("a"), Some(true));
            nodes.receive(
                &LoadReply { is_ending: true, ..reply("b", round, 0) },
                ClientPorts::default(),
            );
            assert_eq!(nodes.choose(now).is_none(), is_drained);
        }
        let states: Vec<_> = nodes.status(2 * SECOND).iter().map(|node| node.state).collect();
        assert_eq!(states, [NodeState::Live, NodeState::Ending, NodeState::Silent]);
    }
}
