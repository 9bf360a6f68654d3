//! `aft cluster calls`, `cancel`, `versions` and `rollback`: the adapter's commands of these names, for the cluster's scheduler.

use std::path::Path;
use std::process::{Command, ExitCode};

use clap::Subcommand;

use super::state::{Cluster, Member};
use super::{Failure, Result, no_scheduler, nothing_is_up};

#[derive(Subcommand)]
pub(super) enum CallsAction {
    /// Show Cloudburst's DAGs, executors, unfinished calls and latest failures, or the story of one call
    Calls {
        /// The id, the client_id or the output_key of a call
        #[allow(clippy::doc_markdown, reason = "this is a text of the help")]
        call: Option<String>,
    },
    /// End a call of Cloudburst that has not committed. Its caller gets an error
    Cancel {
        /// The id, the client_id or the output_key of the call
        #[allow(clippy::doc_markdown, reason = "this is a text of the help")]
        call: String,
    },
    /// List the deployed versions of Cloudburst's applications
    Versions {
        /// The name of an application [default: all applications]
        application: Option<String>,
    },
    /// Make an earlier version of an application the current one. Running calls finish on their version
    Rollback {
        /// The name of the application
        application: String,
        /// The number of the version [default: the version that was current before]
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        version: Option<u32>,
    },
}

impl CallsAction {
    fn verb(&self) -> &'static str {
        match self {
            Self::Calls { .. } => "calls",
            Self::Cancel { .. } => "cancel",
            Self::Versions { .. } => "versions",
            Self::Rollback { .. } => "rollback",
        }
    }

    fn operands(&self) -> Vec<String> {
        match self {
            Self::Calls { call: name } | Self::Versions { application: name } => {
                name.iter().cloned().collect()
            }
            Self::Cancel { call } => vec![call.clone()],
            Self::Rollback { application, version } => {
                let version = version.map(|number| number.to_string());
                [application.clone()].into_iter().chain(version).collect()
            }
        }
    }
}

pub(super) fn run(path: &Path, action: &CallsAction, json: bool) -> Result<ExitCode> {
    let status = adapter_command(path, action, json)?
        .status()
        .map_err(|why| Failure(format!("cannot run the adapter: {why}")))?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn adapter_command(path: &Path, action: &CallsAction, json: bool) -> Result<Command> {
    // A drain or a stop holds the lock while it waits for the very call that the user wants to see.
    let cluster = Cluster::open_to_read(path)?.ok_or_else(|| nothing_is_up(path))?;
    let cloudburst = cluster.state.cloudburst.as_ref().ok_or_else(no_scheduler)?;
    if cluster.running(Member::Scheduler).is_none() {
        return Err(Failure("the scheduler does not run; run aft cluster up".to_owned()));
    }
    let mut command = cloudburst.adapter(&cluster)?;
    command.arg(action.verb()).args(json.then_some("--json"));
    // A name may begin with a hyphen.
    command.args(["--", &cluster.ip(Member::Scheduler)]).args(action.operands());
    Ok(command)
}
