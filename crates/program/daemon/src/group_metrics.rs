//! The metrics of the queue's groups, in Prometheus's text format. The recorder of all other metrics would keep removed groups
//! for ever.

use std::fmt::Write;

use aft_ops::admin::overview::{GroupRow, QueueCounts};

/// A name, a help text, and the value for a group.
type Gauge = (&'static str, &'static str, fn(&GroupRow) -> f64);

const OF_EACH_GROUP: [Gauge; 6] = [
    (
        "aft_queue_backlog_messages",
        "Number of due messages that a group has not handled. A lower bound if the backlog is very long",
        |row| row.backlog as f64,
    ),
    (
        "aft_queue_oldest_message_seconds",
        "Time for which the oldest message of a group's backlog has been due, in seconds; 0 without a backlog",
        |row| row.oldest_age_ms as f64 / 1_000.0,
    ),
    (
        "aft_queue_dead_letters",
        "Number of a group's messages that are in its dead-letter topic",
        |row| row.dead_letters as f64,
    ),
    (
        "aft_queue_delayed_messages",
        "Number of messages in a group's topic that are not due yet",
        |row| row.delayed as f64,
    ),
    (
        "aft_queue_held_messages",
        "Number of messages that a group's consumers hold, and of its overdue jobs",
        |row| row.held as f64,
    ),
    (
        "aft_queue_overdue_jobs",
        "Number of a group's jobs that still run, although they have timed out or have lost their messages",
        |row| row.overdue as f64,
    ),
];

pub(super) fn render(counts: &QueueCounts) -> String {
    let groups =
        "Number of groups in the latest count. At most 100 of them have metrics of their own";
    let age = "Time since the latest count of the groups began, in seconds";
    let mut text = gauge("aft_queue_groups", groups, [("", counts.groups as f64)]);
    text += &gauge("aft_queue_count_age_seconds", age, [("", counts.age_ms as f64 / 1_000.0)]);
    text += &render_ungrouped(&counts.ungrouped);
    if counts.rows.is_empty() {
        return text;
    }
    let labels: Vec<_> = counts.rows.iter().map(labels).collect();
    for (name, help, of) in OF_EACH_GROUP {
        text +=
            &gauge(name, help, labels.iter().map(String::as_str).zip(counts.rows.iter().map(of)));
    }
    text
}

/// The gauge of the topics that have messages and no group.
fn render_ungrouped(topics: &[GroupRow]) -> String {
    if topics.is_empty() {
        return String::new();
    }
    let help = "Number of messages in a topic that has no group, without dead letters. At most 100 topics have this metric";
    let labels = topics.iter().map(|row| format!("{{topic=\"{}\"}}", escaped(&row.topic)));
    let labels: Vec<_> = labels.collect();
    let counts = topics.iter().map(|row| (row.backlog + row.delayed) as f64);
    gauge("aft_queue_ungrouped_messages", help, labels.iter().map(String::as_str).zip(counts))
}

fn gauge<'a>(name: &str, help: &str, samples: impl IntoIterator<Item = (&'a str, f64)>) -> String {
    let mut text = format!("# HELP {name} {help}\n# TYPE {name} gauge\n");
    for (labels, value) in samples {
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, "{name}{labels} {value}");
    }
    text + "\n"
}

fn labels(row: &GroupRow) -> String {
    format!("{{topic=\"{}\",group=\"{}\"}}", escaped(&row.topic), escaped(&row.group))
}

/// Clients choose the names, and a name must not end its label or its line.
fn escaped(name: &str) -> String {
    name.replace('\\', r"\\").replace('"', r#"\""#).replace('\n', r"\n")
}
