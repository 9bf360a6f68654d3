//! Collects the metrics of the process for Prometheus.

use std::time::Duration;

use metrics::{describe_gauge, gauge};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle, PrometheusRecorder};
use tokio::time::{MissedTickBehavior, interval};

use super::process_metrics;

/// Upper ends of the histogram buckets for durations, in seconds. The fastest requests take about 20 µs, and no request
/// takes longer than 10 s. All nodes have the same buckets, so their counts can be added up.
pub const SECONDS: [f64; 19] = [
    0.000_02, 0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1,
    0.25, 0.5, 1.0, 2.0, 4.0, 5.0, 10.0,
];
/// How often recorded durations are sorted into their buckets.
const UPKEEP_EACH: Duration = Duration::from_secs(1);

/// Begins to collect metrics for the process. Metrics that are recorded before this call are lost.
pub fn install_recorder(stores: String) -> PrometheusHandle {
    let recorder = recorder();
    let handle = recorder.handle();
    // In tests, one process may run several daemons. The recorder of the first one serves all.
    let _ = metrics::set_global_recorder(recorder);
    process_metrics::start();
    describe_gauge!(
        "aft_build_info",
        "Version of this program and the stores that it was built with; always 1"
    );
    gauge!("aft_build_info", "version" => env!("CARGO_PKG_VERSION"), "stores" => stores).set(1.0);
    handle
}

/// A recorder that counts durations in a fixed number of buckets, so its memory is bounded.
fn recorder() -> PrometheusRecorder {
    let builder = PrometheusBuilder::new();
    // Only an empty list of buckets is refused.
    builder.set_buckets(&SECONDS).unwrap_or_else(|_| PrometheusBuilder::new()).build_recorder()
}

/// Regularly sorts recorded durations into their buckets. Until then, each duration takes memory. Requests for the
/// metrics would also sort them, but there may be no such requests.
pub async fn run_metrics_upkeep(prometheus: PrometheusHandle) {
    run_metrics_upkeep_every(UPKEEP_EACH, prometheus).await;
}

async fn run_metrics_upkeep_every(each: Duration, prometheus: PrometheusHandle) {
    let mut ticks = interval(each);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        prometheus.run_upkeep();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resident_bytes() -> usize {
        let statm = std::fs::read_to_string("/proc/self/statm").unwrap();
        statm.split(' ').nth(1).unwrap().parse::<usize>().unwrap() * 4096
    }

    #[tokio::test]
    async fn a_million_times_that_nobody_asks_for_take_no_memory() {
        // Other tests in the same process use memory, too. So this test runs in a process of its own.
        const ALONE: &str = "AFT_TEST_ALONE";
        if std::env::var_os(ALONE).is_none() {
            let mut again = std::process::Command::new(std::env::current_exe().unwrap());
            again.args(["a_million_times_that_nobody_asks_for", "--nocapture"]).env(ALONE, "1");
            let ended = again.output().unwrap();
            let said = String::from_utf8_lossy(&ended.stdout);
            assert!(ended.status.success() && said.contains("1 passed"), "{ended:?}");
            return;
        }
        const BEFORE: usize = 250_000;
        const TIMES: usize = 1_000_000;
        let recorder = recorder();
        let handle = recorder.handle();
        let each = Duration::from_millis(1);
        tokio::spawn(run_metrics_upkeep_every(each, handle.clone()));
        let seconds =
            metrics::with_local_recorder(&recorder, || metrics::histogram!("seconds", "k" => "v"));
        let mut before = 0;
        for number in 0..BEFORE + TIMES {
            if number == BEFORE {
                before = resident_bytes();
            }
            seconds.record(number as f64 / 1e6);
            if number % 10_000 == 0 {
                // Give the upkeep time to run.
                tokio::time::sleep(2 * each).await;
            }
        }
        let grown = resident_bytes().saturating_sub(before);
        // Without buckets, the durations would take 20 MB.
        assert!(grown < 12 << 20, "{grown} bytes for {TIMES} times");
        let shown = handle.render();
        assert!(shown.contains("seconds_count{k=\"v\"} 1250000"), "{shown}");
        assert!(!shown.contains("quantile"), "{shown}");
    }
}
