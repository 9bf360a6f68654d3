//! A dead letter has the id of the job that has failed. Work under that id is a replay of the job, and does not run.

use std::collections::VecDeque;

use aft_api::v1::QueuedMessage;
use parking_lot::Mutex;

/// As many as one pool can hold.
const REMEMBERED_MAX: usize = 1_000;

/// The ids of the last dead letters in this process. A handler may use another client than its loop.
static DELIVERED: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());

/// A sidecar of 0.6.0 sends no key. Its receipt has the stored id, from which newer sidecars make the key.
pub(crate) fn idempotency_key(message: &QueuedMessage) -> String {
    if !message.idempotency_key.is_empty() {
        return message.idempotency_key.clone();
    }
    let stored = message.receipt.splitn(3, '.').nth(2).unwrap_or_default();
    match stored.split('~').collect::<Vec<_>>()[..] {
        [start, .., count, origin, end] if count.starts_with('n') && origin.starts_with('i') => {
            format!("{start}-{end}")
        }
        _ => message.id.clone(),
    }
}

pub(crate) fn note_delivery(id: &str, idempotency_key: &str) {
    let mut delivered = DELIVERED.lock();
    // After a redrive, a replay under the id is right again.
    delivered.retain(|other| other != id);
    if id != idempotency_key {
        delivered.push_front(id.to_owned());
        delivered.truncate(REMEMBERED_MAX);
    }
}

pub(crate) fn has_id(id: &str) -> bool {
    DELIVERED.lock().iter().any(|other| other == id)
}

pub(crate) fn warn_of_replay(id: &str) {
    tracing::warn!(
        event = "client.dead_letter_replayed",
        "the work under the id {id:?} is a replay, and a dead letter shares that id with its failed job: use its idempotency_key"
    );
}
