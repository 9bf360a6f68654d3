//! `aft explain`: where the value of a key comes from, and which nodes know it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::process::ExitCode;

use aft_config::Parsed;
use aft_ops::admin::explanation::{Explanation, VersionFacts};
use aft_storage::clock::wall_ns;
use clap::Args;
use serde::Serialize;

use super::admin::{self, AdminArgs};
use super::{finding, output, text};

/// Show who wrote a key, when, with which other keys, and which nodes have the value.
///
/// The command asks the sidecar that aft get would use, or that at --admin, and its store. It shows the newest version first, and then older versions that a
/// sidecar still keeps for running transactions. It shows no values: aft get does that. The exit status is 1 if a sidecar or
/// the store has not answered.
#[derive(Args)]
#[command(after_long_help = EXAMPLES, mut_args(admin::adapt_arg))]
pub struct ExplainArgs {
    /// Key to explain
    key: String,
    /// Also ask the sidecars whose --admin has these addresses
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',', value_parser = finding::admin_address)]
    node: Vec<SocketAddr>,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    daemon: AdminArgs,
}

const EXAMPLES: &str = "Examples:
  aft explain alice
  aft explain alice --node 10.0.0.8:9464,10.0.0.9:9464";

/// Number of versions that the text describes.
const VERSIONS_SHOWN: usize = 3;

/// The answers of all sidecars, joined.
#[derive(Serialize, Default)]
struct Report {
    key: String,
    /// Newest first.
    versions: Vec<Version>,
    /// The nodes that have answered.
    asked: BTreeSet<String>,
    /// Members of the cluster that have not answered, or were not asked.
    not_asked: BTreeSet<String>,
    errors: BTreeSet<String>,
}

#[derive(Serialize)]
struct Version {
    #[serde(flatten)]
    facts: VersionFacts,
    /// The nodes that have the version in their index.
    known_on: BTreeSet<String>,
    cached_on: BTreeSet<String>,
}

pub fn run(args: &ExplainArgs, parsed: &Parsed) -> ExitCode {
    let query = [("key", args.key.as_str())];
    let first = match args.daemon.endpoint(parsed).and_then(|at| at.get("/explain", &query)) {
        Ok(first) => first,
        Err(why) => return admin::finish(Err(why)),
    };
    let others =
        args.node.iter().map(|node| args.daemon.endpoint_at(*node).get("/explain", &query));
    let report = join(&args.key, [Ok(first)].into_iter().chain(others));
    if args.json {
        output::print_json(&report)
    } else {
        output::print(render(&report))
    }
    if report.errors.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn join(key: &str, answers: impl Iterator<Item = Result<Explanation, String>>) -> Report {
    let (mut report, mut versions) =
        (Report { key: key.into(), ..Report::default() }, BTreeMap::new());
    for answer in answers {
        let Ok(answer) = answer.map_err(|why| report.errors.insert(why)) else { continue };
        let in_index = answer.versions.into_iter().map(|facts| (facts, true));
        for (facts, is_known) in in_index.chain(answer.in_store.map(|facts| (facts, false))) {
            let (order, is_cached) = ((facts.timestamp_ns, facts.attempt.clone()), facts.cached);
            let (known_on, cached_on) = Default::default();
            let version = versions.entry(order).or_insert(Version { facts, known_on, cached_on });
            version.facts.cached |= is_cached;
            version.known_on.extend(is_known.then(|| answer.node.clone()));
            version.cached_on.extend(is_cached.then(|| answer.node.clone()));
        }
        report.errors.extend(answer.store_error);
        report.not_asked.extend(answer.members);
        report.asked.insert(answer.node);
    }
    report.not_asked = &report.not_asked - &report.asked;
    report.versions = versions.into_values().rev().collect();
    report
}

fn render(report: &Report) -> String {
    let mut rows = vec![line("key", &report.key)];
    if report.versions.is_empty() {
        let none = "none: no transaction has written the key, or its deletion has left the store";
        rows.push(line("newest", if report.errors.is_empty() { none } else { "not known" }));
    }
    for (number, version) in report.versions.iter().enumerate().take(VERSIONS_SHOWN) {
        rows.push(line("", ""));
        rows.extend(describe(if number == 0 { "newest" } else { "older" }, version));
    }
    if let more @ 1.. = report.versions.len().saturating_sub(VERSIONS_SHOWN) {
        rows.extend([
            line("", ""),
            line("older", format!("{more} or more versions; --json lists them")),
        ]);
    }
    if !report.not_asked.is_empty() || !report.errors.is_empty() {
        rows.push(line("", ""));
    }
    if !report.not_asked.is_empty() {
        let advice = "give their admin addresses with --node";
        rows.push(line("not asked", format!("{}; {advice}", nodes(&report.not_asked))));
    }
    rows.extend(report.errors.iter().map(|why| line("error", why)));
    text::table(rows)
}

fn describe(title: &str, version: &Version) -> Vec<[String; 2]> {
    let facts = &version.facts;
    let what = if facts.deleted { "deleted" } else { "written" };
    let mut others = facts.written_with.join(", ");
    match facts.other_keys.saturating_sub(facts.written_with.len()) {
        0 if others.is_empty() => others = "no other key".into(),
        0 => {}
        more => others += &format!(", and {more} more"),
    }
    let mut rows = vec![
        line(title, format!("{what} {}", when(facts.timestamp_ns))),
        line("  by attempt", &facts.attempt),
        line("  on node", &facts.written_by),
        line("  together with", others),
    ];
    rows.extend(facts.expires_ns.map(|ns| line("  expires", when(ns))));
    rows.push(line("  known on", nodes(&version.known_on)));
    rows.push(line("  cached on", nodes(&version.cached_on)));
    rows
}

fn when(ns: u64) -> String {
    let now = wall_ns();
    let (time, distance) = (text::time(ns), text::duration(now.abs_diff(ns) as f64 / 1e9));
    if ns <= now { format!("{time}, {distance} ago") } else { format!("{time}, in {distance}") }
}

fn nodes(nodes: &BTreeSet<String>) -> String {
    match nodes.len() {
        0 => "no node that was asked".into(),
        _ => nodes.iter().map(String::as_str).collect::<Vec<_>>().join(", "),
    }
}

fn line(label: &str, text: impl Into<String>) -> [String; 2] {
    [label.into(), text.into()]
}
