//! `aft log-level`: shows or changes what a running daemon logs.

use std::process::ExitCode;

use aft_config::Parsed;
use clap::Args;
use serde_json::Value;

use super::admin::{self, AdminArgs};
use super::output;

/// Show or change what a running daemon logs.
///
/// The change lasts until the daemon ends. The command works for a sidecar, a manager and a load balancer.
#[derive(Args)]
#[command(after_long_help = EXAMPLES, mut_args(admin::adapt_arg))]
pub struct LogLevelArgs {
    /// New filter, as for --log: error, warn, info, debug, trace, or directives such as aft=debug,warn
    #[arg(value_name = "FILTER")]
    new_filter: Option<String>,
    /// Print the filter as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    daemon: AdminArgs,
}

const EXAMPLES: &str = "Examples:
  aft log-level aft=debug     # also log each refused request, with its error code
  aft log-level warn          # back to the default";

pub fn run(args: &LogLevelArgs, parsed: &Parsed) -> ExitCode {
    let endpoint = match args.daemon.endpoint(parsed) {
        Ok(endpoint) => endpoint,
        Err(why) => return admin::finish(Err(why)),
    };
    let answer = match &args.new_filter {
        Some(filter) => endpoint.put("/log-level", &[("log", filter)]),
        None => endpoint.get::<Value>("/log-level", &[]),
    };
    admin::finish(answer.map(|answer| match args.json {
        true => output::print_json(&answer),
        false => output::print_line(answer["log"].as_str().unwrap_or_default()),
    }))
}
