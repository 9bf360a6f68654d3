//! How well gossip arrives from each member of the cluster.

use std::fmt::Write;

use aft_node::{OriginStatus, Status};
use aft_ops::admin::overview::NodeRow;

/// The state of a member that has sent a message recently.
pub(super) const LIVE: &str = "live";

/// One row for each member.
pub(super) fn rows(node: &Status) -> Vec<NodeRow> {
    let row = |member: &String| {
        let incarnations = node.heard.iter().filter(|heard| heard.node == *member);
        let heard: Option<&OriginStatus> = incarnations.min_by_key(|heard| heard.silent_ms);
        NodeRow {
            node: member.clone(),
            state: if node.members_silent.contains(member) { "silent" } else { LIVE }.into(),
            silent_ms: heard.map(|heard| heard.silent_ms),
            lag_ms: heard.map(|heard| heard.lag_ms),
            missing: heard.map(|heard| heard.last.saturating_sub(heard.complete_to)),
            ..NodeRow::default()
        }
    };
    node.members.iter().map(row).collect()
}

/// The metrics of each member, in Prometheus's text format. The recorder of all other metrics would keep former members for
/// ever.
pub(super) fn render(node: &Status) -> String {
    let rows = rows(node);
    let seconds = |ms: Option<u64>| ms.map(|ms| ms as f64 / 1_000.0);
    let lag = "Age in seconds of a member's last announced commits at their arrival, including the difference of the clocks";
    let silence = "Time since the last gossip message of a member, in seconds";
    let missing =
        "Number of a member's commits that have not arrived by gossip, although later ones have";
    [
        gauge("aft_gossip_lag_seconds", lag, &rows, |row| seconds(row.lag_ms)),
        gauge("aft_gossip_silence_seconds", silence, &rows, |row| seconds(row.silent_ms)),
        gauge("aft_gossip_missing_commits", missing, &rows, |row| Some(row.missing? as f64)),
    ]
    .concat()
}

fn gauge(name: &str, help: &str, rows: &[NodeRow], of: impl Fn(&NodeRow) -> Option<f64>) -> String {
    let mut samples = String::new();
    for (row, value) in rows.iter().filter_map(|row| Some((row, of(row)?))) {
        // An address has no character that a label must escape. Writing to a `String` cannot fail.
        let _ = writeln!(samples, "{name}{{peer=\"{}\"}} {value}", row.node);
    }
    if samples.is_empty() {
        return samples;
    }
    format!("# HELP {name} {help}\n# TYPE {name} gauge\n{samples}\n")
}
