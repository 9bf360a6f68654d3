//! Checks that some order of the functions explains all their reads, by the cycles of the serialization graph.

use std::collections::BTreeMap;

use super::ancestry::{Ancestry, LINKS_MAX, too_tangled};
use super::lineage::Lineage;
use super::overlaps::{Effect, Uses};
use aft_api::v1::Failure;

/// A key, with a run that has read it and a parallel run whose write that read has missed.
type Miss<'a> = (&'a str, [usize; 2]);

/// The misses that lie on a cycle. All other edges follow the order of the lineage, so each cycle has a miss.
pub(super) fn unexplained_misses<'a>(
    lineage: &Lineage,
    ancestry: &Ancestry,
    all: &BTreeMap<&'a str, Uses>,
) -> Result<Vec<Miss<'a>>, Failure> {
    let mut predecessors = lineage.parents.clone();
    let mut misses = Vec::new();
    for (key, uses) in all {
        // The order of the lineage decides among puts. Amounts commute.
        for pair in uses.writers.windows(2).filter(|pair| pair[1].1 == Effect::Put) {
            predecessors[pair[1].0].push(pair[0].0);
        }
        for &reader in &uses.readers {
            for writer in missed_writers(reader, uses, ancestry) {
                predecessors[writer].push(reader);
                misses.push((*key, [reader, writer]));
            }
            if misses.len() > LINKS_MAX {
                return Err(too_tangled());
            }
        }
    }
    let components = components(&predecessors);
    misses.retain(|(_, [reader, writer])| components[*reader] == components[*writer]);
    Ok(misses)
}

/// The parallel writers that must come after a reader. A put hides the writes before it, and comes before those after it.
fn missed_writers(reader: usize, uses: &Uses, ancestry: &Ancestry) -> Vec<usize> {
    let earlier = &uses.writers[..uses.writers.partition_point(|(writer, _)| *writer < reader)];
    let seen = earlier
        .iter()
        .rposition(|(writer, effect)| *effect == Effect::Put && ancestry.leads_to(*writer, reader));
    let mut missed = Vec::new();
    for (writer, effect) in &uses.writers[seen.map_or(0, |seen| seen + 1)..] {
        missed.extend(ancestry.are_parallel(*writer, reader).then_some(*writer));
        if *effect == Effect::Put {
            break;
        }
    }
    missed
}

/// Names the strongly connected component of each node, by Kosaraju's algorithm.
fn components(edges: &[Vec<usize>]) -> Vec<Option<usize>> {
    let mut reversed = vec![Vec::new(); edges.len()];
    for (from, targets) in edges.iter().enumerate() {
        targets.iter().for_each(|to| reversed[*to].push(from));
    }
    let mut components = vec![None; edges.len()];
    for root in post_order(edges).into_iter().rev() {
        let mut open = vec![root];
        while let Some(node) = open.pop() {
            if components[node].is_none() {
                components[node] = Some(root);
                open.extend(&reversed[node]);
            }
        }
    }
    components
}

/// Without recursion, because a chain may have thousands of runs.
fn post_order(edges: &[Vec<usize>]) -> Vec<usize> {
    let mut is_seen = vec![false; edges.len()];
    let mut order = Vec::with_capacity(edges.len());
    let mut open: Vec<_> = (0..edges.len()).map(|node| (node, false)).collect();
    while let Some((node, is_done)) = open.pop() {
        if is_done {
            order.push(node);
        } else if !std::mem::replace(&mut is_seen[node], true) {
            open.push((node, true));
            open.extend(edges[node].iter().map(|next| (*next, false)));
        }
    }
    order
}
