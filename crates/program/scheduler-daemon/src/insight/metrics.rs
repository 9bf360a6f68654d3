//! The calls of each DAG and single function, in the text format of Prometheus.
//!
//! The labels come and go with the DAGs, so these metrics bypass the process's recorder, which never forgets a series.

use std::fmt::Display;

use super::facts::SubjectFacts;
use super::history::BUCKETS;

struct Metric {
    name: &'static str,
    kind: &'static str,
    help: &'static str,
    samples: fn(&SubjectFacts, &mut Samples),
}

const METRICS: [Metric; 6] = [
    Metric {
        name: "aft_cloudburst_calls_total",
        kind: "counter",
        help: "Number of calls that have ended, by outcome",
        samples: outcomes,
    },
    Metric {
        name: "aft_cloudburst_call_seconds",
        kind: "histogram",
        help: "Time from the arrival of a call at the scheduler to its end, in seconds",
        samples: latencies,
    },
    Metric {
        name: "aft_cloudburst_retries_total",
        kind: "counter",
        help: "Number of further attempts that ended calls have needed, after a conflict or a failure",
        samples: |subject, samples| samples.add("", "", subject.totals.retries),
    },
    Metric {
        name: "aft_cloudburst_backlog_calls",
        kind: "gauge",
        help: "Number of calls that wait in the scheduler",
        samples: |subject, samples| samples.add("", "", subject.waiting),
    },
    Metric {
        name: "aft_cloudburst_running_calls",
        kind: "gauge",
        help: "Number of calls that run on executors or commit",
        samples: |subject, samples| samples.add("", "", subject.running),
    },
    Metric {
        name: "aft_cloudburst_oldest_call_seconds",
        kind: "gauge",
        help: "Age of the oldest unfinished call, in seconds; 0 if there is none",
        samples: |subject, samples| samples.add("", "", subject.oldest_seconds),
    },
];

/// Appends the samples of one metric and one subject.
struct Samples<'a> {
    text: &'a mut String,
    name: &'a str,
    labels: &'a str,
}

impl Samples<'_> {
    fn add(&mut self, suffix: &str, further_label: &str, value: impl Display) {
        let Self { text, name, labels } = self;
        text.push_str(&format!("{name}{suffix}{{{labels}{further_label}}} {value}\n"));
    }
}

pub(crate) fn render(subjects: &[SubjectFacts]) -> String {
    let labels: Vec<String> = subjects.iter().map(labels_of).collect();
    let mut text = String::new();
    for Metric { name, kind, help, samples } in METRICS {
        text.push_str(&format!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
        for (subject, labels) in subjects.iter().zip(&labels) {
            samples(subject, &mut Samples { text: &mut text, name, labels });
        }
        text.push('\n');
    }
    text
}

fn labels_of(subject: &SubjectFacts) -> String {
    let name = subject.name.name.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
    format!("dag=\"{name}\",kind=\"{}\"", subject.name.kind)
}

fn outcomes(subject: &SubjectFacts, samples: &mut Samples) {
    let totals = &subject.totals;
    for (outcome, count) in [
        ("succeeded", totals.succeeded),
        ("failed", totals.failed),
        ("cancelled", totals.cancelled),
        ("unknown", totals.unknown),
    ] {
        samples.add("", &format!(",outcome=\"{outcome}\""), count);
    }
}

fn latencies(subject: &SubjectFacts, samples: &mut Samples) {
    let ends = BUCKETS.iter().map(f64::to_string).chain(["+Inf".to_owned()]);
    let mut count = 0;
    for (end, in_bucket) in ends.zip(subject.totals.latencies) {
        count += in_bucket;
        samples.add("_bucket", &format!(",le=\"{end}\""), count);
    }
    samples.add("_sum", "", subject.totals.seconds);
    samples.add("_count", "", count);
}
