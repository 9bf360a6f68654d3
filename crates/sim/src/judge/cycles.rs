//! Searches the serialization graph for a cycle (Adya, *Weak Consistency*, 1999). The search uses the order of the versions of each
//! key, and not the places of transactions. So it also checks the argument that places are enough.
//!
//! An edge leads from one committed transaction to another one that must come later:
//! - **write-write:** the other one wrote the next version of a key;
//! - **write-read:** the other one read a version of the first one;
//! - **read-write:** the first one is serializable, and the other one wrote a later version of a key that the first one read.

use std::collections::{BTreeMap, BTreeSet};

use super::reads::{Known, may_have_ended};
use super::{Judge, Seen};
use crate::history::DurableCommit;
use aft_core::{AttemptId, Key};
use aft_node::Isolation;

/// For each transaction, the transactions that must come later.
pub(super) type Graph<'a> = BTreeMap<&'a AttemptId, BTreeSet<&'a AttemptId>>;

impl<'a> Judge<'a> {
    /// Adds the edges that the reads of a committed attempt cause.
    pub(super) fn note_dependencies(
        &mut self,
        reader: &'a AttemptId,
        isolation: Isolation,
        known: &Known<'a>,
    ) {
        for (key, all) in known {
            let Some((_, Seen::Committed(read))) = all.first() else { continue };
            self.graph.entry(&read.commit.version.writer).or_default().insert(reader);
            if isolation == Isolation::Serializable
                && let Some(next) = self.next_value(key, read)
                && next.commit.version.writer != *reader
            {
                self.graph.entry(reader).or_default().insert(&next.commit.version.writer);
            }
        }
    }

    /// The next version of a key that keeps its value. A store forgets other versions, and with them the versions before: after
    /// a clock was set back, these can be newer than what was committed later.
    fn next_value(&self, key: &Key, read: &DurableCommit) -> Option<&'a DurableCommit> {
        let is_later = |other: &&DurableCommit| {
            other.commit.version > read.commit.version
                && other.commit.written(key).is_some()
                && !may_have_ended(other, key)
                && (self.history.is_fair || other.at >= read.at)
        };
        self.history.landed.iter().filter(is_later).min_by_key(|other| &other.commit.version)
    }

    /// Adds the order of the versions, and reports a cycle. After a failover, the order of the versions is not known.
    pub(super) fn cycles(&mut self) {
        if self.history.failed_over > 0 {
            return;
        }
        let mut commits: Vec<_> = self.history.landed.iter().map(|landed| &landed.commit).collect();
        commits.sort_by_key(|commit| &commit.version);
        let mut last = BTreeMap::new();
        for commit in commits {
            for written in &commit.keys {
                if let Some(before) = last.insert(&written.key, &commit.version.writer) {
                    self.graph.entry(before).or_default().insert(&commit.version.writer);
                }
            }
        }
        let left = without_sinks(std::mem::take(&mut self.graph));
        if !left.is_empty() {
            self.broken(
                "serializable",
                format!("these transactions are in a cycle, or before one: {:?}", left.keys()),
            );
        }
    }
}

/// Removes transactions without a later one, as long as there are any. Nothing is left of a graph without cycles.
fn without_sinks(mut graph: Graph<'_>) -> Graph<'_> {
    loop {
        let has_later =
            |later: &BTreeSet<&AttemptId>| later.iter().any(|id| graph.contains_key(id));
        let sinks: Vec<_> =
            graph.iter().filter(|(_, later)| !has_later(later)).map(|(id, _)| *id).collect();
        if sinks.is_empty() {
            return graph;
        }
        sinks.into_iter().for_each(|id| _ = graph.remove(id));
    }
}
