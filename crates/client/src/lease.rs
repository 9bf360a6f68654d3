//! Until when a lease holds, by the clock of this process.

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// Clones are the same lease. Each look reads the clock, so a process that was paused sees the end before its tasks run.
#[derive(Clone)]
pub(crate) struct Validity(watch::Sender<Option<Instant>>);

impl Validity {
    pub(crate) fn until(end: Instant) -> Self {
        Self(watch::Sender::new(Some(end)))
    }

    /// `None` if the lease has ended.
    pub(crate) fn end(&self) -> Option<Instant> {
        self.0.borrow().filter(|end| Instant::now() < *end)
    }

    /// A lease that has ended stays so, because its holder may have seen the end.
    pub(crate) fn extend(&self, until: Instant) {
        self.0.send_modify(|end| *end = end.filter(|end| Instant::now() < *end).map(|_| until));
    }

    pub(crate) fn revoke(&self) {
        self.0.send_replace(None);
    }

    pub(crate) async fn ended(&self) {
        let mut changes = self.0.subscribe();
        while let Some(end) = self.end() {
            let _ = timeout_at(end, changes.changed()).await;
        }
    }
}
