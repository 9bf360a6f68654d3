//! Tells whether the process of a local client works: a consumer whose leases the sidecar renews, or an executor.

use std::fs::read_to_string;
use std::io::ErrorKind;

use aft_agent::Liveness;

/// Whether a process runs, and is neither stopped nor frozen. `None` if it has ended, or if this user cannot see it.
pub(crate) fn is_running(process: u32) -> Option<bool> {
    match liveness_of(process)? {
        Liveness::Running => Some(true),
        Liveness::Paused => Some(false),
        Liveness::Gone => None,
    }
}

/// The state of a process. One that is hidden from this user seems to be gone. `None` if the state cannot be read now.
pub(crate) fn liveness_of(process: u32) -> Option<Liveness> {
    let status = match read_to_string(format!("/proc/{process}/stat")) {
        Ok(status) => status,
        // Other errors, such as a lack of descriptors, say nothing about the process.
        Err(error) => return (error.kind() == ErrorKind::NotFound).then_some(Liveness::Gone),
    };
    // The name of the program comes first, in parentheses, and may have any characters.
    Some(match status.rsplit_once(") ")?.1.chars().next()? {
        'Z' | 'X' => Liveness::Gone,
        'T' | 't' => Liveness::Paused,
        _ if is_frozen(process) => Liveness::Paused,
        _ => Liveness::Running,
    })
}

/// A frozen process, as in a paused container, only seems to sleep.
fn is_frozen(process: u32) -> bool {
    let read = |path: String| read_to_string(path).unwrap_or_default();
    let groups = read(format!("/proc/{process}/cgroup"));
    let group = groups.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or_default();
    let waits_in = read(format!("/proc/{process}/wchan"));
    ["freezer", "refrigerator"].iter().any(|name| waits_in.contains(name))
        || read(format!("/sys/fs/cgroup{group}/cgroup.events")).contains("frozen 1")
}
