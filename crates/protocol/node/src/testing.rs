//! Helpers for the unit tests of this crate.

use std::sync::Arc;
use std::time::Duration;

use super::event::{Now, OpId};
use super::{Effect, Timer, Turn};
use aft_core::timers::Timers;
use aft_core::{AttemptId, Commit, Key, Timestamp, Version, WrittenKey};

/// The effects, timers and request ids of all turns of a test.
pub(super) struct Turns {
    pub(super) effects: Vec<Effect>,
    pub(super) timers: Timers<Timer>,
    last_op: OpId,
}

impl Turns {
    pub(super) fn new() -> Self {
        Self { effects: Vec::new(), timers: Timers::default(), last_op: OpId(0) }
    }

    /// A turn at this time, in milliseconds.
    pub(super) fn at(&mut self, ms: u64) -> Turn<'_> {
        let elapsed = Duration::from_millis(ms);
        Turn {
            now: Now { wall_ns: ms * 1_000_000, elapsed },
            asked_at: elapsed,
            branch: None,
            effects: &mut self.effects,
            timers: &mut self.timers,
            last_op: &mut self.last_op,
        }
    }
}

pub(super) fn attempt(id: &str) -> AttemptId {
    AttemptId::parse(id).unwrap()
}

pub(super) fn key(name: &str) -> Key {
    Key::parse(name).unwrap()
}

/// A commit of another node.
pub(super) fn commit(timestamp: u64, keys: &[&str]) -> Arc<Commit> {
    let version =
        Version { timestamp: Timestamp(timestamp), writer: attempt(&format!("t{timestamp}.1")) };
    let keys = keys.iter().map(|name| WrittenKey::new(key(name), false)).collect();
    Arc::new(Commit::new(version, keys, "10.0.0.2".into()))
}

/// A commit of another node that deletes one key, and writes others that sort before it.
pub(super) fn deletion(timestamp: u64, deleted: &str, others: &[&str]) -> Arc<Commit> {
    let writes = commit(timestamp, others);
    let deleted = WrittenKey { expires: Timestamp(0), ..WrittenKey::new(key(deleted), false) };
    let keys = writes.keys.iter().cloned().chain([deleted]).collect();
    Arc::new(Commit::new(writes.version.clone(), keys, writes.replica.clone()))
}
