//! Waits for scans of the store's log. A commit is in the log before it is acknowledged. So after a scan that began later
//! than a request, the node knows each commit that was acknowledged before the request.
//!
//! A scan leaves out the node's own commits. The store's answer to one of them may be late, while a retry on another node has
//! learned of the commit already. So a scan counts only when the commits that were in flight at its beginning have ended.
//!
//! A node that [follows no log](aft_node::Mode::NoLog) asks the store for each read. So nothing waits for a scan there.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::task::{State, Task, TaskId};
use aft_api::ErrorCode;
use aft_api::v1::Failure;
use aft_core::AttemptId;
use aft_node::Node;

/// A log scan that lasts for this time counts as stuck.
pub(crate) const STUCK_AFTER: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct LogScans {
    /// The number of the last scan that has started.
    started: u64,
    /// The number of the last scan that has finished.
    finished: u64,
    /// When the oldest scan began that has not finished.
    unfinished_since: Option<Duration>,
    waiting: BTreeSet<TaskId>,
    /// The node's commits in flight, each with the number of the first scan that began beside it. Only while tasks wait.
    in_flight: BTreeMap<AttemptId, u64>,
    /// A client waits for the next scan, and the driver does not know that yet.
    pub(crate) is_urgent: bool,
}

impl LogScans {
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.is_empty()
    }

    pub(crate) fn take_urgent(&mut self) -> bool {
        std::mem::take(&mut self.is_urgent)
    }

    /// Whether a scan is under way or about to begin, as after a hint.
    pub(crate) fn are_catching_up(&self) -> bool {
        self.is_urgent || self.finished < self.started
    }

    /// Whether the node knows all commits that were in the store when the scan with this number began.
    fn has_covered(&self, scan: u64) -> bool {
        self.finished >= scan && self.in_flight.values().all(|since| *since > scan)
    }
}

impl State {
    pub(crate) fn log_scan_started(&mut self, node: &Node) {
        let scans = &mut self.log_scans;
        scans.started += 1;
        scans.unfinished_since.get_or_insert(self.now.elapsed);
        if !scans.waiting.is_empty() {
            for attempt in node.commits_in_flight() {
                scans.in_flight.entry(attempt.clone()).or_insert(scans.started);
            }
        }
    }

    /// Notes the end of an attempt. If it has committed, its commit is readable now.
    pub(crate) fn attempt_ended(&mut self, attempt: &AttemptId) {
        if self.log_scans.in_flight.remove(attempt).is_some() {
            self.ready.extend(&self.log_scans.waiting);
        }
    }

    pub(crate) fn log_scan_finished(&mut self) {
        self.log_scans.finished = self.log_scans.started;
        self.log_scans.unfinished_since = None;
        self.ready.extend(&self.log_scans.waiting);
    }

    /// Whether a log scan has lasted so long that the store is probably away.
    pub(crate) fn is_log_stuck(&self) -> bool {
        self.log_scans.unfinished_since.is_some_and(|since| self.now.elapsed >= since + STUCK_AFTER)
    }
}

impl Task {
    /// Waits for the end of a log scan that has not started yet. Returns whether it came in time.
    pub(crate) async fn read_log(&self, within: Duration) -> bool {
        if self.shared.node.mode().looks_up_each_read() {
            return true;
        }
        let number = self.state().log_scans.started + 1;
        self.state().log_scans.waiting.insert(self.id);
        let deadline = self.now().elapsed + within;
        let is_read = self.wait(deadline, |state| state.log_scans.has_covered(number)).await;
        let scans = &mut self.state().log_scans;
        scans.waiting.remove(&self.id);
        if scans.waiting.is_empty() {
            scans.in_flight.clear();
        }
        is_read
    }

    /// Whether other nodes may have made commits that this one does not know. A node without a log asks the store for each read.
    pub(crate) fn may_lag(&self) -> bool {
        self.shared.node.shares_store && !self.shared.node.mode().looks_up_each_read()
    }

    /// Waits until the node knows all commits that have been acknowledged so far, on any node.
    pub(crate) async fn refresh(&self) -> Result<(), Failure> {
        if !self.may_lag() {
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
