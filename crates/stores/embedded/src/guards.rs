//! Checks the guards of commits while the writer plans a batch. One thread plans all batches, one after the other.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::engine::Engine;
use super::listing;
use super::writer::Proposal;
use aft_core::{Commit, Key, KeyRange, Outcome, Timestamp, Version};
use aft_storage::{Floors, Guards, StorageError};

/// The check of a range ends after this number of new keys. The retry of the transaction finds the others by itself.
const UNSEEN_MAX: usize = 1024;

/// The commits that one check has read. One commit may have deleted thousands of keys in a range, and is decoded only once.
type Records = BTreeMap<Version, Arc<Commit>>;

/// The state of the store after the commits that a batch has so far, as guards need it.
pub(super) struct GuardCheck<'store, 'batch> {
    engine: &'store Engine,
    /// The floors before this batch.
    floors: &'store Floors,
    /// The floors that the guarded commits of this batch add.
    new_floors: Floors,
    /// The latest versions that this batch writes. Empty if the batch has no guarded commit.
    heads: BTreeMap<Key, Arc<Commit>>,
    has_guards: bool,
    /// The guards of the commits that take effect with this batch or did so before, each with the commit's timestamp.
    pub checked: Vec<(&'batch Guards, Timestamp)>,
}

impl<'store, 'batch> GuardCheck<'store, 'batch> {
    /// `has_guards`: whether the batch may have guarded commits.
    pub fn new(engine: &'store Engine, floors: &'store Floors, has_guards: bool) -> Self {
        let (new_floors, heads, checked) = (Floors::default(), BTreeMap::new(), Vec::new());
        Self { engine, floors, new_floors, heads, has_guards, checked }
    }

    /// Notes a commit that took effect before. A batch can be planned twice, because the engine failed. The first try may have
    /// stored the commit, but has not raised the floors.
    pub fn note_decided(&mut self, proposal: &'batch Proposal, outcome: &Outcome) {
        if let Proposal::Commit(batch) = proposal
            && let (Some(guards), Outcome::Committed(commit)) = (&batch.guards, outcome)
            && commit.version == batch.commit.version
        {
            self.raise(guards, commit.version.timestamp);
        }
    }

    /// Checks whether a commit may take effect now. Its transaction id has no outcome.
    pub fn check(&self, proposal: &Proposal) -> Result<(), StorageError> {
        let Proposal::Commit(batch) = proposal else { return Ok(()) };
        self.floors.check(&batch.commit)?;
        self.new_floors.check(&batch.commit)?;
        let Some(guards) = &batch.guards else { return Ok(()) };
        let (mut newer, records) = (BTreeMap::new(), &mut Records::new());
        let mut lacks_version = false;
        for (key, expected) in &guards.keys {
            // The commit itself is only read if there is a conflict.
            let stored = self.engine.latest_version(key)?;
            let new = self.heads.get(key).map(|head| &head.version);
            lacks_version |= guards.lacks(expected.as_ref(), stored.as_ref().max(new));
            if stored.as_ref().max(new) > expected.as_ref() {
                newer.extend(
                    self.head(key, stored.as_ref(), records)?
                        .map(|head| (head.version.clone(), head)),
                );
            }
        }
        for range in &guards.ranges {
            let unseen = self.unseen(range, guards, batch.commit.version.timestamp, records)?;
            newer.extend(unseen.into_iter().map(|head| (head.version.clone(), head)));
        }
        if newer.is_empty() && !lacks_version {
            Ok(())
        } else {
            Err(StorageError::Conflict(newer.into_values().collect()))
        }
    }

    /// Adds a commit that takes effect with this batch.
    pub fn add(&mut self, proposal: &'batch Proposal) {
        let Proposal::Commit(batch) = proposal else { return };
        if let Some(guards) = &batch.guards {
            self.raise(guards, batch.commit.version.timestamp);
        }
        if self.has_guards {
            for written in &batch.commit.keys {
                let head = self.heads.entry(written.key.clone());
                let head = head.or_insert_with(|| batch.commit.clone());
                if head.version < batch.commit.version {
                    *head = batch.commit.clone();
                }
            }
        }
    }

    fn raise(&mut self, guards: &'batch Guards, at: Timestamp) {
        self.new_floors.raise(guards, at);
        self.checked.push((guards, at));
    }

    /// The latest version of a key, as a commit. `stored` is the latest version before this batch.
    fn head(
        &self,
        key: &Key,
        stored: Option<&Version>,
        records: &mut Records,
    ) -> Result<Option<Arc<Commit>>, StorageError> {
        let new = self.heads.get(key).filter(|new| Some(&new.version) > stored);
        if let Some(known) = new.or_else(|| records.get(stored?)) {
            return Ok(Some(known.clone()));
        }
        let head = self.engine.head(key)?;
        let shared = head.iter().filter(|head| head.keys.len() > 1);
        records.extend(shared.map(|head| (head.version.clone(), head.clone())));
        Ok(head)
    }

    /// Commits that wrote values in a range which the transaction has not seen there.
    fn unseen(
        &self,
        range: &KeyRange,
        guards: &Guards,
        at: Timestamp,
        records: &mut Records,
    ) -> Result<Vec<Arc<Commit>>, StorageError> {
        let mut unseen = Vec::new();
        let mut look_at = |key: &Key, stored: Option<&Version>| {
            if guards.expected(key).is_none() {
                let head = self.head(key, stored, records)?;
                unseen.extend(head.filter(|head| head.is_news(key, at)));
            }
            let is_enough = unseen.len() >= UNSEEN_MAX;
            Ok(if is_enough { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        };
        for key in self.heads.keys().filter(|key| range.contains(key)) {
            _ = look_at(key, self.engine.latest_version(key)?.as_ref())?;
        }
        listing::walk(self.engine, range, |key, stored| look_at(key, Some(stored)))?;
        Ok(unseen)
    }
}
