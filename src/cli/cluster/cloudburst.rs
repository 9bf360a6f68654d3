//! Cloudburst's scheduler and executors in a local cluster. The adapter runs them, and asks the scheduler about them.

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::check::{Installation, RELEASE};
use super::state::{Cluster, Member};
use super::{Failure, Result, adapter_options, network, process};

/// Number of executors on each node, unless the user chooses one.
pub(super) const EXECUTORS: u8 = 2;
/// Anna's client draws one of four ports for each new key, and waits indefinitely for the answer.
pub(super) const ROUTING_THREADS: &str = "4";
/// JSON is YAML, too.
const CONFIGURATION_FILE: &str = "conf.yml";
/// The port of the scheduler's page and metrics. Each cluster's scheduler has an address of its own.
const ADMIN_PORT: u16 = 5013;
/// The port for calls over HTTP, unless the user chooses an address.
const HTTP_PORT: u16 = 5080;

/// The Cloudburst of a cluster.
#[derive(Serialize, Deserialize)]
pub(super) struct Cloudburst {
    pub(super) installation: Installation,
    /// Number of executors on each node.
    pub(super) executors: u8,
    /// The user's options for the adapter.
    #[serde(default)]
    pub(super) options: Vec<String>,
    /// The release of `aft` that has checked the installation, and whose processes run.
    #[serde(default)]
    release: String,
}

/// Makes a cluster with Cloudburst fit to start processes of this release, whichever release has created it.
pub(super) fn prepare(cluster: &mut Cluster) -> Result<()> {
    let is_running = cluster.members().any(|member| cluster.running(member).is_some());
    let links = Cloudburst::links(cluster);
    let Some(cloudburst) = &mut cluster.state.cloudburst else { return Ok(()) };
    if is_running {
        let advice = "run aft cluster stop, which keeps its data, and then aft cluster up";
        return cloudburst
            .require_this_release()
            .map_err(|why| Failure(format!("{why}; {advice}")));
    }
    if cloudburst.release != RELEASE {
        cloudburst.installation.find_adapter_again()?;
        cloudburst.installation.link_adapter(&links)?;
        RELEASE.clone_into(&mut cloudburst.release);
    }
    // Sidecars reach a scheduler only with the key.
    cluster.create_missing_key()
}

impl Cloudburst {
    pub(super) fn new(installation: Installation, executors: u8, options: Vec<String>) -> Self {
        Self { installation, executors, options, release: RELEASE.to_owned() }
    }

    /// The processes of two releases may not understand each other.
    fn require_this_release(&self) -> Result<()> {
        if self.release == RELEASE {
            return Ok(());
        }
        Err(Failure("another release of aft has started this cluster's scheduler".to_owned()))
    }

    /// The folder through which Python finds the adapter.
    pub(super) fn links(cluster: &Cluster) -> PathBuf {
        cluster.directory.path().join("python")
    }

    pub(super) fn python_path(&self, cluster: &Cluster) -> Result<OsString> {
        self.installation.python_path(&Self::links(cluster))
    }

    /// The address of the scheduler's page and metrics.
    pub(super) fn admin(cluster: &Cluster) -> String {
        format!("{}:{ADMIN_PORT}", cluster.ip(Member::Scheduler))
    }

    /// The address at which the scheduler takes calls over HTTP.
    fn http(&self, cluster: &Cluster) -> String {
        let usual = || format!("{}:{HTTP_PORT}", cluster.ip(Member::Scheduler));
        adapter_options::value_of(&self.options, "--http").map_or_else(usual, str::to_owned)
    }

    pub(super) fn http_url(&self, cluster: &Cluster) -> String {
        let has_tls = adapter_options::contains(&self.options, "--tls-cert");
        format!("{}://{}", if has_tls { "https" } else { "http" }, self.http(cluster))
    }

    /// Whether unfinished calls outlive the scheduler.
    pub(super) fn stores_calls(&self) -> bool {
        !adapter_options::contains(&self.options, "--calls-in-memory")
    }

    /// Writes the configuration of the scheduler or an executor, and returns the command that starts it.
    pub(super) fn command(&self, cluster: &Cluster, member: Member) -> Result<Command> {
        let place = cluster.place(member);
        let ip = cluster.ip(member);
        let mut configuration = json!({ "ip": ip, "mgmt_ip": null });
        let mut command = self.adapter(cluster)?;
        if let Member::Executor { node, thread } = member {
            let schedulers = [cluster.ip(Member::Scheduler)];
            configuration["executor"] = json!({ "scheduler_ips": schedulers, "thread_id": thread });
            command.args(["executor", CONFIGURATION_FILE, "--restart", "--ipc-dir"]);
            command.arg(cluster.ipc_dir(Member::Node(node)));
        } else {
            // Clients get this address only with --clients-use-anna.
            let routing = cluster.ip(Member::Store);
            configuration["scheduler"] =
                json!({ "routing_address": routing, "policy": "locality" });
            command.args(["scheduler", CONFIGURATION_FILE, "--admin", &Self::admin(cluster)]);
            command.args(["--http", &self.http(cluster)]);
            command.arg("--cluster-key").arg(cluster.key_file());
            command.env("AFT_BIN", network::this_program()?);
        }
        if !self.options.is_empty() {
            command.arg("--skip-other-role").args(&self.options);
        }
        fs::create_dir_all(&place)
            .and_then(|()| {
                fs::write(place.join(CONFIGURATION_FILE), format!("{configuration:#}\n"))
            })
            .map_err(Failure::of_file(&place))?;
        // The scheduler runs any code that reaches it, so it must stay on loopback.
        command.args(["--bind", &ip]).current_dir(place);
        Ok(command)
    }

    /// Waits until the scheduler can place calls on each executor among the members.
    pub(super) fn await_ready(&self, cluster: &Cluster, members: &[Member]) -> Result<()> {
        let locations: Vec<String> = members
            .iter()
            .filter_map(|&member| match member {
                Member::Executor { thread, .. } => Some(format!("{}:{thread}", cluster.ip(member))),
                _ => None,
            })
            .collect();
        if locations.is_empty() {
            return Ok(());
        }
        let mut command = self.adapter(cluster)?;
        command.args(["wait", &cluster.ip(Member::Scheduler)]).args(locations);
        command.args(["--timeout", &process::READY_WITHIN.as_secs().to_string()]);
        let watched: Vec<Member> = members.iter().copied().chain([Member::Scheduler]).collect();
        ask(command, cluster, &watched)
    }

    /// Makes the scheduler avoid the executors of a node, and waits until their calls have ended.
    pub(super) fn drain(&self, cluster: &Cluster, number: u8) -> Result<()> {
        let mut command = self.adapter(cluster)?;
        command.args(["drain", &cluster.ip(Member::Scheduler), &cluster.ip(Member::Node(number))]);
        ask(command, cluster, &[Member::Scheduler])
    }

    /// Makes the scheduler take no further calls, and waits until it has no unfinished one.
    pub(super) fn finish_calls(&self, cluster: &Cluster) -> Result<()> {
        let mut command = self.adapter(cluster)?;
        command.args(["finish", &cluster.ip(Member::Scheduler)]);
        ask(command, cluster, &[Member::Scheduler])
    }

    /// The command `python -m aft_cloudburst`, without arguments.
    pub(super) fn adapter(&self, cluster: &Cluster) -> Result<Command> {
        self.require_this_release()?;
        let mut command =
            cluster.state.network.command(Member::Scheduler, &self.installation.python);
        command
            .args(["-u", "-m", "aft_cloudburst"])
            .env("PYTHONPATH", self.python_path(cluster)?)
            .current_dir(cluster.place(Member::Scheduler));
        Ok(command)
    }
}

/// Runs a command that waits for the scheduler and has a timeout. Gives up when a watched member exits.
fn ask(mut command: Command, cluster: &Cluster, watched: &[Member]) -> Result<()> {
    let failed = |why| Failure(format!("cannot run the adapter: {why}"));
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(failed)?;
    let exited = || watched.iter().copied().find(|&member| cluster.running(member).is_none());
    let is_over = || exited().is_some() || !matches!(child.try_wait(), Ok(None));
    process::wait_until(2 * process::READY_WITHIN, is_over);
    child.kill().map_err(failed)?;
    let ended = child.wait_with_output().map_err(failed)?;
    if let Some(member) = exited() {
        return Err(process::failure(member, "has exited", &cluster.place(member)));
    }
    if ended.status.success() {
        return Ok(());
    }
    Err(Failure(String::from_utf8_lossy(&ended.stderr).trim().to_owned()))
}
