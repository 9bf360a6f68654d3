//! Finds versions for a node whose version index is only a cache.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::engine::Engine;
use super::machine::Table;
use super::names;
use aft_core::{Commit, Key, Outcome, Timestamp, Version};
use aft_storage::{OlderVersion, StorageError};

/// The look-ups of one call. Keys of one commit share its record.
pub(super) struct Lookups<'a> {
    engine: &'a Engine,
    records: BTreeMap<Version, Arc<Commit>>,
}

impl<'a> Lookups<'a> {
    pub fn new(engine: &'a Engine) -> Self {
        Self { engine, records: BTreeMap::new() }
    }

    /// The commit that wrote the latest version of a key.
    pub fn latest(&mut self, key: &Key) -> Result<Option<Arc<Commit>>, StorageError> {
        let Some(version) = self.engine.latest_version(key)? else { return Ok(None) };
        match self.record(version)? {
            Some(commit) => Ok(Some(commit)),
            // The version was collected a moment ago, or the store is damaged.
            None => self.engine.head(key),
        }
    }

    /// The newest version of a key that the store has before `bound`. The caller checks whether a newer one was deleted.
    pub fn older(&mut self, key: &Key, bound: Timestamp) -> Result<OlderVersion, StorageError> {
        let from = names::versions_of(key);
        let before = [&from[..], &bound.0.to_be_bytes()[..]].concat();
        let found = self.engine.tables().last_key_between(Table::Versions, &from, &before)?;
        let Some(name) = found else { return Ok(OlderVersion::Never) };
        let commit = self.record(names::parse_version(&name)?.1)?;
        Ok(commit.map_or(OlderVersion::Collected, OlderVersion::Committed))
    }

    fn record(&mut self, version: Version) -> Result<Option<Arc<Commit>>, StorageError> {
        if let Some(known) = self.records.get(&version) {
            return Ok(Some(known.clone()));
        }
        match self.engine.outcome(&version.writer.transaction_id())? {
            Some(Outcome::Committed(commit)) if !commit.keys.is_empty() => {
                self.records.insert(version, commit.clone());
                Ok(Some(commit))
            }
            _ => Ok(None),
        }
    }
}
