//! Which commits pass when the server has reached `maxmemory`.
//!
//! Such a server refuses new data. But data leaves only through commits: a consumer must hold and acknowledge a message before the
//! message can go, and a deletion is a version, too. So these commits pass, although they take memory until they are collected. Their
//! scripts begin with a deletion that changes nothing, after which Redis lets a script write.

use bytes::Bytes;

use aft_core::reserved::{ACKNOWLEDGED, GROUPS, MESSAGES, RESULTS, prefix_of};
use aft_core::{Commit, Key, Timestamp, WrittenKey};
use aft_storage::ready::{is_moved_message, tag};

/// The prefix of the records that the scheduler adds to the commit of a call.
const CLOUDBURST: &str = "_aft.cloudburst/";
/// The largest record that the sidecar may add to a commit that passes, such as the result or the future of its transaction.
const RECORD_BYTES_MAX: usize = 1_024;

/// Whether a commit only deletes keys, or works messages off.
pub(super) fn admits(commit: &Commit, values: &[Bytes]) -> bool {
    let makes_room = |written: &WrittenKey| {
        written.expires == Timestamp(0) || is_written_by_consumers(&written.key)
    };
    let is_small_record = |written: &WrittenKey, value: &Bytes| {
        is_record_of_call(&written.key) && value.len() <= RECORD_BYTES_MAX
    };
    let mut writes = commit.keys.iter().zip(values);
    writes.all(|(written, value)| makes_room(written) || is_small_record(written, value))
        && (commit.keys.is_empty() || commit.keys.iter().any(makes_room))
}

/// Whether a key may get its first claim. A commit that is admitted may write any of the sidecar's keys but a new message.
pub(super) fn admits_claim(key: &Key) -> bool {
    is_record_of_call(key)
        || prefix_of(key.as_str()).is_some_and(|prefix| prefix != MESSAGES || is_moved(key))
}

/// What a transaction or a call of Cloudburst stores about itself, beside the writes of its functions.
fn is_record_of_call(key: &Key) -> bool {
    matches!(prefix_of(key.as_str()), Some(RESULTS | CLOUDBURST))
        || key.is_future()
        || key.is_expiring_future()
}

fn is_written_by_consumers(key: &Key) -> bool {
    matches!(prefix_of(key.as_str()), Some(GROUPS | ACKNOWLEDGED)) || is_moved(key)
}

/// A dead letter or a redriven message takes the place of a message that is stored already.
fn is_moved(key: &Key) -> bool {
    let key = key.as_str();
    is_moved_message(key) || key.starts_with(MESSAGES) && tag(key, 'f').is_some()
}
