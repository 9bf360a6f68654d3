//! Outcomes as stored: the writer's id (8 bytes), then the record.
//!
//! With the writer's id, the server can leave a process's own commits out of the log pages that it sends to that
//! process.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::{Fault, FaultKind, Names, RedisStore, Result, Script};
use aft_core::{Commit, Key, Outcome, TransactionId, Version};
use aft_storage::claims::Fate;
use aft_storage::codec;

/// Size of a writer's id in bytes.
const WRITER_BYTES: usize = 8;

/// The record in a stored outcome, without the writer's id.
pub(super) fn record(stored: &Bytes) -> Result<Bytes> {
    if stored.len() < WRITER_BYTES {
        let why = format!("an outcome has only {} bytes", stored.len());
        return Err(Fault::new(FaultKind::Damaged, why));
    }
    Ok(stored.slice(WRITER_BYTES..))
}

/// Decodes the stored outcome of an id.
pub(super) fn decode(id: &TransactionId, stored: &Bytes) -> Result<Outcome> {
    Ok(codec::decode_outcome(id, record(stored)?)?)
}

/// The outcomes of some ids, as far as they exist.
pub(super) struct Outcomes(BTreeMap<TransactionId, Result<Outcome>>);

impl Outcomes {
    pub fn has(&self, id: &TransactionId) -> bool {
        self.0.contains_key(id)
    }

    /// What became of a claimed version. A damaged outcome may be that of this version.
    pub fn fate(&self, claim: &Version) -> Fate {
        match self.0.get(&claim.writer.transaction_id()) {
            Some(Ok(Outcome::Committed(commit))) if commit.version == *claim => Fate::Committed,
            Some(Ok(_)) => Fate::Lost,
            Some(Err(_)) => Fate::Committed,
            None => Fate::Undecided,
        }
    }

    /// The commit that wrote a version, if its record exists. Fails if the outcome of the id cannot be decoded.
    pub fn writer(&self, key: &Key, version: &Version) -> Result<Option<&Arc<Commit>>> {
        match self.0.get(&version.writer.transaction_id()) {
            Some(Ok(Outcome::Committed(commit))) => {
                Ok(Some(commit).filter(|c| c.version == *version && c.written(key).is_some()))
            }
            Some(Err(damage)) => Err(damage.clone()),
            Some(Ok(Outcome::Aborted)) | None => Ok(None),
        }
    }
}

impl RedisStore {
    /// Adds the id of this process to a record.
    pub(super) fn sign(&self, record: &[u8]) -> Vec<u8> {
        [&self.options.instance.to_be_bytes(), record].concat()
    }

    /// Reads the outcomes of the ids under which these versions were written.
    pub(super) async fn outcomes(&self, of: impl Iterator<Item = &Version>) -> Result<Outcomes> {
        let ids: BTreeSet<_> = of.map(|version| version.writer.transaction_id()).collect();
        let hash = |id| &self.names.partition_of_id(id).outcomes[..];
        let wanted: Vec<_> = ids.iter().map(|id| (hash(id), id.as_str())).collect();
        let stored = ids.iter().zip(self.server.fields(&wanted).await?);
        let found = stored.filter_map(|(id, stored)| Some((id.clone(), decode(id, &stored?))));
        Ok(Outcomes(found.collect()))
    }

    /// The same, when enough replicas have these outcomes.
    pub(super) async fn replicated_outcomes(&self, of: &[Version]) -> Result<Outcomes> {
        let ids: BTreeSet<_> = of.iter().map(|version| version.writer.transaction_id()).collect();
        let stored = try_join_all(ids.iter().map(|id| self.touch(id))).await?;
        let stored = ids.iter().zip(stored);
        let found = stored.filter_map(|(id, stored)| Some((id.clone(), decode(id, &stored?))));
        Ok(Outcomes(found.collect()))
    }

    /// Reads the outcome of an id, and waits until enough replicas have all that its server has.
    pub(super) async fn touch(&self, id: &TransactionId) -> Result<Option<Bytes>> {
        let partition = self.names.partition_of_id(id);
        // The key starts with the partition's hash tag, so it is on the server that holds the outcome.
        let touched = format!("{}-told", partition.sequence);
        let call = self.server.call(Script::Touch, &[&touched, &partition.outcomes]);
        self.server.write(call.arg(id.as_str())).await
    }
}

/// Reads the data of a store without a connection, for programs that have the data at hand.
#[derive(Debug)]
pub struct StoredData {
    names: Names,
}

impl StoredData {
    /// The data under this prefix. A store on a single server has one partition.
    pub fn new(prefix: &str, partitions: usize) -> Self {
        Self { names: Names::new(prefix, partitions) }
    }

    /// The outcome of a transaction id. `read` returns a field of a hash.
    pub fn outcome(
        &self,
        id: &TransactionId,
        read: impl FnOnce(&str, &str) -> Option<Bytes>,
    ) -> Option<Outcome> {
        decode(id, &read(&self.names.partition_of_id(id).outcomes, id.as_str())?).ok()
    }

    /// The values of a commit, in the order of its write set. `read` returns a string.
    pub fn values(
        &self,
        commit: &Commit,
        read: impl Fn(&str) -> Option<Bytes>,
    ) -> Vec<Option<Bytes>> {
        let names = self.names.versions_of(commit);
        let values = commit.keys.iter().zip(names).map(|(written, name)| {
            codec::decode_version(&written.key, &commit.version, read(&name)?).ok()
        });
        values.collect()
    }
}
