//! `aft txns`: lists the transactions that run on a sidecar.

use std::process::ExitCode;

use aft_config::Parsed;
use aft_node::RunningTransaction;
use aft_ops::admin::TRANSACTIONS_MAX;
use clap::Args;

use super::admin::{self, AdminArgs};
use super::{output, text};

/// List the transactions that run on a sidecar, oldest first.
///
/// Each line has the attempt id, the time since the start and since the last request, the numbers of keys that were read and
/// written, the size of the writes, and what the transaction waits for. An old transaction keeps garbage from being deleted.
#[derive(Args)]
#[command(mut_args(admin::adapt_arg))]
pub struct TxnsArgs {
    /// Largest number of transactions to list
    #[arg(long, value_name = "N", default_value = "50", value_parser = clap::value_parser!(u64).range(1..=TRANSACTIONS_MAX as u64))]
    limit: u64,
    /// Print JSON instead of a table
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    daemon: AdminArgs,
}

pub(super) const COLUMNS: [&str; 7] =
    ["attempt", "age", "idle", "reads", "writes", "size", "waits for"];

pub fn run(args: &TxnsArgs, parsed: &Parsed) -> ExitCode {
    let limit = args.limit.to_string();
    let endpoint = args.daemon.endpoint(parsed);
    let running = endpoint.and_then(|at| at.get("/transactions", &[("limit", &limit)]));
    admin::finish(running.map(|running: Vec<RunningTransaction>| match &running[..] {
        _ if args.json => output::print_json(&running),
        [] => output::print_line("no transaction runs"),
        _ => {
            let head = COLUMNS.map(str::to_uppercase);
            output::print(text::table([head].into_iter().chain(running.iter().map(row))));
        }
    }))
}

pub(super) fn row(running: &RunningTransaction) -> [String; 7] {
    [
        running.attempt.clone(),
        text::millis(running.age_ms),
        text::millis(running.idle_ms),
        running.reads.to_string(),
        running.writes.to_string(),
        text::bytes(running.bytes as u64),
        running.waits_for.clone(),
    ]
}
