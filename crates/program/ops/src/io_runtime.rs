//! The asynchronous runtime of a daemon.

use std::io;

use tokio::runtime::{Builder, Runtime};

/// Starts the threads that wait for sockets, stores and timers. A daemon answers its clients on a thread of its own.
pub fn io_runtime() -> io::Result<Runtime> {
    Builder::new_multi_thread().worker_threads(2).thread_name("aft-io").enable_all().build()
}
