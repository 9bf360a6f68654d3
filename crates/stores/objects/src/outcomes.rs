//! Reads the stored outcomes of transaction ids, and the values in them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::Engine;
use crate::client::together;
use crate::names;
use crate::outcome_record::{OutcomeRecord, ValueLocation};
use crate::service::{Object, Tag};
use aft_core::{Key, TransactionId, Version};
use aft_storage::sizes::Steps;
use aft_storage::{StorageError, codec};

/// How often an outcome is read again because others change it at the same time.
const TRIES: u32 = 4;
/// Most outcomes that one step holds in memory.
pub(crate) const OUTCOMES_AT_ONCE: usize = 200;
/// Number of out-of-line values that are read before any of their sizes is known.
const FIRST_OUT_OF_LINE: usize = 2;

/// An outcome with the state of its object, or the reason why it cannot be decoded.
pub(crate) type Found = Result<(OutcomeRecord, Tag), StorageError>;

impl Engine {
    /// Reads the stored outcome of a transaction id.
    pub async fn find_outcome(
        &self,
        id: &TransactionId,
    ) -> Result<Option<(OutcomeRecord, Tag)>, StorageError> {
        match self.objects.get(&names::outcome(id)).await? {
            Some(object) => self.open_outcome(id, object).await,
            None => Ok(None),
        }
    }

    /// Reads the stored outcomes of transaction ids. The result lacks ids without an outcome.
    pub async fn find_outcomes(
        &self,
        ids: Vec<TransactionId>,
    ) -> Result<BTreeMap<TransactionId, Found>, StorageError> {
        let objects = self.objects.get_all(ids.iter().map(names::outcome).collect()).await?;
        self.open_outcomes(ids, objects).await
    }

    async fn open_outcomes(
        &self,
        ids: Vec<TransactionId>,
        objects: BTreeMap<String, Object>,
    ) -> Result<BTreeMap<TransactionId, Found>, StorageError> {
        let opened = ids.into_iter().filter_map(|id| {
            let object = objects.get(&names::outcome(&id))?.clone();
            Some(async move {
                match self.open_outcome(&id, object).await {
                    Err(damaged @ StorageError::Damaged(_)) => Ok(Some((id, Err(damaged)))),
                    found => Ok(found?.map(|found| (id, Ok(found)))),
                }
            })
        });
        Ok(together(opened).await?.into_iter().flatten().collect())
    }

    /// Decodes an outcome object, and reads the objects that hold the rest of it. Returns `None` if the outcome was deleted
    /// in the meantime.
    pub async fn open_outcome(
        &self,
        id: &TransactionId,
        mut object: Object,
    ) -> Result<Option<(OutcomeRecord, Tag)>, StorageError> {
        for _ in 0..TRIES {
            let decode = |stored| OutcomeRecord::decode(id, stored);
            let (head, tag) = self.objects.decode(object, decode).await?;
            let names = head.record_parts();
            if names.is_empty() {
                return Ok(Some((head, tag)));
            }
            let found = self.objects.get_written(names.clone()).await?;
            if found.len() == names.len() {
                let parts = names.iter().filter_map(|name| found.get(name));
                let whole = head.complete(id, parts.map(|part| part.bytes.clone()))?;
                return Ok(Some((whole, tag)));
            }
            // The commit may have been collected in the meantime. Its outcome then no longer names the missing parts.
            match self.objects.get(&names::outcome(id)).await? {
                Some(now) => object = now,
                None => return Ok(None),
            }
        }
        Err(StorageError::Damaged(format!("a part of the commit record of {id} is missing")))
    }

    pub async fn versions(
        &self,
        wanted: &[(Key, Version)],
    ) -> Result<Vec<Option<Bytes>>, StorageError> {
        self.versions_within(wanted, usize::MAX).await
    }

    /// The values of the first versions. The read stops soon after it has exceeded `bytes_max`.
    pub async fn versions_within(
        &self,
        wanted: &[(Key, Version)],
        bytes_max: usize,
    ) -> Result<Vec<Option<Bytes>>, StorageError> {
        let mut steps = Steps::new(bytes_max, FIRST_OUT_OF_LINE);
        let mut found = Vec::new();
        while found.len() < wanted.len() && steps.count().is_some() {
            let (ids, mut rest) = first_writers(&wanted[found.len()..]);
            let objects =
                self.objects.get_written(ids.iter().map(names::outcome).collect()).await?;
            let outcomes = self.open_outcomes(ids, objects).await?;
            let outcome = |version: &Version| outcomes.get(&version.writer.transaction_id());
            while let Some(count) = steps.count().filter(|_| !rest.is_empty()) {
                // Values inside the outcomes are in memory already, so a step counts only the others.
                let mut apart = (0..rest.len()).filter(|&place| {
                    let (key, version) = &rest[place];
                    matches!(outcome(version), Some(Ok((found, _))) if found.is_apart(key))
                });
                let end = apart.nth(count - 1).map(|last| last + 1);
                let (some, later) = rest.split_at(end.unwrap_or(rest.len()));
                let values = some.iter().map(|(key, of)| self.value(key, of, outcome(of)));
                let values = together(values).await?;
                steps.note(&values);
                if end.is_some() {
                    steps.grow();
                }
                found.extend(values);
                rest = later;
            }
        }
        Ok(found)
    }

    async fn value(
        &self,
        key: &Key,
        version: &Version,
        outcome: Option<&Found>,
    ) -> Result<Option<Bytes>, StorageError> {
        let Some(outcome) = outcome else { return Ok(None) };
        let (outcome, _) = outcome.as_ref().map_err(Clone::clone)?;
        if !outcome.commits(version) {
            return Ok(None);
        }
        match outcome.value(key) {
            ValueLocation::Missing => Ok(None),
            // A part of the outcome would keep the whole object in memory.
            ValueLocation::Inline(value) => Ok(Some(Bytes::copy_from_slice(&value))),
            ValueLocation::OutOfLine(names) => self.out_of_line(key, version, names).await,
        }
    }

    /// Reads a value that has objects of its own. Returns `None` if the value was deleted in the meantime.
    async fn out_of_line(
        &self,
        key: &Key,
        version: &Version,
        names: Vec<String>,
    ) -> Result<Option<Bytes>, StorageError> {
        let mut found = self.objects.get_written(names.clone()).await?;
        let decode = |stored| codec::decode_version(key, version, stored);
        if let [name] = &names[..] {
            return match found.remove(name) {
                Some(object) => Ok(Some(self.objects.decode(object, decode).await?.0)),
                None => Ok(None),
            };
        }
        let parts: Option<Vec<_>> =
            names.iter().map(|name| found.remove(name).map(|part| part.bytes)).collect();
        parts.map(|parts| decode(parts.concat().into())).transpose()
    }
}

/// The ids of the commits that wrote the first versions, at most [`OUTCOMES_AT_ONCE`], and these versions.
fn first_writers(wanted: &[(Key, Version)]) -> (Vec<TransactionId>, &[(Key, Version)]) {
    let (mut ids, mut count) = (BTreeSet::new(), 0);
    for (_, version) in wanted {
        let id = version.writer.transaction_id();
        if ids.len() == OUTCOMES_AT_ONCE && !ids.contains(&id) {
            break;
        }
        ids.insert(id);
        count += 1;
    }
    (ids.into_iter().collect(), &wanted[..count])
}
