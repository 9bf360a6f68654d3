//! The line of the calls that need a hot key, oldest first. Only progress rests on it, since the store checks each commit.

use std::collections::{BTreeMap, BTreeSet};

use aft_core::Map;

use crate::call::CallNumber;

/// What a call does with a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Use {
    Reads,
    /// It only adds to the key's set.
    Adds,
    Writes,
}

impl Use {
    const ALL: [Self; 3] = [Self::Reads, Self::Adds, Self::Writes];

    fn clashes_with(self, other: Self) -> bool {
        self != other || self == Self::Writes
    }

    /// A call that reads a set and adds to it clashes with all others, like one that writes.
    fn and(self, other: Self) -> Self {
        if self == other { self } else { Self::Writes }
    }
}

/// The digests of the keys that a call uses.
#[derive(Debug, Clone, Default)]
pub(crate) struct Keys(BTreeMap<u64, Use>);

impl Keys {
    pub(crate) fn add(&mut self, keys: &[u64], how: Use) {
        for key in keys {
            self.0.entry(*key).and_modify(|known| *known = known.and(how)).or_insert(how);
        }
    }

    /// The keys that a commit changes.
    pub(crate) fn written(&self) -> impl Iterator<Item = u64> {
        self.0.iter().filter(|(_, how)| **how != Use::Reads).map(|(key, _)| *key)
    }

    pub(crate) fn has_writes(&self) -> bool {
        self.written().next().is_some()
    }
}

/// The calls in the line that use one key, for each [`Use`].
#[derive(Default)]
struct Queue([BTreeSet<CallNumber>; 3]);

impl Queue {
    fn has_older_rival(&self, call: CallNumber, how: Use) -> bool {
        let mut rivals = Use::ALL.into_iter().filter(|other| other.clashes_with(how));
        rivals.any(|other| self.0[other as usize].first().is_some_and(|oldest| *oldest < call))
    }

    fn use_of_oldest(&self) -> Option<Use> {
        let firsts =
            Use::ALL.into_iter().filter_map(|how| Some((self.0[how as usize].first()?, how)));
        firsts.min_by_key(|(call, _)| **call).map(|(_, how)| how)
    }

    /// The calls that have no older rival for this key: the oldest one, and those of its kind right behind it.
    fn heads(&self) -> impl Iterator<Item = CallNumber> {
        self.use_of_oldest().into_iter().flat_map(move |how| {
            let calls = self.0[how as usize].iter().copied();
            calls.take_while(move |call| !self.has_older_rival(*call, how))
        })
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
        for (key, how) in &keys.0 {
            let queue = self.queues.entry(*key).or_default();
            let known = place.0.entry(*key).or_insert(*how);
            queue.0[*known as usize].remove(&call);
            *known = known.and(*how);
            queue.0[*known as usize].insert(call);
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
        for (key, how) in &keys.0 {
            let Some(queue) = self.queues.get_mut(key) else { continue };
            queue.0[*how as usize].remove(&call);
            match queue.use_of_oldest() {
                None => _ = self.queues.remove(key),
                Some(oldest) if oldest.clashes_with(*how) => next.extend(queue.heads()),
                // The oldest call holds up all that this one has. That spares a key with many readers a look at each of them.
                Some(_) => {}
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
        keys.all(|(key, how)| {
            let is_changing = *how != Use::Adds && self.commits.contains_key(key);
            !is_changing && !self.has_older_rival(*key, call, *how)
        })
    }

    /// Whether the commit of a call would take no key from an older call.
    pub(crate) fn may_commit(&self, call: CallNumber, keys: &Keys) -> bool {
        keys.0
            .iter()
            .all(|(key, how)| *how == Use::Reads || !self.has_older_rival(*key, call, *how))
    }

    fn has_older_rival(&self, key: u64, call: CallNumber, how: Use) -> bool {
        self.queues.get(&key).is_some_and(|queue| queue.has_older_rival(call, how))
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
        let is_harmless = |uses| matches!(uses, (Use::Reads, Use::Reads) | (Use::Adds, Use::Adds));
        first
            .0
            .iter()
            .any(|(key, how)| second.0.get(key).is_some_and(|other| !is_harmless((*how, *other))))
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn a_call_starts_once_no_older_one_clashes_and_is_named_when_that_happens(
            calls in prop::collection::vec(prop::collection::btree_map(0..4_u64, prop::sample::select(&Use::ALL[..]), 0..4), 8),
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
