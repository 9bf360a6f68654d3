//! The state of a local cluster, for people and as JSON.

use std::path::PathBuf;

use serde::Serialize;
use serde_json::Value;

use super::cloudburst::Cloudburst;
use super::external_store::ExternalStore;
use super::process;
use super::state::{Cluster, Member};
use super::store::StoreKind;
use crate::cli::dev;

const HEADINGS: [&str; 8] =
    ["node", "state", "address", "ipc dir", "pid", "live peers", "own commits", "running"];
const PROCESS_HEADINGS: [&str; 6] = ["cloudburst", "node", "state", "address", "pid", "logs"];

#[derive(Default, Serialize)]
pub(super) struct Status {
    /// Process id of the store. `None` if the store does not run.
    store_pid: Option<u32>,
    /// Names the store if it is the user's. It then has no process id.
    #[serde(skip_serializing_if = "Option::is_none")]
    external_store: Option<String>,
    /// Whether `aft cluster stop` has ended the processes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_stopped: bool,
    nodes: Vec<NodeStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cloudburst: Option<CloudburstStatus>,
}

#[derive(Serialize)]
struct CloudburstStatus {
    /// Address of the scheduler.
    scheduler: String,
    /// Address of Anna, for backups. `None` on another store.
    anna: Option<String>,
    /// The URL of the scheduler's page. Its metrics are at `/metrics`.
    page: String,
    /// The URL for calls over HTTP.
    http: String,
    /// The Python expression with which Cloudburst's own client connects.
    connection: String,
    python: PathBuf,
    python_path: String,
    processes: Vec<ProcessStatus>,
}

#[derive(Serialize)]
struct ProcessStatus {
    /// `scheduler` or `executor`.
    role: &'static str,
    node: Option<u8>,
    thread: Option<u8>,
    /// `up`, `dead`, `stopped`, `draining` or `drained`.
    state: &'static str,
    address: String,
    pid: Option<u32>,
    /// The directory with the process's logs.
    logs: PathBuf,
}

/// The numbers are `None` if the node does not answer.
#[derive(Serialize)]
struct NodeStatus {
    node: u8,
    /// `up`, `dead`, `stopped`, `draining`, `drained`, `partitioned`, or `silent` for a process that does not answer.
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
        external_store: cluster.state.external.as_ref().map(ExternalStore::describe),
        is_stopped: cluster.state.is_stopped,
        nodes: (1..=cluster.state.nodes).map(|number| of_node(cluster, number)).collect(),
        cloudburst: cluster.state.cloudburst.as_ref().map(|one| of_cloudburst(cluster, one)),
    }
}

fn of_node(cluster: &Cluster, number: u8) -> NodeStatus {
    let node = Member::Node(number);
    let pid = cluster.running(node).map(|process| process.pid);
    let admin = pid.and_then(|_| process::announced(&cluster.place(node), "admin"));
    let answer = admin.as_deref().and_then(|admin| ask(cluster, node, admin));
    let count = |name: &str| answer.as_ref()?["node"][name].as_u64();
    let state = match (pid, &answer) {
        (None, _) if cluster.state.drained.contains(&number) => "drained",
        (None, _) if cluster.state.is_stopped => "stopped",
        (None, _) => "dead",
        _ if cluster.state.draining.contains(&number) => "draining",
        _ if cluster.state.partitioned.contains(&number) => "partitioned",
        (_, None) => "silent",
        _ => "up",
    };
    NodeStatus {
        node: number,
        state,
        address: cluster.address(node),
        ipc_dir: cluster.ipc_dir(node),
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

fn of_cloudburst(cluster: &Cluster, cloudburst: &Cloudburst) -> CloudburstStatus {
    let executors = (1..=cluster.state.nodes).flat_map(|node| cluster.executors(node));
    let members = cluster.scheduler().into_iter().chain(executors);
    let scheduler = cluster.ip(Member::Scheduler);
    let python_path = cloudburst.python_path(cluster).unwrap_or_default();
    CloudburstStatus {
        connection: format!("CloudburstConnection(\"{scheduler}\", \"127.0.0.1\")"),
        scheduler,
        anna: (cluster.store_kind() == StoreKind::Anna).then(|| cluster.ip(Member::Store)),
        page: format!("http://{}/", Cloudburst::admin(cluster)),
        http: cloudburst.http_url(cluster),
        python: cloudburst.installation.python.clone(),
        python_path: python_path.to_string_lossy().into_owned(),
        processes: members.map(|member| of_process(cluster, member)).collect(),
    }
}

fn of_process(cluster: &Cluster, member: Member) -> ProcessStatus {
    let (role, node, thread) = match member {
        Member::Executor { node, thread } => ("executor", Some(node), Some(thread)),
        _ => ("scheduler", None, None),
    };
    let pid = cluster.running(member).map(|process| process.pid);
    let state = match pid {
        Some(_) if node.is_some_and(|node| cluster.state.draining.contains(&node)) => "draining",
        Some(_) => "up",
        None if node.is_some_and(|node| cluster.state.drained.contains(&node)) => "drained",
        None if cluster.state.is_stopped => "stopped",
        None => "dead",
    };
    let address = cluster.ip(member);
    ProcessStatus { role, node, thread, state, address, pid, logs: cluster.place(member) }
}

/// The node that clients without Cloudburst are pointed to.
fn first_node(cluster: &Cluster) -> u8 {
    cluster.serving_nodes().next().unwrap_or(1)
}

/// The shell commands that point clients to a cluster.
pub(super) fn exports(cluster: &Cluster) -> String {
    let Some(cloudburst) = &cluster.state.cloudburst else {
        return dev::export_line(&cluster.ipc_dir(Member::Node(first_node(cluster)))) + "\n";
    };
    let status = of_cloudburst(cluster, cloudburst);
    let variables = [
        // An empty value would only take away the path that the user has set since.
        ("PYTHONPATH", Some(status.python_path).filter(|path| !path.is_empty())),
        ("CLOUDBURST_SCHEDULER", Some(status.scheduler)),
        ("CLOUDBURST_HTTP", Some(status.http)),
        ("CLOUDBURST_ANNA", status.anna),
    ];
    let line = |(name, value): (&str, Option<String>)| Some(dev::export(name, &value?) + "\n");
    variables.into_iter().filter_map(line).collect()
}

/// What a user needs to connect a first client.
pub(super) fn how_to_connect(cluster: &Cluster) -> String {
    let exports = exports(cluster);
    let Some(cloudburst) = &cluster.state.cloudburst else {
        return format!("To use node {}:\n{exports}", first_node(cluster));
    };
    let status = of_cloudburst(cluster, cloudburst);
    let mut text = format!(
        "To use the cluster, set these variables, which aft cluster env prints again:\n{exports}\n\
         Then connect in {}:\nimport aft_cloudburst\nclient = aft_cloudburst.Client(\"{}\")\n",
        status.python.display(),
        status.scheduler,
    );
    if cloudburst.installation.checkout.is_some() {
        text += &format!(
            "\nOr with Cloudburst's own client:\nimport aft_cloudburst\n\
             from cloudburst.client.client import CloudburstConnection\nconnection = {}\n",
            status.connection,
        );
    }
    text
}

impl Status {
    /// A table with a row for each node, and one with Cloudburst's processes.
    pub(super) fn render(&self) -> String {
        let mut text = table(HEADINGS, self.nodes.iter().map(NodeStatus::cells));
        if let Some(cloudburst) = &self.cloudburst {
            text.push('\n');
            text += &table(PROCESS_HEADINGS, cloudburst.processes.iter().map(ProcessStatus::cells));
            if !self.is_stopped {
                text += &format!("The scheduler takes calls over HTTP at {}\n", cloudburst.http);
                text += &format!("The scheduler shows its calls at {}\n", cloudburst.page);
            }
        }
        if self.nodes.iter().any(|node| node.state == "draining") {
            text += "A drain or a restart was interrupted. To finish it, run aft cluster up\n";
        }
        if let Some(store) = &self.external_store {
            text += &format!("The store is {store}\n");
        }
        if self.is_stopped {
            text +=
                "The cluster is stopped, and has kept its data. To continue, run aft cluster up\n";
        } else if self.store_pid.is_none() && self.external_store.is_none() {
            text += "The store does not run. To start it, run aft cluster up\n";
        }
        text
    }
}

fn table<const N: usize>(headings: [&str; N], body: impl Iterator<Item = [String; N]>) -> String {
    let mut rows = vec![headings.map(str::to_owned)];
    rows.extend(body);
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let mut text = String::new();
    for row in &rows {
        let cells = row.iter().enumerate().map(|(at, cell)| format!("{cell:0$}", width(at)));
        text += cells.collect::<Vec<_>>().join("  ").trim_end();
        text.push('\n');
    }
    text
}

fn shown(number: Option<impl ToString>) -> String {
    number.map_or("-".to_owned(), |number| number.to_string())
}

impl ProcessStatus {
    fn cells(&self) -> [String; PROCESS_HEADINGS.len()] {
        [
            self.role.to_owned(),
            shown(self.node),
            self.state.to_owned(),
            self.address.clone(),
            shown(self.pid),
            self.logs.display().to_string(),
        ]
    }
}

impl NodeStatus {
    fn cells(&self) -> [String; HEADINGS.len()] {
        [
            self.node.to_string(),
            self.state.to_owned(),
            self.address.clone(),
            self.ipc_dir.display().to_string(),
            shown(self.pid),
            shown(self.live_peers),
            shown(self.commits),
            shown(self.transactions),
        ]
    }
}
