//! The time and the position of the sweep, in an object of their own.
//!
//! A sweep is due once a day, and may take hours. A sidecar that is deployed more often would never begin one, or never end one.
//! No promise rests on the object: without it, a sweep only comes early, or begins again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Engine;
use crate::names;
use crate::service::Tag;
use aft_core::Timestamp;
use aft_storage::{Share, StorageError};

/// How often the object is read again because other processes change it at the same time.
const TRIES: u32 = 3;

/// The content of the object, as JSON.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Progress {
    /// The number of shares. Positions mean nothing for another number.
    of: u32,
    shares: BTreeMap<u32, ShareProgress>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
struct ShareProgress {
    /// When the last sweep of the share ended, in nanoseconds since the Unix epoch. 0 if none has ended.
    ended_ns: u64,
    /// How far the next sweep has come.
    position: SweepPosition,
}

/// A position in the listings of a sweep.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct SweepPosition {
    /// Number of the prefix that is being listed.
    pub stage: usize,
    /// The position from which to list the next page. `None`: from the first name.
    pub after: Option<String>,
    /// The sweep completes the commits before this time that are in no log, in nanoseconds since the Unix epoch.
    pub completes_before: u64,
}

impl Progress {
    /// Every share has ended a sweep since this time.
    fn ended_ns(&self) -> u64 {
        let is_complete = self.shares.len() == self.of as usize;
        let oldest = self.shares.values().map(|share| share.ended_ns).min();
        oldest.filter(|_| is_complete).unwrap_or_default()
    }
}

impl Engine {
    /// When all shares had last been swept. 0 if that has never happened.
    pub async fn last_sweep(&self) -> Result<Timestamp, StorageError> {
        Ok(Timestamp(self.stored_progress().await?.0.ended_ns()))
    }

    /// Where the sweep of a share goes on.
    pub async fn sweep_position(&self, share: Share) -> Result<SweepPosition, StorageError> {
        let (mut progress, _) = self.stored_progress().await?;
        let stored = progress.shares.remove(&share.part).filter(|_| progress.of == share.of);
        Ok(stored.unwrap_or_default().position)
    }

    /// Stores how far the sweep of a share has come. `None`: the sweep has ended.
    pub async fn note_sweep(
        &self,
        share: Share,
        position: Option<SweepPosition>,
    ) -> Result<(), StorageError> {
        for _ in 0..TRIES {
            let (mut progress, tag) = self.stored_progress().await?;
            if progress.of != share.of {
                progress = Progress { of: share.of, shares: BTreeMap::new() };
            }
            let stored = progress.shares.entry(share.part).or_default();
            stored.position = position.clone().unwrap_or_default();
            if position.is_none() {
                stored.ended_ns = self.runtime.wall_ns();
            }
            let bytes = serde_json::to_vec(&progress).unwrap_or_default().into();
            let put = match tag {
                Some(tag) => self.objects.replace(names::SWEEP, bytes, tag).await?,
                None => self.objects.create(names::SWEEP, bytes).await?,
            };
            if put.is_done() {
                break;
            }
        }
        Ok(())
    }

    /// Reads the object. Damaged content counts as none, and the next write replaces it.
    async fn stored_progress(&self) -> Result<(Progress, Option<Tag>), StorageError> {
        let Some(object) = self.objects.get(names::SWEEP).await? else {
            return Ok((Progress::default(), None));
        };
        Ok((serde_json::from_slice(&object.bytes).unwrap_or_default(), Some(object.tag)))
    }
}
