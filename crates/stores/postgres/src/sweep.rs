//! Looks through the store for garbage that was not collected when it was superseded.
//!
//! A sweep consists of five walks: through the versions in the order of their keys, through the commits whose values end,
//! through the old outcomes, through the marks of `jobs.sql`, and through the floors. All run inside the server, which reports only
//! what is superseded. Several nodes would all make the server read every
//! version, because a version is compared with the next one of its key. So the node with the first share sweeps alone.

use bytes::Bytes;

use aft_core::{AttemptId, Timestamp};
use aft_storage::{StorageError, Sweep, Swept};

use crate::PostgresStore;
use crate::call::{Call, Reply};
use crate::names::StoredVersion;
use crate::repeat::mismatch;

/// The next part of a sweep.
#[derive(Debug, Clone)]
pub(crate) enum Walk {
    /// The versions from this one on. `None`: from the first one.
    Versions(Option<StoredVersion>),
    /// The commits whose values end, behind this attempt. `None`: from the first one.
    Endings(Option<AttemptId>),
    /// The old outcomes.
    Outcomes,
    /// The old marks.
    Marks,
    /// The floors behind this key and timestamp.
    Floors((Bytes, i64)),
}

impl Default for Walk {
    fn default() -> Self {
        Self::Versions(None)
    }
}

impl Walk {
    /// Continues the sweep, and examines about [`Sweep::entries_max`] entries. After an error, the next call repeats the
    /// failed step.
    pub async fn go_on(
        &mut self,
        store: &PostgresStore,
        sweep: &Sweep,
    ) -> Result<Swept, StorageError> {
        let mut swept = Swept::default();
        if sweep.share.part > 0 {
            swept.end = true;
        }
        while !swept.end && swept.looked_at < sweep.entries_max as u64 {
            *self = match self.clone() {
                Self::Versions(from) => {
                    let next = delete_superseded(store, sweep, from, &mut swept).await?;
                    next.map_or(Self::Endings(None), |next| Self::Versions(Some(next)))
                }
                Self::Endings(after) => {
                    let last = delete_ended(store, sweep, after, &mut swept).await?;
                    last.map_or(Self::Outcomes, |last| Self::Endings(Some(last)))
                }
                Self::Outcomes => {
                    let is_end = forget(store, sweep, &mut swept).await?;
                    if is_end { Self::Marks } else { Self::Outcomes }
                }
                Self::Marks if forget_marks(store).await? => Self::Floors(Default::default()),
                Self::Marks => {
                    swept.looked_at += sweep.entries_max as u64;
                    Self::Marks
                }
                Self::Floors(after) => {
                    let next = forget_floors(store, sweep, after, &mut swept).await?;
                    swept.end = next.is_none();
                    next.map_or_else(Self::default, Self::Floors)
                }
            };
        }
        Ok(swept)
    }
}

/// Deletes the superseded versions in one part of the store. Returns where the next part begins.
async fn delete_superseded(
    store: &PostgresStore,
    sweep: &Sweep,
    from: Option<StoredVersion>,
    swept: &mut Swept,
) -> Result<Option<StoredVersion>, StorageError> {
    let versions_max = i64::try_from(sweep.entries_max).unwrap_or(i64::MAX).max(2);
    let call = Call::Superseded { from, before: signed(sweep.superseded_before), versions_max };
    let (versions, examined, next) = match store.server.ask(call).await? {
        Reply::Superseded { versions, examined, next } => (versions, examined, next),
        _ => return Err(mismatch()),
    };
    let (versions, records) = store.delete(versions, sweep.superseded_before).await?;
    swept.looked_at += examined;
    swept.versions += versions;
    swept.records += records;
    Ok(next)
}

/// Deletes deletions and expired values. Returns the last examined commit, or `None` if no others follow.
async fn delete_ended(
    store: &PostgresStore,
    sweep: &Sweep,
    after: Option<AttemptId>,
    swept: &mut Swept,
) -> Result<Option<AttemptId>, StorageError> {
    if sweep.ended_before == Timestamp(0) {
        return Ok(None);
    }
    let commits_max = i32::try_from(sweep.entries_max).unwrap_or(i32::MAX).max(1);
    let ended_before = signed(sweep.ended_before);
    match store.server.ask(Call::ForgetKeys { after, ended_before, commits_max }).await? {
        Reply::Ended { versions, records, examined, last } => {
            swept.looked_at += examined;
            swept.versions += versions;
            swept.records += records;
            Ok(last.filter(|_| examined >= commits_max as u64))
        }
        _ => Err(mismatch()),
    }
}

/// Forgets some old outcomes. Returns whether no others are left.
pub(crate) async fn forget(
    store: &PostgresStore,
    sweep: &Sweep,
    swept: &mut Swept,
) -> Result<bool, StorageError> {
    let outcomes_max = i32::try_from(sweep.entries_max).unwrap_or(i32::MAX).max(1);
    let call = Call::Forget {
        settled_before: signed(sweep.outcomes_before),
        late_before: signed(sweep.late_before),
        outcomes_max,
    };
    let forgotten = match store.server.ask(call).await? {
        Reply::Forgotten(count) => count,
        _ => return Err(mismatch()),
    };
    swept.looked_at += forgotten;
    swept.outcomes += forgotten;
    Ok(forgotten < outcomes_max as u64)
}

/// Deletes some old marks of the SQL function `once`. Returns whether no others are left.
pub(crate) async fn forget_marks(store: &PostgresStore) -> Result<bool, StorageError> {
    Ok(store.server.ask(Call::ForgetMarks).await? == Reply::Done)
}

/// Deletes the old floors in one part of the store. Returns where the next part begins.
pub(crate) async fn forget_floors(
    store: &PostgresStore,
    sweep: &Sweep,
    after: (Bytes, i64),
    swept: &mut Swept,
) -> Result<Option<(Bytes, i64)>, StorageError> {
    let floors_max = i64::try_from(sweep.entries_max).unwrap_or(i64::MAX).max(1);
    let Reply::Floors(next) = store.server.ask(Call::ForgetFloors { after, floors_max }).await?
    else {
        return Err(mismatch());
    };
    if next.is_some() {
        swept.looked_at += floors_max.cast_unsigned();
    }
    Ok(next)
}

pub(crate) fn signed(time: Timestamp) -> i64 {
    i64::try_from(time.0).unwrap_or(i64::MAX)
}
