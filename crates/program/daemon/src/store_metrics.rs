//! The metrics that a store reports, under names of the daemon.

use metrics::{counter, describe_counter, describe_gauge, gauge};

use aft_storage::StoreMetric;

/// Sets the metrics to what the store reports now.
pub(super) fn publish(metrics: &[StoreMetric]) {
    describe_gauge!("aft_store", "Counters and gauges of the connection to the store, by name");
    for StoreMetric { name, help, value, is_counter } in metrics {
        gauge!("aft_store", "what" => name.clone()).set(*value as f64);
        if *is_counter {
            let name = format!("aft_store_{name}_total");
            describe_counter!(name.clone(), help.clone());
            counter!(name).absolute(*value);
        } else {
            // A store reports whole numbers, but Prometheus expects times in seconds.
            let (name, value) = match name.strip_suffix("_nanoseconds") {
                Some(stem) => (format!("aft_store_{stem}_seconds"), *value as f64 / 1e9),
                None => (format!("aft_store_{name}"), *value as f64),
            };
            describe_gauge!(name.clone(), help.clone());
            gauge!(name).set(value);
        }
    }
}
