//! A limit on the memory that the messages of all connections take together.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The bytes that are left. Clones share them.
#[derive(Clone)]
pub(crate) struct Budget(Arc<AtomicUsize>);

/// A part of a [`Budget`]. It returns to the budget when it is dropped.
pub(crate) struct Reservation {
    budget: Budget,
    bytes: usize,
}

impl Budget {
    pub(crate) fn new(bytes: usize) -> Self {
        Self(Arc::new(AtomicUsize::new(bytes)))
    }

    /// `None` if fewer bytes are left. One thread uses a budget, so no other reservation comes between the two steps.
    pub(crate) fn reserve(&self, bytes: usize) -> Option<Reservation> {
        let left = self.0.load(Ordering::Relaxed).checked_sub(bytes)?;
        self.0.store(left, Ordering::Relaxed);
        Some(Reservation { budget: self.clone(), bytes })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.0.fetch_add(self.bytes, Ordering::Relaxed);
    }
}

/// Counts messages that are lost. `why` is `full` or `unreachable`.
pub(crate) fn count_dropped(why: &'static str, messages: usize) {
    if messages > 0 {
        metrics::counter!("aft_link_messages_dropped_total", "why" => why)
            .increment(messages as u64);
    }
}
