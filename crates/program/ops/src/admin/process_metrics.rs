//! The metrics of the process, under the names that Prometheus's own client libraries use.
//!
//! `metrics_process` reads the values. Its own `Collector` would round the CPU time down to whole seconds.

use std::fs;

use metrics::{describe_gauge, gauge};
use metrics_process::collector::collect;

use aft_storage::clock;

/// Describes the metrics.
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
}

/// Brings the gauges up to date. Leaves out what the system does not tell.
pub(super) fn publish() {
    let process = collect();
    for (name, value) in [
        ("process_start_time_seconds", process.start_time_seconds),
        ("process_resident_memory_bytes", process.resident_memory_bytes),
        ("process_open_fds", process.open_fds),
        ("process_max_fds", process.max_fds),
    ] {
        if let Some(value) = value {
            gauge!(name).set(value as f64);
        }
    }
}

/// Renders the CPU time in Prometheus's text format, because counters of the crate `metrics` have no fractions.
pub(super) fn render_cpu() -> String {
    let name = "process_cpu_seconds_total";
    let help = "CPU time that this process has used, in seconds";
    let seconds = clock::process_cpu().as_secs_f64();
    format!("# HELP {name} {help}\n# TYPE {name} counter\n{name} {seconds}\n\n")
}

/// For the sample of each second. [`collect`] would also count the open files, which takes long before Linux 6.2.
pub(super) fn resident_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = line.trim().strip_suffix(" kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}
