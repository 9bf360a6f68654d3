//! The limits of the operating system for a daemon: threads, open files, and file permissions.

use crossbeam::channel;

/// Number of threads that a sidecar may need, with some to spare for the store's client.
const THREADS: usize = 32;

/// This process may not start enough threads. Holds the number that it could start.
#[derive(Debug, thiserror::Error)]
#[error(
    "this process can start {0} threads, and {THREADS} are needed; raise the limit of processes (ulimit -u, TasksMax= of \
     systemd, --pids-limit of Docker)"
)]
pub struct TooFewThreads(usize);

/// Checks that this process can start the threads that it needs. Libraries panic if they cannot start their threads.
pub fn check_threads() -> Result<(), TooFewThreads> {
    let (end, until) = channel::bounded::<()>(0);
    let start = |_| {
        let until = until.clone();
        std::thread::Builder::new().spawn(move || until.recv()).ok()
    };
    let threads: Vec<_> = (0..THREADS).map_while(start).collect();
    drop(end);
    let started = threads.len();
    threads.into_iter().for_each(|thread| drop(thread.join()));
    if started < THREADS { Err(TooFewThreads(started)) } else { Ok(()) }
}

/// Raises the limit of open files to the maximum for this process. Each connection needs a file descriptor.
pub fn raise_file_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::warn!(event = "files.limit_not_raised", %error, "cannot raise the limit of open files");
    }
}

/// Makes new files of this process accessible to its user only, because stores and histories hold the values of
/// clients. The sockets get their own permissions, so that a group can use them.
pub fn keep_files_private() {
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
}
