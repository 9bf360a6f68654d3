//! Waits for scans of the store's log. A commit is in the log before it is acknowledged. So after a scan that began later
//! than a request, the node knows each commit that was acknowledged before the request.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::task::{State, Task, TaskId};
use aft_api::ErrorCode;
use aft_api::v1::Failure;

#[derive(Default)]
pub(crate) struct LogScans {
    /// The number of the last scan that has started.
    started: u64,
    /// The number of the last scan that has finished.
    finished: u64,
    waiting: BTreeSet<TaskId>,
    /// A client waits for the next scan, and the driver does not know that yet.
    pub(crate) is_urgent: bool,
}

impl LogScans {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

impl State {
    pub(crate) fn log_scan_started(&mut self) {
        self.log_scans.started += 1;
    }

    pub(crate) fn log_scan_finished(&mut self) {
        self.log_scans.finished = self.log_scans.started;
        self.ready.extend(&self.log_scans.waiting);
    }
}

impl Task {
    /// Waits for the end of a log scan that has not started yet. Returns whether it came in time.
    pub(crate) async fn read_log(&self, within: Duration) -> bool {
        let started = self.state().log_scans.started;
        self.state().log_scans.waiting.insert(self.id);
        let deadline = self.now().elapsed + within;
        let is_read = self.wait(deadline, |state| state.log_scans.finished > started).await;
        self.state().log_scans.waiting.remove(&self.id);
        is_read
    }

    /// Waits until the node knows all commits that have been acknowledged so far, on any node.
    pub(crate) async fn refresh(&self) -> Result<(), Failure> {
        // Only this node writes to a store that is not shared.
        if !self.shared.node.shares_store {
            return Ok(());
        }
        self.state().log_scans.is_urgent = true;
        // The reads that follow need a part of the time.
        let deadline = self.asked_at + self.shared.node.request_timeout * 3 / 4;
        if self.read_log(deadline.saturating_sub(self.now().elapsed)).await {
            return Ok(());
        }
        let why = "the store has not told its latest commits in time; try again";
        Err(Failure::new(ErrorCode::StoreUnavailable, "log_unread", why))
    }
}
