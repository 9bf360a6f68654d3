//! What a node knows of an attempt's branches on several nodes.
//!
//! Each node that an attempt visits counts the attempt's requests there ([`Hop`]). Together, the counters of all nodes
//! order views as a vector clock does:
//!
//! - A view that contains all steps of another view descends from it and replaces it.
//! - Two views that each lack steps of the other are parallel branches and are joined.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::peer::{Address, Holder, Hop, Origin, TransactionView};
use aft_core::{Key, Write};

/// Most nodes that one transaction may visit.
pub const NODES_MAX: usize = 1_024;

/// The branch clock of one attempt, as one node knows it. While an attempt stays on its first node, `visited` and
/// `migrated_to` are empty.
#[derive(Debug, Default)]
pub(crate) struct BranchClock {
    /// Number of nodes through which the attempt came to this node, on the longest path. 0 on the first node.
    pub(crate) depth: u32,
    /// Number of steps on this node. Reads, writes and merges of other branches are steps.
    pub(crate) steps: u64,
    /// Number of put requests on this node.
    pub(crate) puts: u64,
    /// The other nodes on which the attempt ran.
    pub(crate) visited: BTreeMap<Origin, Visited>,
    /// Keys whose value is buffered on another node, each with that node.
    pub(crate) held: BTreeMap<Key, Holder>,
    /// Copies of values on other nodes, each with the write that it is a copy of.
    pub(super) copies: BTreeMap<Key, (Holder, Write)>,
    /// The size of all copies that were ever kept.
    pub(crate) carried_bytes: usize,
    /// For each key that was written on this node: the value of `puts` at the last write of the key.
    pub(crate) written: BTreeMap<Key, u64>,
    /// For each key that was written on this node: the value of `depth` at the last write. Keys with depth 0 have no
    /// entry.
    pub(crate) depths: BTreeMap<Key, u32>,
    /// Nodes to which the attempt migrated from this node.
    pub(crate) migrated_to: BTreeMap<Address, MigratedTo>,
    /// Nodes in `migrated_to` from which the attempt has not come back. The latest migration is the last entry.
    pub(crate) ahead: Vec<Address>,
    /// Whether the client has come back to this node and has not left since. If so, a commit merges branches that the
    /// client left on other nodes only if the client names these nodes.
    pub(crate) is_back: bool,
}

/// One node to which an attempt migrated from this node.
#[derive(Debug, Clone)]
pub(crate) struct MigratedTo {
    pub(crate) to: Origin,
    /// Numbers of the last migration requests from that node, oldest first.
    questions: VecDeque<u64>,
}

/// Number of migration requests to remember per node. A node repeats a request for some seconds only, and an attempt
/// does not return more often than this in that time.
const QUESTIONS_MAX: usize = 64;

impl MigratedTo {
    pub(crate) fn new(to: Origin) -> Self {
        Self { to, questions: VecDeque::new() }
    }

    /// Remembers a migration request. Returns false if the request is a repetition.
    pub(crate) fn note(&mut self, question: u64) -> bool {
        if self.questions.contains(&question) {
            return false;
        }
        if self.questions.len() == QUESTIONS_MAX {
            self.questions.pop_front();
        }
        self.questions.push_back(question);
        true
    }
}

/// The counters of an attempt on another node. [`Hop`] describes them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Visited {
    pub(crate) steps: u64,
    pub(crate) puts: u64,
}

/// How a view from another node relates to the branch clock on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BranchOrder {
    /// The view contains no step that is new to this node.
    Known,
    /// The view contains every step that this node knows, and more.
    Newer,
    /// The view and this node each know steps that the other does not know.
    Parallel,
}

impl BranchClock {
    /// Whether the attempt has run on this node only.
    pub(crate) fn stayed_here(&self) -> bool {
        self.visited.is_empty() && self.migrated_to.is_empty()
    }

    /// Whether the attempt migrated to nodes whose branches were not merged here.
    pub(crate) fn left_branches(&self) -> bool {
        self.migrated_to.values().any(|handed| !self.visited.contains_key(&handed.to))
    }

    /// All other nodes that may know the attempt.
    pub(crate) fn others(&self) -> BTreeSet<Address> {
        let visited = self.visited.keys().map(|origin| origin.node.clone());
        visited.chain(self.migrated_to.keys().cloned()).collect()
    }

    /// Notes that the attempt wrote a key on this node.
    pub(crate) fn wrote(&mut self, key: &Key) {
        self.held.remove(key);
        self.written.insert(key.clone(), self.puts);
        if self.depth > 0 {
            self.depths.insert(key.clone(), self.depth);
        }
    }

    /// The node that buffers the attempt's value of a key. `None` if no other node does.
    pub(crate) fn holder(&self, key: &Key) -> Option<&Origin> {
        self.held.get(key).map(|holder| &holder.origin)
    }

    /// The value that another node buffers for a key, if a copy of it has come here.
    pub(crate) fn carried(&self, key: &Key) -> Option<&Write> {
        let (of_write, copy) = self.copies.get(key)?;
        (self.held.get(key) == Some(of_write)).then_some(copy)
    }

    /// Compares `view` with this branch clock. `me` is this node.
    pub(crate) fn order(&self, me: &Origin, view: &TransactionView) -> BranchOrder {
        let in_view: BTreeMap<&Origin, u64> =
            view.visited.iter().map(|hop| (&hop.origin, hop.steps)).collect();
        let steps_in_view = |origin: &Origin| in_view.get(origin).copied().unwrap_or(0);
        let known = |hop: &Hop| {
            if hop.origin.node == me.node {
                return hop.origin != *me || self.steps >= hop.steps;
            }
            self.visited.get(&hop.origin).is_some_and(|known| known.steps >= hop.steps)
        };
        if view.visited.iter().all(known) {
            return BranchOrder::Known;
        }
        let covers = self.steps <= steps_in_view(me)
            && self.visited.iter().all(|(origin, visited)| visited.steps <= steps_in_view(origin));
        if covers { BranchOrder::Newer } else { BranchOrder::Parallel }
    }

    /// Finds a node that has lost writes of the attempt in a restart. For such a node, `view` and this branch clock
    /// name different incarnations, and one of the two incarnations held writes.
    pub(crate) fn restarted(&self, me: &Origin, view: &TransactionView) -> Option<Address> {
        let differs = |hop: &Hop, known: &Origin| {
            known.node == hop.origin.node && known.incarnation != hop.origin.incarnation
        };
        let lost = view.visited.iter().find(|hop| {
            let mut known = self.visited.iter();
            (hop.puts > 0 && differs(hop, me))
                || known.any(|(k, v)| (hop.puts > 0 || v.puts > 0) && differs(hop, k))
        });
        lost.map(|hop| hop.origin.node.clone())
    }

    /// The write of a key that counts: on another node, or on this node `me`. `None` if the attempt has not written the key.
    pub(crate) fn write_of(&self, me: &Origin, key: &Key) -> Option<Holder> {
        self.held.get(key).cloned().or_else(|| {
            let (put, depth) = (*self.written.get(key)?, self.depths.get(key).copied());
            Some(Holder { depth: depth.unwrap_or(0), origin: me.clone(), put })
        })
    }

    /// The keys for which `view` and this branch clock each have a write that the other one does not know.
    pub(crate) fn written_in_parallel<'view>(
        &self,
        me: &Origin,
        view: &'view TransactionView,
    ) -> impl Iterator<Item = &'view Key> {
        let puts: BTreeMap<_, _> = view.visited.iter().map(|hop| (&hop.origin, hop.puts)).collect();
        let is_parallel = move |(key, theirs): &&(Key, Holder)| {
            let known_here = self.visited.get(&theirs.origin).map_or(0, |visited| visited.puts);
            let is_new_there = |own: Holder| own.put > puts.get(&own.origin).copied().unwrap_or(0);
            theirs.origin != *me
                && theirs.put > known_here
                && self.write_of(me, key).is_some_and(is_new_there)
        };
        view.writes.iter().filter(is_parallel).map(|(key, _)| key)
    }

    /// Adds the nodes and the writes of a view. Returns the keys that have another value from now on.
    ///
    /// If a key was written on two nodes, the value with the greater depth counts. At equal depth, the value on the
    /// node with the greater name counts.
    pub(crate) fn add<'view>(
        &mut self,
        me: &Origin,
        view: &'view TransactionView,
    ) -> Vec<&'view Key> {
        for hop in view.visited.iter().filter(|hop| hop.origin.node != me.node) {
            let visited = self.visited.entry(hop.origin.clone());
            let visited = visited.or_insert(Visited { steps: 0, puts: 0 });
            visited.steps = visited.steps.max(hop.steps);
            visited.puts = visited.puts.max(hop.puts);
        }
        let mut changed = Vec::new();
        for (key, holder) in &view.writes {
            if self.write_of(me, key).is_none_or(|known| known < *holder) {
                self.held.insert(key.clone(), holder.clone());
                changed.push(key);
            }
        }
        self.held.retain(|_, holder| holder.origin != *me);
        self.depth = self.depth.max(view.depth.saturating_add(1));
        changed
    }
}
