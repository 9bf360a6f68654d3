//! Looks through the whole store for garbage that was not collected when it was superseded.
//!
//! A sweep consists of three walks, one after the other: over the versions, the commit log and the outcomes.
//! Each call looks at a limited number of entries. A sweep needs no lock: garbage stays garbage, so the sweep
//! passes its findings to the thread that writes.
//!
//! Versions never exist without their commit, so there are no orphans to find.

use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

use super::engine::{Deletions, Engine};
use super::outcome_record::OutcomeRecord;
use super::{EmbeddedStore, names};
use aft_core::{Key, Timestamp, TransactionId, Version};
use aft_storage::{StorageError, Sweep, Swept, remains};

/// Largest expected difference between the clocks of nodes, in nanoseconds. Ids of other nodes may be this
/// far in the future.
const CLOCKS_DIFFER_NS: u64 = 3_600_000_000_000;

/// This many keys of a commit count as one more entry.
const KEYS_PER_ENTRY: usize = 8;

/// The position at which the next call begins.
#[derive(Debug, Clone, Default)]
pub(super) enum Cursor {
    /// In the walk over the versions, at this name.
    Versions(Vec<u8>),
    /// In the walk over the log, at the entry with this number.
    Log(u64),
    /// In the walk over the outcomes, at this id.
    Outcomes(String),
    #[default]
    Start,
}

/// The findings of one call, and the position of the next one.
struct SweepStep {
    pub deletions: Deletions,
    pub swept: Swept,
    pub next: Cursor,
}

impl EmbeddedStore {
    /// Continues a sweep at `cursor`, and deletes what it finds. Returns where the next call begins.
    pub(super) async fn sweep_from(
        &self,
        cursor: Cursor,
        sweep: &Sweep,
    ) -> Result<(Swept, Cursor), StorageError> {
        self.late.follow(sweep);
        let (sweep, now_ns) = (*sweep, self.runtime.wall_ns());
        let found = self.read(move |engine| go_on(engine, cursor, &sweep, now_ns)).await?;
        let mut deletions = found.deletions;
        if !deletions.versions.is_empty() {
            self.collected_up_to.fetch_max(sweep.superseded_before.0, Ordering::SeqCst);
        }
        if !deletions.outcomes.is_empty() {
            self.late.raise(&sweep);
            // The clock may have been set back since the last sweep, so the stored time never decreases.
            let before = sweep.outcomes_before.0;
            let latest = self.forgets_before.fetch_max(before, Ordering::SeqCst).max(before);
            deletions.forgotten_before = Timestamp(latest);
        }
        self.delete(deletions.split()).await?;
        Ok((found.swept, found.next))
    }
}

/// Finds the garbage behind `cursor`. `wall_ns` is the current time in nanoseconds since the Unix epoch.
fn go_on(
    engine: &Engine,
    cursor: Cursor,
    sweep: &Sweep,
    wall_ns: u64,
) -> Result<SweepStep, StorageError> {
    let mut walk = Walk {
        engine,
        sweep,
        behind_young: ids_from(wall_ns.saturating_add(CLOCKS_DIFFER_NS)),
        deletions: Deletions::default(),
        swept: Swept::default(),
    };
    let next = match cursor {
        Cursor::Start => walk.versions(Vec::new())?,
        Cursor::Versions(behind) => walk.versions(behind)?,
        Cursor::Log(from) => walk.log(from)?,
        Cursor::Outcomes(behind) => walk.outcomes(behind)?,
    };
    let Walk { deletions, mut swept, .. } = walk;
    swept.versions = deletions.versions.len() as u64;
    swept.records = deletions.entries.len() as u64;
    swept.outcomes = deletions.outcomes.len() as u64;
    swept.end = matches!(next, Cursor::Start);
    Ok(SweepStep { deletions, swept, next })
}

/// Why a walk over outcomes stops.
enum Stop {
    End,
    /// The call has looked at enough entries. The next call begins at this id.
    Enough(String),
    /// The walk has reached the ids that nodes made recently. Nearly all ids are recent, so the walk skips
    /// them. A client may have chosen an id in the same range; the sweep reaches that id when the clock has
    /// moved on.
    Young,
}

struct Walk<'a> {
    engine: &'a Engine,
    sweep: &'a Sweep,
    /// An id that is greater than all ids that nodes have made so far.
    behind_young: String,
    deletions: Deletions,
    swept: Swept,
}

/// The smallest id that a node can make at this time.
fn ids_from(wall_ns: u64) -> String {
    let id = uuid::Builder::from_unix_timestamp_millis(wall_ns / 1_000_000, &[0; 10]);
    id.into_uuid().to_string()
}

impl Walk<'_> {
    /// Finds superseded versions. The versions of a key follow each other, oldest first. So the walk knows
    /// that a version is superseded when it meets the next one.
    fn versions(&mut self, behind: Vec<u8>) -> Result<Cursor, StorageError> {
        let mut previous: Option<(Vec<u8>, Key, Version)> = None;
        for name in self.engine.version_names(&behind) {
            let name = name?;
            let (key, version) = names::parse_version(&name)?;
            if let Some((older, of_key, _)) = previous.take()
                && of_key == key
                && version.timestamp < self.sweep.superseded_before
                && self.sweep.share.has(key.as_str())
            {
                self.deletions.versions.push(older);
            }
            if self.count().is_break() {
                // The next call begins with this version again, because a later version may supersede it.
                return Ok(Cursor::Versions(name));
            }
            previous = Some((name, key, version));
        }
        Ok(Cursor::Log(0))
    }

    /// Finds records of commits without any remaining version, and deleted and expired keys.
    fn log(&mut self, from: u64) -> Result<Cursor, StorageError> {
        for entry in self.engine.log_entries(from) {
            let (number, commit) = entry?;
            if self.count().is_break() {
                return Ok(Cursor::Log(number));
            }
            // A commit of many keys takes as long as many commits.
            self.swept.looked_at += (commit.keys.len() / KEYS_PER_ENTRY) as u64;
            let is_ours = self.sweep.share.has(commit.version.writer.as_str());
            // The versions of a younger commit may be collected right now, together with the record.
            let is_old = commit.version.timestamp < self.sweep.superseded_before;
            if !is_ours {
                continue;
            }
            if is_old && !self.engine.has_values_of(&commit)? {
                self.deletions.entries.push(number);
            } else if commit.may_end() && commit.version.timestamp < self.sweep.ended_before {
                // If these are the last versions of the commit, the next sweep deletes its record.
                self.deletions
                    .versions
                    .extend(self.engine.ended(&commit, self.sweep.ended_before)?);
            }
        }
        Ok(Cursor::Outcomes(String::new()))
    }

    /// Finds outcomes that are so old that no client may ask for them any more.
    fn outcomes(&mut self, behind: String) -> Result<Cursor, StorageError> {
        let mut from = behind;
        loop {
            match self.outcomes_from(&from)? {
                Stop::End => return Ok(Cursor::Start),
                Stop::Enough(id) => return Ok(Cursor::Outcomes(id)),
                Stop::Young => from.clone_from(&self.behind_young),
            }
        }
    }

    fn outcomes_from(&mut self, from: &str) -> Result<Stop, StorageError> {
        for entry in self.engine.outcome_records(from) {
            let (id, outcome_record) = entry?;
            if self.count().is_break() {
                return Ok(Stop::Enough(id));
            }
            let Ok(base) = TransactionId::parse(&id) else { continue };
            let is_young = base.created_ns().is_some_and(|at| at >= self.sweep.outcomes_before.0);
            if is_young && id < self.behind_young {
                return Ok(Stop::Young);
            }
            let before = self.sweep.outcomes_before;
            if outcome_record.at().is_some_and(|at| remains::is_recorded_before(&base, at, before))
                && self.sweep.share.has(&id)
                && !self.has_record(&outcome_record)?
            {
                self.deletions.outcomes.push(base);
            }
        }
        Ok(Stop::End)
    }

    /// Whether the log entry of the outcome still exists. The commit may then have versions that a sweep must
    /// find.
    fn has_record(&self, outcome_record: &OutcomeRecord) -> Result<bool, StorageError> {
        outcome_record.entry.map_or(Ok(false), |entry| self.engine.has_entry(entry))
    }

    fn count(&mut self) -> ControlFlow<()> {
        self.swept.looked_at += 1;
        if self.swept.looked_at > self.sweep.entries_max.max(2) as u64 {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }
}
