//! Canaries: reads with one of the two checks for read atomicity left out. They show that the judge finds
//! such faults.

use aft_core::{
    Choice, Consistency, Key, KnownVersions, LastWriterWins, Pinned, ReadAtomic, ReadSet,
};

use super::Flaw;

/// The consistency level of the nodes in a run with this flaw.
pub(super) fn consistency(flaw: Option<Flaw>) -> Box<dyn Consistency> {
    match flaw {
        Some(Flaw::NoLowerBound) => Box::new(NoLowerBound),
        Some(Flaw::NoUpperCheck) => Box::new(NoUpperCheck),
        _ => Box::new(ReadAtomic),
    }
}

/// Ignores the lower bounds: may return a version that is older than one required by an earlier read.
#[derive(Debug, Clone, Copy)]
struct NoLowerBound;

impl Consistency for NoLowerBound {
    fn choose(&self, key: &Key, known: KnownVersions<'_>, reads: &ReadSet) -> Choice {
        if let Some(Pinned::Committed(commit)) = reads.pinned(key) {
            return Choice::Committed(commit.clone());
        }
        // Without the lower bound, the oldest fitting version is as good as any other.
        let fitting = known.versions.iter().find(|commit| !reads.fractured_by(commit, key));
        fitting.map_or(Choice::NoCommitted, |commit| Choice::Committed(commit.clone()))
    }
}

/// Ignores earlier reads: may return a version of a commit whose other keys were already read in older versions.
#[derive(Debug, Clone, Copy)]
struct NoUpperCheck;

impl Consistency for NoUpperCheck {
    fn choose(&self, key: &Key, known: KnownVersions<'_>, reads: &ReadSet) -> Choice {
        match reads.pinned(key) {
            Some(Pinned::Committed(commit)) => Choice::Committed(commit.clone()),
            _ => LastWriterWins.choose(key, known, reads),
        }
    }
}
