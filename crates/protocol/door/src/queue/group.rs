//! A group of a topic: its keys, its receipts and its settings.

use std::time::Duration;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::{NS_PER_MS, ids, key, list_up_to, record_in, split_by_value};
use crate::Caller;
use crate::failure::invalid;
use crate::records::{Declaration, Delivery, History};
use crate::task::Task;
use aft_api::ids::escaped;
use aft_api::reserved::{ACKNOWLEDGED, GROUPS, MESSAGES};
use aft_api::v1::Failure;
use aft_core::Key;
use aft_core::key::KEY_BYTES_MAX;
use aft_storage::ready::HISTORY;

pub(super) use aft_storage::ready::{DELAYED, STATES};

/// For so long, messages wait for a group that was not declared and does not consume.
pub(super) const GROUP_LIFETIME: Duration = Duration::from_secs(7 * 86_400);
/// Follows the topic in the keys of declarations.
pub(super) const DECLARED: &str = ".declared";
/// Follows the topic in the key of a pause.
pub(super) const PAUSED: &str = ".paused/";
/// The folder of the groups' lost receipts, below [`GROUPS`].
const LOST: &str = ".lost/";

const DEFAULT_PAUSE_MS: u32 = 1_000;
const DEFAULT_PAUSE_MAX_MS: u32 = 300_000;
/// A time that is further ahead comes from a clock that has been corrected since.
const AHEAD_MAX_NS: u64 = 60_000 * NS_PER_MS;

/// A group of a topic, with both names escaped.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Group {
    pub(super) topic: String,
    pub(super) name: String,
    /// Stands for both names in ids and receipts.
    pub(super) digest: String,
}

/// Names one delivery of a message.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Receipt {
    pub(super) id: String,
    pub(super) number: u32,
}

impl Receipt {
    pub(super) fn names(&self, delivery: &Delivery) -> bool {
        delivery.message_id == self.id && delivery.number == self.number
    }
}

/// A part of a topic's messages, as one group sees it.
pub(super) struct Page {
    pub(super) open: Vec<String>,
    pub(super) handled: Vec<String>,
    pub(super) next: Option<String>,
}

impl Group {
    pub(super) fn new(topic: &str, name: &str) -> Self {
        let digest = format!("{:016x}", xxh3_64(format!("{topic}/{name}").as_bytes()));
        Self { topic: topic.to_owned(), name: name.to_owned(), digest }
    }

    /// The group with these names of a request, for a caller that may consume.
    pub(super) fn writable(topic: &str, name: &str, caller: &Caller) -> Result<Self, Failure> {
        Ok(Self::new(&writable(topic, caller)?, &checked(name, "group")?))
    }

    pub(super) fn key(&self) -> Result<Key, Failure> {
        key(&[GROUPS, &self.topic, "/", &self.name])
    }

    pub(super) fn declaration_key(&self) -> Result<Key, Failure> {
        key(&[GROUPS, &self.topic, DECLARED, "/", &self.name])
    }

    pub(super) fn state_key(&self) -> Result<Key, Failure> {
        key(&[GROUPS, STATES, &self.topic, "/", &self.name])
    }

    /// The group is paused while this key has a value. No declaration and no round writes the key.
    pub(super) fn pause_key(&self) -> Result<Key, Failure> {
        key(&[GROUPS, STATES, &self.topic, PAUSED, &self.name])
    }

    /// The prefix of the parts of the lost receipts.
    pub(super) fn lost_prefix(&self) -> String {
        [GROUPS, LOST, &self.topic, "/", &self.name, "/"].concat()
    }

    pub(super) fn acknowledgement_key(&self, id: &str) -> Result<Key, Failure> {
        key(&[ACKNOWLEDGED, &self.topic, folder_of(id), "/", id, "/", &self.name])
    }

    pub(super) fn history_key(&self, id: &str) -> Result<Key, Failure> {
        key(&[ACKNOWLEDGED, &self.topic, folder_of(id), "/", id, "/", &self.name, HISTORY])
    }

    /// Whether a message of the topic is for this group.
    pub(super) fn gets(&self, id: &str) -> bool {
        ids::only_for(id).is_none_or(|digest| digest == self.digest)
    }

    pub(super) fn receipt_text(&self, id: &str, number: u32) -> String {
        format!("{}.{number}.{id}", self.digest)
    }

    pub(super) fn receipt(&self, text: &str) -> Result<Receipt, Failure> {
        let rest = text.strip_prefix(&self.digest).and_then(|rest| rest.strip_prefix('.'));
        let receipt = rest.and_then(|rest| rest.split_once('.')).and_then(|(number, id)| {
            Some(Receipt { id: id.to_owned(), number: number.parse().ok()? })
        });
        let why = "this is not the receipt of a message of this topic and group";
        receipt.filter(|receipt| self.is_id(&receipt.id)).ok_or_else(|| invalid("receipt", why))
    }

    /// Whether a client's text can be the id of a message.
    pub(super) fn is_id(&self, id: &str) -> bool {
        !id.is_empty() && !id.contains('/') && self.history_key(id).is_ok()
    }

    /// Those of these ids whose messages are stored for this group, and not handled.
    pub(super) async fn unhandled(
        &self,
        task: &Task,
        mut ids: Vec<String>,
    ) -> Result<Vec<String>, Failure> {
        ids.retain(|id| self.is_id(id) && self.gets(id));
        let (_, open) = split_by_value(task, ids, |id| self.acknowledgement_key(id)).await?;
        let mut stored = Vec::new();
        // The reads bring the payloads.
        for ids in open.chunks(16) {
            stored.extend(
                split_by_value(task, ids.to_vec(), |id| message_key(&self.topic, id)).await?.0,
            );
        }
        Ok(stored)
    }

    /// Lists messages of one folder of the topic, and looks up which of them the group has handled.
    pub(super) async fn page(
        &self,
        task: &Task,
        folder: &str,
        (after, up_to): (&str, Option<&str>),
        limit: usize,
    ) -> Result<Page, Failure> {
        let prefix = messages_of(&self.topic, folder);
        let (ids, next) = list_up_to(task, &prefix, after, up_to, limit).await?;
        let (own, foreign): (Vec<_>, Vec<_>) = ids.into_iter().partition(|id| self.gets(id));
        let (mut handled, open) =
            split_by_value(task, own, |id| self.acknowledgement_key(id)).await?;
        handled.extend(foreign);
        Ok(Page { open, handled, next })
    }
}

fn folder_of(id: &str) -> &'static str {
    if ids::is_delayed(id) { DELAYED } else { "" }
}

/// The prefix of the messages of an escaped topic. `folder` is empty, or [`DELAYED`].
pub(super) fn messages_of(topic: &str, folder: &str) -> String {
    [MESSAGES, topic, folder, "/"].concat()
}

pub(super) fn message_key(topic: &str, id: &str) -> Result<Key, Failure> {
    key(&[MESSAGES, topic, folder_of(id), "/", id])
}

/// The key of the history that a dead letter has brought along. It is that of a group without a name.
pub(super) fn causes_key(topic: &str, id: &str) -> Result<Key, Failure> {
    key(&[ACKNOWLEDGED, topic, "/", id, "/", HISTORY])
}

/// Escapes a topic. The right to write the keys of its messages is the right to emit and to consume.
pub(super) fn writable(topic: &str, caller: &Caller) -> Result<String, Failure> {
    let topic = checked(topic, "topic")?;
    caller.may_write(&messages_of(&topic, "")).map(|()| topic)
}

pub(super) fn readable(topic: &str, caller: &Caller) -> Result<String, Failure> {
    let topic = checked(topic, "topic")?;
    caller.may_read(&messages_of(&topic, "")).map(|()| topic)
}

/// Checks the right to a group's dead-letter topic. The caller has not named that topic, so the refusal does not either.
pub(super) fn hiding_topic(right: Result<(), Failure>) -> Result<(), Failure> {
    let why = "the token gives no right to the dead-letter topic of this group";
    right.map_err(|failure| Failure::new(failure.error_code(), &failure.reason, why))
}

/// Escapes the name of a topic or group. Two names and an id must fit into a key.
pub(super) fn checked(name: &str, what: &str) -> Result<String, Failure> {
    const BYTES_MAX: usize = KEY_BYTES_MAX / 16;
    if name.is_empty() || name.len() > BYTES_MAX {
        let why = format!("the {what} must not be empty, and has at most {BYTES_MAX} bytes");
        return Err(invalid(what, why));
    }
    Ok(escaped(name))
}

/// The name of a topic or group as its user has given it.
pub(super) fn unescaped(name: &str) -> String {
    let mut parts = name.split('=');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2).unwrap_or(("", part));
        bytes.extend(u8::from_str_radix(digits, 16));
        bytes.extend(rest.as_bytes());
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

pub(super) fn is_far_ahead(time_ns: u64, now_ns: u64) -> bool {
    time_ns.saturating_sub(now_ns) > AHEAD_MAX_NS
}

impl Declaration {
    pub(super) fn first_pause_ms(&self) -> u32 {
        match (self.pause_ms, self.pause_max_ms) {
            (0, 0) => DEFAULT_PAUSE_MS,
            (0, longest) => DEFAULT_PAUSE_MS.min(longest),
            (first, _) => first,
        }
    }

    pub(super) fn longest_pause_ms(&self) -> u32 {
        match self.pause_max_ms {
            0 => DEFAULT_PAUSE_MAX_MS.max(self.pause_ms),
            longest => longest,
        }
    }

    /// The pause after the delivery with this count has failed.
    pub(super) fn pause_ms_after(&self, count: u32) -> u32 {
        let factor = 2_u32.saturating_pow(count.saturating_sub(1));
        self.first_pause_ms().saturating_mul(factor).min(self.longest_pause_ms())
    }

    /// Whether a message with this number of deliveries is a dead letter.
    pub(super) fn is_exhausted_by(&self, count: u32) -> bool {
        (1..=count).contains(&self.deliveries_max)
    }
}

impl History {
    pub(super) fn of(value: Option<&Bytes>) -> Self {
        // No record begins with a digit, so this is the count of an earlier release.
        match value.and_then(|text| std::str::from_utf8(text).ok()?.parse().ok()) {
            Some(count) => Self { count, ..Self::default() },
            None => record_in(value),
        }
    }

    /// The end of the pause, unless the pause is over.
    pub(super) fn paused_until_ns(&self, now_ns: u64) -> Option<u64> {
        let end = self.failed_ns.saturating_add(u64::from(self.pause_ms) * NS_PER_MS);
        (now_ns < end && !is_far_ahead(self.failed_ns, now_ns)).then_some(end)
    }
}
