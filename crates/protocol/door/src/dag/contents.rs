//! Turns the reads and the session of a transaction into the messages of a token, and back.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::records::{AttemptName, Contents, ForeignRead, ListedRange, ReadCommit, SessionCommit};
use aft_core::{
    AttemptId, Commit, ForeignPin, Key, KeyRange, Pinned, Timestamp, TransactionId, Version,
    WrittenKey,
};
use aft_node::{Origin, PackedReads, SessionToken};
use uuid::Uuid;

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
            own_reads: texts(&reads.own_reads),
            forgotten: forgotten.collect(),
            ..Self::default()
        }
    }

    /// The reads, given the records of all their commits.
    pub(super) fn reads(&self, commits: &Commits) -> Option<PackedReads> {
        let mut pins = Vec::new();
        for message in &self.commits {
            let commit = commits.get(&message.version()?)?;
            let pinned = |key: Key| (key, Pinned::Committed(commit.clone()));
            pins.extend(keys(&message.read)?.into_iter().map(pinned));
        }
        for ForeignRead { key, timestamp, hash } in self.foreign.iter().cloned() {
            pins.push((Key::parse(&key).ok()?, Pinned::Foreign(ForeignPin { timestamp, hash })));
        }
        let listed = self.listed.iter().map(|range| KeyRange {
            prefix: range.prefix.clone(),
            after: Key::parse(&range.after).ok(),
            up_to: Key::parse(&range.up_to).ok(),
        });
        let forgotten = |one: &ReadCommit| Some((keys(&one.read)?.pop()?, one.version()?));
        Some(PackedReads {
            pins,
            missing: keys(&self.missing)?,
            appeared: keys(&self.appeared)?,
            listed: listed.collect(),
            forgotten: self.forgotten.iter().map(forgotten).collect::<Option<_>>()?,
            own_reads: keys(&self.own_reads)?,
        })
    }
}

pub(super) fn texts<'a>(keys: impl IntoIterator<Item = &'a Key>) -> Vec<String> {
    keys.into_iter().map(Key::to_string).collect()
}

pub(super) fn keys(texts: &[String]) -> Option<Vec<Key>> {
    texts.iter().map(|text| Key::parse(text).ok()).collect()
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
