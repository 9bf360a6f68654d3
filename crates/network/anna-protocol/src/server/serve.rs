//! The loop that runs a server: one thread owns the sockets and the clock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::disk::{Disk, DiskError};
use super::machine::{Server, Socket};
use aft_transport::{Sockets, Wake};

/// Largest number of messages that the loop takes from one socket before it looks at the other ones. One write to the
/// disk covers all messages of a round.
const MESSAGES_PER_ROUND: usize = 256;

/// Measures the time since the loop began.
struct Clock(Instant);

impl Clock {
    #[expect(clippy::disallowed_methods, reason = "the only clock of the server")]
    fn start() -> Self {
        Self(Instant::now())
    }

    fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }
}

/// Runs the server until `stop` is set.
pub(super) struct Loop {
    pub server: Arc<Mutex<Server>>,
    /// Keeps the values of a server that has a data directory.
    pub disk: Option<Disk>,
    pub sockets: Sockets,
    /// Kind of each socket, by the socket's number.
    pub kinds: Vec<Socket>,
    pub stop: Arc<AtomicBool>,
}

impl Loop {
    /// Returns an error if the disk does not take a write. The server never acknowledges the writes of that round.
    pub fn run(mut self) -> Result<(), DiskError> {
        let clock = Clock::start();
        let wake = self.sockets.waker();
        let mut readable = Vec::new();
        while self.may_go_on(&wake) {
            let due = self.next_due();
            let timeout = due.map(|due| due.saturating_sub(clock.elapsed()));
            self.sockets.wait(timeout, &mut readable);
            wake.is_awake();
            self.receive(&readable);
            self.send(clock.elapsed())?;
        }
        Ok(())
    }

    fn may_go_on(&self, wake: &Wake) -> bool {
        // Call `may_sleep` before reading `stop`. A thread that sets `stop` after this check then also wakes the loop.
        wake.may_sleep();
        !self.stop.load(Ordering::SeqCst)
    }

    fn next_due(&mut self) -> Option<Duration> {
        let reply = self.server.lock().next_due();
        let tick = self.sockets.next_tick();
        reply.into_iter().chain(tick).min()
    }

    fn receive(&mut self, readable: &[usize]) {
        let mut server = self.server.lock();
        for number in readable {
            let (Some(inbox), Some(kind)) = (self.sockets.inbox(*number), self.kinds.get(*number))
            else {
                continue;
            };
            let messages = std::iter::from_fn(|| inbox.receive());
            messages.take(MESSAGES_PER_ROUND).for_each(|message| server.handle(*kind, message));
        }
    }

    fn send(&mut self, now: Duration) -> Result<(), DiskError> {
        let mut server = self.server.lock();
        if let Some(disk) = &self.disk {
            disk.write(server.store().drain_unsaved())?;
        }
        server.settle(now);
        self.sockets.tick(now);
        let outbox = self.sockets.outbox();
        while let Some(reply) = server.next_reply(now) {
            outbox.send(&reply.to, reply.message);
        }
        Ok(())
    }
}
