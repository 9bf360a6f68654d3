//! The keys of all stored data in Redis.
//!
//! | key | type | content |
//! | --- | --- | --- |
//! | `<prefix>format` | hash | the number of this layout, the number of partitions, whether commits claim their keys, and the store's identity. In a cluster also the history for which the latest versions were checked, see `repair` |
//! | `<prefix>data/<key>/<timestamp>/<attempt>` | string | a version (`KeyValuePair`) |
//! | `<prefix>{<tag>}:outcomes` | hash | for each transaction id: the writer (8 bytes), then a `TransactionRecord` |
//! | `<prefix>{<tag>}:log` | sorted set | the ids of uncollected commits; the score is the entry's number |
//! | `<prefix>{<tag>}:sequence` | string | the last number of a log entry |
//! | `<prefix>{<tag>}:late` | string | commits with an older timestamp (20 digits) are refused, see `storage::late` |
//! | `<prefix>{<tag>}:horizon` | hash | the field `record` has the record of the horizon. That of the first partition counts |
//! | `<prefix>{<tag>}:try-…` | | nothing: each start writes and deletes these keys to check the user's permissions |
//! | `<prefix>{<tag>}:heads` | hash | for each user key, its latest version: timestamp (20 digits), `/`, attempt id |
//! | `<prefix>{<tag>}:keys` | sorted set | all user keys, each with the score 0, see `listing`. In a cluster only with claims |
//! | `<prefix>{<tag>}:indexed` | string | the number of the last log entry whose keys are in `keys` |
//! | `<prefix>{<tag>}:indexed-partly` | string | how far the keys of the next log entry are in `keys`, while a large commit is indexed |
//! | `<prefix>{<tag>}:versions` | sorted set | all versions by key, see `version_set`. Only on one server, when a node needs it |
//! | `<prefix>{<tag>}:versions-indexed` | string | as `indexed`, for `versions`; with `versions-indexed-partly` |
//! | `<prefix>{<tag>}:collected` | string | no later version (20 digits) has superseded a version that was deleted. Only on one server |
//! | `<prefix>{<tag>}:collector` | hash | the field `state` has a `CollectorState`. Only on one server |
//! | `<prefix>{<tag>}:floors` | hash | for each user key on which a guarded commit relied: no commit with this timestamp (20 digits) or an older one may write the key. Missing if there was no guarded commit |
//! | `<prefix>{<tag>}:ready:2:…` | | the ready lists, see `lua/changes.lua` and `lua/lists.lua`. Only on one server, when a group has had a consumer |
//! | `<prefix>{<tag>}:ready:…` | | the ready lists of release 0.5.0, until its sidecars have ended |
//! | `<prefix>{<tag>}:summaries` | hash | for the version of a large commit, its summary; see `summaries`. Only on one server |
//! | `<prefix>{<tag>}:summaries:<version>` | hash | for each key of that commit whose value ends, the end (20 digits) |
//! | `<prefix>{<tag>}:forgotten` | string | counts how often latest versions have left `heads`, see `latest_versions`. Only in a cluster |
//! | `<prefix>{<tag>}:copy:data/…` | string | a version of a commit with a message or an acknowledgement, until it expires; see `copies`. Only in a cluster |
//! | `<prefix>{<tag>}:claims` | hash | for each user key, its `KeyClaims`. Only in a cluster with isolation levels |
//!
//! A single server has one partition. In a cluster, the tags spread the partitions evenly over the slots, so
//! that each server gets its share.

use xxhash_rust::xxh3::xxh3_64;

use aft_core::{AttemptId, Commit, Key, Timestamp, TransactionId, Version};
use aft_storage::codec;

/// Number of slots of a Redis cluster.
const SLOTS: usize = 16_384;
/// Number of partitions in a cluster.
pub(super) const CLUSTER_PARTITIONS: usize = 128;

/// The keys of one partition.
#[derive(Debug)]
pub(super) struct Partition {
    pub outcomes: String,
    pub log: String,
    pub sequence: String,
    pub latest_versions: String,
    pub late: String,
    pub horizon: String,
    pub keys: String,
    pub indexed: String,
    pub version_set: String,
    pub versions_indexed: String,
    pub collected: String,
    pub collector: String,
    pub floors: String,
    pub claims: String,
    pub forgotten: String,
    pub summaries: String,
    /// The common beginning of the keys of copies.
    pub copies: String,
    /// The common beginning of the keys of the ready lists.
    pub ready: String,
    /// The same for the lists of release 0.5.0.
    pub older_ready: String,
}

/// All keys under one prefix.
#[derive(Debug)]
pub(super) struct Names {
    prefix: String,
    partitions: Vec<Partition>,
}

impl Names {
    pub fn new(prefix: &str, partitions: usize) -> Self {
        let partitions = (0..partitions).map(|number| {
            let tag = tag(number, partitions);
            let name = |what: &str| format!("{prefix}{{{tag}}}:{what}");
            Partition {
                outcomes: name("outcomes"),
                log: name("log"),
                sequence: name("sequence"),
                latest_versions: name("heads"),
                late: name("late"),
                horizon: name("horizon"),
                keys: name("keys"),
                indexed: name("indexed"),
                version_set: name("versions"),
                versions_indexed: name("versions-indexed"),
                collected: name("collected"),
                collector: name("collector"),
                floors: name("floors"),
                claims: name("claims"),
                forgotten: name("forgotten"),
                summaries: name("summaries"),
                copies: name("copy:"),
                ready: name("ready:2:"),
                older_ready: name("ready:"),
            }
        });
        Self { prefix: prefix.to_owned(), partitions: partitions.collect() }
    }

    pub fn format(prefix: &str) -> String {
        format!("{prefix}format")
    }

    /// A key without data, in the slot of the first partition. The store uses it to check the user's
    /// permissions.
    pub fn probe_key(&self, what: &str) -> String {
        let tag = tag(0, self.partitions.len());
        format!("{}{{{tag}}}:try-{what}", self.prefix)
    }

    /// The partition that holds the outcome of a transaction id.
    pub fn partition_of_id(&self, id: &TransactionId) -> &Partition {
        self.partition(id.as_str())
    }

    /// The partition that holds the latest version of a user key.
    pub fn partition_of_key(&self, key: &Key) -> &Partition {
        self.partition(key.as_str())
    }

    pub fn partitions(&self) -> &[Partition] {
        &self.partitions
    }

    fn partition(&self, name: &str) -> &Partition {
        &self.partitions[(xxh3_64(name.as_bytes()) % self.partitions.len() as u64) as usize]
    }

    pub fn version(&self, key: &Key, version: &Version) -> String {
        self.prefix.clone() + &codec::version_name(key, version)
    }

    /// The keys of all versions that a commit wrote, in the order of its write set.
    pub fn versions_of(&self, commit: &Commit) -> Vec<String> {
        let (before, behind) = (self.versions(), codec::version_suffix(&commit.version));
        commit
            .keys
            .iter()
            .map(|written| [&before, written.key.as_str(), &behind].concat())
            .collect()
    }

    /// The common beginning of the keys of all versions.
    pub fn versions(&self) -> String {
        [&self.prefix, codec::VERSIONS].concat()
    }

    /// A pattern for `SCAN` that matches the keys of all versions.
    pub fn all_versions(&self) -> String {
        let mut pattern = String::new();
        for c in self.prefix.chars() {
            if matches!(c, '*' | '?' | '[' | ']' | '\\' | '^' | '-') {
                pattern.push('\\');
            }
            pattern.push(c);
        }
        pattern + codec::VERSIONS + "*"
    }

    /// Splits the key of a version into its parts, from the right, because user keys may contain slashes.
    pub fn parse_version(&self, name: &[u8]) -> Option<(Key, Version)> {
        let name = std::str::from_utf8(name).ok()?.strip_prefix(&self.prefix)?;
        let mut parts = name.strip_prefix(codec::VERSIONS)?.rsplitn(3, '/');
        let writer = AttemptId::parse(parts.next()?).ok()?;
        let timestamp = Timestamp(parts.next()?.parse().ok()?);
        Some((Key::parse(parts.next()?).ok()?, Version { timestamp, writer }))
    }
}

/// A latest version as stored. The order of these texts is the order of the versions.
pub(super) fn latest_version(version: &Version) -> String {
    [&time(version.timestamp), "/", version.writer.as_str()].concat()
}

/// A timestamp as 20 digits. The order of these texts is the order of the timestamps.
pub(super) fn time(timestamp: Timestamp) -> String {
    let mut digits = core::fmt::NumBuffer::new();
    let digits = timestamp.0.format_into(&mut digits);
    [&"00000000000000000000"[digits.len()..], digits].concat()
}

/// Decodes a stored latest version.
pub(super) fn parse_latest_version(head: &[u8]) -> Option<Version> {
    let (timestamp, writer) = std::str::from_utf8(head).ok()?.split_once('/')?;
    let writer = AttemptId::parse(writer).ok()?;
    Some(Version { timestamp: Timestamp(timestamp.parse().ok()?), writer })
}

/// The hash tag of a partition: the smallest number, as text, whose slot belongs to the partition.
fn tag(number: usize, partitions: usize) -> String {
    if partitions == 1 {
        return "0".to_owned();
    }
    let part = SLOTS / partitions;
    let is_there = |tag: &String| usize::from(crc16(tag.as_bytes())) % SLOTS / part == number;
    // The first few hundred thousand numbers reach every slot.
    (0..1_000_000).map(|n: u32| n.to_string()).find(is_there).unwrap_or_default()
}

/// CRC-16/XMODEM, from which Redis computes the slot of a key.
fn crc16(bytes: &[u8]) -> u16 {
    let shift = |crc: u16| if crc & 0x8000 == 0 { crc << 1 } else { (crc << 1) ^ 0x1021 };
    let add = |crc: u16, byte: &u8| (0..8).fold(crc ^ (u16::from(*byte) << 8), |crc, _| shift(crc));
    bytes.iter().fold(0, add)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use aft_core::WrittenKey;

    #[test]
    fn slots_are_those_of_redis() {
        // The value is from the Redis cluster specification.
        assert_eq!(crc16(b"123456789"), 0x31C3);
    }

    #[test]
    fn partitions_lie_evenly_over_the_slots() {
        let tags: BTreeSet<_> =
            (0..CLUSTER_PARTITIONS).map(|n| tag(n, CLUSTER_PARTITIONS)).collect();
        assert_eq!(tags.len(), CLUSTER_PARTITIONS);
        assert!(!tags.contains(""));
        let slots: BTreeSet<_> =
            tags.iter().map(|tag| usize::from(crc16(tag.as_bytes())) % SLOTS / 128).collect();
        assert_eq!(slots.len(), CLUSTER_PARTITIONS);
    }

    #[test]
    fn names_and_heads_can_be_taken_apart() {
        let names = Names::new("p[1]*:", 1);
        let key = Key::parse("a/1/b").unwrap();
        let version =
            Version { timestamp: Timestamp(17), writer: AttemptId::parse("w.0").unwrap() };
        let name = names.version(&key, &version);
        assert_eq!(name, "p[1]*:data/a/1/b/17/w.0");
        let written = WrittenKey::new(key.clone(), true);
        let commit = Commit::new(version.clone(), vec![written], "node".into());
        assert_eq!(names.versions_of(&commit), std::slice::from_ref(&name));
        assert_eq!(names.parse_version(name.as_bytes()), Some((key, version.clone())));
        assert_eq!(names.parse_version(b"other"), None);
        assert_eq!(names.all_versions(), "p\\[1\\]\\*:data/*");
        assert_eq!(parse_latest_version(latest_version(&version).as_bytes()), Some(version));
    }
}
