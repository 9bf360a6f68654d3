//! The claims on one key: the content of a claim object, and the rules for claims and guards.

use std::collections::BTreeSet;

use bytes::Bytes;
use prost::Message;

use crate::{StorageError, Sweep};
use aft_core::{AttemptId, Key, Timestamp, Version};
use aft_wire::{ClaimedVersion, KeyClaims as StoredClaims};

/// Most claims on one key. When there are more, a commit waits until earlier ones are decided.
pub(super) const CLAIMS_MAX: usize = 128;

/// The claims on one key. A key without a claim object has no version and no claims.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyClaims {
    /// The latest version that is known to be committed. A claimed version may be newer, and may be committed, too.
    pub(super) latest: Option<Version>,
    /// The greatest timestamp of a guarded commit that relies on this key.
    floor: Timestamp,
    /// Versions that may be committed at any time. All are newer than `latest`.
    claims: BTreeSet<Version>,
}

/// What a commit needs from a key.
#[derive(Debug, Clone, Copy)]
pub(super) struct Need<'a> {
    pub key: &'a Key,
    /// The version of the commit.
    pub version: &'a Version,
    /// The version that the transaction has read. `None` if the commit does not rely on the key.
    pub read: Option<&'a Option<Version>>,
    pub is_written: bool,
}

/// What a key's claims say to a commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Admission {
    /// The commit gets what it needs as soon as these claims are stored.
    Granted(KeyClaims),
    /// The key has this newer version.
    Overtaken(Version),
    /// The timestamp of the commit is not greater than this one.
    Stale(Timestamp),
    /// First, the commit with this version must be decided.
    Waits(Version),
}

impl KeyClaims {
    /// Decides whether a commit may claim the key, or rely on it.
    pub(super) fn admit(&self, need: &Need<'_>) -> Admission {
        let Need { version, .. } = need;
        let mut next = self.clone();
        if need.is_written && self.claims.contains(version) {
            // An earlier sending of the same commit has claimed the key. What it needed then cannot have changed.
            return Admission::Granted(next);
        }
        if let (Some(read), Some(latest)) = (need.read, &self.latest)
            && read.as_ref() < Some(latest)
        {
            return Admission::Overtaken(latest.clone());
        }
        if need.is_written && version.timestamp <= self.floor {
            return Admission::Stale(self.floor);
        }
        if let Some(open) = self.in_the_way(need) {
            return Admission::Waits(open.clone());
        }
        if need.read.is_some() {
            next.floor = next.floor.max(version.timestamp);
        }
        if need.is_written {
            next.claims.insert((*version).clone());
        }
        Admission::Granted(next)
    }

    /// A claim that must be decided first. A commit waits only for older versions. So commits do not wait in a circle.
    fn in_the_way(&self, need: &Need<'_>) -> Option<&Version> {
        if need.read.is_none() && self.claims.len() < CLAIMS_MAX {
            return None;
        }
        // At most one attempt of an id is committed.
        let id = need.version.writer.transaction_id();
        let mut older = self.claims.range(..need.version);
        older.find(|claim| claim.writer.transaction_id() != id)
    }

    /// Notes that a version is committed. Claims on older versions do not matter any more: no commit relies on what was
    /// before this version.
    pub fn note_committed(&mut self, version: &Version) {
        if self.latest.as_ref() < Some(version) {
            self.latest = Some(version.clone());
        }
        self.claims.retain(|claim| Some(claim) > self.latest.as_ref());
    }

    /// Removes a claim whose version is never committed. Returns whether there was one.
    pub(super) fn release(&mut self, version: &Version) -> bool {
        self.claims.remove(version)
    }

    /// The claimed versions, the newest one first.
    pub fn claims(&self) -> Vec<Version> {
        self.claims.iter().rev().cloned().collect()
    }

    /// The latest version that is known to be committed.
    pub fn latest(&self) -> Option<&Version> {
        self.latest.as_ref()
    }

    /// Whether a sweep may remove these claims if the key has left the store. No node sends commits of that time any more.
    pub fn is_old(&self, sweep: &Sweep) -> bool {
        self.is_older_than(sweep.outcomes_before.min(sweep.superseded_before))
    }

    fn is_older_than(&self, time: Timestamp) -> bool {
        let versions = self.latest.iter().chain(&self.claims);
        self.floor < time && versions.into_iter().all(|version| version.timestamp < time)
    }

    /// The claims as they are stored. Empty if they say nothing.
    pub fn encode(&self) -> Bytes {
        let stored = |version: &Version| ClaimedVersion {
            id: version.writer.as_str().to_owned(),
            timestamp: version.timestamp.0.cast_signed(),
        };
        let message = StoredClaims {
            latest: self.latest.as_ref().map(stored),
            floor: self.floor.0.cast_signed(),
            claims: self.claims.iter().map(stored).collect(),
        };
        message.encode_to_vec().into()
    }

    /// Decodes stored claims. `name` says where they are stored, for errors.
    ///
    /// # Errors
    /// [`StorageError::Damaged`].
    pub fn decode(name: &str, stored: Bytes) -> Result<Self, StorageError> {
        let damaged = |why: String| StorageError::Damaged(format!("the claims {name}: {why}"));
        let version = |stored: ClaimedVersion| {
            let writer =
                AttemptId::parse(&stored.id).map_err(|error| damaged(error.to_string()))?;
            let timestamp = Timestamp(stored.timestamp.cast_unsigned());
            Ok::<_, StorageError>(Version { timestamp, writer })
        };
        let message = StoredClaims::decode(stored).map_err(|error| damaged(error.to_string()))?;
        Ok(Self {
            latest: message.latest.map(version).transpose()?,
            floor: Timestamp(message.floor.cast_unsigned()),
            claims: message.claims.into_iter().map(version).collect::<Result<_, _>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(timestamp: u64, id: &str) -> Version {
        Version { timestamp: Timestamp(timestamp), writer: AttemptId::parse(id).unwrap() }
    }

    /// The claims after a commit that read `read` and may write the key.
    fn admit(
        claims: &KeyClaims,
        version: &Version,
        read: Option<Option<&Version>>,
        is_written: bool,
    ) -> Admission {
        let key = Key::parse("k").unwrap();
        let read = read.map(Option::<&Version>::cloned);
        claims.admit(&Need { key: &key, version, read: read.as_ref(), is_written })
    }

    fn granted(admission: Admission) -> KeyClaims {
        match admission {
            Admission::Granted(claims) => claims,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_guarded_commit_keeps_its_place_free() {
        let (old, guarded) = (version(40, "old"), version(60, "guarded"));
        let mut claims = KeyClaims::default();
        claims.note_committed(&old);
        for is_written in [true, false] {
            let claims = granted(admit(&claims, &guarded, Some(Some(&old)), is_written));
            for timestamp in [50, 60] {
                let late = admit(&claims, &version(timestamp, "late"), None, true);
                assert_eq!(late, Admission::Stale(Timestamp(60)));
            }
            granted(admit(&claims, &version(61, "later"), None, true));
        }
        let missing = admit(&claims, &guarded, Some(None), false);
        assert_eq!(missing, Admission::Overtaken(old.clone()));
        claims.note_committed(&version(50, "newer"));
        let overtaken = admit(&claims, &guarded, Some(Some(&old)), true);
        assert_eq!(overtaken, Admission::Overtaken(version(50, "newer")));
    }

    #[test]
    fn a_guarded_commit_waits_for_older_claims_of_other_ids() {
        let (blind, own) = (version(50, "blind.1"), version(55, "guarded.1"));
        let claims = [&blind, &own].into_iter().fold(KeyClaims::default(), |claims, version| {
            granted(admit(&claims, version, None, true))
        });
        let guarded = version(60, "guarded.2");
        for is_written in [true, false] {
            assert_eq!(
                admit(&claims, &guarded, Some(None), is_written),
                Admission::Waits(blind.clone())
            );
            granted(admit(&claims, &version(49, "older"), Some(None), is_written));
        }
        granted(admit(&claims, &guarded, None, true));
        let mut decided = claims;
        assert!(decided.release(&blind) && !decided.release(&blind));
        let decided = granted(admit(&decided, &guarded, Some(None), true));
        assert_eq!(decided.claims(), [guarded.clone(), own]);
        assert_eq!(granted(admit(&decided, &guarded, Some(None), true)), decided, "a repetition");
    }

    #[test]
    fn the_number_of_claims_is_limited() {
        let mut claims = KeyClaims::default();
        for number in 0..CLAIMS_MAX as u64 {
            claims = granted(admit(&claims, &version(10 + number, "writer"), None, true));
        }
        let next = version(100, "next");
        assert_eq!(admit(&claims, &next, None, true), Admission::Waits(version(10, "writer")));
        claims.note_committed(&version(12, "writer"));
        assert_eq!(claims.claims().len(), CLAIMS_MAX - 3);
        granted(admit(&claims, &next, None, true));
    }

    #[test]
    fn claims_come_back() {
        let mut claims =
            granted(admit(&KeyClaims::default(), &version(7, "a.1"), Some(None), true));
        claims.note_committed(&version(5, "b"));
        assert_eq!(KeyClaims::decode("c/x", claims.encode()), Ok(claims.clone()));
        assert!(claims.is_older_than(Timestamp(8)) && !claims.is_older_than(Timestamp(7)));
        assert!(KeyClaims::decode("c/x", Bytes::from_static(b"\xff")).is_err());
    }
}
