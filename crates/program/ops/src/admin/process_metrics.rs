//! The metrics of the process, under the names that Prometheus's own client libraries use.

use std::fs;

use metrics::{describe_gauge, gauge};
use rustix::process::{Resource, getrlimit};

use aft_storage::clock;

/// Describes the metrics, and takes the present time for the start of the process.
pub(super) fn start() {
    describe_gauge!(
        "process_start_time_seconds",
        "Start time of this process, in seconds since the Unix epoch"
    );
    describe_gauge!(
        "process_resident_memory_bytes",
        "Physical memory that this process occupies, in bytes"
    );
    describe_gauge!("process_open_fds", "Number of open file descriptors of this process");
    describe_gauge!(
        "process_max_fds",
        "Number of file descriptors that this process may have open at once"
    );
    gauge!("process_start_time_seconds").set(clock::wall_ns() as f64 / 1e9);
}

/// Brings the gauges up to date. Leaves out what the system does not tell.
pub(super) fn publish() {
    if let Some(bytes) = resident_bytes() {
        gauge!("process_resident_memory_bytes").set(bytes as f64);
    }
    if let Ok(open) = fs::read_dir("/proc/self/fd") {
        // The directory itself is open while it is read.
        gauge!("process_open_fds").set(open.count().saturating_sub(1) as f64);
    }
    let max = getrlimit(Resource::Nofile).current;
    gauge!("process_max_fds").set(max.map_or(f64::INFINITY, |max| max as f64));
}

/// Renders the CPU time in Prometheus's text format, because counters of the crate `metrics` have no fractions.
pub(super) fn render_cpu() -> String {
    let name = "process_cpu_seconds_total";
    let help = "CPU time that this process has used, in seconds";
    let seconds = clock::process_cpu().as_secs_f64();
    format!("# HELP {name} {help}\n# TYPE {name} counter\n{name} {seconds}\n\n")
}

pub(super) fn resident_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = line.trim().strip_suffix(" kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}
