//! The sorted set of all versions, with which a single server finds the older versions of a key.
//!
//! As for the [list of keys](super::listing), a script fills the set from the log. So commits cost nothing more, and the set has
//! those of older versions of aft, too. A process keeps the set up to date if the store is large, or if its node evicts keys.
//!
//! A member is the key, the byte FF, the version as `heads` has it with each byte inverted, and FF again. So the versions of a key
//! follow each other, newest first. `ZREVRANGEBYLEX` would need a permission that users of the store need not have.
//!
//! Older versions of aft delete a value and leave its member. Such a member reads as collected, until a sweep removes it.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::try_join;

use super::listing::INDEXED_AT_ONCE;
use super::{Command, Fault, FaultKind, Partition, RedisStore, Result, Script, names};
use aft_core::{Key, Timestamp, Version};
use aft_storage::{OlderVersion, Sweep};

/// No key and no inverted version has this byte.
const SEPARATOR: u8 = 0xFF;
/// Most members in one command.
const MEMBERS_AT_ONCE: usize = 500;

impl RedisStore {
    /// The partition of a store on a single server.
    pub(super) fn only_partition(&self) -> Option<&Partition> {
        match self.names.partitions() {
            [only] => Some(only),
            _ => None,
        }
    }

    /// Adds the versions of new commits, in at most this number of calls. Returns whether none are left.
    pub(super) async fn add_versions(&self, calls_max: u64) -> Result<bool> {
        let Some(only) = self.only_partition() else { return Ok(true) };
        let versions = self.names.versions();
        let names =
            [&only.outcomes, &only.log, &only.version_set, &only.versions_indexed, &versions];
        let names = names.map(String::as_str);
        for _ in 0..calls_max {
            let call = self.server.call(Script::AddVersions, &names).number(INDEXED_AT_ONCE);
            if self.server.ask::<u64>(call).await? == 0 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// See [`Storage::older_versions`](aft_storage::Storage::older_versions).
    pub(super) async fn older_commits(
        &self,
        wanted: &[(Key, Timestamp)],
    ) -> Result<Vec<OlderVersion>> {
        let Some(only) = self.only_partition() else {
            return Ok(vec![OlderVersion::Collected; wanted.len()]);
        };
        self.keeps_versions.store(true, Ordering::Relaxed);
        self.add_versions(u64::MAX).await?;
        let asked: Vec<_> =
            wanted.iter().map(|(key, bound)| newest_before(only, key, *bound, 1)).collect();
        let members = self.server.ask_each::<Vec<Bytes>>(asked.into_iter()).await?;
        let found = members.iter().map(|members| members.first().map(|one| parse(one)).transpose());
        let found: Vec<_> = found.collect::<Result<_>>()?;
        let stored: Vec<_> = found.iter().flatten().cloned().collect();
        let (excerpts, exist) =
            try_join(self.summarized(only, &stored), self.exist(&stored)).await?;
        let small = stored.iter().zip(&excerpts).filter(|(_, excerpt)| excerpt.is_none());
        let versions: Vec<_> = small.map(|((_, version), _)| version).collect();
        let outcomes = self.outcomes(versions.into_iter()).await?;
        let mut states = exist.into_iter().zip(excerpts);
        // Each deletion raises this time first, so it is read last.
        let collected = Command::new("MGET").arg(&only.collected);
        let [collected_up_to] = self.server.ask::<[Option<u64>; 1]>(collected).await?;
        let collected_up_to = Timestamp(collected_up_to.unwrap_or_default());
        let mut answers = Vec::with_capacity(wanted.len());
        for (found, (_, bound)) in found.iter().zip(wanted) {
            let Some((key, version)) = found else {
                answers.push(OlderVersion::of(None, *bound, collected_up_to));
                continue;
            };
            let (exists, excerpt) = states.next().unwrap_or_default();
            answers.push(match excerpt.or(outcomes.writer(key, version)?.cloned()) {
                Some(commit) if exists => OlderVersion::of(Some(commit), *bound, collected_up_to),
                _ => OlderVersion::Collected,
            });
        }
        Ok(answers)
    }

    /// Deletes the values of committed versions. No newer version than one at `up_to` is the reason. Returns how many existed.
    pub(super) async fn delete_versions(
        &self,
        gone: &[(Key, Version)],
        up_to: Timestamp,
    ) -> Result<u64> {
        self.remove(gone, up_to, member).await
    }

    /// The same, but the members stay, so that the versions are found again if the caller is interrupted.
    pub(super) async fn delete_values(
        &self,
        gone: &[(Key, Version)],
        up_to: Timestamp,
    ) -> Result<u64> {
        // No member is empty.
        self.remove(gone, up_to, |_, _| Vec::new()).await
    }

    async fn remove(
        &self,
        gone: &[(Key, Version)],
        up_to: Timestamp,
        member: fn(&Key, &Version) -> Vec<u8>,
    ) -> Result<u64> {
        let Some(only) = self.only_partition() else {
            return self.delete(self.names_of(gone)).await;
        };
        let mut deleted = 0;
        for some in gone.chunks(MEMBERS_AT_ONCE) {
            let values = self.names_of(some);
            let keys = [&only.version_set, &only.collected].into_iter().chain(&values);
            let keys: Vec<_> = keys.map(String::as_str).collect();
            let call = self.server.call(Script::RemoveVersions, &keys);
            let members: Vec<_> = some.iter().map(|(key, version)| member(key, version)).collect();
            deleted += self.server.ask::<u64>(call.arg(names::time(up_to)).args(members)).await?;
        }
        Ok(deleted)
    }

    /// For each key, its newest versions before `bound`, at most `each`, newest first.
    pub(super) async fn versions_before(
        &self,
        keys: &[Key],
        bound: Timestamp,
        each: usize,
    ) -> Result<Vec<Vec<Version>>> {
        let Some(only) = self.only_partition() else { return Ok(Vec::new()) };
        let asked: Vec<_> = keys.iter().map(|key| newest_before(only, key, bound, each)).collect();
        let lists = self.server.ask_each::<Vec<Bytes>>(asked.into_iter()).await?;
        // A key with a damaged member is left to a sweep.
        let versions = |members: &Vec<Bytes>| {
            let versions = members.iter().map(|one| Ok(parse(one)?.1));
            self.readable(versions.collect()).unwrap_or_default()
        };
        Ok(lists.iter().map(versions).collect())
    }

    /// Removes old members without a value from the part of the set behind `after`. Returns the number of examined members, and
    /// where the next part begins.
    pub(super) async fn sweep_members(
        &self,
        sweep: &Sweep,
        after: &Bytes,
    ) -> Result<(u64, Option<Bytes>)> {
        let Some(only) = self.only_partition() else { return Ok((0, None)) };
        let list = Command::new("ZRANGEBYLEX").arg(&only.version_set);
        let list = list.arg([&b"("[..], &after[..]].concat()).arg("+").arg("LIMIT").number(0);
        let members: Vec<Bytes> = self.server.ask(list.number(MEMBERS_AT_ONCE as u64)).await?;
        let mut old: Vec<_> = members.iter().filter_map(|one| self.readable(parse(one))).collect();
        old.retain(|(_, version)| version.timestamp < sweep.superseded_before);
        let mut exist = self.exist(&old).await?.into_iter();
        old.retain(|_| exist.next() == Some(false));
        self.delete_versions(&old, sweep.superseded_before).await?;
        let next = members.last().filter(|_| members.len() == MEMBERS_AT_ONCE).cloned();
        Ok((members.len() as u64, next))
    }

    /// Whether the value of each version exists.
    pub(super) async fn exist(&self, versions: &[(Key, Version)]) -> Result<Vec<bool>> {
        let mut exist = Vec::with_capacity(versions.len());
        for names in self.names_of(versions).chunks(MEMBERS_AT_ONCE) {
            // Nearly always all exist, which one command can tell.
            let count: u64 = self.server.ask(Command::new("EXISTS").args(names)).await?;
            if count == names.len() as u64 {
                exist.resize(exist.len() + names.len(), true);
                continue;
            }
            let asked: Vec<_> = names.iter().map(|name| Command::new("EXISTS").arg(name)).collect();
            let counts = self.server.ask_each::<u64>(asked.into_iter()).await?;
            exist.extend(counts.into_iter().map(|count| count > 0));
        }
        Ok(exist)
    }
}

/// The command that finds the members of the newest versions before `bound`, at most `max`.
fn newest_before(of: &Partition, key: &Key, bound: Timestamp, max: usize) -> Command {
    let key = key.as_str().as_bytes();
    // This lies behind all members with the timestamp of the bound.
    let first = [&b"("[..], &framed(key, &names::time(bound))[..]].concat();
    let last = [&b"("[..], key, &[SEPARATOR, SEPARATOR][..]].concat();
    let list = Command::new("ZRANGEBYLEX").arg(&of.version_set).arg(first).arg(last);
    list.arg("LIMIT").number(0).number(max as u64)
}

fn member(key: &Key, version: &Version) -> Vec<u8> {
    framed(key.as_str().as_bytes(), &names::latest_version(version))
}

fn framed(key: &[u8], text: &str) -> Vec<u8> {
    [key, &[SEPARATOR][..], &inverted(text.as_bytes())[..], &[SEPARATOR][..]].concat()
}

fn inverted(bytes: &[u8]) -> Vec<u8> {
    bytes.iter().map(|byte| !byte).collect()
}

fn parse(member: &[u8]) -> Result<(Key, Version)> {
    let mut parts = member.split(|byte| *byte == SEPARATOR);
    let key = parts.next().and_then(|key| Key::parse(std::str::from_utf8(key).ok()?).ok());
    let version = parts.next().and_then(|text| names::parse_latest_version(&inverted(text)));
    let why = "a member of the set of versions cannot be decoded";
    key.zip(version).ok_or_else(|| Fault::new(FaultKind::Damaged, why))
}
