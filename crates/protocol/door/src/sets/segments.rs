//! Fetches the segments that heads name. A segment never changes, so any version of its key is the right one.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{conflict, of_store, record_in};
use crate::task::Task;
use aft_api::v1::Failure;
use aft_core::{AttemptId, Key};
use aft_node::{ReadValue, ValueSource};
use aft_storage::StorageError;
use aft_storage::sets::{self, Segment, SetRecord};

/// One version of a set's head.
pub(super) struct Head {
    pub(super) key: Key,
    source: ValueSource,
    /// `None` if there is no set.
    pub(super) record: Option<SetRecord>,
}

impl Head {
    pub(super) fn of(key: Key, read: &ReadValue) -> Result<Self, Failure> {
        Ok(Self { key, source: read.source.clone(), record: record_in(read)? })
    }

    pub(super) fn missing(key: Key) -> Self {
        Self { key, source: ValueSource::Nothing, record: None }
    }

    /// Reads the newest heads, outside of any transaction.
    pub(super) async fn newest(task: &Task, keys: Vec<Key>) -> Result<Vec<Self>, Failure> {
        let reads = task.get(None, keys.clone()).await?;
        keys.into_iter().zip(&reads).map(|(key, read)| Self::of(key, read)).collect()
    }

    pub(super) fn segments(&self) -> &[Segment] {
        self.record.as_ref().map_or(&[], |record| &record.segments)
    }
}

/// The members of some segments, by their ids.
#[derive(Default)]
pub(super) struct Segments(BTreeMap<String, Vec<Bytes>>);

impl Segments {
    /// Fetches all segments of some heads. `txn` is the attempt that has read these heads.
    pub(super) async fn of(
        task: &Task,
        txn: Option<&AttemptId>,
        heads: &[Head],
    ) -> Result<Self, Failure> {
        let wanted: Vec<_> = heads.iter().flat_map(Head::segments).cloned().collect();
        let mut found = Self::default();
        // In the attempt, a segment would bind later reads to a commit that the client has not asked for.
        found.fetch(task, None, &wanted).await?;
        // A node can hear of a head before it hears of an older segment.
        if found.first_incomplete(heads).is_some() {
            task.refresh().await?;
            found.fetch(task, None, &wanted).await?;
        }
        // The commit that has deleted a segment has also written a newer head. So the attempt still reads the version before.
        if txn.is_some() {
            found.fetch(task, txn, &wanted).await?;
        }
        let Some(head) = found.first_incomplete(heads) else { return Ok(found) };
        if task.get_one(None, head.key.clone()).await?.source != head.source {
            return Err(conflict(&head.key));
        }
        let why = "the store has lost some members of a set; delete its key to start a new set";
        Err(of_store(StorageError::Damaged(why.to_owned())).about(head.key.as_str()))
    }

    /// Fetches those of the wanted segments that are not here yet, as far as the node finds them.
    pub(super) async fn fetch(
        &mut self,
        task: &Task,
        txn: Option<&AttemptId>,
        wanted: &[Segment],
    ) -> Result<(), Failure> {
        let lacking: Vec<_> = wanted.iter().filter(|segment| !self.has(segment)).collect();
        if lacking.is_empty() {
            return Ok(());
        }
        let keys: Result<_, _> = lacking.iter().map(|segment| key_of(&segment.id)).collect();
        for (segment, read) in lacking.into_iter().zip(task.get(txn, keys?).await?) {
            self.0.extend(record_in(&read)?.map(|record| (segment.id.clone(), record.members)));
        }
        Ok(())
    }

    pub(super) fn has(&self, segment: &Segment) -> bool {
        self.0.contains_key(&segment.id)
    }

    fn first_incomplete<'a>(&self, heads: &'a [Head]) -> Option<&'a Head> {
        heads.iter().find(|head| !head.segments().iter().all(|segment| self.has(segment)))
    }

    pub(super) fn members_in(&self, segment: &Segment) -> &[Bytes] {
        self.0.get(&segment.id).map_or(&[], Vec::as_slice)
    }

    /// The members of a head and of its segments, some of them perhaps twice.
    pub(super) fn members_of<'a>(
        &'a self,
        head: &'a Head,
        with_adopted: bool,
    ) -> impl Iterator<Item = &'a Bytes> {
        let shown =
            head.segments().iter().filter(move |segment| with_adopted || !segment.is_adopted);
        let recent = head.record.iter().flat_map(|record| &record.members);
        shown.flat_map(|segment| self.members_in(segment)).chain(recent)
    }
}

pub(super) fn key_of(id: &str) -> Result<Key, Failure> {
    sets::segment_key(id).map_err(of_store)
}
