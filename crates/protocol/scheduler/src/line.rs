//! The line of the calls that need a hot key, oldest first. Only progress rests on it, since the store checks each commit.

use std::collections::{BTreeMap, BTreeSet};

use aft_core::Map;

use crate::call::CallNumber;

/// The digests of the keys that a call uses, each with whether the call writes it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Keys(BTreeMap<u64, bool>);

impl Keys {
    pub(crate) fn add(&mut self, read: &[u64], written: &[u64]) {
        read.iter().for_each(|key| _ = self.0.entry(*key).or_default());
        self.0.extend(written.iter().map(|key| (*key, true)));
    }

    pub(crate) fn written(&self) -> impl Iterator<Item = u64> {
        self.0.iter().filter(|(_, is_written)| **is_written).map(|(key, _)| *key)
    }

    pub(crate) fn has_writes(&self) -> bool {
        self.written().next().is_some()
    }
}

/// The calls in the line that use one key.
#[derive(Default)]
struct Queue {
    users: BTreeSet<CallNumber>,
    writers: BTreeSet<CallNumber>,
}

impl Queue {
    fn has_older_rival(&self, call: CallNumber, writes: bool) -> bool {
        let rivals = if writes { &self.users } else { &self.writers };
        rivals.first().is_some_and(|oldest| *oldest < call)
    }

    /// The calls that have no older rival for this key: one writer, or the readers in front of it.
    fn heads(&self) -> impl Iterator<Item = CallNumber> {
        let is_head = |call: &CallNumber| !self.has_older_rival(*call, self.writers.contains(call));
        self.users.iter().copied().take_while(is_head)
    }
}

#[derive(Default)]
pub(crate) struct Line {
    places: Map<CallNumber, Keys>,
    queues: Map<u64, Queue>,
    /// The number of commits in progress that write each key.
    commits: Map<u64, usize>,
}

impl Line {
    /// Puts a call into the line, or adds to its keys.
    pub(crate) fn join(&mut self, call: CallNumber, keys: &Keys) {
        let place = self.places.entry(call).or_default();
        for (key, is_written) in &keys.0 {
            *place.0.entry(*key).or_default() |= is_written;
            let queue = self.queues.entry(*key).or_default();
            queue.users.insert(call);
            if *is_written {
                queue.writers.insert(call);
            }
        }
    }

    /// Takes all keys but `kept` from a call. Returns the calls that may be able to start now.
    #[must_use]
    pub(crate) fn leave(&mut self, call: CallNumber, kept: Option<u64>) -> BTreeSet<CallNumber> {
        let mut next = BTreeSet::new();
        let Some(mut keys) = self.places.remove(&call) else { return next };
        if let Some(entry) = kept.and_then(|key| keys.0.remove_entry(&key)) {
            self.places.insert(call, Keys([entry].into()));
        }
        for key in keys.0.keys() {
            let Some(queue) = self.queues.get_mut(key) else { continue };
            queue.users.remove(&call);
            // A reader has held up only the first writer. That spares a key with many readers a look at all of them.
            if queue.writers.remove(&call) {
                next.extend(queue.heads());
            } else {
                next.extend(queue.writers.first());
            }
            if queue.users.is_empty() {
                self.queues.remove(key);
            }
        }
        next
    }

    pub(crate) fn has(&self, call: CallNumber) -> bool {
        self.places.contains_key(&call)
    }

    pub(crate) fn keys_of(&self, call: CallNumber) -> impl Iterator<Item = u64> {
        self.places.get(&call).into_iter().flat_map(|keys| keys.0.keys().copied())
    }

    /// Whether no older call clashes with a call, and no commit can change what it is about to read.
    pub(crate) fn may_start(&self, call: CallNumber) -> bool {
        let mut keys = self.places.get(&call).into_iter().flat_map(|keys| &keys.0);
        keys.all(|(key, writes)| {
            !self.commits.contains_key(key) && !self.has_older_rival(*key, call, *writes)
        })
    }

    /// Whether the commit of a call would take no key from an older call.
    pub(crate) fn may_commit(&self, call: CallNumber, keys: &Keys) -> bool {
        keys.written().all(|key| !self.has_older_rival(key, call, true))
    }

    fn has_older_rival(&self, key: u64, call: CallNumber, writes: bool) -> bool {
        self.queues.get(&key).is_some_and(|queue| queue.has_older_rival(call, writes))
    }

    pub(crate) fn begin_commit(&mut self, keys: &Keys) {
        keys.written().for_each(|key| *self.commits.entry(key).or_default() += 1);
    }

    /// Returns the calls that may be able to start now.
    #[must_use]
    pub(crate) fn end_commit(&mut self, keys: &Keys) -> BTreeSet<CallNumber> {
        let mut next = BTreeSet::new();
        for key in keys.written() {
            let Some(count) = self.commits.get_mut(&key) else { continue };
            *count -= 1;
            if *count == 0 {
                self.commits.remove(&key);
                next.extend(self.queues.get(&key).into_iter().flat_map(Queue::heads));
            }
        }
        next
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.places.is_empty() && self.queues.is_empty() && self.commits.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn clash(first: &Keys, second: &Keys) -> bool {
        first.0.iter().any(|(key, writes)| second.0.get(key).is_some_and(|too| *writes || *too))
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn a_call_starts_once_no_older_one_clashes_and_is_named_when_that_happens(
            calls in prop::collection::vec(prop::collection::btree_map(0..4_u64, any::<bool>(), 0..4), 8),
            leaving in Just((0..8).collect::<Vec<u64>>()).prop_shuffle(),
        ) {
            let mut present: BTreeMap<_, _> = (0..).map(CallNumber).zip(calls.into_iter().map(Keys)).collect();
            let mut line = Line::default();
            present.iter().for_each(|(call, keys)| line.join(*call, keys));
            for leaver in leaving.into_iter().map(CallNumber) {
                let could_start: Vec<_> = present.keys().copied().filter(|call| line.may_start(*call)).collect();
                present.remove(&leaver);
                let named = line.leave(leaver, None);
                for (call, keys) in &present {
                    let is_free = !present.range(..call).any(|(_, older)| clash(older, keys));
                    prop_assert_eq!(line.may_start(*call), is_free);
                    prop_assert!(!is_free || could_start.contains(call) || named.contains(call));
                }
            }
            prop_assert!(line.is_empty());
        }
    }
}
