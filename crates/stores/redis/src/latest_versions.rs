//! The latest version of each key, as stored in Redis.
//!
//! Nodes read the latest versions of keys that they have evicted from their version index, and a sweep reads them too. A
//! node stores the latest version of a key before it evicts the key. So a commit does not wait until its latest versions
//! are stored, which would take the server as long as the rest of the commit. The store writes them about a second
//! later, together with those of other commits. A key that was written several times meanwhile is stored once. If the
//! process dies before that, the next sweep stores them.
//!
//! A key that a sweep has [forgotten](super::ended) has no latest version. Records of commits may still name the key,
//! because they are needed for other keys. So a key without a latest version only gets one whose value exists. In a cluster,
//! the value is checked before, and the request may arrive after its key was forgotten. So each partition counts when it forgets
//! keys, and the script refuses a key without a latest version if the count has changed since the check.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::{Command, Fault, FaultKind, RedisStore, Result, Script, names};
use aft_core::{Commit, Key, Timestamp, Version};
use aft_storage::claims::Fate;

/// Largest number of latest versions in one script call. The server serves no other request during a call.
const RAISED_AT_ONCE: usize = 100;
/// Largest number of concurrent script calls that store latest versions.
const CALLS_AT_ONCE: usize = 16;
/// Number of attempts to read a latest version together with its commit. An attempt fails if the commit is collected
/// between the two reads.
const TRIES: usize = 5;

/// The latest versions of some keys.
pub(super) type Pending = BTreeMap<Key, Version>;

/// The keys whose latest versions were not stored, although the store had no newer ones.
#[derive(Debug, Default)]
pub(super) struct NotRaised {
    /// The server acknowledged the commits of these keys and has lost them.
    pub lost: BTreeSet<String>,
    /// A sweep has forgotten these keys.
    pub forgotten: BTreeSet<String>,
}

/// Adds versions that are newer than the known ones.
pub(super) fn add<'a>(to: &mut Pending, versions: impl Iterator<Item = (&'a Key, &'a Version)>) {
    for (key, version) in versions {
        if to.get(key).is_none_or(|known| known < version) {
            to.insert(key.clone(), version.clone());
        }
    }
}

impl RedisStore {
    /// Stores all pending latest versions. After an error they stay pending.
    pub(super) async fn raise_pending(&self) -> Result<()> {
        let some = std::mem::take(&mut *self.pending.lock());
        let raised = self.raise(&some).await;
        if raised.is_err() {
            add(&mut self.pending.lock(), some.iter());
        }
        raised.map(drop)
    }

    /// Stores these latest versions, unless newer ones are stored.
    pub(super) async fn raise(&self, newest: &Pending) -> Result<NotRaised> {
        self.raise_known(newest, Timestamp::NEVER).await
    }

    /// Like [`Self::raise`], for a caller that knows that no key with a version from `kept_since` on is forgotten.
    pub(super) async fn raise_known(
        &self,
        newest: &Pending,
        kept_since: Timestamp,
    ) -> Result<NotRaised> {
        let mut not_raised = NotRaised::default();
        let mut unchecked = self.try_to_raise(newest, kept_since, &mut not_raised).await?;
        for _ in 0..TRIES {
            if !unchecked.is_empty() {
                unchecked = self.try_to_raise(&unchecked, kept_since, &mut not_raised).await?;
            }
        }
        if !unchecked.is_empty() {
            let why = "a sweep keeps forgetting keys while latest versions are stored";
            return Err(Fault::new(FaultKind::Unanswered, why));
        }
        if let Some(key) = not_raised.lost.first() {
            let keys = not_raised.lost.len();
            tracing::warn!(
                event = "store.commits_lost",
                keys,
                key,
                "the server has lost commits that it acknowledged"
            );
        }
        Ok(not_raised)
    }

    /// Returns the versions whose check was outdated when their script ran.
    async fn try_to_raise(
        &self,
        newest: &Pending,
        kept_since: Timestamp,
        not_raised: &mut NotRaised,
    ) -> Result<Pending> {
        let mut counts = BTreeMap::new();
        if self.only_partition().is_none() {
            counts = self.counts_of_forgetting(newest).await?;
            not_raised.forgotten.extend(self.forgotten(newest, kept_since).await?);
            not_raised.lost.extend(self.lost(newest).await?);
        }
        let mut by_partition: BTreeMap<&str, Vec<(&Key, &Version)>> = BTreeMap::new();
        let is_left_out =
            |key: &str| not_raised.forgotten.contains(key) || not_raised.lost.contains(key);
        for (key, version) in newest.iter().filter(|(key, _)| !is_left_out(key.as_str())) {
            let counter = &self.names.partition_of_key(key).forgotten;
            by_partition.entry(counter).or_default().push((key, version));
        }
        let calls = by_partition.iter().flat_map(|(counter, raised)| {
            let count = counts.get(counter).copied();
            raised.chunks(RAISED_AT_ONCE).filter_map(move |part| self.raising(part, count))
        });
        let calls: Vec<_> = calls.map(|call| self.server.write::<[Vec<String>; 3]>(call)).collect();
        let replies: Vec<_> =
            stream::iter(calls).buffer_unordered(CALLS_AT_ONCE).try_collect().await?;
        let mut again = BTreeSet::new();
        for [lost, forgotten, unchecked] in replies {
            not_raised.lost.extend(lost);
            not_raised.forgotten.extend(forgotten);
            again.extend(unchecked);
        }
        let again = newest.iter().filter(|(key, _)| again.contains(key.as_str()));
        Ok(again.map(|(key, version)| (key.clone(), version.clone())).collect())
    }

    /// The call of the script for some keys of one partition. Only a cluster has a `count`.
    fn raising(&self, part: &[(&Key, &Version)], count: Option<u64>) -> Option<Command> {
        let (of, values) = (self.names.partition_of_key(part.first()?.0), self.names.versions());
        let keys: &[&str] = match (count, &self.claimant) {
            (None, _) => &[&of.latest_versions, &of.outcomes, &values],
            (Some(_), Some(_)) => &[&of.latest_versions, &of.forgotten, &of.keys],
            (Some(_), None) => &[&of.latest_versions, &of.forgotten],
        };
        let count = count.map(|count| count.to_string()).unwrap_or_default();
        let call = self.server.call(Script::LatestVersions, keys).arg(count);
        Some(part.iter().fold(call, |call, (key, version)| {
            let id = version.writer.transaction_id();
            call.args([key.as_str(), &names::latest_version(version), id.as_str()])
        }))
    }

    /// How often the partitions of these keys have forgotten keys, by the names of their counters.
    async fn counts_of_forgetting(&self, newest: &Pending) -> Result<BTreeMap<&str, u64>> {
        let counters = newest.keys().map(|key| &self.names.partition_of_key(key).forgotten[..]);
        let counters: BTreeSet<_> = counters.collect();
        let asked = counters.iter().map(|name| Command::new("MGET").arg(name));
        let counts = self.server.ask_each::<[Option<u64>; 1]>(asked).await?;
        Ok(counters.into_iter().zip(counts.into_iter().map(|[n]| n.unwrap_or_default())).collect())
    }

    /// The keys whose versions have no outcome, or another one. In a cluster, the script that stores latest versions cannot see
    /// the outcomes.
    async fn lost(&self, newest: &Pending) -> Result<BTreeSet<String>> {
        let outcomes = self.outcomes(newest.values()).await?;
        let lost = newest.iter().filter(|(_, version)| outcomes.fate(version) != Fate::Committed);
        Ok(lost.map(|(key, _)| key.as_str().to_owned()).collect())
    }

    /// The keys without a latest version whose values do not exist. In a cluster, the script that stores latest versions
    /// cannot see the values.
    async fn forgotten(&self, newest: &Pending, kept_since: Timestamp) -> Result<BTreeSet<String>> {
        let old = newest.iter().filter(|(_, version)| version.timestamp < kept_since);
        let keys: Vec<_> = old.clone().map(|(key, _)| key.clone()).collect();
        let stored = old.zip(self.stored_latest_versions(&keys).await?);
        let unknown: Vec<_> = stored.filter(|(_, stored)| *stored == Ok(None)).collect();
        let names = unknown.iter().map(|((key, version), _)| self.names.version(key, version));
        let asked = names.map(|name| Command::new("EXISTS").arg(name));
        let counts = self.server.ask_each::<u64>(asked).await?;
        let missing = unknown.iter().zip(counts).filter(|(_, count)| *count == 0);
        Ok(missing.map(|(((key, _), _), _)| key.as_str().to_owned()).collect())
    }

    /// The stored latest versions, in the order of the keys. A version that cannot be decoded is an error in its place.
    pub(super) async fn stored_latest_versions(
        &self,
        keys: &[Key],
    ) -> Result<Vec<Result<Option<Version>>>> {
        let hash = |key| &self.names.partition_of_key(key).latest_versions[..];
        let wanted: Vec<_> = keys.iter().map(|key| (hash(key), key.as_str())).collect();
        let found = self.server.fields(&wanted).await?.into_iter().zip(keys);
        let parse = |(stored, key): (Option<Bytes>, &Key)| {
            let Some(stored) = stored else { return Ok(None) };
            let why = || format!("the latest version of {key:?} cannot be decoded");
            let version = names::parse_latest_version(&stored);
            version.map(Some).ok_or_else(|| Fault::new(FaultKind::Damaged, why()))
        };
        Ok(found.map(parse).collect())
    }

    /// The commits that wrote the latest versions, in the order of the keys.
    pub(super) async fn latest_commits(&self, keys: &[Key]) -> Result<Vec<Option<Arc<Commit>>>> {
        let mut found: Vec<Option<Arc<Commit>>> = vec![None; keys.len()];
        let mut open: Vec<usize> = (0..keys.len()).collect();
        for _ in 0..TRIES {
            let asked: Vec<_> = open.iter().map(|&place| keys[place].clone()).collect();
            let stored = self.stored_latest_versions(&asked).await?;
            let stored: Vec<_> = stored.into_iter().collect::<Result<_>>()?;
            let outcomes = self.outcomes(stored.iter().flatten()).await?;
            let mut again = Vec::new();
            for (place, version) in open.into_iter().zip(stored) {
                let Some(version) = version else { continue };
                found[place] = outcomes.writer(&keys[place], &version)?.cloned();
                // If the commit was superseded and collected after the first read, the key has a newer version.
                again.extend(found[place].is_none().then_some(place));
            }
            if again.is_empty() {
                return Ok(found);
            }
            open = again;
        }
        self.repair.demand();
        let key = open.first().map(|&place| &keys[place]);
        let why = format!("the latest version of {key:?} has no commit record");
        Err(Fault::new(FaultKind::Damaged, why))
    }
}
