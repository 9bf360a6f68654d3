//! Follows keys as they change.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use aft_api::v1::{self, TransactRequest, step::Step};

use crate::outage::{Outage, alone, millis};
use crate::values::may_reach_reserved;
use crate::{Client, Error, Value};

/// How long one request waits for a change. A machine that is gone is noticed only after this time.
const WAIT: Duration = Duration::from_secs(20);

/// Keys with their values. `None` for a key without a value.
pub type WatchState = BTreeMap<String, Option<Value>>;

/// Follows some keys, or all keys with a prefix. Dropping the watch ends it.
///
/// Each state is read-atomic. A watch may skip states, never goes back, and always arrives at the last one.
pub struct Watch {
    client: Client,
    step: v1::Watch,
    /// The version of each key that the caller has. `None` before the first state.
    held: Option<HashMap<String, u64>>,
    /// The parts of a state that is not complete.
    staged: WatchState,
}

impl Client {
    /// Watches keys. Each state has all of these keys.
    pub fn watch(&self, keys: impl IntoIterator<Item = impl Into<String>>) -> Watch {
        let keys = keys.into_iter().map(Into::into).collect();
        Watch::new(self, v1::Watch { keys, ..v1::Watch::default() })
    }

    /// Watches all keys that begin with a text. The first state has all keys, and each later state has those that have changed.
    pub fn watch_prefix(&self, prefix: impl Into<String>) -> Watch {
        Watch::new(self, v1::Watch { prefix: Some(prefix.into()), ..v1::Watch::default() })
    }
}

impl Watch {
    fn new(client: &Client, step: v1::Watch) -> Self {
        let step = v1::Watch { wait_ms: millis(WAIT), ..step };
        Self { client: client.clone(), step, held: None, staged: WatchState::new() }
    }

    /// Returns the first state at once, and then waits for the next one. Cancelling the call loses no change.
    ///
    /// After the sidecar's first reply, the call outlasts a restart of the sidecar or of its store.
    pub async fn next(&mut self) -> Result<WatchState, Error> {
        let mut outage = Outage::default();
        loop {
            match self.client.try_step(self.request()).await {
                Ok(result) => {
                    outage = Outage::default();
                    if let Some(state) = self.apply(result) {
                        return Ok(state);
                    }
                }
                Err(refusal) if refusal.may_pass() && !self.step.cursor.is_empty() => {
                    outage.pause("a watch", &refusal, Duration::MAX).await;
                }
                Err(refusal) => return Err(refusal.error),
            }
        }
    }

    fn request(&self) -> TransactRequest {
        let step = Step::Watch(self.step.clone());
        TransactRequest {
            after: self.client.session_with(&[]),
            fresh: self.client.is_fresh && self.step.cursor.is_empty(),
            reserved: may_reach_reserved(&step),
            ..alone(step)
        }
    }

    /// Returns the state that a result completes, if that state is news.
    fn apply(&mut self, result: v1::StepResult) -> Option<WatchState> {
        self.step.cursor = result.cursor;
        if result.resets {
            let held = self.held.iter().flat_map(HashMap::keys);
            self.staged = held.map(|key| (key.clone(), None)).collect();
        }
        let entries = result.entries.into_iter();
        self.staged.extend(entries.map(|entry| (entry.key.clone(), Value::of(entry))));
        if !result.is_complete {
            return None;
        }
        let mut state = std::mem::take(&mut self.staged);
        let is_first = self.held.is_none();
        let held = self.held.get_or_insert_default();
        let mut has_news = false;
        state.retain(|key, value| {
            let is_news = match value {
                Some(value) => held.insert(key.clone(), value.timestamp) != Some(value.timestamp),
                None => held.remove(key).is_some(),
            };
            has_news |= is_news;
            is_news || self.step.prefix.is_none()
        });
        (is_first || has_news).then_some(state)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let cursor = std::mem::take(&mut self.step.cursor);
        if !cursor.is_empty() {
            let stop = v1::Watch { cursor, stops: true, ..v1::Watch::default() };
            self.client.transport.tell(alone(Step::Watch(stop)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A result whose entries have these versions. Version 0 stands for a key that is gone.
    fn result(entries: &[(&str, u64)], resets: bool, is_complete: bool) -> v1::StepResult {
        let entry = |&(key, timestamp_ns): &(&str, u64)| v1::Entry {
            key: key.to_owned(),
            value: (timestamp_ns != 0).then(Default::default),
            timestamp_ns,
            ..v1::Entry::default()
        };
        let entries = entries.iter().map(entry).collect();
        v1::StepResult { entries, resets, is_complete, ..v1::StepResult::default() }
    }

    #[test]
    fn a_reset_shows_only_what_has_changed_and_drops_half_a_state() {
        let mut watch = Client::new("/nowhere").watch_prefix("");
        let first = watch.apply(result(&[("a", 1), ("b", 1), ("c", 1)], true, true));
        assert_eq!(first.unwrap().len(), 3);
        assert_eq!(watch.apply(result(&[("half", 2)], false, false)), None);
        assert_eq!(watch.apply(result(&[("a", 1)], true, false)), None);
        let state = watch.apply(result(&[("b", 3), ("never", 0)], false, true)).unwrap();
        let state: Vec<_> = state.iter().map(|(key, it)| (key.as_str(), it.is_some())).collect();
        assert_eq!(state, [("b", true), ("c", false)]);
        assert_eq!(watch.apply(result(&[("a", 1), ("b", 3)], true, true)), None);
    }
}
