//! Looks through the whole store for garbage that was not collected when it was superseded.
//!
//! A sweep consists of two walks. The first walk reads the outcomes, which name all committed versions. The second walk
//! reads the keys of versions, and finds versions that no outcome names. `SCAN` and `HSCAN` return every entry that exists
//! during the whole walk. They may miss entries that are added or deleted meanwhile, so a later sweep finds those.
//!
//! A version is superseded if the latest version of its key is newer and old enough. If the latest version is too young,
//! the walk compares the versions that it meets: of two versions that are both old enough, the older one is superseded.
//! So the walk remembers the newer one. Before a version is deleted, the newer version must exist completely; see
//! `successors`. The module `ended` explains how deleted and expired keys leave the store.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::ended::EndedKeys;
use super::scan::{KeyScan, scan_hash};
use super::successors::SupersededVersion;
use super::{
    Fault, FaultKind, Partition, Pending, RedisStore, Result, Script, latest_versions, names,
    outcomes,
};
use aft_core::{Commit, Key, Outcome, Timestamp, TransactionId, Version, WrittenKey};
use aft_storage::{Sweep, Swept, codec, remains};

/// Largest number of keys for which the walk remembers a version. Old versions of further keys stay until their latest
/// versions are old enough.
const REMEMBERED_MAX: usize = 100_000;
/// Largest number of outcomes that one script call deletes.
const FORGOTTEN_AT_ONCE: usize = 100;

/// The sweep handles about this many bytes of outcomes at once. It shares its thread with the requests of clients.
const BYTES_AT_ONCE: usize = 32 << 10;
/// Most outcomes that one request reads. Their sizes are not known before.
pub(super) const OUTCOMES_AT_ONCE: usize = 256;
/// Most names of versions that one request lists.
const VERSIONS_AT_ONCE: usize = 1_000;
/// Most commit records that the search for orphans holds in memory.
const RECORDS_AT_ONCE: usize = 32;

/// The progress of a sweep.
#[derive(Debug, Default)]
pub(super) struct Walk {
    place: SweepPosition,
    /// For keys whose latest version is too young to supersede others: the newest version so far that is old enough.
    newest: Pending,
    ended: EndedKeys,
    /// Number of outcomes that the next request reads. It follows the sizes of the last ones.
    outcomes_at_once: usize,
}

#[derive(Debug, Clone)]
enum SweepPosition {
    Outcomes(HashPosition),
    /// The walk through the versions. `then` is the rest of the walk through the outcomes, if there is one.
    Versions {
        scan: KeyScan,
        then: Option<HashPosition>,
    },
    /// The walk through the claims of a cluster.
    Claims(HashPosition),
    /// The walk through the set of all versions on a single server, behind this member.
    Members(Bytes),
    /// The walk through the summaries on a single server, from this cursor on.
    Summaries(u64),
}

#[derive(Debug, Clone, Copy, Default)]
struct HashPosition {
    partition: usize,
    cursor: u64,
}

impl Default for SweepPosition {
    fn default() -> Self {
        Self::Outcomes(HashPosition::default())
    }
}

impl Walk {
    /// Continues the sweep, and looks at about [`Sweep::entries_max`] entries.
    pub async fn go_on(&mut self, store: &RedisStore, sweep: &Sweep) -> Result<Swept> {
        let Self { place, newest, ended, outcomes_at_once } = self;
        let mut step =
            Step { store, sweep, newest, ended, outcomes_at_once, swept: Swept::default() };
        while !step.swept.end && step.swept.looked_at < sweep.entries_max.max(1) as u64 {
            // After an error, the next call looks at the same entries again.
            let next = match place.clone() {
                SweepPosition::Outcomes(position) => Some(step.outcomes(position).await?),
                SweepPosition::Versions { scan, then } => step.versions(scan, then).await?,
                SweepPosition::Claims(position) => step.claims(position).await?,
                SweepPosition::Members(after) => {
                    let (examined, next) = store.sweep_members(sweep, &after).await?;
                    step.swept.looked_at += examined;
                    Some(next.map_or(SweepPosition::Summaries(0), SweepPosition::Members))
                }
                SweepPosition::Summaries(cursor) => {
                    let (examined, next) = store.sweep_summaries(cursor).await?;
                    step.swept.looked_at += examined;
                    next.map(SweepPosition::Summaries)
                }
            };
            step.swept.end = next.is_none();
            *place = next.unwrap_or_default();
        }
        Ok(step.swept)
    }
}

type VersionsOfId = (TransactionId, Vec<(Key, Version)>);

/// One call of a sweep.
struct Step<'a> {
    store: &'a RedisStore,
    sweep: &'a Sweep,
    newest: &'a mut Pending,
    ended: &'a mut EndedKeys,
    outcomes_at_once: &'a mut usize,
    swept: Swept,
}

impl Step<'_> {
    /// Looks at some outcomes of a partition: deletes superseded versions, and forgets old outcomes.
    async fn outcomes(&mut self, position: HashPosition) -> Result<SweepPosition> {
        let Self { store, sweep, .. } = *self;
        let partition = store.names.partitions().get(position.partition);
        let Some(partition) = partition.filter(|_| !self.ended.is_full()) else {
            let scan = KeyScan::start(&store.server).await?;
            return Ok(SweepPosition::Versions { scan, then: partition.map(|_| position) });
        };
        let hash = &partition.outcomes;
        let count = (*self.outcomes_at_once).clamp(8, OUTCOMES_AT_ONCE).min(sweep.entries_max);
        let (cursor, found) = scan_hash(&store.server, hash, position.cursor, count).await?;
        let bytes: usize = found.iter().map(|(_, stored)| stored.len()).sum();
        *self.outcomes_at_once = if bytes > 4 * BYTES_AT_ONCE { count / 2 } else { count * 2 };
        self.swept.looked_at += found.len() as u64;
        let (mut commits, mut forgotten) = (Vec::new(), Vec::new());
        let mut unhandled_bytes = 0;
        for (id, stored) in found {
            if unhandled_bytes >= BYTES_AT_ONCE {
                self.commits(&std::mem::take(&mut commits)).await?;
                unhandled_bytes = 0;
            }
            unhandled_bytes += stored.len();
            let read = store.readable(read_outcome(&id, &stored));
            let Some((id, outcome, at)) = read.filter(|(id, ..)| sweep.share.has(id.as_str()))
            else {
                continue;
            };
            match outcome {
                _ if is_forgettable(&id, &outcome, at, sweep) => forgotten.push((id, stored)),
                Outcome::Committed(commit) if !commit.keys.is_empty() => commits.push(commit),
                _ => {}
            }
        }
        self.commits(&commits).await?;
        self.swept.outcomes += store.expire(partition, &forgotten, sweep).await?;
        let partition = position.partition + usize::from(cursor == 0);
        Ok(SweepPosition::Outcomes(HashPosition { partition, cursor }))
    }

    /// Deletes the superseded versions of these commits, and the records of commits without any other version. Notes the
    /// keys that may leave the store.
    async fn commits(&mut self, commits: &[Arc<Commit>]) -> Result<()> {
        let store = self.store;
        self.swept.looked_at += commits.iter().map(|c| c.keys.len() as u64 - 1).sum::<u64>();
        let (latest, forgotten) = raise_behind(store, commits).await?;
        let written = commits.iter().flat_map(|c| c.keys.iter().map(|w| (&w.key, &c.version)));
        let superseded = written.filter_map(|(key, v)| self.judge(key, v, latest.get(key)?));
        let superseded = store.confirm(superseded.collect()).await?;
        let versions: Vec<_> =
            superseded.iter().map(|gone| (gone.key.clone(), gone.version.clone())).collect();
        self.swept.versions +=
            store.delete_versions(&versions, self.sweep.superseded_before).await?;
        let gone: BTreeSet<_> = superseded.iter().map(|gone| (&gone.key, &gone.version)).collect();
        // Older values of a key that the original AFT wrote would come back without the deletion.
        let keeps_keys = store.options.original;
        let ended_before = if keeps_keys { Timestamp(0) } else { self.sweep.ended_before };
        let mut finished = Vec::new();
        for commit in commits {
            let is_left = |written: &&WrittenKey| {
                !gone.contains(&(&written.key, &commit.version))
                    && !forgotten.contains(written.key.as_str())
            };
            let left: Vec<_> = commit.keys.iter().filter(is_left).collect();
            if left.is_empty() {
                finished.push(&**commit);
            } else {
                self.ended.add(commit, &left, &latest, ended_before);
            }
        }
        self.swept.records += store.forget(&finished).await?;
        Ok(())
    }

    /// The version of `key` that is known to be superseded, now that the walk has met `met`.
    fn judge(&mut self, key: &Key, met: &Version, latest: &Version) -> Option<SupersededVersion> {
        let before = self.sweep.superseded_before;
        if met >= latest || met.timestamp >= before {
            return None;
        }
        let superseded = |version: &Version, by: &Version| {
            Some(SupersededVersion { key: key.clone(), version: version.clone(), by: by.clone() })
        };
        if latest.timestamp < before {
            self.newest.remove(key);
            return superseded(met, latest);
        }
        let is_full = self.newest.len() >= REMEMBERED_MAX;
        match self.newest.get_mut(key) {
            Some(newest) if newest.timestamp >= before || newest == met => None,
            Some(newest) if met < newest => superseded(met, newest),
            Some(newest) => superseded(&std::mem::replace(newest, met.clone()), met),
            None if is_full => None,
            None => {
                self.newest.insert(key.clone(), met.clone());
                None
            }
        }
    }

    /// Looks at some versions, and deletes those without a commit.
    async fn versions(
        &mut self,
        mut scan: KeyScan,
        then: Option<HashPosition>,
    ) -> Result<Option<SweepPosition>> {
        let Self { store, sweep, .. } = *self;
        let pattern = store.names.all_versions();
        let count = sweep.entries_max.min(VERSIONS_AT_ONCE);
        let found = match scan.next(&store.server, &pattern, count).await {
            Ok(found) => found.unwrap_or_default(),
            Err(fault) => {
                let again = KeyScan::start(&store.server).await?;
                if scan.masters.last().is_some_and(|master| again.masters.contains(master)) {
                    return Err(fault);
                }
                // Another server has replaced this master. Its cursors are different, so the walk starts again.
                return Ok(Some(SweepPosition::Versions { scan: again, then }));
            }
        };
        self.swept.looked_at += found.len() as u64;
        // Other programs may use keys with the same prefix.
        let found: Vec<_> =
            found.iter().filter_map(|name| store.names.parse_version(name)).collect();
        self.ended.keep(store, &found).await?;
        for some in self.possible_orphans(found).await?.chunks(RECORDS_AT_ONCE) {
            self.delete_orphans(some).await?;
        }
        if !scan.masters.is_empty() {
            return Ok(Some(SweepPosition::Versions { scan, then }));
        }
        self.swept.versions += self.ended.forget(store).await?;
        let has_old_claims = store.claimant.is_some() && sweep.outcomes_before > Timestamp(0);
        let claims = has_old_claims.then(|| SweepPosition::Claims(HashPosition::default()));
        let members = (sweep.share.part == 0).then(|| SweepPosition::Members(Bytes::new()));
        Ok(then.map(SweepPosition::Outcomes).or(claims).or(members))
    }

    /// The versions that are old enough to be orphans, by their transaction ids.
    async fn possible_orphans(&self, mut found: Vec<(Key, Version)>) -> Result<Vec<VersionsOfId>> {
        let Self { store, sweep, .. } = *self;
        found.retain(|(_, version)| {
            let is_ours = sweep.share.has(version.writer.transaction_id().as_str());
            is_ours && version.timestamp < sweep.orphans_before
        });
        // A single server names a latest version only while it has the commit. That saves reading most records.
        if store.names.partitions().len() == 1 {
            let keys: Vec<_> = found.iter().map(|(key, _)| key.clone()).collect();
            let mut latest = store.stored_latest_versions(&keys).await?.into_iter();
            found.retain(|(_, version)| {
                !matches!(latest.next(), Some(Ok(Some(latest))) if latest == *version)
            });
        }
        let mut old: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (key, version) in found {
            old.entry(version.writer.transaction_id()).or_default().push((key, version));
        }
        Ok(old.into_iter().collect())
    }

    /// Deletes those of these versions that no commit names.
    async fn delete_orphans(&mut self, old: &[VersionsOfId]) -> Result<()> {
        let Self { store, sweep, .. } = *self;
        let versions = old.iter().flat_map(|(_, versions)| versions);
        let versions: Vec<_> = versions.map(|(_, version)| version).collect();
        let outcomes = store.outcomes(versions.into_iter()).await?;
        let mut orphans = Vec::new();
        for (id, versions) in old {
            // The outcome of an old id may have been forgotten, so the sweep must not store ABORTED now. A commit that
            // still arrives has no effect, because its values are gone.
            let is_old = versions.iter().all(|(_, v)| v.timestamp < sweep.outcomes_before);
            let is_open = !outcomes.has(id) && !is_old;
            if is_open && store.abort_leftover(id).await? != Outcome::Aborted {
                // The commit has arrived after all.
                continue;
            }
            let is_orphan = |(key, version): &&(Key, Version)| {
                store.readable(outcomes.writer(key, version)) == Some(None)
            };
            let names = versions.iter().filter(is_orphan);
            orphans.extend(names.map(|(key, version)| store.names.version(key, version)));
        }
        self.swept.orphans += store.delete(orphans).await?;
        Ok(())
    }

    /// Looks at some claims of a partition.
    async fn claims(&mut self, position: HashPosition) -> Result<Option<SweepPosition>> {
        let Self { store, sweep, .. } = *self;
        let Some(partition) = store.names.partitions().get(position.partition) else {
            return Ok(None);
        };
        let (cursor, looked_at) = store.sweep_claims(sweep, partition, position.cursor).await?;
        self.swept.looked_at += looked_at;
        let partition = position.partition + usize::from(cursor == 0);
        Ok(Some(SweepPosition::Claims(HashPosition { partition, cursor })))
    }
}

impl RedisStore {
    /// Deletes old outcomes, each given with its stored bytes. Returns how many of them were unchanged.
    pub(super) async fn expire(
        &self,
        of: &Partition,
        outcomes: &[(TransactionId, Bytes)],
        sweep: &Sweep,
    ) -> Result<u64> {
        let mut deleted = 0;
        for some in outcomes.chunks(FORGOTTEN_AT_ONCE) {
            let mut call = self.server.call(Script::Expire, &[&of.outcomes, &of.late]);
            call = call.arg(names::time(sweep.late_before));
            for (id, stored) in some {
                call = call.arg(id.as_str()).arg(stored);
            }
            deleted += self.server.ask::<u64>(call).await?;
        }
        Ok(deleted)
    }
}

/// Whether an outcome that was recorded `at` a time is old enough to be forgotten, and names no version.
pub(super) fn is_forgettable(
    id: &TransactionId,
    outcome: &Outcome,
    at: Option<Timestamp>,
    sweep: &Sweep,
) -> bool {
    match (outcome, at) {
        (Outcome::Committed(commit), _) if !commit.keys.is_empty() => false,
        (_, Some(at)) => remains::is_recorded_before(id, at, sweep.outcomes_before),
        (_, None) => remains::is_old(id, outcome, sweep.outcomes_before),
    }
}

/// The latest versions of all keys that these commits wrote. Stores those that a process did not store before it died.
/// Leaves out keys whose stored latest version cannot be decoded, so that their versions stay. Also returns the keys that a
/// sweep has forgotten.
async fn raise_behind(
    store: &RedisStore,
    commits: &[Arc<Commit>],
) -> Result<(Pending, BTreeSet<String>)> {
    let written = commits.iter().flat_map(|c| c.keys.iter().map(|w| (&w.key, &c.version)));
    let mut behind = Pending::new();
    latest_versions::add(&mut behind, written);
    let keys: Vec<_> = behind.keys().cloned().collect();
    let mut latest = Pending::new();
    for (key, stored) in keys.iter().zip(store.stored_latest_versions(&keys).await?) {
        match store.readable(stored) {
            Some(stored) if stored.as_ref() < behind.get(key) => continue,
            stored => latest.extend(stored.flatten().map(|stored| (key.clone(), stored))),
        }
        behind.remove(key);
    }
    let forgotten = store.raise(&behind).await?.forgotten;
    behind.retain(|key, _| !forgotten.contains(key.as_str()));
    latest.append(&mut behind);
    Ok((latest, forgotten))
}

/// Decodes an id, its outcome, and the time when the outcome was recorded, if the record has one.
pub(super) fn read_outcome(
    id: &[u8],
    stored: &Bytes,
) -> Result<(TransactionId, Outcome, Option<Timestamp>)> {
    let text = String::from_utf8_lossy(id);
    let why = |error| format!("{text:?} is not a transaction id: {error}");
    let id = TransactionId::parse(&text).map_err(|e| Fault::new(FaultKind::Damaged, why(e)))?;
    let outcome = outcomes::decode(&id, stored)?;
    Ok((id, outcome, codec::recorded_at(&outcomes::record(stored)?)))
}
