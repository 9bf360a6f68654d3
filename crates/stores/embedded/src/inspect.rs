//! Looks at the stored data directly. For the simulator, whose judge compares this data with what clients saw.

use bytes::Bytes;

use super::engine::Engine;
use super::machine::Tables;
use aft_core::{Commit, Outcome, TransactionId};

/// The tables of a store, which may be in use.
pub struct Inspection(Engine);

impl Inspection {
    /// Looks at these tables.
    pub fn of(tables: Box<dyn Tables>) -> Self {
        Self(Engine::inspected(tables))
    }

    /// The outcome of a transaction id. `None` if there is none, or if it cannot be read.
    pub fn outcome(&self, id: &TransactionId) -> Option<Outcome> {
        self.0.outcome(id).ok().flatten()
    }

    /// The values of a commit, in the order of its write set. `None` stands for a value that is missing or cannot be
    /// read.
    pub fn values(&self, commit: &Commit) -> Vec<Option<Bytes>> {
        let versions = commit.keys.iter().map(|w| (w.key.clone(), commit.version.clone()));
        let wanted: Vec<_> = versions.collect();
        self.0.versions(&wanted).unwrap_or_else(|_| vec![None; wanted.len()])
    }
}
