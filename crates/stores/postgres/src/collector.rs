//! What the [collector](aft_storage::collector) needs of PostgreSQL.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::{Buf, Bytes};

use aft_core::{Commit, Key};
use aft_storage::collector::Collectable;
use aft_storage::{LogPage, LogPosition, StorageError, Sweep, Swept, codec};

use crate::call::{Call, Reply};
use crate::log::LogMark;
use crate::repeat::mismatch;
use crate::sweep::{self, signed};
use crate::{PAGE_COMMITS_MAX, PostgresStore, VERSIONS_AT_ONCE, names};

#[async_trait]
impl Collectable for PostgresStore {
    async fn state(&self) -> Result<Bytes, StorageError> {
        Ok(self.find(Call::CollectorState).await?.pop().flatten().unwrap_or_default())
    }

    async fn replace_state(&self, old: &Bytes, new: &Bytes) -> Result<bool, StorageError> {
        let call = Call::ReplaceCollectorState { old: old.clone(), new: new.clone() };
        Ok(self.server.ask(call).await? == Reply::Done)
    }

    async fn log_page(&self, position: &LogPosition) -> Result<LogPage, StorageError> {
        let after = decode_position(position);
        let from = after.end;
        let call = Call::Log { after, except: None, commits_max: PAGE_COMMITS_MAX };
        let Reply::Log { now, rows, is_cut, .. } = self.server.ask(call).await? else {
            return Err(mismatch());
        };
        let end = rows.iter().map(|row| row.entry.saturating_add(1)).fold(from, i64::max);
        let next = encode_position(end, now.open);
        // The nodes log damaged records when they read the log.
        let decoded = rows.iter().filter_map(|row| codec::decode_commit(row.record.clone()).ok());
        let commits: Vec<_> = decoded.collect();
        let damaged = (rows.len() - commits.len()) as u64;
        Ok(LogPage { commits, next, end: !is_cut, damaged })
    }

    async fn delete_superseded(&self, keys: &[Key], sweep: &Sweep) -> Result<Swept, StorageError> {
        let mut swept = Swept::default();
        let before = signed(sweep.superseded_before);
        for some in keys.chunks(VERSIONS_AT_ONCE) {
            let keys = some.iter().map(names::key).collect();
            let room = sweep.entries_max.saturating_sub(swept.versions as usize).max(1);
            let versions_max = i64::try_from(room).unwrap_or(i64::MAX);
            let call = Call::SupersededOf { keys, before, versions_max };
            let Reply::Superseded { versions, .. } = self.server.ask(call).await? else {
                return Err(mismatch());
            };
            let is_cut = versions.len() >= room;
            let (versions, records) = self.delete(versions, sweep.superseded_before).await?;
            swept += Swept { versions, records, ..Swept::default() };
            if is_cut {
                return Ok(swept);
            }
        }
        Ok(Swept { end: true, ..swept })
    }

    async fn delete_ended(
        &self,
        commits: &[Arc<Commit>],
        sweep: &Sweep,
    ) -> Result<Swept, StorageError> {
        let attempts = commits.iter().map(|commit| commit.version.writer.clone()).collect();
        let call = Call::ForgetKeysOf { attempts, ended_before: signed(sweep.ended_before) };
        match self.server.ask(call).await? {
            Reply::Deleted { versions, records } => {
                Ok(Swept { versions, records, ..Swept::default() })
            }
            _ => Err(mismatch()),
        }
    }

    /// An index finds the old outcomes. So the position is that of the walk through the floors, which follows them.
    async fn forget_outcomes(
        &self,
        position: &Bytes,
        sweep: &Sweep,
    ) -> Result<(Swept, Bytes), StorageError> {
        let mut swept = Swept::default();
        let mut key = position.clone();
        let floor = key.try_get_i64().unwrap_or_default();
        let has_forgotten_outcomes = sweep::forget(self, sweep, &mut swept).await?;
        let next = match has_forgotten_outcomes && sweep::forget_marks(self).await? {
            true => sweep::forget_floors(self, sweep, (key, floor), &mut swept).await?,
            false => Some((key, floor)),
        };
        // A longer key is the state itself, behind which only the floors of hashed keys follow.
        let next = next.map(|(key, floor)| {
            let key = if key.first() == Some(&STATE_MARK) { HASHED_KEYS } else { &key[..] };
            Bytes::from([&floor.to_be_bytes()[..], key].concat())
        });
        Ok((swept, next.unwrap_or_default()))
    }
}

/// Most running transactions in a position. The state has 21 positions, and a limited size.
const OPEN_MAX: usize = 4;

/// A position is the number of the next entry, and the distances to the last transactions before it that still run. They began
/// before a commit that is older than all transactions of aft, so there are few. One may be a commit that waits for a lock.
fn encode_position(end: i64, mut open: Vec<i64>) -> LogPosition {
    open.sort_unstable();
    let below = open.into_iter().rev().filter(|entry| *entry < end);
    let distances = below.filter_map(|entry| u32::try_from(end - entry).ok()).take(OPEN_MAX);
    LogPosition(end.to_be_bytes().into_iter().chain(distances.flat_map(u32::to_be_bytes)).collect())
}

fn decode_position(position: &LogPosition) -> LogMark {
    let mut bytes = position.0.clone();
    let end = bytes.try_get_i64().unwrap_or_default();
    let distances = std::iter::from_fn(|| bytes.try_get_u32().ok());
    let open = distances.map(|distance| end.saturating_sub(distance.into())).collect();
    LogMark { end, open, ..LogMark::default() }
}

/// The state is stored in the table `floors`, as a key behind this byte, which no user's key has. So a store needs no new table, and
/// a role that may not create one can run the collector.
pub(crate) const STATE_MARK: u8 = 0xFE;
const HASHED_KEYS: &[u8] = &[0xFF];
