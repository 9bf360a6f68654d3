//! The keys of the queue. The door writes them, and [ready lists](crate::ready) and [hints](crate::hints) are derived from them.
//!
//! | key | value |
//! | --- | --- |
//! | `_aft.messages/TOPIC/ID` | the payload. [Ids](ids) sort by the time at which the message is due |
//! | `_aft.groups/TOPIC/GROUP` | none; the group exists while the key does |
//! | `_aft.groups/TOPIC.declared/GROUP` | the `Declaration` |
//! | `_aft.groups/.state/TOPIC/GROUP` | the `GroupState`: consumers, and the messages that they hold |
//! | `_aft.groups/.state/TOPIC/GROUP/c/NAME` | a `Consumer` with a record of its own |
//! | `_aft.groups/.state/TOPIC/GROUP/m/ID`, `…/k/KEY` | a lease record: the name of such a consumer |
//! | `_aft.groups/.state/TOPIC.paused/GROUP` | none; the group is paused while the key exists |
//! | `_aft.groups/.lost/TOPIC/GROUP/NUMBER` | a part of the `LostReceipts` |
//! | `_aft.acknowledged/TOPIC/ID/GROUP` | none; the group has handled the message |
//! | `_aft.acknowledged/TOPIC/ID/GROUP.deliveries` | the `History` of a message that has come back |
//! | `_aft.acknowledged/TOPIC/ID/.deliveries` | the history that a dead letter has brought along |
//!
//! Topics and groups are escaped, so they have neither a dot nor a slash. The keys of a delayed message have `TOPIC.delayed` in
//! place of `TOPIC`.

pub mod ids;

use xxhash_rust::xxh3::xxh3_64;

use aft_core::reserved::{ACKNOWLEDGED, GROUPS, LOCKS, MESSAGES};

/// Follows the topic in the keys of declarations.
pub const DECLARED: &str = ".declared";
/// Follows the topic in the key of a pause.
pub const PAUSED: &str = ".paused/";
/// Begins the name of a consumer's record.
pub const CONSUMER: &str = "c/";
/// Follows the topic in the keys of delayed messages.
pub const DELAYED: &str = ".delayed";
/// The folder of the groups' states, below [`GROUPS`].
pub const STATES: &str = ".state/";
/// Follows the group in the key of a message's history.
pub const HISTORY: &str = ".deliveries";
/// Begins the name of a hold on a lane.
pub const LANE_HOLD: &str = "k/";
/// Begins the name of a hold on a message without a lane.
pub const MESSAGE_HOLD: &str = "m/";

/// A group of a topic. It is all that names a ready list.
pub type Group = ListName;

/// Names a group, and its ready list.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListName {
    /// The escaped topic.
    pub topic: String,
    /// The escaped name of the group.
    pub group: String,
    /// Stands for both names in ids, receipts and ready lists.
    pub digest: String,
}

impl ListName {
    /// The group with these escaped names.
    pub fn new(topic: &str, name: &str) -> Self {
        let digest = format!("{:016x}", xxh3_64(format!("{topic}/{name}").as_bytes()));
        Self { topic: topic.to_owned(), group: name.to_owned(), digest }
    }

    /// The escaped name of the group.
    pub fn name(&self) -> &str {
        &self.group
    }

    /// Whether a message of the topic is for this group.
    pub fn gets(&self, id: &str) -> bool {
        ids::tag(id, 'o').is_none_or(|digest| digest == self.digest)
    }

    /// The group exists while this key has a value.
    pub fn key(&self) -> String {
        [GROUPS, &self.topic, "/", &self.group].concat()
    }

    /// The key of the group's settings.
    pub fn declaration_key(&self) -> String {
        [GROUPS, &self.topic, DECLARED, "/", &self.group].concat()
    }

    /// The key of the group's consumers, unless they have records of their own.
    pub fn state_key(&self) -> String {
        [GROUPS, STATES, &self.topic, "/", &self.group].concat()
    }

    /// The group is paused while this key has a value. No declaration and no round writes the key.
    pub fn pause_key(&self) -> String {
        [GROUPS, STATES, &self.topic, PAUSED, &self.group].concat()
    }

    /// The keys that concern the whole group: existence, declaration, state and pause.
    pub fn own_keys(&self) -> Vec<String> {
        vec![self.key(), self.declaration_key(), self.state_key(), self.pause_key()]
    }

    /// The prefix of the parts of the lost receipts.
    pub fn lost_prefix(&self) -> String {
        [GROUPS, ".lost/", &self.topic, "/", &self.group, "/"].concat()
    }

    /// The key of a consumer's record or of a lease record, by its name below the group's state.
    pub fn hold_key(&self, name: &str) -> String {
        [GROUPS, STATES, &self.topic, "/", &self.group, "/", name].concat()
    }

    /// All messages with one key have one lease record. So no consumer gets a message that commits late, while a later one is held.
    pub fn lease_key(&self, id: &str) -> String {
        self.hold_key(
            &ids::ordering_key(id).map_or([MESSAGE_HOLD, id], |lane| [LANE_HOLD, lane]).concat(),
        )
    }

    /// The key of a message of the topic.
    pub fn message_key(&self, id: &str) -> String {
        message_key(&self.topic, id)
    }

    /// The key of the group's acknowledgement of a message.
    pub fn acknowledgement_key(&self, id: &str) -> String {
        [ACKNOWLEDGED, &self.topic, folder_of(id), "/", id, "/", &self.group].concat()
    }

    /// The key of the past deliveries of a message in this group.
    pub fn history_key(&self, id: &str) -> String {
        self.acknowledgement_key(id) + HISTORY
    }

    /// The keys that decide about the delivery of a message: lease record, acknowledgement, history and payload.
    pub fn keys_of(&self, id: &str) -> [String; 4] {
        [
            self.lease_key(id),
            self.acknowledgement_key(id),
            self.history_key(id),
            self.message_key(id),
        ]
    }
}

/// The prefix of the messages of an escaped topic. `folder` is empty, or [`DELAYED`].
pub fn messages_of(topic: &str, folder: &str) -> String {
    [MESSAGES, topic, folder, "/"].concat()
}

/// The key of a message of an escaped topic.
pub fn message_key(topic: &str, id: &str) -> String {
    [MESSAGES, topic, folder_of(id), "/", id].concat()
}

/// The key of the history that a dead letter has brought along. It is that of a group without a name.
pub fn causes_key(topic: &str, id: &str) -> String {
    [ACKNOWLEDGED, topic, "/", id, "/", HISTORY].concat()
}

fn folder_of(id: &str) -> &'static str {
    if ids::is_delayed(id) { DELAYED } else { "" }
}

/// What a written key means to the groups of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueueKey<'a> {
    /// The message with this id.
    Message(&'a str),
    /// The acknowledgement of a group for the message with this id.
    Acknowledgement(&'a str, &'a str),
    /// The history of a group for the message with this id.
    History(&'a str, &'a str),
    /// The hold of a group with this name.
    Hold(&'a str, &'a str),
    /// The record of one consumer of a shared group.
    Consumer,
    /// The existence, the declaration or the state of a group.
    Group(&'a str),
}

impl<'a> QueueKey<'a> {
    /// The topic and the meaning of a key. `None` if the key is not about a topic.
    pub fn parse(key: &'a str) -> Option<(&'a str, Self)> {
        // An escaped topic has no dot, so the dot begins the name of a folder.
        let topic_in = |folder: &'a str| folder.split('.').next().filter(|name| !name.is_empty());
        if let Some(rest) = key.strip_prefix(MESSAGES) {
            let (folder, id) = rest.split_once('/')?;
            return Some((topic_in(folder)?, Self::Message(id)));
        }
        if let Some(rest) = key.strip_prefix(ACKNOWLEDGED) {
            let (folder, rest) = rest.split_once('/')?;
            let (id, group) = rest.split_once('/')?;
            let meaning = match group.strip_suffix(HISTORY) {
                Some(group) => Self::History(group, id),
                None => Self::Acknowledgement(group, id),
            };
            return Some((topic_in(folder)?, meaning));
        }
        let rest = key.strip_prefix(GROUPS)?;
        let (folder, rest) = rest.strip_prefix(STATES).unwrap_or(rest).split_once('/')?;
        let meaning = match rest.split_once('/') {
            None => Self::Group(rest),
            Some((group, name)) if name.starts_with(LANE_HOLD) => Self::Hold(group, name),
            Some((group, name)) if name.starts_with(MESSAGE_HOLD) => Self::Hold(group, name),
            Some(_) => Self::Consumer,
        };
        Some((topic_in(folder)?, meaning))
    }
}

/// Whether a key is that of a dead letter or a redriven message, whose payload the store has taken before.
pub fn is_moved_message(key: &str) -> bool {
    key.starts_with(MESSAGES) && ids::tag(key, 'i').is_some()
}

/// Whether a key needs a floor from a commit that guards the key and does not write it.
///
/// The queue goes by the order in which the store decides commits, so a later write may have a smaller timestamp. But a user's
/// transaction can cancel a delayed message, and the timestamps give the serial order of such transactions.
pub fn read_needs_floor(key: &[u8]) -> bool {
    let key = str::from_utf8(key).unwrap_or_default();
    let is_plain_message = key.starts_with(MESSAGES) && !key.contains(DELAYED);
    let is_of_group = key.starts_with(GROUPS) && !key.starts_with(LOCKS);
    !(is_plain_message || is_of_group || key.starts_with(ACKNOWLEDGED))
}

/// Whether a key needs a floor from a commit that guards the key and writes it.
///
/// Such a floor lifts a later write that has not read the key above this one. Each writer of a consumer's record has read that
/// record, and so has each writer of its leases, which change together with it. All acknowledgements of a message are equal.
fn update_needs_floor(key: &[u8]) -> bool {
    let key = str::from_utf8(key).unwrap_or_default();
    let in_states = key.strip_prefix(GROUPS).and_then(|rest| rest.strip_prefix(STATES));
    let in_group = in_states.and_then(|rest| rest.splitn(3, '/').nth(2)).unwrap_or_default();
    let is_of_consumer =
        [CONSUMER, LANE_HOLD, MESSAGE_HOLD].iter().any(|kind| in_group.starts_with(kind));
    let is_acknowledgement = key.starts_with(ACKNOWLEDGED) && !key.ends_with(HISTORY);
    !(is_of_consumer || is_acknowledgement)
}

/// Whether a key needs a floor from a commit that guards the key.
#[doc(hidden)]
pub fn needs_floor(key: &[u8], is_written: bool) -> bool {
    read_needs_floor(key) || is_written && update_needs_floor(key)
}
