//! A dead letter has the id of the job that has failed. Work under that id is a replay of the job, and does not run.

use std::collections::VecDeque;

use parking_lot::Mutex;

/// As many as one pool can hold.
const REMEMBERED_MAX: usize = 1_000;

/// The ids of the last dead letters in this process. A handler may use another client than its loop.
static DELIVERED: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());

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
