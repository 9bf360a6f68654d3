//! `aft health`: asks a daemon's admin endpoint, for probes in images that have no HTTP client.

use std::process::ExitCode;

use aft_config::Parsed;
use clap::Args;
use serde_json::{Value, json};

use super::admin::{self, AdminArgs, Endpoint};
use super::output;

/// Ask a sidecar, a manager or a load balancer whether it is ready.
///
/// The exit status is 0 if the daemon is ready. Otherwise the status is 1, and the command prints the reason. The command
/// finds the daemon as the daemon finds its own address: by --admin, AFT_ADMIN or the --config file. So a container's
/// health check needs no options. Without an admin address, the command asks the sidecar that aft get would use.
#[derive(Args)]
#[command(after_long_help = EXAMPLES, mut_args(admin::adapt_arg))]
pub struct HealthArgs {
    /// Ask only whether the thread that serves requests answers. If not, restart the daemon
    #[arg(long)]
    live: bool,
    /// Print the daemon's whole state as JSON, whether the daemon is ready or not
    #[arg(long, conflicts_with = "live")]
    status: bool,
    /// Print the result as JSON, with each check of the daemon
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    daemon: AdminArgs,
}

const EXAMPLES: &str = "Examples:
  aft health                                   # the sidecar on this machine
  aft health --live --config /etc/aft/aft.toml
  aft health --admin 127.0.0.1:9466            # a manager
  aft health --status | jq .node.members";

pub fn run(args: &HealthArgs, parsed: &Parsed) -> ExitCode {
    let admin = args.daemon.endpoint(parsed);
    if args.status {
        let status = admin.and_then(|admin| admin.get::<Value>("/status", &[]));
        return admin::finish(status.map(|status| output::print_json(&status)));
    }
    let (word, report) = match args.live {
        true => ("live", admin.and_then(|admin| liveness(&admin))),
        false => ("ready", admin.and_then(|admin| readiness(&admin))),
    };
    let report = report.unwrap_or_else(|why| json!({ word: false, "reason": why }));
    let is_healthy = report[word] == true;
    if args.json {
        output::print_json(&report);
    } else if is_healthy {
        output::print_line(word);
    } else {
        let reason = report["reason"].as_str().unwrap_or_default();
        output::print_line(format_args!("not {word}: {reason}"));
    }
    if is_healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn liveness(admin: &Endpoint) -> Result<Value, String> {
    match admin.probe("/livez")? {
        (200, _) => Ok(json!({ "live": true, "reason": null })),
        (503, why) => Err(why.trim().to_owned()),
        _ => Err(admin.not_a_daemon()),
    }
}

fn readiness(admin: &Endpoint) -> Result<Value, String> {
    let (_, body) = admin.probe("/readyz")?;
    let report = serde_json::from_str::<Value>(&body).ok();
    report.filter(|report| report["ready"].is_boolean()).ok_or_else(|| admin.not_a_daemon())
}
