//! What a daemon knows of one receiver: its connection, or when to dial again.

use std::time::Duration;

use crate::link::ConnectionId;
use crate::queue::Queue;

/// The pause after the first failed attempt to connect. Each further failure doubles the pause.
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct Route {
    /// The connection for new messages. It may still be in its handshake.
    pub(crate) connection: Option<ConnectionId>,
    /// The messages that wait until the connection is open.
    pub(crate) waiting: Queue,
    /// The earliest time of the next attempt to connect.
    pub(crate) dial_at: Duration,
    /// Time of the last message to this receiver.
    pub(crate) used_at: Duration,
    pause: Duration,
    /// Time of the first failed attempt since the last open connection.
    failing_since: Option<Duration>,
}

impl Route {
    /// Whether messages wait, and no attempt to connect runs.
    pub(crate) fn needs_connection(&self) -> bool {
        self.connection.is_none() && !self.waiting.is_empty()
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failing_since.is_some() && self.waiting.is_empty()
    }

    /// Notes that the connection is open, and returns the messages for it.
    pub(crate) fn opened(&mut self) -> Queue {
        (self.pause, self.failing_since) = (Duration::ZERO, None);
        std::mem::take(&mut self.waiting)
    }

    /// Notes that the connection has ended, or has not come about. Drops the waiting messages: their senders repeat
    /// what matters. Returns for how long attempts have failed.
    pub(crate) fn failed(&mut self, now: Duration) -> Duration {
        (self.connection, self.waiting) = (None, Queue::default());
        self.pause = (2 * self.pause).clamp(PAUSE_MIN, PAUSE_MAX);
        self.dial_at = now + self.pause;
        now.saturating_sub(*self.failing_since.get_or_insert(now))
    }
}
