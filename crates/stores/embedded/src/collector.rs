//! What the [collector](aft_storage::collector) needs of the embedded store.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use bytes::Bytes;

use super::engine::{Deletions, Engine};
use super::sweep::Cursor;
use super::writer::WriteRequest;
use super::{EmbeddedStore, names};
use aft_core::{Commit, Key, Outcome, TransactionId};
use aft_storage::collector::Collectable;
use aft_storage::{LogPage, LogPosition, LogScope, Storage, StorageError, Sweep, Swept};

#[async_trait]
impl Collectable for EmbeddedStore {
    async fn state(&self) -> Result<Bytes, StorageError> {
        self.read(Engine::collector_state).await
    }

    /// Only this process writes to the store, and it takes one step at a time.
    async fn replace_state(&self, _old: &Bytes, new: &Bytes) -> Result<bool, StorageError> {
        let state = Deletions { collector_state: Some(new.clone()), ..Deletions::default() };
        self.write(WriteRequest::Delete(state), 0).await.map(|_| true)
    }

    async fn log_page(&self, position: &LogPosition) -> Result<LogPage, StorageError> {
        self.commits_since(position, LogScope::All).await
    }

    async fn delete_superseded(&self, keys: &[Key], sweep: &Sweep) -> Result<Swept, StorageError> {
        let (keys, sweep) = (keys.to_vec(), *sweep);
        let versions = self.read(move |engine| superseded(engine, &keys, &sweep)).await?;
        let end = versions.len() < sweep.entries_max.max(1);
        Ok(Swept { end, ..self.delete_with_records(versions, &sweep).await? })
    }

    async fn delete_ended(
        &self,
        commits: &[Arc<Commit>],
        sweep: &Sweep,
    ) -> Result<Swept, StorageError> {
        let (commits, before) = (commits.to_vec(), sweep.ended_before);
        let ended = self.read(move |engine| {
            commits.iter().map(|commit| engine.ended(commit, before)).collect::<Result<Vec<_>, _>>()
        });
        self.delete_with_records(ended.await?.concat(), sweep).await
    }

    async fn forget_outcomes(
        &self,
        position: &Bytes,
        sweep: &Sweep,
    ) -> Result<(Swept, Bytes), StorageError> {
        let from = Cursor::Outcomes(String::from_utf8_lossy(position).into_owned());
        Ok(match self.sweep_from(from, sweep).await? {
            (swept, Cursor::Outcomes(next)) => (swept, next.into()),
            (swept, _) => (swept, Bytes::new()),
        })
    }
}

impl EmbeddedStore {
    /// Deletes versions by their names, and then the records of commits that have no other version.
    async fn delete_with_records(
        &self,
        versions: Vec<Vec<u8>>,
        sweep: &Sweep,
    ) -> Result<Swept, StorageError> {
        if versions.is_empty() {
            return Ok(Swept::default());
        }
        let writer = |name: &Vec<u8>| Ok(names::parse_version(name)?.1.writer.transaction_id());
        let ids = versions.iter().map(writer).collect::<Result<BTreeSet<_>, StorageError>>()?;
        let mut swept = Swept { versions: versions.len() as u64, ..Swept::default() };
        self.collected_up_to.fetch_max(sweep.superseded_before.0, Ordering::SeqCst);
        self.delete(Deletions { versions, ..Deletions::default() }.split()).await?;
        let entries = self.read(move |engine| entries_without_values(engine, &ids)).await?;
        swept.records = entries.len() as u64;
        self.delete(Deletions { entries, ..Deletions::default() }.split()).await?;
        Ok(swept)
    }
}

/// The names of superseded versions of keys, at most [`Sweep::entries_max`].
fn superseded(engine: &Engine, keys: &[Key], sweep: &Sweep) -> Result<Vec<Vec<u8>>, StorageError> {
    let mut found = Vec::new();
    for key in keys {
        let first = names::versions_of(key);
        let bound = [&first[..], &sweep.superseded_before.0.to_be_bytes()].concat();
        // A search with an upper bound does not pass the deleted versions of other keys.
        let Some(newest) = engine.last_version_name(&first, &bound)? else { continue };
        for name in engine.version_names(&first) {
            let name = name?;
            if name >= newest {
                break;
            }
            found.push(name);
            if found.len() >= sweep.entries_max {
                return Ok(found);
            }
        }
    }
    Ok(found)
}

fn entries_without_values(
    engine: &Engine,
    ids: &BTreeSet<TransactionId>,
) -> Result<Vec<u64>, StorageError> {
    let mut entries = Vec::new();
    for id in ids {
        if let Some(Outcome::Committed(commit)) = engine.outcome(id)?
            && !commit.keys.is_empty()
            && !engine.has_values_of(&commit)?
        {
            entries.extend(engine.entry_of(&commit)?);
        }
    }
    Ok(entries)
}
