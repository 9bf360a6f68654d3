//! Tells whether one run of a lineage comes before another one, or is parallel to it.

use std::ops::Range;

use super::lineage::Lineage;
use crate::failure::too_large;
use aft_api::v1::Failure;

/// The most ranges or edges that a join keeps in memory.
pub(super) const LINKS_MAX: usize = 2 << 20;

/// For each run, the positions of itself and of its ancestors. A branch has consecutive positions, so few ranges are enough.
pub(super) struct Ancestry(Vec<Vec<Range<usize>>>);

impl Ancestry {
    pub(super) fn of(lineage: &Lineage) -> Result<Self, Failure> {
        let mut all: Vec<Vec<Range<usize>>> = Vec::with_capacity(lineage.runs.len());
        let mut links = 0;
        for (run, parents) in lineage.parents.iter().enumerate() {
            let mut ranges: Vec<_> =
                parents.iter().flat_map(|parent| &all[*parent]).cloned().collect();
            ranges.push(run..run + 1);
            ranges.sort_unstable_by_key(|range| range.start);
            ranges.dedup_by(|later, earlier| {
                let touches = later.start <= earlier.end;
                if touches {
                    earlier.end = earlier.end.max(later.end);
                }
                touches
            });
            ranges.shrink_to_fit();
            links += ranges.len();
            if links > LINKS_MAX {
                return Err(too_tangled());
            }
            all.push(ranges);
        }
        Ok(Self(all))
    }

    /// Whether `earlier` is the run `later`, or an ancestor of it.
    pub(super) fn leads_to(&self, earlier: usize, later: usize) -> bool {
        let ranges = &self.0[later];
        let found = ranges.get(ranges.partition_point(|range| range.end <= earlier));
        found.is_some_and(|range| range.contains(&earlier))
    }

    pub(super) fn are_parallel(&self, left: usize, right: usize) -> bool {
        !self.leads_to(left.min(right), left.max(right))
    }

    pub(super) fn has_siblings(&self, run: usize) -> bool {
        (0..self.0.len()).any(|other| self.are_parallel(run, other))
    }
}

pub(super) fn too_tangled() -> Failure {
    let why = format!(
        "the functions of this transaction depend on each other in more than {LINKS_MAX} ways; use fewer functions"
    );
    too_large("lineage_too_large", why)
}
