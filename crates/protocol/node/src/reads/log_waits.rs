//! Gets that wait for a scan of the commit log.
//!
//! A commit is in the log before it is acknowledged. So after a scan that began later than a get, the node knows each commit that
//! was acknowledged before that get.

use std::collections::BTreeMap;

use super::Reads;
use super::choice::Chooser;
use super::get::Get;
use crate::event::RequestId;
use crate::transactions::Transactions;
use crate::{Timer, Turn};
use aft_core::Key;
use aft_core::timers::TimerId;

/// The waiting gets, each with the timer of its deadline.
pub(super) type LogWaits = BTreeMap<RequestId, (Get, TimerId)>;

impl Chooser<'_> {
    /// Whether other nodes may have acknowledged commits before the get, of which this node has not heard.
    pub(super) fn may_lack_commits(&self, get: &Get) -> bool {
        self.config.shares_store && !self.replication.has_read_log_since(get.asked_at)
    }

    /// Whether the get is for Cloudburst's functions, and may miss a registration. Cloudburst passes no session token from its
    /// scheduler to its executors, and an executor keeps the code that it has read.
    pub(super) fn may_lack_functions(&self, get: &Get) -> bool {
        let is_for_functions = || get.scan.is_none() && get.keys.iter().any(Key::is_function);
        self.config.plain_keys && is_for_functions() && self.may_lack_commits(get)
    }
}

impl Reads {
    pub(super) fn wait_for_log(&mut self, turn: &mut Turn<'_>, txns: &mut Transactions, get: Get) {
        let deadline = get.asked_at + self.config.request_timeout;
        let timer = turn.timers.set(deadline, Timer::LogWait(get.request_id));
        self.log_waits.insert(get.request_id, (get, timer));
        txns.replication.want_log_scan();
    }

    /// Lets the waiting gets choose again. One that has arrived during the scan then waits for the next scan.
    pub(crate) fn log_scan_finished(&mut self, turn: &mut Turn<'_>, txns: &mut Transactions) {
        for (mut get, timer) in std::mem::take(&mut self.log_waits).into_values() {
            turn.timers.cancel(timer);
            // Versions may have left the log between such an answer and the scan.
            get.overwrites.initial.clear();
            self.choose(turn, txns, get);
        }
    }

    /// Fails a get whose scan has not ended in time. Its transaction can go on.
    pub(crate) fn log_wait_ended(&mut self, turn: &mut Turn<'_>, request_id: RequestId) {
        if self.log_waits.remove(&request_id).is_some() {
            self.get_failed(turn, request_id, None);
        }
    }
}
