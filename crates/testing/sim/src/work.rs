//! Counts the steps that a node takes for one event. This way, work that grows faster than the request shows
//! in a run of any length.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::Flaw;
use super::world::World;
use aft_core::{Choice, Consistency, Key, KnownVersions, ReadSet};

/// Largest number of steps for one event: examined versions and effects. The limit is several times what
/// ordinary runs need.
const STEPS_MAX: u64 = 1_000;

/// The steps of all nodes since the last event.
#[derive(Default)]
pub(super) struct Steps(Arc<AtomicU64>);

impl Steps {
    /// Wraps a consistency level, so that each examined version counts as a step.
    pub(super) fn counting(
        &self,
        level: Box<dyn Consistency>,
        flaw: Option<Flaw>,
    ) -> Box<dyn Consistency> {
        let times = if flaw == Some(Flaw::Toilsome) { STEPS_MAX } else { 1 };
        Box::new(Counting { level, steps: self.0.clone(), times })
    }

    fn take(&self) -> u64 {
        self.0.swap(0, Ordering::Relaxed)
    }
}

struct Counting {
    level: Box<dyn Consistency>,
    steps: Arc<AtomicU64>,
    /// How often each choice is counted. A number above 1 is a flaw.
    times: u64,
}

impl Consistency for Counting {
    fn choose(&self, key: &Key, known: KnownVersions<'_>, reads: &ReadSet) -> Choice {
        let steps = self.times * (1 + known.versions.len() as u64);
        self.steps.fetch_add(steps, Ordering::Relaxed);
        self.level.choose(key, known, reads)
    }

    fn binds_reads(&self) -> bool {
        self.level.binds_reads()
    }
}

impl World<'_> {
    /// Checks the number of steps after a node has handled an event.
    pub(super) fn count_steps(&mut self, site: usize, kind: &'static str, effects: usize) {
        let steps = self.steps.take() + effects as u64;
        self.report.steps_most = self.report.steps_most.max(steps);
        if steps > STEPS_MAX {
            let what = format!("node {} took {steps} steps for one {kind}", site + 1);
            self.broken("work per event is bounded", what);
        }
    }
}
