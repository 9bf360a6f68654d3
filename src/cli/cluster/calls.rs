//! `aft cluster calls` and `aft cluster cancel`: the adapter's commands of these names, for the cluster's scheduler.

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
}

pub(super) fn run(path: &Path, action: &CallsAction, json: bool) -> Result<ExitCode> {
    let (verb, call) = match action {
        CallsAction::Calls { call } => ("calls", call.as_ref()),
        CallsAction::Cancel { call } => ("cancel", Some(call)),
    };
    let mut command = adapter_command(path, verb)?;
    command.args(json.then_some("--json"));
    if let Some(call) = call {
        // An id may begin with a hyphen.
        command.arg(format!("--call={call}"));
    }
    let status =
        command.status().map_err(|why| Failure(format!("cannot run the adapter: {why}")))?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn adapter_command(path: &Path, verb: &str) -> Result<Command> {
    // A drain or a stop holds the lock while it waits for the very call that the user wants to see.
    let cluster = Cluster::open_to_read(path)?.ok_or_else(|| nothing_is_up(path))?;
    let cloudburst = cluster.state.cloudburst.as_ref().ok_or_else(no_scheduler)?;
    if cluster.running(Member::Scheduler).is_none() {
        let why =
            "the scheduler does not run, and only its memory had the calls; run aft cluster up";
        return Err(Failure(why.to_owned()));
    }
    cloudburst.about_calls(&cluster, verb)
}
