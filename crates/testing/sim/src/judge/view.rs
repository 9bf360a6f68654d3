//! What one branch of a transaction knows of the others: for each node, up to which time the operations there
//! are known.
//!
//! The view follows only from what clients saw:
//! - An operation is surely known on the next node if it was answered before the client asked for the
//!   `continue`, and the `continue` was answered, too.
//! - Operations that overlapped with the `continue` may be known.
//! - The judge claims nothing about the cases in between.

use std::collections::BTreeMap;

use crate::history::{Attempt, LogicalTime, Operation, OperationKind};

/// For each node, the time up to which operations there are known.
#[derive(Debug, Clone)]
pub(super) struct View {
    until: BTreeMap<usize, LogicalTime>,
    certainty: Certainty,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Certainty {
    /// The view holds what is surely known.
    Sure,
    /// The view holds what may be known.
    Possible,
}

impl View {
    /// What an attempt knows on a node at some time.
    pub(super) fn of(
        attempt: &Attempt,
        site: usize,
        moment: LogicalTime,
        certainty: Certainty,
    ) -> Self {
        let mut view = Self { until: BTreeMap::new(), certainty };
        view.merge(attempt, site, moment);
        view
    }

    /// What is surely known to an operation.
    pub(super) fn before(attempt: &Attempt, operation: &Operation) -> Self {
        let mut view = Self { until: BTreeMap::new(), certainty: Certainty::Sure };
        view.merge(attempt, operation.site, operation.asked);
        view
    }

    /// The same view without anything that was done after `moment`.
    pub(super) fn until(mut self, moment: LogicalTime) -> Self {
        self.until.values_mut().for_each(|until| *until = moment.min(*until));
        self
    }

    /// Adds what is known on another node at some time.
    pub(super) fn merge(&mut self, attempt: &Attempt, site: usize, moment: LogicalTime) {
        let until = self.until.entry(site).or_default();
        if *until >= moment {
            return;
        }
        *until = moment;
        for operation in &attempt.operations {
            let OperationKind::Continue { upstream } = operation.what else { continue };
            if operation.site != site || !self.knows(operation) {
                continue;
            }
            let until = match self.certainty {
                Certainty::Sure => operation.asked,
                Certainty::Possible => operation.done.unwrap_or(LogicalTime::MAX),
            };
            self.merge(attempt, upstream, until);
        }
    }

    /// Adds everything that the transaction did on the nodes of this view. A guarded commit merges these branches.
    pub(super) fn merge_visited(&mut self, attempt: &Attempt) {
        while let Some(site) = self.partly_known() {
            self.merge(attempt, site, LogicalTime::MAX);
        }
    }

    fn partly_known(&self) -> Option<usize> {
        let mut sites = self.until.iter();
        sites.find(|(_, until)| **until < LogicalTime::MAX).map(|(site, _)| *site)
    }

    /// Whether the transaction came through this node on its way to the view.
    pub(super) fn has_visited(&self, site: usize) -> bool {
        self.until.contains_key(&site)
    }

    /// Whether the view includes an operation.
    pub(super) fn knows(&self, operation: &Operation) -> bool {
        let until = self.until.get(&operation.site).copied().unwrap_or_default();
        match self.certainty {
            Certainty::Sure => {
                !operation.is_abandoned && operation.done.is_some_and(|done| done < until)
            }
            Certainty::Possible => operation.asked < until,
        }
    }
}
