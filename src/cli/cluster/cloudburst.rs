//! Cloudburst's scheduler and executors in a local cluster. The adapter runs them, and asks the scheduler about them.

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::check::Installation;
use super::process;
use super::state::{Cluster, Member};
use super::{Failure, Result};

/// Number of executors on each node, unless the user chooses one.
pub(super) const EXECUTORS: u8 = 2;
/// Anna's client draws one of four ports for each new key, and waits indefinitely for the answer.
pub(super) const ROUTING_THREADS: &str = "4";
/// JSON is YAML, too.
const CONFIGURATION_FILE: &str = "conf.yml";
const OWN_OPTIONS: [&str; 4] = ["--admin", "--bind", "--ipc-dir", "--serve-anna"];
/// The port of the scheduler's page and metrics. Each cluster's scheduler has an address of its own.
const ADMIN_PORT: u16 = 5013;

/// The Cloudburst of a cluster.
#[derive(Serialize, Deserialize)]
pub(super) struct Cloudburst {
    pub(super) installation: Installation,
    /// Number of executors on each node.
    pub(super) executors: u8,
    /// The user's options for the adapter.
    #[serde(default)]
    pub(super) options: Vec<String>,
}

/// Refuses the options of the adapter that the cluster has to choose itself.
pub(super) fn check_options(options: &[String]) -> Result<()> {
    let names = options.iter().filter_map(|option| option.split('=').next());
    // The adapter takes each abbreviation of a name.
    for name in names.filter(|name| name.len() > "--".len()) {
        if let Some(own) = OWN_OPTIONS.iter().find(|own| own.starts_with(name)) {
            return Err(Failure(format!("aft cluster sets the adapter's option {own} itself")));
        }
    }
    Ok(())
}

impl Cloudburst {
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

    /// Writes the configuration of the scheduler or an executor, and returns the command that starts it.
    pub(super) fn command(&self, cluster: &Cluster, member: Member) -> Result<Command> {
        let place = cluster.place(member);
        let ip = cluster.ip(member);
        // Without a management server, an executor can hold several functions.
        let mut configuration = json!({ "ip": ip, "mgmt_ip": null });
        let mut command = self.adapter(cluster)?;
        let sidecar = if let Member::Executor { node, thread } = member {
            let schedulers = [cluster.ip(Member::Scheduler)];
            configuration["executor"] = json!({ "scheduler_ips": schedulers, "thread_id": thread });
            command.args(["executor", CONFIGURATION_FILE, "--restart"]);
            Member::Node(node)
        } else {
            let routing =
                cluster.ip(if cluster.serves_anna() { Member::Scheduler } else { Member::Store });
            configuration["scheduler"] =
                json!({ "routing_address": routing, "policy": "locality" });
            command.args(["scheduler", CONFIGURATION_FILE, "--pin-everywhere"]);
            command.args(cluster.serves_anna().then_some("--serve-anna"));
            command.arg(format!("--admin={}", Self::admin(cluster)));
            Member::SchedulerSidecar
        };
        if !self.options.is_empty() {
            command.arg("--skip-other-role").args(&self.options);
        }
        fs::create_dir_all(&place)
            .and_then(|()| {
                fs::write(place.join(CONFIGURATION_FILE), format!("{configuration:#}\n"))
            })
            .map_err(Failure::of_file(&place))?;
        // Cloudburst runs any code that reaches it, and logs into its working directory.
        command.args(["--bind", &ip, "--ipc-dir"]).arg(cluster.ipc_dir(sidecar)).current_dir(place);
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

    /// The adapter's command `calls` or `cancel` for this cluster's scheduler.
    pub(super) fn about_calls(&self, cluster: &Cluster, verb: &str) -> Result<Command> {
        let mut command = self.adapter(cluster)?;
        command.args([verb, &cluster.ip(Member::Scheduler)]);
        Ok(command)
    }

    fn adapter(&self, cluster: &Cluster) -> Result<Command> {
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
