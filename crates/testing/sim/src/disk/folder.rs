//! The names in a folder, and the changes that the disk may lack.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Result};

use fastrand::Rng;

use super::FileId;

type Names = BTreeMap<String, FileId>;

/// A change of a folder since its last sync.
#[derive(Debug, Clone)]
struct Change {
    /// The name that is gone.
    removed: Option<String>,
    added: Option<(String, FileId)>,
    /// Whether the change is durable although the folder was not synced.
    is_synced: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Folder {
    names: Names,
    /// The names at the last sync.
    synced: Names,
    /// All changes since the last sync, in order.
    changes: Vec<Change>,
}

impl Folder {
    pub fn find(&self, name: &str) -> Option<FileId> {
        self.names.get(name).copied()
    }

    pub fn names(&self) -> impl Iterator<Item = (&str, FileId)> {
        self.names.iter().map(|(name, id)| (name.as_str(), *id))
    }

    pub fn add(&mut self, name: &str, id: FileId) {
        self.change(None, Some((name.to_owned(), id)));
    }

    pub fn remove(&mut self, name: &str) {
        self.change(Some(name.to_owned()), None);
    }

    pub fn rename(&mut self, from: &str, to: &str) -> Result<()> {
        let id = self.find(from).ok_or(ErrorKind::NotFound)?;
        self.change(Some(from.to_owned()), Some((to.to_owned(), id)));
        Ok(())
    }

    fn change(&mut self, removed: Option<String>, added: Option<(String, FileId)>) {
        let change = Change { removed, added, is_synced: false };
        change.apply(&mut self.names);
        self.changes.push(change);
    }

    pub fn sync(&mut self) {
        self.synced = self.names.clone();
        self.changes.clear();
    }

    /// Makes the name of one file durable.
    pub fn sync_name(&mut self, of: FileId) {
        let adds = |change: &&mut Change| change.added.as_ref().is_some_and(|(_, id)| *id == of);
        self.changes.iter_mut().filter(adds).for_each(|change| change.is_synced = true);
    }

    pub fn after_power_failure(&self, rng: &mut Rng) -> Self {
        let first = rng.usize(..=self.changes.len());
        let mut names = self.synced.clone();
        for (n, change) in self.changes.iter().enumerate() {
            if n < first || change.is_synced {
                change.apply(&mut names);
            }
        }
        Self { synced: names.clone(), names, changes: Vec::new() }
    }
}

impl Change {
    fn apply(&self, names: &mut Names) {
        if let Some(name) = &self.removed {
            names.remove(name);
        }
        if let Some((name, id)) = &self.added {
            names.insert(name.clone(), *id);
        }
    }
}
