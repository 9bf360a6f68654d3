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
use crate::queue::ids;
use aft_core::Key;

pub use crate::queue::ids::tag;
pub use crate::queue::{
    DELAYED, HISTORY, LANE_HOLD, ListName, MESSAGE_HOLD, QueueKey, STATES, is_moved_message,
};
pub use list::Lists;
pub use local::LocalLists;

/// The first digits of an id are its due time in milliseconds.
const MS_DIGITS: usize = 14;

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

/// The time with which an id begins.
fn time_ms(id: &str) -> u64 {
    id.get(..MS_DIGITS).and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

/// The first whole millisecond at which a delayed message is due. `None` for a message without a delay.
fn due_ms(id: &str) -> Option<u64> {
    ids::is_delayed(id).then(|| time_ms(id) + 1)
}
