//! `aft watch`: prints keys as they change.

use std::process::ExitCode;

use aft_client::WatchState;
use clap::Args;
use serde_json::json;

use super::connect::Common;
use super::keys::entry;
use super::output;
use super::started::Access;
use super::text::escaped;

/// Print keys now, and again after each change.
///
/// Each state is read-atomic, and ends with an empty line. A line has a key, a tab and the value, or only a key that has no
/// value. With --json, each state is one line. The command may skip states, and outlasts a restart of the sidecar.
#[derive(Args)]
pub struct WatchArgs {
    /// Keys to watch. Each state has all of them
    #[arg(value_name = "KEY", required_unless_present = "prefix", conflicts_with = "prefix")]
    keys: Vec<String>,
    /// Watch all keys that begin with this text. After the first state, print only the keys that have changed
    #[arg(long)]
    prefix: Option<String>,
    /// End after this number of states [default: no limit]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    #[command(flatten)]
    common: Common,
}

pub fn run(args: &WatchArgs) -> ExitCode {
    args.common.run(Access::Read, async |client| {
        args.common.outlasting(|| client.limits()).await?;
        let mut watch = match &args.prefix {
            Some(prefix) => client.watch_prefix(prefix),
            None => client.watch(&args.keys),
        };
        for _ in 0..args.limit.unwrap_or(u64::MAX) {
            let state = watch.next().await?;
            output::print_line(if args.common.json { as_json(&state) } else { as_lines(&state) });
        }
        Ok(ExitCode::SUCCESS)
    })
}

fn as_json(state: &WatchState) -> String {
    let entries = state.iter().map(|(key, it)| entry(key, it.as_ref().map(|it| &it.bytes[..])));
    json!({ "entries": entries.collect::<Vec<_>>() }).to_string()
}

fn as_lines(state: &WatchState) -> String {
    let mut text = String::new();
    for (key, value) in state {
        text += &escaped(key.as_bytes());
        text.extend(value.as_ref().map(|value| format!("\t{}", escaped(&value.bytes))));
        text.push('\n');
    }
    text
}
