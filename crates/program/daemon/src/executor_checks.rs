//! Finds out whether the executors that the agent has accepted run, are paused, or have ended.
//!
//! The main process and each worker count as executors of their own here, under their numbers as senders.
//!
//! An executor has ended if its connection to `call` has closed, or if nobody listens at its ZeroMQ socket. A forked child can
//! keep either of them open, and neither shows a pause, so the process is checked, too, if the sidecar can see it.

use std::time::Duration;

use crate::processes::liveness_of;
use aft_agent::Liveness;
use aft_core::Map;
use aft_transport::{ReplyTo, has_no_listener};

/// The pause between two passes over all executors.
const CHECK_EACH: Duration = Duration::from_millis(250);
/// A check of a process reads four files, so it is rarer.
const PROCESS_CHECK_EACH: Duration = Duration::from_millis(500);
/// The most executors that are checked in one round of the worker, because requests wait meanwhile.
const CHECKED_AT_ONCE: usize = 8;

struct Watched {
    /// The route of the latest request.
    reply_to: ReplyTo,
    /// `None` if the sidecar cannot see the process.
    process: Option<u32>,
    asked_at: Duration,
    process_check_at: Duration,
}

impl Watched {
    fn connection(&self) -> Option<u64> {
        match &self.reply_to {
            ReplyTo::Connection(handle) => Some(handle.connection_id()),
            ReplyTo::Endpoint(_) => None,
        }
    }

    fn has_route(&self, reply_to: &ReplyTo) -> bool {
        match reply_to {
            // The handles of two requests on one connection differ.
            ReplyTo::Connection(handle) => self.connection() == Some(handle.connection_id()),
            ReplyTo::Endpoint(_) => self.reply_to == *reply_to,
        }
    }

    /// `None` if there is no news.
    fn check(&mut self, now: Duration) -> Option<Liveness> {
        // A recent request is proof enough, so executors with much to do cost no system call.
        if now < self.asked_at + CHECK_EACH {
            return Some(Liveness::Running);
        }
        if matches!(&self.reply_to, ReplyTo::Endpoint(endpoint) if has_no_listener(endpoint)) {
            return Some(Liveness::Gone);
        }
        let process = self.process.filter(|_| now >= self.process_check_at)?;
        self.process_check_at = now + PROCESS_CHECK_EACH;
        liveness_of(process)
    }
}

/// See the [module's page](self). The agent limits the number of executors.
#[derive(Default)]
pub(crate) struct ExecutorChecks {
    watched: Map<u64, Watched>,
    /// The executors that the current pass has not reached.
    unchecked: Vec<u64>,
    check_at: Duration,
}

impl ExecutorChecks {
    /// Notes a request. Returns `false` if the executor is not watched yet, or has taken another route.
    pub(crate) fn note_request(
        &mut self,
        now: Duration,
        executor: u64,
        reply_to: &ReplyTo,
    ) -> bool {
        let Some(watched) = self.watched.get_mut(&executor) else { return false };
        watched.asked_at = now;
        watched.has_route(reply_to)
    }

    /// Watches an executor by the route of its latest request, and by the process at the other end.
    pub(crate) fn watch(
        &mut self,
        now: Duration,
        executor: u64,
        reply_to: ReplyTo,
        process: Option<u32>,
    ) {
        // A process that is hidden from this user must not count as one that has ended.
        let is_visible = |process: &u32| {
            matches!(liveness_of(*process), Some(Liveness::Running | Liveness::Paused))
        };
        let process = process.filter(is_visible);
        let watched = Watched { reply_to, process, asked_at: now, process_check_at: now };
        self.watched.insert(executor, watched);
    }

    /// Forgets and returns the executors whose latest connection this was.
    pub(crate) fn closed(&mut self, connection: u64) -> Vec<u64> {
        let gone = self.watched.extract_if(|_, watched| watched.connection() == Some(connection));
        gone.map(|(executor, _)| executor).collect()
    }

    /// When [`Self::check`] should be called next. `None` without executors.
    pub(crate) fn next_deadline(&self) -> Option<Duration> {
        (!self.watched.is_empty()).then_some(self.check_at)
    }

    /// Checks some executors if that is due, and returns the findings. Those that are gone are forgotten.
    pub(crate) fn check(&mut self, now: Duration) -> Vec<(u64, Liveness)> {
        if self.next_deadline().is_none_or(|due| now < due) {
            return Vec::new();
        }
        if self.unchecked.is_empty() {
            self.unchecked.extend(self.watched.keys());
        }
        let batch = self.unchecked.split_off(self.unchecked.len().saturating_sub(CHECKED_AT_ONCE));
        if self.unchecked.is_empty() {
            self.check_at = now + CHECK_EACH;
        }
        batch.into_iter().filter_map(|executor| self.check_one(now, executor)).collect()
    }

    fn check_one(&mut self, now: Duration, executor: u64) -> Option<(u64, Liveness)> {
        let liveness = self.watched.get_mut(&executor)?.check(now)?;
        if liveness == Liveness::Gone {
            self.watched.remove(&executor);
        }
        Some((executor, liveness))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;
    use std::process::Command;

    use rustix::process::{Pid, Signal, kill_process};

    use super::*;
    use aft_transport::RequestHandle;

    fn connection() -> ReplyTo {
        ReplyTo::Connection(RequestHandle::default())
    }

    fn check_when_due(checks: &mut ExecutorChecks) -> Vec<(u64, Liveness)> {
        let due = checks.next_deadline().unwrap();
        checks.check(due)
    }

    #[test]
    fn an_executor_is_gone_when_its_reply_socket_is() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("replies");
        let _listener = UnixListener::bind(&path).unwrap();
        let mut checks = ExecutorChecks::default();
        let reply_to = ReplyTo::Endpoint(format!("ipc://{}", path.display()));
        checks.watch(Duration::ZERO, 7, reply_to, None);
        assert_eq!(check_when_due(&mut checks), [(7, Liveness::Running)]);
        assert!(check_when_due(&mut checks).is_empty());
        std::fs::remove_file(&path).unwrap();
        assert_eq!(check_when_due(&mut checks), [(7, Liveness::Gone)]);
        assert_eq!(checks.next_deadline(), None);
    }

    #[test]
    fn only_the_latest_route_of_an_executor_counts() {
        let mut checks = ExecutorChecks::default();
        checks.watch(Duration::ZERO, 7, connection(), None);
        checks.watch(Duration::ZERO, 8, connection(), None);
        assert!(checks.note_request(Duration::ZERO, 7, &connection()));
        let other = ReplyTo::Endpoint("ipc://replies".into());
        assert!(!checks.note_request(Duration::ZERO, 8, &other));
        checks.watch(Duration::ZERO, 8, other, None);
        assert_eq!(checks.closed(RequestHandle::default().connection_id()), [7]);
    }

    #[test]
    fn the_process_is_followed_although_its_connection_stays_open() {
        let mut child = Command::new("sleep").arg("600").spawn().unwrap();
        let mut checks = ExecutorChecks::default();
        checks.watch(Duration::ZERO, 7, connection(), Some(child.id()));
        for (signal, liveness) in [
            (Signal::STOP, Liveness::Paused),
            (Signal::CONT, Liveness::Running),
            (Signal::KILL, Liveness::Gone),
        ] {
            kill_process(Pid::from_child(&child), signal).unwrap();
            while check_when_due(&mut checks) != [(7, liveness)] {
                std::thread::yield_now();
            }
        }
        child.wait().unwrap();
    }

    #[test]
    fn a_pass_over_many_executors_takes_several_rounds() {
        let mut checks = ExecutorChecks::default();
        (0..20).for_each(|executor| checks.watch(Duration::ZERO, executor, connection(), None));
        let found: Vec<_> = (0..4).map(|_| checks.check(Duration::ZERO).len()).collect();
        assert_eq!(found, [8, 8, 4, 0]);
    }
}
