//! The memory for values that are on their way from the store.
//!
//! A fetch reserves its bytes before it asks the store. If they are not free, the fetch waits. The oldest fetch never waits:
//! otherwise fetches that hold a part of their values could block each other.

use std::collections::BTreeMap;

use crate::event::OpId;

/// This many fetches can run at once with their smallest allowance.
const FETCHES_AT_ONCE: usize = 1024;
/// No fetch begins with more than the budget divided by this number.
const LARGE_FETCHES_AT_ONCE: usize = 4;

/// Identifies a fetch. Older fetches have smaller numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FetchId(u64);

/// See the [module documentation](self).
#[derive(Debug)]
pub(super) struct ReadBudget {
    bytes_max: usize,
    /// The bytes that each open fetch has reserved.
    reserved: BTreeMap<FetchId, usize>,
    /// The sum of `reserved`.
    total: usize,
    /// The fetches that wait, each with its unsent request and the bytes that it needs in all.
    waiting: BTreeMap<FetchId, (OpId, usize)>,
    last_id: u64,
    /// The size of recent fetches in bytes. It rises at once, and falls by half with each smaller fetch.
    recent_bytes: usize,
}

impl ReadBudget {
    pub(super) fn new(bytes_max: usize) -> Self {
        let (reserved, waiting) = Default::default();
        Self { bytes_max, reserved, total: 0, waiting, last_id: 0, recent_bytes: 0 }
    }

    pub(super) fn open(&mut self) -> FetchId {
        self.last_id += 1;
        self.reserved.insert(FetchId(self.last_id), 0);
        FetchId(self.last_id)
    }

    /// The allowance with which a fetch begins. It follows recent fetches, so that most fetches need one request.
    pub(super) fn first_allowance(&self) -> usize {
        let smallest = (self.bytes_max / FETCHES_AT_ONCE).max(1);
        (2 * self.recent_bytes).min(self.usual_allowance_max()).max(smallest)
    }

    /// The largest allowance of a fetch whose values fit into it.
    pub(super) fn usual_allowance_max(&self) -> usize {
        (self.bytes_max / LARGE_FETCHES_AT_ONCE).max(1)
    }

    /// Sets the reservation of a fetch to `bytes`, if there is room. Returns whether the fetch may go on.
    pub(super) fn reserve(&mut self, id: FetchId, bytes: usize) -> bool {
        let is_oldest = self.reserved.first_key_value().is_some_and(|(oldest, _)| *oldest == id);
        let Some(reserved) = self.reserved.get_mut(&id) else { return false };
        let total = self.total - *reserved + bytes;
        let may_go_on = is_oldest || total <= self.bytes_max;
        if may_go_on {
            (self.total, *reserved) = (total, bytes);
        }
        may_go_on
    }

    /// Notes that a fetch waits until it can reserve `bytes`. Meanwhile it holds `held` bytes of values.
    pub(super) fn wait(&mut self, id: FetchId, op: OpId, held: usize, bytes: usize) {
        if let Some(reserved) = self.reserved.get_mut(&id) {
            self.total = self.total - std::mem::replace(reserved, held) + held;
            self.waiting.insert(id, (op, bytes));
        }
    }

    pub(super) fn is_waiting(&self, id: FetchId) -> bool {
        self.waiting.contains_key(&id)
    }

    /// Frees the reservation of a fetch that has ended with `bytes` of values.
    pub(super) fn close(&mut self, id: FetchId, bytes: usize) {
        self.total -= self.reserved.remove(&id).unwrap_or_default();
        self.waiting.remove(&id);
        self.recent_bytes = bytes.max(self.recent_bytes / 2);
    }

    /// Reserves the bytes of the oldest waiting fetch, if there is room now. Returns its request.
    pub(super) fn admit_next(&mut self) -> Option<OpId> {
        let (&id, &(op, bytes)) = self.waiting.first_key_value()?;
        if !self.reserve(id, bytes) {
            return None;
        }
        self.waiting.remove(&id);
        Some(op)
    }

    /// Number of open fetches.
    pub(super) fn fetches(&self) -> usize {
        self.reserved.len()
    }
}
