//! Holds requests while the scheduler has no room for them.
//!
//! Most requests wait in their sockets. These cannot, because their way in also has the commands that must get through.

use std::collections::VecDeque;
use std::time::Duration;

/// When a request is overdue. The client of a command gets its refusal before it would be told that the command is pending.
const PATIENCE: Duration = Duration::from_millis(900);
const REQUESTS_MAX: usize = 10_000;
/// The last request that enters may exceed this.
const BYTES_MAX: usize = 64 << 20;

struct Waiting<Request> {
    request: Request,
    bytes: usize,
    until: Duration,
}

pub(crate) struct Lobby<Request> {
    waiting: VecDeque<Waiting<Request>>,
    bytes: usize,
}

impl<Request> Lobby<Request> {
    pub(crate) fn new() -> Self {
        Self { waiting: VecDeque::new(), bytes: 0 }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(crate) fn has_room(&self) -> bool {
        self.waiting.len() < REQUESTS_MAX && self.bytes < BYTES_MAX
    }

    pub(crate) fn enter(&mut self, now: Duration, request: Request, bytes: usize) {
        self.bytes += bytes;
        self.waiting.push_back(Waiting { request, bytes, until: now + PATIENCE });
    }

    pub(crate) fn take_oldest(&mut self) -> Option<Request> {
        let oldest = self.waiting.pop_front()?;
        self.bytes -= oldest.bytes;
        Some(oldest.request)
    }

    /// A request that has waited for long enough.
    pub(crate) fn take_overdue(&mut self, now: Duration) -> Option<Request> {
        self.next_tick().filter(|until| *until <= now)?;
        self.take_oldest()
    }

    pub(crate) fn next_tick(&self) -> Option<Duration> {
        self.waiting.front().map(|oldest| oldest.until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_leave_in_their_order_and_free_their_memory() {
        let mut lobby = Lobby::new();
        lobby.enter(Duration::ZERO, "large", BYTES_MAX);
        assert!(!lobby.has_room());
        assert_eq!(lobby.take_overdue(PATIENCE / 2), None);
        assert_eq!(lobby.take_overdue(PATIENCE), Some("large"));
        assert!(lobby.has_room());
        lobby.enter(PATIENCE, "first", 1);
        lobby.enter(PATIENCE, "second", 1);
        assert_eq!(lobby.take_oldest(), Some("first"));
    }
}
