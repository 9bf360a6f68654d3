//! Arranges facts as tables, for the terminal and for the page.

use std::time::{Duration, UNIX_EPOCH};

use super::facts::{
    AttemptFacts, CallFacts, ErrorFacts, ExecutorFacts, Name, Overview, SubjectFacts, VersionFacts,
};

/// The heading of the columns whose cells are ids of calls.
pub(super) const CALL: &str = "call";
pub(crate) const NOT_FOUND: &str = "this scheduler knows no such call; it may have gone to another scheduler, have begun \
                                    before this one's start, or have ended before the calls in its history";
const ABSENT: &str = "-";
/// The most characters of an error in the list of errors.
const SUMMARY_CHARS_MAX: usize = 200;
/// The last second of the year 9999. A later moment has no form in RFC 3339.
const MOMENT_SECONDS_MAX: u64 = 253_402_300_799;

/// Each cell is plain text, which may be that of a user.
pub(crate) struct Table {
    pub(super) title: String,
    /// Empty if each row is a name and its value.
    pub(super) headings: &'static [&'static str],
    pub(super) rows: Vec<Vec<String>>,
    /// Text of several lines below the rows.
    pub(super) traceback: Option<String>,
}

impl Table {
    fn new(
        title: &str,
        headings: &'static [&'static str],
        rows: impl Iterator<Item = Vec<String>>,
    ) -> Self {
        Self { title: title.to_owned(), headings, rows: rows.collect(), traceback: None }
    }

    /// Leaves out the names without a value.
    fn of_values<const N: usize>(title: &str, values: [(&str, Option<String>); N]) -> Self {
        let rows = values.into_iter().filter_map(|(name, value)| Some(vec![name.into(), value?]));
        Self::new(title, &[], rows)
    }
}

pub(crate) fn of_overview(overview: &Overview) -> Vec<Table> {
    const SUBJECTS: &[&str] = &[
        "name",
        "version",
        "waiting",
        "running",
        "succeeded",
        "failed",
        "cancelled",
        "retries",
        "oldest",
    ];
    let executors = overview.executors.iter().map(executor_row);
    let oldest = overview.oldest.iter().map(unfinished_row);
    let failed = overview.failed.iter().map(error_row);
    vec![
        Table::new("DAGs and functions", SUBJECTS, overview.dags.iter().map(subject_row)),
        Table::new("Executors", &["executor", "state", "calls", "runs", CALL], executors),
        Table::new("Oldest unfinished calls", &[CALL, "of", "age", "now"], oldest),
        Table::new("Latest errors", &[CALL, "of", "ended", "error"], failed),
    ]
}

fn subject_row(subject: &SubjectFacts) -> Vec<String> {
    let has_unfinished = subject.waiting + subject.running > 0;
    vec![
        named(&subject.name),
        or_absent(subject.version),
        subject.waiting.to_string(),
        subject.running.to_string(),
        subject.totals.succeeded.to_string(),
        subject.totals.failed.to_string(),
        subject.totals.cancelled.to_string(),
        subject.totals.retries.to_string(),
        or_absent(has_unfinished.then(|| duration(subject.oldest_seconds))),
    ]
}

fn executor_row(executor: &ExecutorFacts) -> Vec<String> {
    let run = executor.runs.as_ref();
    vec![
        executor.executor.clone(),
        executor.state.to_owned(),
        executor.calls.to_string(),
        or_absent(run.map(|run| format!("{} for {}", run.function, duration(run.seconds)))),
        run.map(|run| run.call.clone()).unwrap_or_default(),
    ]
}

fn unfinished_row(call: &CallFacts) -> Vec<String> {
    vec![call.id.clone(), named(&call.name), duration(call.seconds), or_absent(call.doing.as_ref())]
}

fn error_row(call: &CallFacts) -> Vec<String> {
    let summary = |error: &ErrorFacts| match &error.class {
        Some(class) => format!("{:.SUMMARY_CHARS_MAX$} ({class})", error.text),
        None => format!("{:.SUMMARY_CHARS_MAX$}", error.text),
    };
    vec![
        call.id.clone(),
        named(&call.name),
        or_absent(call.ended.map(moment)),
        or_absent(call.error.as_ref().map(summary)),
    ]
}

pub(crate) fn of_calls(calls: &[CallFacts]) -> Vec<Table> {
    calls.iter().flat_map(of_call).collect()
}

fn of_call(call: &CallFacts) -> Vec<Table> {
    let role = if call.is_continuation { ", as a continuation" } else { "" };
    let values = [
        ("of", Some(named(&call.name) + role)),
        ("version", call.version.map(|version| version.to_string())),
        ("client_id", call.client_id.clone()),
        ("output key", call.output_key.clone()),
        ("state", Some(call.state.to_owned())),
        ("arrived", Some(moment(call.arrived))),
        (if call.ended.is_some() { "took" } else { "age" }, Some(duration(call.seconds))),
        ("now", call.doing.clone()),
    ];
    let attempts = call.attempts.iter().map(attempt_row);
    let runs = call.attempts.iter().flat_map(run_rows);
    let mut tables = vec![
        Table::of_values(&format!("Call {}", call.id), values),
        Table::new("Attempts", &["attempt", "began", "took", "conflict", "failure"], attempts),
        Table::new("Functions", &["attempt", "function", "executor", "took"], runs),
    ];
    tables.extend(call.error.as_ref().map(of_error));
    tables
}

fn attempt_row(attempt: &AttemptFacts) -> Vec<String> {
    vec![
        attempt.number.to_string(),
        moment(attempt.began),
        duration(attempt.seconds),
        or_absent(attempt.conflict.as_ref()),
        or_absent(attempt.failure.as_ref()),
    ]
}

fn run_rows(attempt: &AttemptFacts) -> impl Iterator<Item = Vec<String>> {
    attempt.runs.iter().map(|run| {
        let number = attempt.number.to_string();
        vec![number, run.function.clone(), run.executor.clone(), duration(run.seconds)]
    })
}

fn of_error(error: &ErrorFacts) -> Table {
    let values = [
        ("text", Some(error.text.clone())),
        ("function", error.function.clone()),
        ("class", error.class.clone()),
    ];
    Table { traceback: error.traceback.clone(), ..Table::of_values("Error", values) }
}

pub(crate) fn of_versions(versions: &[VersionFacts]) -> Table {
    let rows = versions.iter().map(|version| {
        vec![
            version.application.clone(),
            version.version.to_string(),
            or_absent(version.is_current.then_some("yes")),
            or_absent(version.deployed.map(moment)),
            version.dags.join(", "),
        ]
    });
    Table::new("Versions", &["application", "version", "current", "deployed", "DAGs"], rows)
}

fn named(subject: &Name) -> String {
    match subject.kind {
        Name::DAG => subject.name.clone(),
        kind => format!("{} ({kind})", subject.name),
    }
}

fn or_absent(value: Option<impl ToString>) -> String {
    value.map_or_else(|| ABSENT.to_owned(), |value| value.to_string())
}

/// Gives a time in the largest unit of which it has at least two.
fn duration(seconds: f64) -> String {
    let units = [(3600.0, "h"), (60.0, "min"), (1.0, "s"), (0.001, "ms")];
    match units.into_iter().find(|(length, _)| seconds >= 2.0 * length) {
        Some((length, unit)) => format!("{:.0} {unit}", seconds / length),
        None => format!("{:.1} ms", seconds * 1000.0),
    }
}

/// In UTC, like the logs, because the scheduler does not know the reader's time zone.
fn moment(unix_seconds: f64) -> String {
    let since_epoch = Duration::from_secs((unix_seconds as u64).min(MOMENT_SECONDS_MAX));
    humantime::format_rfc3339_seconds(UNIX_EPOCH + since_epoch).to_string()
}
