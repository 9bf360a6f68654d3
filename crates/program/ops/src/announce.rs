//! The line on standard output that tells the parent process that a daemon serves.

use std::io::Write;

/// Prints the line in a thread of its own. So the daemon serves even if its output has no reader, is closed, or goes to
/// a full disk. The thread also notifies systemd.
pub fn announce(mut line: String) {
    line.push('\n');
    let print = move || {
        super::systemd::notify_ready();
        let mut out = std::io::stdout().lock();
        let _ = out.write_all(line.as_bytes()).and_then(|()| out.flush());
    };
    if let Err(error) = std::thread::Builder::new().name("aft-announce".into()).spawn(print) {
        tracing::warn!(
            event = "daemon.not_announced",
            "cannot start the thread that prints the line \"ready\": {error}"
        );
    }
}
