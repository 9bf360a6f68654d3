//! Makes the [ids](aft_storage::queue::ids) of messages.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;

use super::NS_PER_MS;
use crate::task::Task;
use aft_api::v1::QueuedMessage;

pub(super) use aft_storage::queue::ids::*;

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
    /// The idempotency key that a redrive gives back, if the message that has failed was a dead letter itself.
    pub(super) kept_key: Option<String>,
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
        tags.kept_key.as_ref().map(|key| format!("~r{key}")),
    ];
    let id: String = std::iter::once(start).chain(more.into_iter().flatten()).collect();
    let separator = if id.contains('~') { '~' } else { '-' };
    format!("{id}{separator}{:08x}", state.random.u32(..))
}

/// Whether an operator means a message with one of these ids.
pub(super) fn is_among(id: &str, wanted: &[String]) -> bool {
    let origin = origin(id);
    wanted.iter().any(|one| one == id || *one == origin)
}

/// The idempotency key of a message, if it is not the id that consumers see.
pub(super) fn own_idempotency_key(id: &str) -> Option<String> {
    if failed_in(id).is_none() || tag(id, 'i').is_none() {
        return kept_key(id);
    }
    // Without its tags, the stored id of a dead letter is still unique, and short enough for other systems.
    Some(format!("{}-{}", id.split_once('~')?.0, id.rsplit_once('~')?.1))
}

/// See [`Tags::kept_key`].
pub(super) fn kept_key(id: &str) -> Option<String> {
    tag(id, 'r').map(str::to_owned)
}

pub(super) fn encoded_key(key: &str) -> String {
    URL_SAFE_NO_PAD.encode(key)
}

/// What the id tells a consumer or an operator about its message.
pub(super) fn message(id: &str, payload: Bytes) -> QueuedMessage {
    let bytes = ordering_key(id).and_then(|key| URL_SAFE_NO_PAD.decode(key).ok());
    let key = bytes.and_then(|bytes| String::from_utf8(bytes).ok()).unwrap_or_default();
    let due_ms = due_ns(id) / NS_PER_MS;
    let idempotency_key = own_idempotency_key(id).unwrap_or_else(|| origin(id));
    QueuedMessage {
        id: id.to_owned(),
        payload,
        key,
        due_ms,
        idempotency_key,
        ..QueuedMessage::default()
    }
}
