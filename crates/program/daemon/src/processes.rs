//! Tells whether the process of a local client works, for the consumers whose leases the sidecar renews.

use std::fs::read_to_string;

/// Whether a process runs, and is neither stopped nor frozen. `None` if it has ended, or if this user cannot see it.
pub(crate) fn is_running(process: u32) -> Option<bool> {
    let status = read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The name of the program comes first, in parentheses, and may have any characters.
    match status.rsplit_once(") ")?.1.chars().next()? {
        'Z' | 'X' => None,
        'T' | 't' => Some(false),
        _ => Some(!is_frozen(process)),
    }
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
