//! Deletes versions, and the records of commits that have no versions left.

use std::collections::{BTreeMap, BTreeSet};

use crate::Engine;
use crate::client::together;
use crate::log::segment::{self, Entries, Removal};
use crate::names;
use crate::outcome_record::{EntryRef, OutcomeRecord};
use crate::service::Tag;
use aft_core::AttemptId;
use aft_storage::{Garbage, StorageError, Superseded, outcome_object};

/// How often an outcome is read again because others change it at the same time.
const TRIES: u32 = 8;
/// Largest number of keys that a commit may have for each version that a collection deletes from it.
const KEPT_FOR_EACH_MAX: usize = 16;

/// Number of deleted versions and commit records.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Collected {
    pub versions: u64,
    pub records: u64,
}

/// What was deleted of one commit, and the log entry that is not needed any more.
type Deleted = (Collected, Option<(EntryRef, AttemptId)>);

/// A stored commit with versions that are to be deleted.
struct Doomed {
    gone: Superseded,
    found: OutcomeRecord,
    tag: Tag,
    /// Positions of the values to delete.
    positions: BTreeSet<u32>,
    /// Whether the commit has no versions left after the deletion.
    deletes_record: bool,
}

impl Doomed {
    /// Returns `None` if nothing is left to delete, or if the outcome belongs to another commit.
    fn new(gone: Superseded, found: OutcomeRecord, tag: Tag) -> Option<Self> {
        if !found.commits(&gone.commit.version) || found.entry_ref().is_none() {
            return None;
        }
        let all: BTreeSet<_> = found.positions().collect();
        let meant = gone.keys.iter().filter_map(|key| outcome_object::position(&gone.commit, key));
        let positions: BTreeSet<_> = match gone.deletes_record {
            true => all.clone(),
            false => meant.filter(|position| all.contains(position)).collect(),
        };
        let deletes_record = gone.deletes_record || positions == all;
        let is_nothing = positions.is_empty() && !deletes_record;
        (!is_nothing).then_some(Self { gone, found, tag, positions, deletes_record })
    }
}

/// Whether a deletion frees enough of a commit to pay for writing the rest again.
fn is_worthwhile(gone: &Superseded) -> bool {
    gone.deletes_record || gone.keys.len() * KEPT_FOR_EACH_MAX >= gone.commit.keys.len()
}

impl Engine {
    /// Deletes versions. To delete values from an outcome, the outcome is written again without them.
    ///
    /// For a commit without versions, the outcome is reduced to its remains first, and the log entry is deleted last. If
    /// the work stops in between, the next sweep finds the entry in the log. A segment is read only once for all entries
    /// that are deleted from it.
    ///
    /// A few versions of a large commit are left to the next sweep, which writes the outcome once for all of them.
    pub async fn collect(&self, garbage: &Garbage) -> Result<(), StorageError> {
        let worthwhile = garbage.superseded.iter().filter(|gone| is_worthwhile(gone));
        self.collect_all(worthwhile.cloned().collect()).await.map(drop)
    }

    /// Deletes all of these versions, and returns how much was deleted.
    pub async fn collect_all(&self, gone: Vec<Superseded>) -> Result<Collected, StorageError> {
        let (mut left, mut all) = (gone, Collected::default());
        for _ in 0..TRIES {
            left = self.collect_some(left, &mut all).await?;
            if left.is_empty() {
                return Ok(all);
            }
        }
        Err(StorageError::Unconfirmed("other processes keep changing the commits to delete".into()))
    }

    /// Returns the commits whose outcomes others have changed in the meantime.
    async fn collect_some(
        &self,
        gone: Vec<Superseded>,
        all: &mut Collected,
    ) -> Result<Vec<Superseded>, StorageError> {
        let ids = gone.iter().map(|gone| gone.commit.version.writer.transaction_id());
        let mut outcomes = self.find_outcomes(ids.collect()).await?;
        let mut doomed = Vec::new();
        for gone in gone {
            let found = outcomes.remove(&gone.commit.version.writer.transaction_id());
            let found = found.and_then(|found| self.objects.skip_damaged(found).transpose());
            if let Some((found, tag)) = found.transpose()? {
                doomed.extend(Doomed::new(gone, found, tag));
            }
        }
        let deleted = together(doomed.into_iter().map(|doomed| self.delete(doomed))).await?;
        let (mut left, mut entries) = (Vec::new(), Vec::new());
        for deleted in deleted {
            match deleted {
                Ok((part, entry)) => {
                    all.versions += part.versions;
                    all.records += part.records;
                    entries.extend(entry);
                }
                Err(changed) => left.push(changed),
            }
        }
        self.remove_entries(entries.into_iter()).await?;
        Ok(left)
    }

    /// Removes entries from logs.
    pub async fn remove_entries(
        &self,
        entries: impl Iterator<Item = (EntryRef, AttemptId)>,
    ) -> Result<(), StorageError> {
        let mut logs: BTreeMap<String, Entries> = BTreeMap::new();
        for (EntryRef { log, number }, attempt) in entries {
            logs.entry(log).or_default().entry(number).or_default().insert(attempt);
        }
        let removals = logs.iter();
        let removals = removals
            .map(|(log, gone)| segment::remove(&self.objects, log, gone, Removal::Collected));
        together(removals).await.map(drop)
    }

    /// Whether an outcome still holds some of these values. An earlier try may have removed the values from the
    /// outcome. Their out-of-line objects then still exist.
    async fn has_any(
        &self,
        gone: &Superseded,
        positions: &BTreeSet<u32>,
    ) -> Result<bool, StorageError> {
        let found = self.find_outcome(&gone.commit.version.writer.transaction_id()).await;
        let found = self.objects.skip_damaged(found)?.flatten();
        Ok(found.is_none_or(|(found, _)| found.positions().any(|at| positions.contains(&at))))
    }

    /// Deletes values. Returns the log entry of a commit without versions, too. If another process has changed the outcome,
    /// returns the commit for another try.
    async fn delete(&self, doomed: Doomed) -> Result<Result<Deleted, Superseded>, StorageError> {
        let Doomed { gone, found, tag, positions, deletes_record } = doomed;
        let name = names::outcome(&gone.commit.version.writer.transaction_id());
        let remains = if deletes_record { found.remains() } else { None };
        let apart = match remains {
            Some(_) => found.all_out_of_line(),
            None => found.out_of_line(&positions),
        };
        let smaller = remains.unwrap_or_else(|| found.without(&positions));
        if !self.objects.replace(&name, smaller, tag).await?.is_done()
            && self.has_any(&gone, &positions).await?
        {
            return Ok(Err(gone));
        }
        // A sweep deletes objects that are left behind.
        self.objects.delete_all(&apart).await?;
        let collected =
            Collected { versions: positions.len() as u64, records: u64::from(deletes_record) };
        let entry = found.entry_ref().filter(|_| deletes_record);
        Ok(Ok((collected, entry.map(|entry| (entry, gone.commit.version.writer.clone())))))
    }
}
