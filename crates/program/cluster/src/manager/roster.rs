//! The manager's view of the cluster for the admin page: the live nodes with their commits, and the nodes that have gone.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{NodeStatus, Status};
use aft_ops::admin::overview::{NodeRow, Overview, growth};

/// A node that the manager has removed is shown for this time.
const GONE_SHOWN_FOR: Duration = Duration::from_secs(3_600);
/// The most removed nodes that are shown.
const GONE_MAX: usize = 100;
/// A node sends a heartbeat each second. After this silence, in milliseconds, the node is shown as silent.
const SILENT_AFTER_MS: u64 = 2_500;

/// What the last overview showed.
#[derive(Default)]
pub(super) struct Roster {
    /// The last status of each node, and the time of that status.
    nodes: BTreeMap<String, (NodeStatus, Duration)>,
    commits_found: u64,
}

impl Roster {
    /// Adds the nodes, and what they have done since the last call, to an overview.
    pub(super) fn fill(&mut self, overview: &mut Overview, status: &Status, now: Duration) {
        let mut before = std::mem::take(&mut self.nodes);
        for node in &status.nodes {
            let last = before.remove(&node.node).map(|(last, _)| last);
            let last = last.filter(|last| last.incarnation == node.incarnation);
            let commits = last.map_or(0, |last| node.commits.saturating_sub(last.commits));
            let is_live = node.silent_ms < SILENT_AFTER_MS;
            // The counts come from other programs.
            overview.sample.commits += commits.min(u32::MAX.into());
            overview.sample.nodes_live += u64::from(is_live);
            let state = if is_live { "live" } else { "silent" };
            overview
                .nodes
                .push(NodeRow { commits: Some(commits), ..row(node, state, Duration::ZERO) });
            self.nodes.insert(node.node.clone(), (node.clone(), now));
        }
        let gone = before.into_iter().filter(|(_, (_, at))| now < *at + GONE_SHOWN_FOR);
        for (name, (node, at)) in gone.take(GONE_MAX) {
            overview.nodes.push(row(&node, "gone", now.saturating_sub(at)));
            self.nodes.insert(name, (node, at));
        }
        overview.sample.recovered = growth(&mut self.commits_found, status.commits_found);
    }
}

/// The row of a node whose status has this age.
fn row(node: &NodeStatus, state: &str, age: Duration) -> NodeRow {
    let silent_ms = node.silent_ms.saturating_add(u64::try_from(age.as_millis()).unwrap_or(0));
    NodeRow {
        node: node.node.clone(),
        state: state.into(),
        silent_ms: Some(silent_ms),
        ..NodeRow::default()
    }
}
