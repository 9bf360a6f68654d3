//! The signals that end a daemon, and the one that does not.
//!
//! SIGTERM and SIGINT end every daemon in order. SIGHUP comes when a terminal is closed, and from operators who want a
//! configuration to be read again. No daemon ends on SIGHUP.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Receives SIGTERM and SIGINT.
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
    heeds_interrupts: bool,
}

impl Signals {
    /// Handles both signals from now on. Must be called within a runtime.
    pub fn listen() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            heeds_interrupts: true,
        })
    }

    /// Lets SIGINT pass from now on. A terminal sends SIGINT to a program and its children, and the program may go on.
    pub fn ignore_interrupts(&mut self) {
        self.heeds_interrupts = false;
    }

    /// Waits for SIGTERM or SIGINT. Returns the name of the signal.
    pub async fn termination(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv(), if self.heeds_interrupts => "SIGINT",
        }
    }

    /// Does the work of a start. Returns `None` if a signal ends the process before the work is done.
    pub async fn unless_terminated<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            done = work => Some(done),
            name = self.termination() => {
                tracing::info!(event = "daemon.ending", "{name}: ending before the start was complete");
                None
            }
        }
    }
}

/// Handles SIGHUP from now on. Must be called within a runtime.
pub fn hangup() -> io::Result<Signal> {
    signal(SignalKind::hangup())
}

/// Ignores SIGHUP in a daemon that has nothing to read again, and logs each one. Must be called within a runtime.
pub fn ignore_hangups(mut hangup: Signal) {
    tokio::spawn(async move {
        while hangup.recv().await.is_some() {
            tracing::warn!(
                event = "reload.ignored",
                "SIGHUP is ignored, because this program reads no configuration again; SIGTERM ends it"
            );
        }
    });
}
