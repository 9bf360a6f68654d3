//! The ids of messages. An id says all about its message but the payload, so a listing of ids is enough to plan deliveries.
//!
//! An id begins with the due time in nanoseconds, as 20 digits, and ends with 8 random hexadecimal digits. Tags may stand in
//! between, each behind a `~`:
//!
//! | tag | meaning |
//! | --- | --- |
//! | `d` | the message is delayed |
//! | `kTEXT` | the key of the emit, in Base64 for URLs |
//! | `fDIGEST`, `nCOUNT` | a dead letter: its group, and its deliveries there |
//! | `oDIGEST` | only this group gets the message |
//! | `iID` | a dead letter or a redriven message: the id that consumers see, with dots in place of `~` |

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::NS_PER_MS;
use crate::task::Task;
use aft_storage::ready::tag;

const TIME_DIGITS: usize = 20;

/// What a new id says.
#[derive(Default)]
pub(super) struct Tags<'a> {
    /// The end of the delay.
    pub(super) due_ns: Option<u64>,
    /// The result of [`encoded_key`] or [`ordering_key`].
    pub(super) ordering_key: Option<&'a str>,
    /// The digest of a dead letter's group, and the deliveries there.
    pub(super) failed_in: Option<(&'a str, u32)>,
    pub(super) only_for: Option<&'a str>,
    /// The id under which the message was stored before.
    pub(super) moved_from: Option<&'a str>,
}

/// Makes the id of a new message.
pub(super) async fn new_id(task: &Task, tags: &Tags<'_>) -> String {
    // With the clock of commits, a message sorts behind those of the commits that its node knows, whichever node has made them.
    let drawn_ns = task.consult(|now, node| node.draw_time(now)).await;
    let mut state = task.state();
    // The ids of one node sort in the order of their emits, even if its clock is set back.
    let at = drawn_ns.max(state.queues.last_emit_ns + 1);
    state.queues.last_emit_ns = at;
    let start = match tags.due_ns {
        // A message whose time has passed stays behind the earlier emits, unless the clock of commits is ahead.
        Some(due) if at.checked_sub(due).is_some_and(|late| late < NS_PER_MS) => {
            format!("{at:020}-{at:020}~d")
        }
        Some(due) => format!("{due:020}-{at:020}~d"),
        None => format!("{at:020}-{:06}", state.random.u32(..1_000_000)),
    };
    let more = [
        tags.ordering_key.map(|key| format!("~k{key}")),
        tags.failed_in.map(|(digest, count)| format!("~f{digest}~n{count}")),
        tags.only_for.map(|digest| format!("~o{digest}")),
        tags.moved_from.map(|id| format!("~i{}", origin(id).replace('~', "."))),
    ];
    let id: String = std::iter::once(start).chain(more.into_iter().flatten()).collect();
    let separator = if id.contains('~') { '~' } else { '-' };
    format!("{id}{separator}{:08x}", state.random.u32(..))
}

pub(super) fn due_ns(id: &str) -> u64 {
    id.get(..TIME_DIGITS).and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

/// A text that sorts before the ids of this time, and behind all earlier ones.
pub(super) fn position(time_ns: u64) -> String {
    if time_ns == 0 { String::new() } else { format!("{time_ns:020}") }
}

pub(super) fn is_delayed(id: &str) -> bool {
    tag(id, 'd').is_some()
}

/// The id that the emit has returned.
pub(super) fn origin(id: &str) -> String {
    tag(id, 'i').map_or_else(|| id.to_owned(), |origin| origin.replace('.', "~"))
}

/// Whether an operator means a message with one of these ids.
pub(super) fn is_among(id: &str, wanted: &[String]) -> bool {
    let origin = origin(id);
    wanted.iter().any(|one| one == id || *one == origin)
}

/// When the message was sent.
pub(super) fn sent_ns(id: &str) -> u64 {
    due_ns(id.get(TIME_DIGITS + 1..).filter(|_| is_delayed(id)).unwrap_or(id))
}

/// The key of a message, as its id has it. Messages with one key come in order.
pub(super) fn ordering_key(id: &str) -> Option<&str> {
    tag(id, 'k')
}

pub(super) fn encoded_key(key: &str) -> Option<String> {
    (!key.is_empty()).then(|| URL_SAFE_NO_PAD.encode(key))
}

/// The key of the emit. Empty if the message has none.
pub(super) fn emit_key(id: &str) -> String {
    let bytes = ordering_key(id).and_then(|key| URL_SAFE_NO_PAD.decode(key).ok());
    bytes.and_then(|bytes| String::from_utf8(bytes).ok()).unwrap_or_default()
}

pub(super) fn failed_in(id: &str) -> Option<&str> {
    tag(id, 'f')
}

/// The deliveries of a dead letter in the group in which it has failed.
pub(super) fn failed_deliveries(id: &str) -> u32 {
    tag(id, 'n').and_then(|count| count.parse().ok()).unwrap_or(0)
}

pub(super) fn only_for(id: &str) -> Option<&str> {
    tag(id, 'o')
}
