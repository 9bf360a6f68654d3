//! Ready lists: for each group of a topic, the store keeps the ids of the messages that the group has not handled.
//!
//! A list is an index. The store derives it from the keys of the queue, whichever version of aft has written them, and builds it
//! anew if it is missing. A [`Pick`] brings the list up to date, and takes messages from it, in one step. So a pick sees every
//! commit that was acknowledged before it, and its cost does not depend on the handled, delayed and blocked messages.
//!
//! In a shared group, a pick also *reserves* its messages for a moment, so that other nodes get other ones. That only spares
//! conflicts: a guarded commit of the node decides who holds a message.
//!
//! [`Lists`] is the definition of what a pick does. PostgreSQL and Redis do the same in a function and a script.

mod list;
mod local;

use crate::LatestVersion;
use aft_core::Key;
use aft_core::reserved::{ACKNOWLEDGED, GROUPS, MESSAGES};

pub use list::Lists;
pub use local::LocalLists;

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
/// The length of the random end of an id.
const RANDOM_DIGITS: usize = 8;
/// The first digits of an id are its due time in milliseconds.
const MS_DIGITS: usize = 14;

/// Names the list of a group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListName {
    /// The escaped topic.
    pub topic: String,
    /// The escaped name of the group.
    pub group: String,
    /// Stands for both names.
    pub digest: String,
}

/// Why a list is asked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Purpose {
    /// For consumers. The store builds the list if it is missing.
    #[default]
    Take,
    /// For an operator: changes nothing, and answers only [`Picked::oldest`]. If the list lacks changes, [`Picked::next_ms`] is about
    /// the time of its last pick. A missing list counts as behind.
    Inspect,
    /// The group is removed, so the list goes, too.
    Drop,
}

impl Purpose {
    /// The word that the function of PostgreSQL and the script of Redis take.
    pub fn name(self) -> &'static str {
        match self {
            Self::Take => "take",
            Self::Inspect => "inspect",
            Self::Drop => "drop",
        }
    }
}

/// A request to a ready list. Times are milliseconds since the Unix epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pick {
    /// The list.
    pub list: ListName,
    /// What the caller wants.
    pub purpose: Purpose,
    /// Whether the group is shared. Otherwise the list has no lanes, and reserves nothing.
    pub is_shared: bool,
    /// The time on which the nodes agree.
    pub now_ms: u64,
    /// The most messages in the answer.
    pub limit: u32,
    /// The end of the reservation. It is also the *ticket* of the picked messages.
    pub reserved_until_ms: u64,
    /// What has become of the messages of earlier picks that were not delivered.
    pub verdicts: Vec<Verdict>,
    /// The lanes that [`Picked::has_successor`] is about.
    pub lanes: Vec<String>,
    /// What the caller will read next.
    pub reads: ReadsAlong,
}

/// A look-up that follows a pick in the same round trip. A store may leave it out.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReadsAlong {
    /// The keys that do not depend on the picked messages.
    pub keys: Vec<Key>,
    /// The look-up also has the [keys](ListName::keys_of) of this number of picked messages.
    pub messages_max: u16,
    /// Most bytes in the values.
    pub bytes_max: u32,
}

impl Pick {
    /// The keys of the look-up after these messages were picked, in the order of the store's answer. `None` if one is too long.
    pub fn keys_to_read(&self, ids: &[String]) -> Option<Vec<Key>> {
        let first = ids.iter().take(self.reads.messages_max.into());
        let of_messages =
            first.flat_map(|id| self.list.keys_of(id)).map(|key| Key::parse(&key).ok());
        self.reads.keys.iter().cloned().map(Some).chain(of_messages).collect()
    }
}

/// Why a picked message was not delivered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    /// The message.
    pub id: String,
    /// The ticket of its pick. A verdict is void if the entry has changed since, because its reason may have ended.
    pub ticket: u64,
    /// The reason.
    pub finding: Finding,
}

/// What a node has found in the keys of a picked message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Finding {
    /// The message is handled or deleted. The store checks that itself, because a failover may have undone it. So this also makes
    /// the store add a message that the list lacks.
    Gone,
    /// No consumer had room for the message.
    Free,
    /// A consumer holds the message or its lane until this time.
    Held(u64),
    /// The message has failed, and pauses until this time.
    Paused(u64),
}

impl Finding {
    /// The kind and the time, as the function of PostgreSQL and the script of Redis take them.
    pub fn parts(self) -> (&'static str, u64) {
        match self {
            Self::Gone => ("gone", 0),
            Self::Free => ("free", 0),
            Self::Held(until_ms) => ("held", until_ms),
            Self::Paused(until_ms) => ("paused", until_ms),
        }
    }
}

/// The answer to a [`Pick`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Picked {
    /// The store has done a bounded part of its work on the list, and the other fields say nothing. The caller asks again.
    pub is_behind: bool,
    /// The first messages that are due, not paused, and first in their lanes, in the order of delivery.
    pub ids: Vec<String>,
    /// Whether the list has further such messages.
    pub has_more: bool,
    /// Whether a message pauses.
    pub has_paused: bool,
    /// Whether an earlier pick has reserved a message that no consumer holds yet.
    pub has_reserved: bool,
    /// Whether one of [`Pick::lanes`] has more than one due message.
    pub has_successor: bool,
    /// When the next delay, pause, hold or earlier reservation ends.
    pub next_ms: Option<u64>,
    /// Messages that the group has handled a while ago, and that are still stored. Each is named once.
    pub handled: Vec<String>,
    /// The smallest id of a message that the group has not handled.
    pub oldest: Option<String>,
    /// The answer to [`Pick::reads`]: each key with its latest version. Empty if the store has left the look-up out.
    pub latest: Vec<(Key, Option<LatestVersion>)>,
}

impl Picked {
    /// The answer of a list that is not up to date yet.
    pub fn behind() -> Self {
        Self { is_behind: true, ..Self::default() }
    }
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

/// The text behind a tag in the id of a message.
pub fn tag(id: &str, name: char) -> Option<&str> {
    let (tags, random) = id.rsplit_once('~')?;
    // Release 0.3.0 names a dead letter by appending the group to the id. The tags of that id do not hold for the dead letter.
    if random.len() != RANDOM_DIGITS {
        return None;
    }
    tags.split('~').skip(1).find_map(|tag| tag.strip_prefix(name))
}

/// The time with which an id begins.
fn time_ms(id: &str) -> u64 {
    id.get(..MS_DIGITS).and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

/// The first whole millisecond at which a delayed message is due. `None` for a message without a delay.
fn due_ms(id: &str) -> Option<u64> {
    tag(id, 'd').map(|_| time_ms(id) + 1)
}

/// Whether a key is that of a dead letter or a redriven message, whose payload the store has taken before.
pub fn is_moved_message(key: &str) -> bool {
    key.starts_with(MESSAGES) && tag(key, 'i').is_some()
}

impl ListName {
    /// The key of a message of the topic.
    pub fn message_key(&self, id: &str) -> String {
        [MESSAGES, &self.topic, folder_of(id), "/", id].concat()
    }

    /// The key of the group's acknowledgement of a message.
    pub fn acknowledgement_key(&self, id: &str) -> String {
        [ACKNOWLEDGED, &self.topic, folder_of(id), "/", id, "/", &self.group].concat()
    }

    /// The keys that decide about the delivery of a message: hold, acknowledgement, history and payload.
    pub fn keys_of(&self, id: &str) -> [String; 4] {
        let hold = tag(id, 'k').map_or([MESSAGE_HOLD, id], |lane| [LANE_HOLD, lane]).concat();
        let acknowledgement = self.acknowledgement_key(id);
        let history = acknowledgement.clone() + HISTORY;
        [self.hold_key(&hold), acknowledgement, history, self.message_key(id)]
    }

    /// The key of a hold of the group.
    pub fn hold_key(&self, name: &str) -> String {
        [GROUPS, STATES, &self.topic, "/", &self.group, "/", name].concat()
    }
}

fn folder_of(id: &str) -> &'static str {
    if tag(id, 'd').is_some() { DELAYED } else { "" }
}
