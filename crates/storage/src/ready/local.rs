//! Ready lists in the memory of one process, for a store that cannot keep them.
//!
//! The answers are right, but dearer: each process lists a topic once and then follows the log, and does not see the
//! reservations of the others.

use std::collections::{BTreeMap, BTreeSet};

use aft_core::reserved::MESSAGES;
use aft_core::{Key, KeyRange, Timestamp};

use super::{DELAYED, HISTORY, Lists, Pick, Picked};
use crate::{LogPosition, LogScope, Storage, StorageError};

const KEYS_AT_ONCE: usize = 1_000;
/// A new list reads at most this number of pages of the log, to learn the order of the stored messages.
const LOG_PAGES_MAX: usize = 16;
const NS_PER_MS: u64 = 1_000_000;

/// Ready lists in the memory of one process, for a store that cannot keep them.
#[derive(Debug, Default)]
pub struct LocalLists(tokio::sync::Mutex<Followed>);

#[derive(Debug, Default)]
struct Followed {
    lists: Lists,
    /// The lists have all commits before this position.
    position: LogPosition,
    failovers: u64,
}

impl LocalLists {
    /// Serves a pick from the keys and the log of a store.
    pub async fn pick(&self, store: &dyn Storage, pick: &Pick) -> Result<Picked, StorageError> {
        let followed = &mut *self.0.lock().await;
        if followed.lists.is_empty() {
            followed.position = store.log_end().await?.map(|end| end.position).unwrap_or_default();
            followed.failovers = store.failovers();
        }
        if followed.lists.lacks(pick) {
            let mut keys = stored_messages(store, &pick.list.topic).await?;
            sort_by_log(store, &mut keys).await?;
            let histories = stored_histories(store, pick, &keys).await?;
            followed.lists.build(pick, keys.iter().map(Key::as_str));
            // Otherwise each new process would begin with the messages that keep failing.
            histories.iter().for_each(|key| followed.lists.note(key));
        }
        // The log comes after the listing, so it has each message that has committed behind the listing's position.
        followed.read_log(store).await?;
        let needed = followed.lists.keys_needed_by(pick);
        let living = with_values(store, needed, Timestamp(pick.now_ms * NS_PER_MS)).await?;
        // A new server may lack an acknowledgement that has taken a message off a list.
        if followed.failovers != store.failovers() {
            followed.lists = Lists::default();
            return Ok(Picked::behind());
        }
        Ok(followed.lists.pick(pick, &|key| living.contains(key)))
    }
}

impl Followed {
    async fn read_log(&mut self, store: &dyn Storage) -> Result<(), StorageError> {
        loop {
            let page = store.commits_since(&self.position, LogScope::All).await?;
            let written = page.commits.iter().flat_map(|commit| &commit.keys);
            written.for_each(|written| self.lists.note(written.key.as_str()));
            self.position = page.next;
            if page.end {
                return Ok(());
            }
        }
    }
}

async fn stored_messages(store: &dyn Storage, topic: &str) -> Result<Vec<Key>, StorageError> {
    let mut keys = Vec::new();
    for folder in ["", DELAYED] {
        let prefix = [MESSAGES, topic, folder, "/"].concat();
        let mut range = KeyRange { prefix, ..KeyRange::default() };
        loop {
            let page = store.keys(&range, KEYS_AT_ONCE).await?;
            range.after = page.keys.last().cloned();
            keys.extend(page.keys);
            if page.end {
                break;
            }
        }
    }
    Ok(keys)
}

/// The keys of the histories that a shared group has for these messages.
async fn stored_histories(
    store: &dyn Storage,
    pick: &Pick,
    messages: &[Key],
) -> Result<BTreeSet<String>, StorageError> {
    if !pick.is_shared || messages.len() < 2 {
        return Ok(BTreeSet::new());
    }
    let ids = messages.iter().filter_map(|key| key.as_str().rsplit('/').next());
    let keys = ids.map(|id| pick.list.acknowledgement_key(id) + HISTORY).collect();
    with_values(store, keys, Timestamp(pick.now_ms * NS_PER_MS)).await
}

/// In a longer log, the keys behind its first pages keep their order.
async fn sort_by_log(store: &dyn Storage, keys: &mut [Key]) -> Result<(), StorageError> {
    let mut ranks: BTreeMap<_, _> = keys.iter().map(|key| (key.clone(), u64::MAX)).collect();
    let (mut position, mut rank) = (LogPosition::default(), 0);
    for _ in (0..LOG_PAGES_MAX).filter(|_| keys.len() > 1) {
        let page = store.commits_since(&position, LogScope::All).await?;
        for written in page.commits.iter().flat_map(|commit| &commit.keys) {
            rank += 1;
            ranks.entry(written.key.clone()).and_modify(|known| *known = rank);
        }
        position = page.next;
        if page.end {
            break;
        }
    }
    keys.sort_by_key(|key| ranks.get(key).copied());
    Ok(())
}

/// Those of the keys that have a value.
async fn with_values(
    store: &dyn Storage,
    keys: BTreeSet<String>,
    now: Timestamp,
) -> Result<BTreeSet<String>, StorageError> {
    let keys: Vec<_> = keys.iter().filter_map(|key| Key::parse(key).ok()).collect();
    let latest = store.latest_versions(&keys).await?.into_iter().zip(&keys);
    let living =
        latest.filter(|(commit, key)| commit.as_ref().is_some_and(|one| one.has_value(key, now)));
    Ok(living.map(|(_, key)| key.as_str().to_owned()).collect())
}
