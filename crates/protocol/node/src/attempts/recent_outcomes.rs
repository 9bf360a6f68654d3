//! Recent outcomes: what the node remembers of attempts that have ended. With it, the node repeats the same answer when
//! a client asks again, and gives a useful reason when a client uses an ended attempt.
//!
//! The memory is bounded in entries, bytes and age, and drops the oldest entries first. Everything that must last is in
//! the store. This memory saves requests to the store, and holds two things that the store never gets: commits without
//! writes, and aborts before the commit record was sent.

use std::collections::VecDeque;
use std::hash::Hash;
use std::time::Duration;

use foldhash::fast::FixedState;

use crate::aging;
use crate::peer::SessionToken;
use crate::refusal::Refusal;
use aft_core::{AttemptId, Map, Timestamp, TransactionId};

/// Memory for each kind of recent outcomes, in bytes.
const BYTES_MAX: usize = 32 << 20;
/// Most decided ids. The store has their outcomes, too, so they only save a request.
const DECIDED_MAX: usize = 14_000;
/// Memory of an entry in the map and in the order, without its texts, in bytes.
const ENTRY_BYTES: usize = 160;

/// Attempts that have ended recently, and transaction ids that were decided recently.
#[derive(Debug)]
pub(crate) struct RecentOutcomes {
    /// Each outcome with the [end of its records](aft_core::Commit::end_of_records).
    decided: Recent<TransactionId, (Decided, Option<Timestamp>)>,
    aborted: Recent<AttemptId, Gone>,
    /// Attempts that committed without writes and whose outcome is not stored. Other attempts of the same ids may still
    /// write.
    read_only: Recent<AttemptId, ()>,
    times: Times,
}

/// What decides whether an entry is old.
#[derive(Debug, Clone, Copy, Default)]
struct Times {
    now: Duration,
    retry_window: Duration,
}

/// Why an attempt has ended on this node.
#[derive(Debug)]
struct Gone {
    why: Refusal,
    /// Whether the attempt has ended only on this node: it may have continued on other nodes.
    is_local: bool,
    /// Whether the attempt is known to have written something.
    wrote: bool,
}

/// The outcome of a transaction id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Decided {
    /// An attempt took effect, and the store has this outcome. There is no token if the attempt wrote nothing.
    Committed(Option<SessionToken>),
    /// No attempt of the id took effect, and none ever will.
    Aborted,
}

impl Decided {
    /// Memory of the texts in this value, in bytes.
    fn bytes(&self) -> usize {
        let Self::Committed(Some(token)) = self else { return 0 };
        let place = token
            .place
            .as_ref()
            .map_or(0, |(origin, _)| origin.node.len() + origin.incarnation.len());
        token.attempt.as_str().len() + place
    }
}

impl RecentOutcomes {
    pub(crate) fn new(entries_max: usize, retry_window: Duration, hasher: &FixedState) -> Self {
        Self {
            decided: Recent::new(entries_max.min(DECIDED_MAX), hasher),
            aborted: Recent::new(entries_max, hasher),
            read_only: Recent::new(entries_max, hasher),
            times: Times { now: Duration::ZERO, retry_window },
        }
    }

    /// Takes the time of the event that the node handles.
    pub(crate) fn pass_time(&mut self, now: Duration) {
        self.times.now = now;
    }

    pub(crate) fn decide(
        &mut self,
        base: TransactionId,
        decided: Decided,
        end_of_records: Option<Timestamp>,
    ) {
        let bytes = base.as_str().len() + decided.bytes();
        self.decided.insert(base, (decided, end_of_records), bytes, self.times);
    }

    /// Forgets the outcomes that the store has told, because it may have lost them.
    pub(crate) fn forget_decided(&mut self) {
        self.decided = Recent::new(self.decided.entries_max, self.decided.map.hasher());
    }

    /// Notes that an attempt committed without writes and that its outcome is not stored.
    pub(crate) fn note_read_only(&mut self, attempt: &AttemptId) {
        self.read_only.insert(attempt.clone(), (), attempt.as_str().len(), self.times);
    }

    /// Whether an attempt committed without writes and without a stored outcome.
    pub(crate) fn was_read_only(&self, attempt: &AttemptId) -> bool {
        self.read_only.map.contains_key(attempt)
    }

    /// Notes that an attempt has ended on this node. `is_local`: other nodes know of the attempt, so it may still take
    /// effect.
    pub(crate) fn note_aborted(&mut self, attempt: AttemptId, why: Refusal, is_local: bool) {
        let bytes = attempt.as_str().len() + why.bytes();
        self.aborted.insert(attempt, Gone { why, is_local, wrote: false }, bytes, self.times);
    }

    /// Notes that an ended attempt has written something.
    pub(crate) fn note_wrote(&mut self, attempt: &AttemptId) {
        if let Some(gone) = self.aborted.map.get_mut(attempt) {
            gone.wrote = true;
        }
    }

    /// Whether an ended attempt is known to have written something; none if the attempt is not remembered.
    pub(crate) fn wrote(&self, attempt: &AttemptId) -> Option<bool> {
        self.aborted.map.get(attempt).map(|gone| gone.wrote)
    }

    /// Whether an attempt is known to have gone on in a token.
    pub(crate) fn is_sealed(&self, attempt: &AttemptId) -> bool {
        self.why_aborted(attempt) == Some(&Refusal::Sealed)
    }

    /// Whether an attempt is known to have ended.
    pub(crate) fn is_over(&self, attempt: &AttemptId) -> bool {
        self.aborted.map.contains_key(attempt)
            || self.read_only.map.contains_key(attempt)
            || self.decided.map.contains_key(&attempt.transaction_id())
    }

    /// The reason why an attempt can never take effect; none if this is not certain.
    pub(crate) fn why_without_effect(&self, attempt: &AttemptId) -> Option<&Refusal> {
        self.aborted.map.get(attempt).filter(|gone| !gone.is_local).map(|gone| &gone.why)
    }

    pub(crate) fn decided(&self, base: &TransactionId) -> Option<&Decided> {
        self.decided.map.get(base).map(|(decided, _)| decided)
    }

    pub(crate) fn end_of_records(&self, base: &TransactionId) -> Option<Timestamp> {
        self.decided.map.get(base)?.1
    }

    pub(super) fn why_aborted(&self, attempt: &AttemptId) -> Option<&Refusal> {
        self.aborted.map.get(attempt).map(|gone| &gone.why)
    }
}

/// A map that drops its oldest entries.
#[derive(Debug)]
struct Recent<K, V> {
    map: Map<K, V>,
    /// The keys from oldest to newest, each with the memory of its entry in bytes, and with its time.
    order: VecDeque<(K, usize, Duration)>,
    entries_max: usize,
    bytes: usize,
}

impl<K: Clone + Eq + Hash, V> Recent<K, V> {
    fn new(entries_max: usize, hasher: &FixedState) -> Self {
        let map = Map::with_hasher(hasher.clone());
        Self { map, order: VecDeque::new(), entries_max, bytes: 0 }
    }

    /// `bytes` is the memory of the entry's texts.
    fn insert(&mut self, key: K, value: V, bytes: usize, times: Times) {
        let bytes = bytes + ENTRY_BYTES;
        if self.map.insert(key.clone(), value).is_none() {
            self.order.push_back((key, bytes, times.now));
            self.bytes += bytes;
        }
        let old = aging::forgettable(&self.order, times.retry_window, |(.., at)| {
            times.now.saturating_sub(*at)
        });
        let most = self.entries_max.min(self.order.len() - old);
        while self.order.len() > most || self.bytes > BYTES_MAX {
            let Some((oldest, bytes, _)) = self.order.pop_front() else { break };
            self.bytes -= bytes;
            self.map.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_remembered_is_bounded_in_entries_and_in_bytes() {
        let mut few = Recent::new(3, &FixedState::with_seed(0));
        (0..5).for_each(|n| few.insert(n, n, 10, Times::default()));
        assert_eq!((few.map.contains_key(&1), few.map.len()), (false, 3));
        let mut large = Recent::new(usize::MAX, &FixedState::with_seed(0));
        (0..5).for_each(|n| large.insert(n, n, BYTES_MAX / 3, Times::default()));
        assert_eq!((large.map.contains_key(&2), large.map.len()), (false, 2));
        assert!(large.bytes <= BYTES_MAX);
    }
}
