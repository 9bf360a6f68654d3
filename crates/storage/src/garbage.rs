//! Garbage: what a store may delete, and how it reports its contents.
//!
//! A store deletes garbage in three ways:
//!
//! - A node [collects](super::Storage::collect) superseded versions as soon as it knows that no running transaction can
//!   need them.
//! - The [collector](super::collector) follows the log, in a store behind an index that is only a cache.
//! - A [sweep](super::Storage::sweep) walks through the whole store in small steps and deletes entries that are old
//!   enough. The sweep finds the versions that no node collected: a node restarted, a node had evicted the key from its
//!   version index, or the writer died.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use aft_core::{Commit, Key, Timestamp};

/// Superseded versions that no running transaction can need.
#[derive(Debug, Clone, Default)]
pub struct Garbage {
    /// The commits that wrote the superseded versions.
    pub superseded: Vec<Superseded>,
    /// For each superseded key, the newest commit that the collecting node knows. If commits do not record [latest
    /// versions](super::Storage::latest_versions) themselves, the store makes this list durable as latest versions
    /// before it deletes anything.
    pub newest: Vec<(Key, Arc<Commit>)>,
}

impl Garbage {
    /// The greatest timestamp of a version that supersedes this garbage.
    pub fn superseded_up_to(&self) -> Timestamp {
        self.newest.iter().map(|(_, by)| by.version.timestamp).max().unwrap_or_default()
    }
}

/// The part of one commit that is garbage.
#[derive(Debug, Clone)]
pub struct Superseded {
    /// The commit that wrote the superseded versions.
    pub commit: Arc<Commit>,
    /// Keys whose version of this commit is deleted.
    pub keys: Vec<Key>,
    /// Whether the commit record is deleted as well. Only valid if a newer version of every key that the commit wrote
    /// is durable.
    ///
    /// If `true`, the store deletes the record, the log entry and all values of the commit. Of the outcome, the store
    /// keeps only that the id has committed, and when. The write set is gone.
    ///
    /// If `false`, the record stays until a sweep finds that all versions of the commit are gone.
    pub deletes_record: bool,
}

/// One of several shares of the work on a store. Shares let any number of processes divide the work without exchanging
/// messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Share {
    /// Number of this share, starting at 0.
    pub part: u32,
    /// Total number of shares, at least 1.
    pub of: u32,
}

impl Share {
    /// The only share: it contains everything.
    pub const ALL: Self = Self { part: 0, of: 1 };

    /// Whether the object with this name belongs to this share.
    pub fn has(self, name: &str) -> bool {
        xxh3_64(name.as_bytes()) % u64::from(self.of.max(1)) == u64::from(self.part)
    }
}

/// The limits for a sweep: what it may delete. All times are in nanoseconds since the Unix epoch.
#[derive(Debug, Clone, Copy)]
pub struct Sweep {
    /// A version is deleted if a newer version of its key was committed before this time. All transactions that may
    /// still run began after this time.
    pub superseded_before: Timestamp,
    /// A deleted or expired key leaves the store if it has had no value since before this time. The latest version of the key
    /// is then deleted as well. The record of its commit stays while another key needs it. 0: no key is forgotten.
    ///
    /// This time is never later than `superseded_before`. Otherwise a deletion could leave the store before the value that it
    /// deleted, and the value would return.
    pub ended_before: Timestamp,
    /// Outcomes older than this time are forgotten, unless the outcome is the record of a version that stays.
    pub outcomes_before: Timestamp,
    /// After the store has forgotten an ABORTED outcome, it refuses commits whose timestamp is before this time.
    ///
    /// This time is later than `outcomes_before`, because a late commit may be younger than the ABORTED outcome of its
    /// id.
    pub late_before: Timestamp,
    /// Values older than this time are deleted if their commit never arrived. Before the deletion, the store settles
    /// the transaction id as ABORTED, so that the commit cannot take effect later.
    pub orphans_before: Timestamp,
    /// The share of keys and transaction ids that this sweep examines.
    pub share: Share,
    /// Approximate number of entries that one call examines.
    pub entries_max: usize,
}

/// The result of one call of a sweep.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Swept {
    /// Number of entries that the sweep examined.
    pub looked_at: u64,
    /// Number of superseded versions that the sweep deleted.
    pub versions: u64,
    /// Number of commits whose record and log entry the sweep deleted, because all their versions were gone.
    pub records: u64,
    /// Number of outcomes that the sweep forgot.
    pub outcomes: u64,
    /// Number of values that the sweep deleted because their commit never arrived.
    pub orphans: u64,
    /// Whether the sweep reached the end of the store. The next call then starts a new sweep.
    pub end: bool,
}

impl std::ops::AddAssign for Swept {
    fn add_assign(&mut self, more: Self) {
        self.looked_at += more.looked_at;
        self.versions += more.versions;
        self.records += more.records;
        self.outcomes += more.outcomes;
        self.orphans += more.orphans;
        self.end = more.end;
    }
}

/// The contents of a store in numbers. Counting may require reading the whole store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Usage {
    /// Number of keys with a committed version.
    pub keys: u64,
    /// Number of versions, committed or not.
    pub versions: u64,
    /// Number of versions that a newer committed version supersedes.
    pub superseded: u64,
    /// Number of versions whose commit has not arrived (yet).
    pub uncommitted: u64,
    /// Number of entries in the commit log.
    pub log_entries: u64,
    /// Number of outcomes: commit records, ABORTED outcomes, and the remains of collected commits.
    pub outcomes: u64,
    /// Number of outcomes without a write set. Such an outcome only says that the id committed or aborted.
    pub remains: u64,
    /// Size in bytes of all contents whose size the store can report.
    pub bytes: u64,
}
