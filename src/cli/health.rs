//! `aft health`: asks a daemon's admin endpoint, for probes in images that have no HTTP client.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::process::ExitCode;
use std::time::Duration;

use aft_daemon::config::units::seconds;
use clap::{Arg, Args};
use serde_json::{Value, json};

use super::output;
use super::store::StoreArgs;

/// Ask a sidecar, a manager or a load balancer whether it is ready.
///
/// The exit status is 0 if the daemon is ready. Otherwise the status is 1, and the command prints the reason. The command
/// finds the daemon as the daemon finds its own address: by --admin, AFT_ADMIN or the --config file. So a container's
/// health check needs no options.
#[derive(Args)]
#[command(after_long_help = EXAMPLES, mut_args(adapt_arg))]
pub struct HealthArgs {
    /// Ask only whether the thread that serves requests answers. If not, restart the daemon
    #[arg(long)]
    live: bool,
    /// Print the daemon's whole state as JSON, whether the daemon is ready or not
    #[arg(long, conflicts_with = "live")]
    status: bool,
    /// Longest wait for the answer
    #[arg(long, value_name = "DURATION", default_value = "8s", value_parser = seconds(0.001..=3600.0))]
    timeout: Duration,
    /// Print the result as JSON, with each check of the daemon
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    daemon: StoreArgs,
}

const EXAMPLES: &str = "Examples:
  aft health                                   # the sidecar on this machine
  aft health --live --config /etc/aft/aft.toml
  aft health --admin 127.0.0.1:9466            # a manager
  aft health --status | jq .node.members";

/// The command accepts all options of a sidecar, so that it can read a sidecar's file. Only the address matters.
fn adapt_arg(arg: Arg) -> Arg {
    match (arg.get_long(), arg.get_help_heading()) {
        (Some("admin"), _) => {
            arg.help("Address of the daemon's admin endpoint").long_help(None::<&str>)
        }
        (_, None | Some("Configuration")) => arg,
        _ => arg.hide(true),
    }
}

pub fn run(args: &HealthArgs) -> ExitCode {
    let admin = connectable(args.daemon.config.serving.admin);
    if args.status {
        return print_status(admin, args.timeout);
    }
    let (word, report) = match args.live {
        true => ("live", liveness(admin, args.timeout)),
        false => ("ready", readiness(admin, args.timeout)),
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

/// A daemon that listens on all addresses also listens on the loopback address.
fn connectable(address: SocketAddr) -> SocketAddr {
    match address {
        _ if !address.ip().is_unspecified() => address,
        SocketAddr::V4(_) => (Ipv4Addr::LOCALHOST, address.port()).into(),
        SocketAddr::V6(_) => (Ipv6Addr::LOCALHOST, address.port()).into(),
    }
}

fn liveness(admin: SocketAddr, within: Duration) -> Result<Value, String> {
    match get(admin, "/livez", within)? {
        (200, _) => Ok(json!({ "live": true, "reason": null })),
        (503, why) => Err(why.trim().to_owned()),
        _ => Err(not_a_daemon(admin)),
    }
}

fn readiness(admin: SocketAddr, within: Duration) -> Result<Value, String> {
    let (_, body) = get(admin, "/readyz", within)?;
    let report = serde_json::from_str::<Value>(&body).ok();
    report.filter(|report| report["ready"].is_boolean()).ok_or_else(|| not_a_daemon(admin))
}

fn print_status(admin: SocketAddr, within: Duration) -> ExitCode {
    let status = get(admin, "/status", within).and_then(|answer| match answer {
        (200, body) => serde_json::from_str::<Value>(&body).map_err(|_| not_a_daemon(admin)),
        (503, _) => Err(format!("the daemon at {admin} has ended, or hangs")),
        _ => Err(not_a_daemon(admin)),
    });
    match status {
        Ok(status) => output::print_json(&status),
        Err(why) => {
            output::print_error(why);
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

/// Returns the HTTP status and the body.
fn get(admin: SocketAddr, path: &str, within: Duration) -> Result<(u16, String), String> {
    let config = ureq::Agent::config_builder()
        .timeout_global(Some(within))
        .http_status_as_error(false)
        .max_redirects(0)
        .proxy(None)
        .build();
    let answer = ureq::Agent::new_with_config(config).get(format!("http://{admin}{path}")).call();
    let read = answer
        .and_then(|mut answer| Ok((answer.status().as_u16(), answer.body_mut().read_to_string()?)));
    read.map_err(|why| {
        format!("no daemon answers at {admin} ({why}); start the daemon, or give its --admin")
    })
}

fn not_a_daemon(admin: SocketAddr) -> String {
    format!("the server at {admin} is not an admin endpoint of aft; give the daemon's --admin")
}
