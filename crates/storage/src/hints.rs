//! Hints: the store tells subscribers that a commit has taken effect, so that they need not poll.
//!
//! A hint only says "look now". It may be lost, late or needless, so no promise rests on it.

use std::collections::BTreeSet;
use std::fmt::Write;

use futures_util::stream::BoxStream;
use xxhash_rust::xxh3::Xxh3;

use crate::ready::{LANE_HOLD, QueueKey, tag};
use aft_core::reserved::{LOCKS, STEM};
use aft_core::{Commit, Timestamp};

/// With more subjects, a hint concerns everybody.
const SUBJECTS_MAX: usize = 64;
/// The folder of the keys that change when a lock changes hands, below [`LOCKS`].
pub const FENCES: &str = "fence/";

/// The hints of one subscription. The stream ends with its connection.
pub type Hints = BoxStream<'static, Hint>;

/// Which commits a subscriber hears of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// Those with a [`Subject`]: they matter to consumers or to waiters for a lock.
    Work,
    /// All commits.
    Commits,
}

impl Reach {
    /// The last part of the name of a channel.
    pub fn name(self) -> &'static str {
        match self {
            Self::Work => "work",
            Self::Commits => "commits",
        }
    }
}

/// The digest of something that is waited for. A hint has no names, so it tells other users of the server nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subject(u64);

impl Subject {
    const EVERYTHING: Self = Self(0);

    fn of(parts: &[&str]) -> Self {
        let mut hash = Xxh3::new();
        for part in parts {
            hash.update(part.as_bytes());
            hash.update(&[0]);
        }
        Self(hash.digest())
    }

    /// A topic has a new message, or one was cancelled.
    pub fn topic(topic: &str) -> Self {
        Self::of(&["topic", topic])
    }

    /// A message or a lane of a group may be free again, or the group has changed.
    pub fn group(topic: &str, group: &str) -> Self {
        Self::of(&["group", topic, group])
    }

    /// A transaction or another node has acknowledged a message, which makes room in a pool.
    pub fn pools(topic: &str, group: &str) -> Self {
        Self::of(&["pools", topic, group])
    }

    /// The lock with this fence key has changed hands.
    pub fn lock(fence: &str) -> Self {
        Self::of(&["lock", fence])
    }
}

/// Tells of one or more commits.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Hint {
    subjects: BTreeSet<Subject>,
}

impl Hint {
    /// The hint of a commit.
    pub fn of(commit: &Commit) -> Self {
        Self::of_keys(commit.keys.iter().map(|one| (one.key.as_str(), one.expires == Timestamp(0))))
    }

    /// The hint of a commit with these keys. The flag says whether the commit deletes the key.
    pub fn of_keys<'a>(keys: impl Iterator<Item = (&'a str, bool)>) -> Self {
        let (mut subjects, mut of_transactions) = (BTreeSet::new(), BTreeSet::new());
        let mut is_round = false;
        for (key, is_deleted) in keys.filter(|(key, _)| key.starts_with(STEM)) {
            if key.strip_prefix(LOCKS).is_some_and(|name| name.starts_with(FENCES)) {
                subjects.insert(Subject::lock(key));
            }
            let Some((topic, meaning)) = QueueKey::parse(key) else { continue };
            is_round |= matches!(meaning, QueueKey::Consumer | QueueKey::Group(_));
            // The removal of handled messages is no cancellation.
            is_round |= is_deleted && matches!(meaning, QueueKey::Acknowledgement(..));
            // The usual delivery and its acknowledgement wake no consumer: they leave no work for others.
            match (meaning, is_deleted) {
                (QueueKey::Message(_), false) => subjects.insert(Subject::topic(topic)),
                // A cancelled message may have paused its lane. Only delayed messages can be cancelled.
                (QueueKey::Message(id), true) if tag(id, 'd').is_some() => {
                    of_transactions.insert(Subject::topic(topic))
                }
                (QueueKey::Acknowledgement(group, _), false) => {
                    of_transactions.insert(Subject::pools(topic, group))
                }
                // That is how a round says that it has made room in the pool of another node.
                (QueueKey::History(group, _), true) => {
                    subjects.insert(Subject::pools(topic, group))
                }
                (QueueKey::History(group, _), false) | (QueueKey::Group(group), _) => {
                    subjects.insert(Subject::group(topic, group))
                }
                (QueueKey::Hold(group, name), true) if name.starts_with(LANE_HOLD) => {
                    subjects.insert(Subject::group(topic, group))
                }
                _ => false,
            };
        }
        if !is_round {
            subjects.append(&mut of_transactions);
        }
        let mut hint = Self::default();
        hint.merge(Self { subjects });
        hint
    }

    /// The hint for somebody who may have missed any hint.
    pub fn everything() -> Self {
        Self { subjects: [Subject::EVERYTHING].into() }
    }

    /// Whether subscribers of [`Reach::Work`] get this hint.
    pub fn has_work(&self) -> bool {
        !self.subjects.is_empty()
    }

    /// Whether those who wait for a subject should look.
    pub fn concerns(&self, subject: Subject) -> bool {
        self.subjects.contains(&subject) || self.subjects.contains(&Subject::EVERYTHING)
    }

    /// Makes one hint of two.
    pub fn merge(&mut self, mut other: Self) {
        self.subjects.append(&mut other.subjects);
        if self.subjects.len() > SUBJECTS_MAX {
            *self = Self::everything();
        }
    }

    /// The text of the hint: the number of the sending process, and the subjects.
    pub fn encode(&self, sender: u64) -> String {
        let mut text = format!("{sender:x}");
        // Writing to a string cannot fail.
        self.subjects.iter().for_each(|subject| _ = write!(text, " {:x}", subject.0));
        text
    }

    /// The hint in a text. `None` if the process `receiver` has sent it itself, or if the text is no hint.
    pub fn decode(text: &str, receiver: u64) -> Option<Self> {
        let number = |word| u64::from_str_radix(word, 16).ok();
        let mut numbers = text.split(' ').map(number);
        numbers.next()?.filter(|sender| *sender != receiver)?;
        let subjects = numbers.take(SUBJECTS_MAX).map(|number| number.map(Subject));
        Some(Self { subjects: subjects.collect::<Option<_>>()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CANCELLED: &str = "_aft.messages/t.delayed/1~d~01234567";

    fn hint(keys: &[(&str, bool)]) -> Hint {
        Hint::of_keys(keys.iter().copied())
    }

    #[test]
    fn only_a_commit_that_leaves_work_has_subjects() {
        let acknowledgement = ("_aft.acknowledged/t/1/g", false);
        let consumer = ("_aft.groups/.state/t/g/c/ada", false);
        let delivery = [acknowledgement, consumer, ("_aft.groups/.state/t/g/m/1", true)];
        assert!(!hint(&delivery).has_work());
        assert!(!hint(&[consumer, (CANCELLED, true)]).has_work());
        assert!(!hint(&[(CANCELLED, true), (acknowledgement.0, true)]).has_work());
        assert!(!hint(&[("order/17", false), ("_aft.messages/t/1", true)]).has_work());
        for (keys, subject) in [
            (&[("_aft.messages/t.delayed/1", false)][..], Subject::topic("t")),
            (&[(CANCELLED, true)], Subject::topic("t")),
            (&[acknowledgement], Subject::pools("t", "g")),
            (&[consumer, ("_aft.acknowledged/t/1/g.deliveries", true)], Subject::pools("t", "g")),
            (&[consumer, ("_aft.acknowledged/t/1/g.deliveries", false)], Subject::group("t", "g")),
            (&[consumer, ("_aft.groups/.state/t/g/k/YQ", true)], Subject::group("t", "g")),
            (&[("_aft.groups/.state/t/g", false)], Subject::group("t", "g")),
            (&[("_aft.groups/.locks/fence/l", true)], Subject::lock("_aft.groups/.locks/fence/l")),
        ] {
            assert_eq!(hint(keys).subjects, [subject].into(), "{keys:?}");
        }
    }

    #[test]
    fn a_hint_is_short_and_reaches_only_others() {
        let keys: Vec<_> = (0..1000).map(|topic| format!("_aft.messages/{topic}/1")).collect();
        let wide = Hint::of_keys(keys.iter().map(|key| (key.as_str(), false)));
        assert_eq!(wide.encode(7), "7 0");
        assert!(wide.concerns(Subject::topic("999")));
        let narrow = hint(&[("_aft.messages/t/1", false)]);
        assert_eq!(Hint::decode(&narrow.encode(7), 8), Some(narrow.clone()));
        assert_eq!(Hint::decode(&narrow.encode(7), 7), None);
        assert_eq!(Hint::decode("no hint", 7), None);
    }
}
