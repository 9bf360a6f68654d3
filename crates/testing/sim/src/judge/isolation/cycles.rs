//! Searches the dependency graph for a cycle (Adya, *Weak Consistency*, 1999). The search uses the order of the versions of
//! each key, and not the places of transactions. So it also checks the argument that places are enough.
//!
//! An edge leads from one committed transaction to another one that must come later:
//! - **write-write:** the other one wrote the next version of a key;
//! - **write-read:** the other one read a version of the first one;
//! - **read-write:** the first one is serializable, and the other one replaced a state that the first one saw. The state may
//!   be "no value", so phantoms count.
//!
//! Several states of a key can explain "no value". The search drops each explanation that would close a cycle, and adds the
//! edges that the remaining ones share, until nothing changes (Tan et al., *Cobra*, 2020).

use super::versions::Versions;
use super::{Protected, Transaction};
use aft_node::Isolation;

/// The transactions and their dependencies. A commit's node is its rank. Transactions without writes follow.
struct Graph {
    later: Vec<Vec<usize>>,
    earlier: Vec<Vec<usize>>,
}

/// Describes an observation that closes a cycle, if there is one.
pub(super) fn find(versions: &Versions<'_>, transactions: &[Transaction<'_>]) -> Option<String> {
    let mut graph = Graph::new(versions.count() + transactions.len());
    versions.successions().for_each(|(old, new)| graph.add(old, new));
    let mut open = Vec::new();
    for (number, transaction) in transactions.iter().enumerate() {
        let node = transaction.rank.unwrap_or(versions.count() + number);
        let writers = transaction.observations.iter().filter_map(|seen| versions.writer(seen));
        writers.for_each(|writer| graph.add(writer, node));
        if transaction.level > Isolation::UpdateAtomic {
            let protected = transaction.protected(versions).into_iter();
            open.extend(protected.map(|protected| (&transaction.name, node, protected)));
        }
    }
    loop {
        let edges = graph.edges();
        for (name, node, protected) in &mut open {
            if !graph.explain(versions, *node, protected) {
                return Some(format!("{name} saw {}, which closes a cycle", protected.observation));
            }
        }
        if graph.edges() == edges {
            return None;
        }
    }
}

impl Graph {
    fn new(nodes: usize) -> Self {
        Self { later: vec![Vec::new(); nodes], earlier: vec![Vec::new(); nodes] }
    }

    fn edges(&self) -> usize {
        self.later.iter().map(Vec::len).sum()
    }

    fn add(&mut self, from: usize, to: usize) {
        if from != to && !self.later[from].contains(&to) {
            self.later[from].push(to);
            self.earlier[to].push(from);
        }
    }

    /// Drops the explanations of an observation that close a cycle, and adds the edges that the others share. Returns
    /// whether an explanation remains.
    fn explain(
        &mut self,
        versions: &Versions<'_>,
        reader: usize,
        seen: &mut Protected<'_>,
    ) -> bool {
        let (later, earlier) = (reachable(&self.later, reader), reachable(&self.earlier, reader));
        let next = |source| versions.next(&seen.observation.key, source);
        seen.sources.retain(|source| {
            !source.is_some_and(|writer| later[writer])
                && !next(*source).is_some_and(|next| earlier[next])
        });
        if let [Some(writer)] = seen.sources[..] {
            self.add(writer, reader);
        }
        let replacing: Option<Vec<_>> = seen.sources.iter().map(|source| next(*source)).collect();
        if let Some(last) = replacing.into_iter().flatten().max() {
            self.add(reader, last);
        }
        !seen.sources.is_empty()
    }
}

/// For each node, whether a path of at least one edge leads to it from `start`.
fn reachable(edges: &[Vec<usize>], start: usize) -> Vec<bool> {
    let mut is_reached = vec![false; edges.len()];
    let mut open = vec![start];
    while let Some(node) = open.pop() {
        for next in &edges[node] {
            if !std::mem::replace(&mut is_reached[*next], true) {
                open.push(*next);
            }
        }
    }
    is_reached
}
