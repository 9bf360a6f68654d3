//! Lists the names that calls have used, and that no log leads to: foreign values, sets and plain futures.
//!
//! Anna cannot list names, so a fill or a backup finds these names only here. Each incarnation writes its own *pages*, one after the other. A page
//! is a set, so a write sends only the new names. A page is small, because Anna's gossip sends a changed set as a whole.

use std::collections::{HashSet, VecDeque};

use bytes::Bytes;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::kv::KeyValue;
use crate::names::LogName;
use crate::objects::string_set;
use aft_storage::StorageError;
use aft_wire::lattice::Lattice;

/// Size at which a page is full.
const PAGE_BYTES: usize = 64 << 10;
/// Most names that wait for their write, in bytes. A further name is listed at its next use.
const WAITING_BYTES_MAX: usize = 16 << 20;
/// Most names that are remembered as listed. Afterwards, a name may be listed once more.
const REMEMBERED_MAX: usize = 1 << 20;

/// The list of one incarnation.
#[derive(Default)]
pub(crate) struct UsedNames {
    backlog: Mutex<Backlog>,
    last_page: tokio::sync::Mutex<Page>,
}

#[derive(Default)]
struct Backlog {
    /// The hashes of the names that are listed or wait.
    known: HashSet<u64>,
    waiting: VecDeque<Bytes>,
    waiting_bytes: usize,
}

#[derive(Default)]
struct Page {
    number: u64,
    bytes: usize,
}

impl Backlog {
    fn push(&mut self, name: &str) -> bool {
        let has_room = self.waiting_bytes + name.len() <= WAITING_BYTES_MAX;
        if has_room {
            self.waiting.push_back(Bytes::copy_from_slice(name.as_bytes()));
            self.waiting_bytes += name.len();
        }
        has_room
    }

    /// The oldest names, until they have at least this size.
    fn oldest(&self, mut room: usize) -> Vec<Bytes> {
        let fits = |name: &&Bytes| {
            let had_room = room > 0;
            room = room.saturating_sub(name.len());
            had_room
        };
        self.waiting.iter().take_while(fits).cloned().collect()
    }

    /// Removes the oldest names, and returns their size.
    fn remove_oldest(&mut self, count: usize) -> usize {
        let bytes = self.waiting.drain(..count).map(|name| name.len()).sum();
        self.waiting_bytes -= bytes;
        bytes
    }
}

impl UsedNames {
    /// Lists a name with the next flush, unless this incarnation has listed it.
    pub(crate) fn note(&self, name: &str) {
        let hash = xxh3_64(name.as_bytes());
        let backlog = &mut *self.backlog.lock();
        if backlog.known.len() >= REMEMBERED_MAX {
            backlog.known.clear();
        }
        if !backlog.known.contains(&hash) && backlog.push(name) {
            backlog.known.insert(hash);
        }
    }

    /// Like [`Self::note`], for a name that is written once, and so need not be remembered.
    pub(crate) fn note_new(&self, name: &str) {
        self.backlog.lock().push(name);
    }

    /// Writes the waiting names.
    pub(crate) async fn flush(&self, kv: &dyn KeyValue, log: &LogName) -> Result<(), StorageError> {
        let mut page = self.last_page.lock().await;
        loop {
            let names = self.backlog.lock().oldest(PAGE_BYTES - page.bytes);
            let count = names.len();
            if count > 0 {
                kv.put_everywhere(&log.used_names(page.number), Lattice::Set(names)).await?;
                page.bytes += self.backlog.lock().remove_oldest(count);
            }
            if page.bytes < PAGE_BYTES {
                return Ok(());
            }
            *page = Page { number: page.number + 1, bytes: 0 };
        }
    }
}

/// Reads all names that an incarnation has listed.
pub(crate) async fn read(kv: &dyn KeyValue, log: &LogName) -> Result<Vec<String>, StorageError> {
    let mut names = Vec::new();
    let mut page = 0;
    while let Some(found) = kv.get_newest(&log.used_names(page)).await? {
        names.extend(string_set(Some(found))?);
        page += 1;
    }
    Ok(names)
}
