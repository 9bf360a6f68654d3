//! The state of a local cluster, for people and as JSON.

use std::path::PathBuf;

use serde::Serialize;
use serde_json::Value;

use super::process;
use super::state::{Cluster, Member};

const HEADINGS: [&str; 8] =
    ["node", "state", "address", "ipc dir", "pid", "live peers", "own commits", "running"];

#[derive(Default, Serialize)]
pub(super) struct Status {
    /// Process id of the store. `None` if the store does not run.
    store_pid: Option<u32>,
    nodes: Vec<NodeStatus>,
}

/// The numbers are `None` if the node does not answer.
#[derive(Serialize)]
struct NodeStatus {
    node: u8,
    /// `up`, `dead`, `partitioned`, or `silent` for a process that does not answer.
    state: &'static str,
    address: String,
    ipc_dir: PathBuf,
    /// Address of the admin endpoint, in the node's network namespace.
    admin: Option<String>,
    pid: Option<u32>,
    /// Number of other nodes that this node has heard within the last seconds.
    live_peers: Option<u64>,
    /// Number of commits since the node's start.
    commits: Option<u64>,
    /// Number of running transactions.
    transactions: Option<u64>,
}

/// Asks all nodes. Without a cluster, the status has no nodes.
pub(super) fn of(cluster: Option<&Cluster>) -> Status {
    let Some(cluster) = cluster else { return Status::default() };
    Status {
        store_pid: cluster.running(Member::Store).map(|process| process.pid),
        nodes: (1..=cluster.state.nodes).map(|number| of_node(cluster, number)).collect(),
    }
}

fn of_node(cluster: &Cluster, number: u8) -> NodeStatus {
    let node = Member::Node(number);
    let pid = cluster.running(node).map(|process| process.pid);
    let admin = pid.and_then(|_| process::announced(&cluster.place(node), "admin"));
    let answer = admin.as_deref().and_then(|admin| ask(cluster, node, admin));
    let count = |name: &str| answer.as_ref()?["node"][name].as_u64();
    let state = match (pid, &answer) {
        (None, _) => "dead",
        _ if cluster.state.partitioned.contains(&number) => "partitioned",
        (_, None) => "silent",
        _ => "up",
    };
    NodeStatus {
        node: number,
        state,
        address: cluster.address(node),
        ipc_dir: cluster.ipc_dir(number),
        admin,
        pid,
        live_peers: count("members_live"),
        commits: count("commits_told"),
        transactions: count("transactions"),
    }
}

/// Another process asks, because the admin endpoint may be in another network namespace.
fn ask(cluster: &Cluster, node: Member, admin: &str) -> Option<Value> {
    let mut command = cluster.state.network.program(node).ok()?;
    let ended = command.args(["health", "--status", "--admin", admin]).output().ok()?;
    serde_json::from_slice(&ended.stdout).ok()
}

impl Status {
    /// A table with a row for each node.
    pub(super) fn render(&self) -> String {
        let mut rows = vec![HEADINGS.map(str::to_owned)];
        rows.extend(self.nodes.iter().map(NodeStatus::cells));
        let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
        let mut text = String::new();
        for row in &rows {
            let cells = row.iter().enumerate().map(|(at, cell)| format!("{cell:0$}", width(at)));
            text += cells.collect::<Vec<_>>().join("  ").trim_end();
            text.push('\n');
        }
        if self.store_pid.is_none() {
            text += "The store does not run. To start it, run aft cluster up\n";
        }
        text
    }
}

impl NodeStatus {
    fn cells(&self) -> [String; HEADINGS.len()] {
        let shown = |number: Option<u64>| number.map_or("-".to_owned(), |n| n.to_string());
        [
            self.node.to_string(),
            self.state.to_owned(),
            self.address.clone(),
            self.ipc_dir.display().to_string(),
            shown(self.pid.map(u64::from)),
            shown(self.live_peers),
            shown(self.commits),
            shown(self.transactions),
        ]
    }
}
