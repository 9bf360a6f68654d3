//! Finds the watches that a commit concerns. That takes a look-up for each of its keys, however many other watches there are.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::backlog::{Written, bytes_of};
use super::request::{Prefix, Subject};
use aft_core::{Commit, Key};

type Ids = BTreeSet<u64>;

#[derive(Default)]
pub(super) struct Subjects {
    by_key: BTreeMap<Key, Ids>,
    /// By the length of the prefix, by its text, and by what it shows.
    by_prefix: BTreeMap<usize, BTreeMap<String, BTreeMap<Prefix, Ids>>>,
    bytes: usize,
}

impl Subjects {
    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty() && self.by_prefix.is_empty()
    }

    /// The memory of all subjects, together with a further one.
    pub(super) fn bytes_with(&self, subject: &Subject) -> usize {
        self.bytes + subject_bytes(subject)
    }

    pub(super) fn insert(&mut self, id: u64, subject: &Subject) {
        self.bytes += subject_bytes(subject);
        match subject {
            Subject::Keys(keys) => {
                for (_, key) in keys {
                    self.by_key.entry(key.clone()).or_default().insert(id);
                }
            }
            Subject::Prefix(prefix) => {
                let of_length = self.by_prefix.entry(prefix.text.len()).or_default();
                let of_text = of_length.entry(prefix.text.clone()).or_default();
                of_text.entry(prefix.clone()).or_default().insert(id);
            }
        }
    }

    pub(super) fn remove(&mut self, id: u64, subject: &Subject) {
        self.bytes -= subject_bytes(subject);
        match subject {
            Subject::Keys(keys) => {
                keys.iter().for_each(|(_, key)| unlist(&mut self.by_key, key, id));
            }
            Subject::Prefix(prefix) => {
                let of_length = self.by_prefix.entry(prefix.text.len()).or_default();
                let of_text = of_length.entry(prefix.text.clone()).or_default();
                unlist(of_text, prefix, id);
                if of_text.is_empty() {
                    of_length.remove(&prefix.text);
                }
                if of_length.is_empty() {
                    self.by_prefix.remove(&prefix.text.len());
                }
            }
        }
    }

    /// The watches that a commit concerns, each once, with what it has written for them.
    pub(super) fn concerned_by(&self, commit: &Commit) -> Vec<(u64, Arc<Written>)> {
        let mut of_keys = Ids::new();
        let mut of_prefixes: BTreeMap<&Prefix, (&Ids, Vec<Key>)> = BTreeMap::new();
        for key in commit.keys.iter().map(|written| &written.key) {
            of_keys.extend(self.by_key.get(key).into_iter().flatten());
            for (prefix, ids) in self.prefixes_of(key) {
                of_prefixes.entry(prefix).or_insert((ids, Vec::new())).1.push(key.clone());
            }
        }
        // A watch of keys reads all of them, so any one key serves as its mark.
        let mark = commit.keys.first().filter(|_| !of_keys.is_empty());
        let mark = mark.map(|written| (&of_keys, vec![written.key.clone()]));
        let with_written = |(ids, keys): (&Ids, Vec<Key>)| {
            let written = Arc::new(Written::new(keys, commit.version.timestamp));
            ids.iter().map(|id| (*id, written.clone())).collect::<Vec<_>>()
        };
        mark.into_iter().chain(of_prefixes.into_values()).flat_map(with_written).collect()
    }

    fn prefixes_of<'a>(&'a self, key: &'a Key) -> impl Iterator<Item = (&'a Prefix, &'a Ids)> {
        let text = key.as_str();
        let lengths = self.by_prefix.range(..=text.len());
        let matching = lengths.filter_map(|(length, all)| all.get(text.get(..*length)?));
        matching.flatten().filter(|(prefix, _)| prefix.hidden_by(key).is_none())
    }
}

fn unlist<K: Ord>(index: &mut BTreeMap<K, Ids>, key: &K, id: u64) {
    if index.get_mut(key).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
        index.remove(key);
    }
}

fn subject_bytes(subject: &Subject) -> usize {
    match subject {
        Subject::Keys(keys) => keys.iter().map(|(_, key)| 2 * bytes_of(key)).sum(),
        Subject::Prefix(prefix) => 3 * prefix.text.len(),
    }
}
