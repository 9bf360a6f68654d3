//! Turns the reads and the session of a run into the messages of its record, and back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::foreign;
use crate::records::{AttemptName, Contents, ForeignRead, ListedRange, ReadCommit, SessionCommit};
use crate::sets::MEMBER_BYTES;
use aft_api::v1::Failure;
use aft_core::{
    AttemptId, Commit, ForeignPin, Key, KeyRange, Pinned, Timestamp, TransactionId, Version,
    WrittenKey,
};
use aft_node::{Origin, PackedReads, SessionToken};
use prost::Message;
use uuid::Uuid;

/// About the memory of a decoded key beside its text, and that of a decoded message.
const KEY_BYTES: usize = 64;
const MESSAGE_BYTES: usize = 256;

/// The commits in some tokens: whole records, or excerpts with all keys that were read.
pub(super) type Commits = BTreeMap<Version, Arc<Commit>>;

impl AttemptName {
    fn of(attempt: &AttemptId) -> Self {
        let pack = || {
            let (name, nonce) = attempt.as_str().split_once('.')?;
            let mut packed = Uuid::try_parse(name).ok()?.as_bytes().to_vec();
            if !attempt.is_first() {
                packed.extend(u64::from_str_radix(nonce, 16).ok()?.to_be_bytes());
            }
            let name = Self { packed: packed.into(), text: String::new() };
            (name.attempt().as_ref() == Some(attempt)).then_some(name)
        };
        pack().unwrap_or_else(|| Self { text: attempt.to_string(), ..Self::default() })
    }

    fn attempt(&self) -> Option<AttemptId> {
        let Some((uuid, nonce)) = self.packed.split_first_chunk() else {
            return AttemptId::parse(&self.text).ok();
        };
        let name = Uuid::from_bytes(*uuid).to_string();
        match nonce.try_into().map(u64::from_be_bytes) {
            Ok(nonce) => AttemptId::parse(&format!("{name}.{nonce:016x}")).ok(),
            Err(_) => Some(AttemptId::first(&TransactionId::parse(&name).ok()?)),
        }
    }
}

impl SessionCommit {
    pub(super) fn of(token: &SessionToken) -> Self {
        let attempt = Some(AttemptName::of(&token.attempt));
        let mut commit = Self { attempt, timestamp_ns: token.at.0, ..Self::default() };
        if let Some((origin, number)) = &token.place {
            commit.node = origin.node.to_string();
            commit.incarnation = origin.incarnation.to_string();
            commit.number = *number;
        }
        commit
    }

    pub(super) fn token(&self) -> Option<SessionToken> {
        let origin = Origin {
            node: self.node.as_str().into(),
            incarnation: self.incarnation.as_str().into(),
        };
        let place = (!self.node.is_empty()).then_some((origin, self.number));
        let attempt = self.attempt.as_ref()?.attempt()?;
        Some(SessionToken { attempt, at: Timestamp(self.timestamp_ns), place })
    }
}

/// Replaces the tokens of each incarnation by one cumulative token. A node without gossip then needs a log scan for them.
pub(super) fn shorten_session(session: &mut Vec<SessionCommit>) {
    let origin = |commit: &SessionCommit| (commit.node.clone(), commit.incarnation.clone());
    session.sort_by_key(|commit| (origin(commit), std::cmp::Reverse(commit.number)));
    session.dedup_by(|earlier, last| {
        let is_covered = !last.node.is_empty() && origin(earlier) == origin(last);
        if is_covered {
            last.timestamp_ns = SessionToken::CUMULATIVE.0;
        }
        is_covered
    });
}

impl ReadCommit {
    fn of(version: &Version) -> Self {
        let writer = Some(AttemptName::of(&version.writer));
        Self { timestamp_ns: version.timestamp.0, writer, ..Self::default() }
    }

    /// The message for some `pins` of one commit. It only names an excerpt, and a commit of more than `keys_max` keys.
    fn with_keys(pins: &[(&Key, &Arc<Commit>)], keys_max: usize) -> Option<Self> {
        let (_, commit) = pins.first()?;
        let mut message = Self::of(&commit.version);
        let mut keys: Vec<_> = pins.iter().filter_map(|(key, one)| one.written(key)).collect();
        message.read = texts(keys.iter().map(|written| &written.key));
        let is_excerpt = pins.iter().any(|(_, one)| !one.is_whole());
        if is_excerpt || commit.keys.len() > keys_max.max(keys.len()) {
            message.record_bytes = commit.record_bytes().max(1) as u64;
        } else {
            let is_read = |key: &Key| pins.binary_search_by(|(read, _)| (*read).cmp(key)).is_ok();
            let others: Vec<_> = commit.keys.iter().filter(|one| !is_read(&one.key)).collect();
            message.others = texts(others.iter().map(|written| &written.key));
            keys.extend(others);
        }
        if keys.iter().any(|written| written.expires != Timestamp::NEVER) {
            message.expires_ns = keys.iter().map(|written| written.expires.0).collect();
        }
        Some(message)
    }

    pub(super) fn version(&self) -> Option<Version> {
        let writer = self.writer.as_ref()?.attempt()?;
        Some(Version { timestamp: Timestamp(self.timestamp_ns), writer })
    }

    /// The first key that was read, with the version.
    pub(super) fn first_read(&self) -> Option<(Key, Version)> {
        Some((Key::parse(self.read.first()?).ok()?, self.version()?))
    }

    pub(super) fn is_named(&self) -> bool {
        self.record_bytes > 0
    }

    /// The commit with the keys that the message has. A read needs neither its node nor the marks of first versions.
    pub(super) fn commit(&self) -> Option<Commit> {
        Some(Commit::new(self.version()?, self.written()?, "".into()))
    }

    /// The excerpt of a commit that these messages name.
    pub(super) fn excerpt(messages: &[&Self]) -> Option<Commit> {
        let first = messages.first()?;
        let written: Option<Vec<_>> = messages.iter().map(|one| one.written()).collect();
        let record_bytes = usize::try_from(first.record_bytes).ok()?;
        Some(Commit::excerpt(first.version()?, written?.concat(), "".into(), record_bytes, None))
    }

    fn written(&self) -> Option<Vec<WrittenKey>> {
        let mut written = Vec::new();
        for (at, key) in self.read.iter().chain(&self.others).enumerate() {
            let expires = self.expires_ns.get(at).copied().map_or(Timestamp::NEVER, Timestamp);
            written.push(WrittenKey { key: Key::parse(key).ok()?, fresh: false, expires });
        }
        Some(written)
    }
}

impl Contents {
    /// Sets the pins. A commit of more than `keys_max` keys is only named.
    pub(super) fn set_commits(&mut self, reads: &PackedReads, keys_max: usize) {
        let mut by_version: BTreeMap<&Version, Vec<_>> = BTreeMap::new();
        for (key, pinned) in &reads.pins {
            if let Pinned::Committed(commit) = pinned {
                by_version.entry(&commit.version).or_default().push((key, commit));
            }
        }
        let commits = by_version.values().filter_map(|pins| ReadCommit::with_keys(pins, keys_max));
        self.commits = commits.collect();
    }

    /// The contents with all reads but the pins of commits.
    pub(super) fn of(reads: &PackedReads) -> Self {
        let foreign = reads.pins.iter().filter_map(|(key, pinned)| match *pinned {
            Pinned::Foreign(ForeignPin { timestamp, hash }) => {
                Some(ForeignRead { key: key.to_string(), timestamp, hash })
            }
            Pinned::Committed(_) => None,
        });
        let bound = |key: &Option<Key>| key.as_ref().map(Key::to_string).unwrap_or_default();
        let listed = reads.listed.iter().map(|range| ListedRange {
            prefix: range.prefix.clone(),
            after: bound(&range.after),
            up_to: bound(&range.up_to),
        });
        let forgotten = reads.forgotten.iter().map(|(key, version)| ReadCommit {
            read: vec![key.to_string()],
            ..ReadCommit::of(version)
        });
        Self {
            missing: texts(&reads.missing),
            foreign: foreign.collect(),
            listed: listed.collect(),
            appeared: texts(&reads.appeared),
            forgotten: forgotten.collect(),
            ..Self::default()
        }
    }

    /// The keys whose stored value this run has read first in its branch.
    pub(super) fn pinned_keys(&self) -> impl Iterator<Item = &str> {
        let committed = self.commits.iter().flat_map(|commit| &commit.read);
        committed.chain(self.foreign.iter().map(|read| &read.key)).map(String::as_str)
    }

    /// The keys that this run has read, beside the absent keys of its ranges.
    pub(super) fn read_keys(&self) -> impl Iterator<Item = &str> {
        let others = self.missing.iter().chain(&self.read_again).chain(&self.own_reads);
        self.pinned_keys().chain(others.map(String::as_str))
    }

    /// Whether this run has added a key to the read set. A failure has only the beginning of a long key.
    pub(super) fn has_read_stored(&self, key: &str) -> bool {
        let is_key =
            |read: &str| read.starts_with(key) && Failure::default().about(read).key == key;
        let mut read = self.pinned_keys().chain(self.missing.iter().map(String::as_str));
        read.any(is_key) || self.listed.iter().any(|range| range.contains(key))
    }

    /// Whether this run has read a key of a commit at an older state.
    pub(super) fn has_read_before(&self, commit: &Commit) -> bool {
        let is_written = |text: &String| key(text).is_ok_and(|key| commit.written(&key).is_some());
        let older =
            self.commits.iter().filter(|read| read.timestamp_ns < commit.version.timestamp.0);
        let pinned: BTreeSet<_> = self.pinned_keys().collect();
        let is_unlisted = |key: &str| {
            !pinned.contains(key) && self.listed.iter().any(|range| range.contains(key))
        };
        let mut of_users = commit.keys.iter().filter(|written| !written.key.is_result());
        older.flat_map(|read| &read.read).chain(&self.missing).any(is_written)
            || of_users.any(|written| is_unlisted(written.key.as_str()))
    }

    /// About the memory that a function needs for this record.
    pub(super) fn memory_bytes(&self) -> usize {
        let others: usize = self.commits.iter().map(|commit| commit.others.len()).sum();
        let writers: usize = self.writes.iter().map(|written| written.writers.len()).sum();
        let keys =
            self.read_keys().count() + others + writers + self.parents.len() + self.side_keys.len();
        let messages = self.writes.len()
            + self.additions.len()
            + self.merges.len()
            + self.commits.len()
            + self.listed.len()
            + self.session.len()
            + self.side_commits.len();
        let members: usize =
            self.merges.iter().map(|merge| merge.members.len() + merge.claims.len()).sum();
        2 * size_of::<Self>()
            + self.encoded_len()
            + members * MEMBER_BYTES
            + keys * KEY_BYTES
            + messages * MESSAGE_BYTES
    }
}

impl ListedRange {
    pub(super) fn range(&self) -> KeyRange {
        let after = Key::parse(&self.after).ok();
        KeyRange { prefix: self.prefix.clone(), after, up_to: Key::parse(&self.up_to).ok() }
    }

    pub(super) fn contains(&self, key: &str) -> bool {
        key > self.after.as_str() && self.reaches(key)
    }

    fn reaches(&self, key: &str) -> bool {
        key.starts_with(&self.prefix) && (self.up_to.is_empty() || key <= self.up_to.as_str())
    }

    /// The entries of a map whose keys lie in this range.
    pub(super) fn entries_of<'k, 'm, T>(
        &'k self,
        map: &'m BTreeMap<&'k str, T>,
    ) -> impl Iterator<Item = (&'k str, &'m T)> {
        let from_start =
            map.range(self.prefix.as_str().max(&self.after)..).map(|(key, value)| (*key, value));
        from_start.take_while(|(key, _)| self.reaches(key)).filter(|(key, _)| self.contains(key))
    }
}

pub(super) fn texts<'a>(keys: impl IntoIterator<Item = &'a Key>) -> Vec<String> {
    keys.into_iter().map(Key::to_string).collect()
}

pub(super) fn key(text: &str) -> Result<Key, Failure> {
    Key::parse(text).map_err(|_| foreign())
}

pub(super) fn keys<'a>(texts: impl Iterator<Item = &'a String>) -> Result<Vec<Key>, Failure> {
    texts.map(|text| key(text)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_attempt_keeps_its_name() {
        let uuid = "0193f2a4-5b6c-7d8e-9f01-23456789abcd";
        for (text, bytes) in [
            (format!("{uuid}.00000000af7a77e5"), 16),
            (format!("{uuid}.0123456789abcdef"), 24),
            (format!("{uuid}.0"), 0),
            (format!("{}.0123456789abcdef", uuid.to_uppercase()), 0),
            (uuid.to_owned(), 0),
            ("order-17.0123456789abcdef".to_owned(), 0),
        ] {
            let attempt = AttemptId::parse(&text).unwrap();
            let name = AttemptName::of(&attempt);
            assert_eq!((name.attempt(), name.packed.len()), (Some(attempt), bytes));
        }
    }
}
