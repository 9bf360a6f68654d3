//! The runs of functions that have led to some tokens, in the one order in which their writes count.
//!
//! The order is depth first, so the runs of a branch stay together. The place of a run among others depends only on the run and
//! its ancestors. So all joins agree on the order, whichever part of the DAG they see.

use std::collections::BTreeMap;

use super::loading::Budget;
use super::role::{self, Kind};
use crate::records::{Contents, Staged, StagedBundle};

/// Where the next token finds a run.
#[derive(Debug, Clone)]
pub(super) enum Place {
    InToken,
    /// Only sidecars of 0.9.0 stage a run outside of a bundle.
    Staged(Vec<Staged>),
    InBundle,
}

#[derive(Debug, Clone)]
pub(super) struct Run {
    pub(super) contents: Contents,
    pub(super) place: Place,
}

impl Run {
    pub(super) fn kind(&self) -> Kind {
        Kind::of(self.contents.function.as_ref())
    }

    pub(super) fn label(&self) -> String {
        role::label(self.contents.function.as_ref())
    }

    /// The number of the call, and the name.
    pub(super) fn name(&self) -> (u32, &str) {
        self.contents.function.as_ref().map_or((0, ""), |role| (role.call, &role.name))
    }

    /// Whether a plan or a scheduler has chosen how this run reads.
    pub(super) fn knows_siblings(&self) -> bool {
        self.contents.function.as_ref().is_some_and(|role| role.call > 0 || role.has_siblings)
    }

    pub(super) fn is_root(&self) -> bool {
        self.contents.parents.is_empty()
    }

    /// Orders siblings by what is the same in each try.
    fn sort_key(&self) -> ((u32, &str), &[u8]) {
        (self.name(), &self.contents.rank)
    }
}

#[derive(Default)]
pub(super) struct Lineage {
    /// In order. Elsewhere, a run is named by its position here.
    pub(super) runs: Vec<Run>,
    /// The positions of each run's parents.
    pub(super) parents: Vec<Vec<usize>>,
    /// The bundles that no other bundle contains.
    pub(super) bundles: Vec<StagedBundle>,
    /// Counts the memory of the runs for as long as they exist.
    pub(super) budget: Budget,
}

impl Lineage {
    /// Orders runs. `None` if one lacks a parent.
    pub(super) fn of(mut by_number: BTreeMap<u64, Run>) -> Option<Self> {
        let order = depth_first(&by_number);
        let positions: BTreeMap<_, _> = order.iter().copied().zip(0..).collect();
        let runs: Vec<_> = order.iter().filter_map(|number| by_number.remove(number)).collect();
        let parents_of = |run: &Run| {
            run.contents
                .parents
                .iter()
                .filter_map(|parent| positions.get(parent).copied())
                .collect()
        };
        let parents = runs.iter().map(parents_of).collect();
        by_number.is_empty().then(|| Self { runs, parents, ..Self::default() })
    }

    pub(super) fn contents(&self) -> impl Iterator<Item = &Contents> + Clone {
        self.runs.iter().map(|run| &run.contents)
    }

    /// The runs that no other run follows. Several of them make a join.
    pub(super) fn heads(&self) -> Vec<usize> {
        let mut is_head = vec![true; self.runs.len()];
        self.parents.iter().flatten().for_each(|parent| is_head[*parent] = false);
        (0..is_head.len()).filter(|run| is_head[*run]).collect()
    }

    /// Whether any two runs are parallel.
    pub(super) fn has_branches(&self) -> bool {
        self.parents.iter().enumerate().skip(1).any(|(run, parents)| !parents.contains(&(run - 1)))
    }

    /// The position of the first run that comes behind all branches.
    pub(super) fn end_of_branches(&self) -> usize {
        if self.heads().len() > 1 {
            return self.runs.len();
        }
        self.parents.iter().rposition(|parents| parents.len() > 1).unwrap_or_default()
    }

    /// The names of the steps for which the moment of this try does not count.
    pub(super) fn last_steps(&self) -> &[String] {
        self.runs.first().map_or(&[], |first| &first.contents.last_steps)
    }

    /// The keys for which the moment of this try does not count.
    pub(super) fn updated_keys(&self) -> &[String] {
        self.runs.first().map_or(&[], |first| &first.contents.updated)
    }

    /// The first run that has read a key from the store.
    pub(super) fn first_reader_of(&self, key: &str) -> Option<&Run> {
        self.runs.iter().find(|run| run.contents.has_read_stored(key))
    }
}

/// The numbers of the runs whose ancestors are all there, each after its last parent.
fn depth_first(runs: &BTreeMap<u64, Run>) -> Vec<u64> {
    let mut children: BTreeMap<u64, Vec<&Run>> = BTreeMap::new();
    for run in runs.values() {
        run.contents
            .parents
            .iter()
            .for_each(|parent| children.entry(*parent).or_default().push(run));
    }
    let mut placed_parents: BTreeMap<u64, usize> = BTreeMap::new();
    let mut order = Vec::with_capacity(runs.len());
    let mut groups = vec![runs.values().filter(|run| run.is_root()).collect::<Vec<_>>()];
    while let Some(group) = groups.pop() {
        let mut ready = Vec::new();
        for run in group {
            order.push(run.contents.run);
            for child in children.remove(&run.contents.run).unwrap_or_default() {
                let placed = placed_parents.entry(child.contents.run).or_default();
                *placed += 1;
                ready.extend((*placed == child.contents.parents.len()).then_some(child));
            }
        }
        // Siblings with equal keys have equal writes. They go together, so that their children decide and no random number.
        ready.sort_unstable_by_key(|run| (run.sort_key(), run.contents.run));
        let equals = ready.chunk_by(|left, right| left.sort_key() == right.sort_key());
        groups.extend(equals.rev().map(<[_]>::to_vec));
    }
    order
}
