//! What work wants to be called after its commit.

use std::panic::{AssertUnwindSafe, catch_unwind};

/// The callbacks of one attempt, in their order.
#[derive(Default)]
pub(crate) struct Callbacks(parking_lot::Mutex<Vec<Box<dyn FnOnce() + Send>>>);

impl Callbacks {
    pub(crate) fn add(&self, callback: impl FnOnce() + Send + 'static) {
        self.0.lock().push(Box::new(callback));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    pub(crate) fn take(&self) -> Self {
        Self(std::mem::take(&mut *self.0.lock()).into())
    }

    /// The transaction has committed, so no panic may reach the caller. The panic hook has reported it.
    pub(crate) fn call(self) {
        for callback in self.0.into_inner() {
            drop(catch_unwind(AssertUnwindSafe(callback)));
        }
    }
}
