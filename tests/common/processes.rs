//! A thread that starts one short process after the other, as other parts of a program may do.

use std::process::Command;
use std::sync::mpsc::{self, Sender, TryRecvError};
use std::thread::{self, JoinHandle};

/// The thread. It also ends when this value is dropped.
pub struct ProcessStarter {
    stop: Sender<()>,
    thread: JoinHandle<u64>,
}

impl ProcessStarter {
    pub fn begin() -> Self {
        let (stop, stopped) = mpsc::channel();
        let thread = thread::spawn(move || {
            let mut count = 0;
            while stopped.try_recv() == Err(TryRecvError::Empty) {
                assert!(Command::new("true").status().unwrap().success());
                count += 1;
            }
            count
        });
        Self { stop, thread }
    }

    /// Returns the number of processes that were started.
    pub fn end(self) -> u64 {
        drop(self.stop);
        self.thread.join().unwrap()
    }
}
