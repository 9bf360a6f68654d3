//! `aft inspect`: counts the contents of a store, and shows the state of a running node.

use std::error::Error;
use std::net::SocketAddr;
use std::process::ExitCode;

use aft_config::Config;
use aft_daemon::child::control::Control;
use aft_tools::inspect::{self, InspectError, Inspection};
use aft_tools::offline::OfflineError;
use aft_tools::transfer::handout;
use clap::Args;

use super::store::{self, StoreArgs};
use super::{finding, output};

/// Count the contents of a store: live keys, versions, and garbage by kind.
///
/// With --node, a running sidecar counts the contents of its store, and also shows what it keeps in memory. Without
/// --node, this command opens the store itself, with the same options as aft sidecar. If an application has an
/// embedded store open, the command asks the application's sidecar.
///
/// Counting reads the names of all entries once, and changes no data. On S3, counting also reads each outcome and each
/// log segment, and S3 charges for these requests. On Redis and PostgreSQL, the command needs the access rights of
/// a sidecar, unless it has --node.
#[derive(Args)]
#[command(after_long_help = MANUAL, mut_args(store::hide_unrelated))]
pub struct InspectArgs {
    /// Ask the running sidecar with this admin address or socket directory
    #[arg(long, value_name = "ADDRESS", value_parser = finding::admin_address)]
    pub(super) node: Option<SocketAddr>,
    /// Token for --node, if other machines can reach its --admin. Prefer the environment variable: other users can read a
    /// command line
    #[arg(long, env = "AFT_TOKEN", value_name = "TOKEN", hide_env_values = true)]
    token: Option<String>,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    store: StoreArgs,
}

const MANUAL: &str = "What the numbers mean:
  live keys            keys with a committed version. If garbage is collected, the
                       store has about as many versions and log entries as keys
  superseded           versions with a newer version of the same key. They are
                       deleted within about --collect-each after the last
                       transaction that may need them has ended. Sweeps delete
                       the versions that were missed (--sweep-each)
  without a commit     values whose commit has not arrived yet, or never will
                       (--orphans-after)
  commit log           an entry is deleted with the last version of its commit
  outcomes             COMMITTED or ABORTED for a transaction id. An outcome is kept
                       for twice --retry-window, so that a client that asks again
                       gets the same answer
  age of the oldest    time since the start of the oldest running transaction.
                       Garbage collection waits for this transaction

Examples:
  aft inspect --node 127.0.0.1:9464
  aft inspect --node 127.0.0.1:9464 --json | jq .usage.superseded
  aft inspect --store /var/lib/aft";

pub fn run(args: InspectArgs) -> ExitCode {
    let (config, _log) = match args.store.start() {
        Ok(started) => started,
        Err(error) => return super::fail(&error, super::EXIT_USAGE),
    };
    let found = match args.node {
        Some(admin) => inspect::inspect_node(admin, args.token.as_deref()).map_err(Box::from),
        None => inspect_store(&config),
    };
    match found {
        Ok(found) if args.json => output::print_json(&found),
        Ok(found) => output::print(found.render()),
        Err(error) => return super::fail(&*error, 1),
    }
    ExitCode::SUCCESS
}

/// Opens the store, or asks the sidecar that has it open.
fn inspect_store(config: &Config) -> Result<Inspection, Box<dyn Error>> {
    let in_use = match inspect::inspect_store(config) {
        Err(error @ InspectError::Offline(OfflineError::InUse(_))) => error,
        done => return Ok(done?),
    };
    if let Some(mut child) = Control::of_store(&config.store) {
        return Ok(inspect::inspect_node(child.open_admin(&finding::ANY_LOCAL_PORT)?, None)?);
    }
    let daemon =
        config.store.address.as_ref().and_then(|_| handout::daemon_of(&config.store.data_dir));
    Ok(inspect::inspect_node(finding::of_directory(&daemon.ok_or(in_use)?)?, None)?)
}
