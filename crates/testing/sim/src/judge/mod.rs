//! Checks a run against the promises. The judge is written from the promises alone and does not know how a
//! node finds its answers.

mod commits;
mod depth;
pub(crate) mod door;
mod isolation;
mod lost;
mod needed;
pub(crate) mod pages;
mod reads;
mod refused;
mod sessions;
mod verdicts;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use super::history::{Attempt, DurableCommit, History, Value};
use aft_core::{AttemptId, Key, TransactionId, Version};

pub(crate) use isolation::count_rereads;
pub use refused::refused_in_vain;

/// A broken promise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    /// The promise that was broken.
    pub promise: &'static str,
    /// Description of what happened.
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.promise, self.what)
    }
}

/// Returns every violation of a promise in the run.
pub fn judge(history: &History) -> Vec<Violation> {
    let mut judge = Judge::new(history);
    judge.log();
    judge.plain_keys();
    judge.id_verdicts();
    for attempt in &history.attempts {
        if judge.is_excused(attempt) {
            continue;
        }
        judge.commit(attempt);
        judge.verdicts(attempt);
        judge.reads(attempt);
    }
    judge.isolation();
    judge.violations.extend(history.pages.iter().filter_map(pages::Page::violation));
    if history.is_fair {
        judge.deletions();
    }
    if history.is_fair && !history.always_there.is_empty() {
        judge.aborted_gets();
    }
    judge.violations
}

struct Judge<'a> {
    history: &'a History,
    by_attempt: BTreeMap<&'a AttemptId, &'a DurableCommit>,
    by_base: BTreeMap<TransactionId, &'a DurableCommit>,
    by_value: BTreeMap<Value, (&'a DurableCommit, &'a Key)>,
    /// The same for commits that the store has lost. Nodes that know them may still return their values. Such a commit may
    /// have been made again with another timestamp.
    lost_by_value: BTreeMap<Value, (&'a DurableCommit, &'a Key)>,
    excused: BTreeSet<TransactionId>,
    violations: Vec<Violation>,
}

/// The result of reading a key.
#[derive(Clone)]
enum Seen<'a> {
    Missing,
    Foreign(Value),
    Committed(&'a DurableCommit),
    /// The key is missing because this commit deleted it long ago.
    Forgotten(&'a DurableCommit),
}

impl Seen<'_> {
    /// The version that was read. `None` for a missing key or a foreign value, which are older than all versions.
    fn version(&self) -> Option<&Version> {
        match self {
            Self::Committed(landed) | Self::Forgotten(landed) => Some(&landed.commit.version),
            Self::Missing | Self::Foreign(_) => None,
        }
    }
}

impl fmt::Display for Seen<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => f.write_str("missing"),
            Self::Foreign(value) => write!(f, "foreign {value}"),
            Self::Committed(landed) | Self::Forgotten(landed) => {
                let Version { timestamp, writer } = &landed.commit.version;
                write!(f, "{writer}@{}", timestamp.0)
            }
        }
    }
}

impl<'a> Judge<'a> {
    fn new(history: &'a History) -> Self {
        let mut by_attempt = BTreeMap::new();
        let mut by_base = BTreeMap::new();
        let mut by_value = BTreeMap::new();
        for landed in &history.landed {
            by_attempt.insert(&landed.commit.version.writer, landed);
            by_base.entry(landed.commit.version.writer.transaction_id()).or_insert(landed);
        }
        let mut lost_by_value = BTreeMap::new();
        for landed in &history.landed {
            by_value.extend(landed.written_values().map(|(key, value)| (value, (landed, key))));
        }
        for lost in &history.lost {
            lost_by_value.extend(lost.written_values().map(|(key, value)| (value, (lost, key))));
        }
        let excused = lost::excused(history);
        Self {
            history,
            by_attempt,
            by_base,
            by_value,
            lost_by_value,
            excused,
            violations: Vec::new(),
        }
    }

    /// The commit from which a read that was answered at the time `at` has a value, and the written key.
    fn writer_of(&self, value: Value, at: Duration) -> Option<(&'a DurableCommit, &'a Key)> {
        let landed = self.by_value.get(&value);
        let lost = self.lost_by_value.get(&value);
        landed.filter(|(landed, _)| landed.at <= at).or(lost).or(landed).copied()
    }

    fn broken(&mut self, promise: &'static str, what: String) {
        self.violations.push(Violation { promise, what });
    }

    /// Checks that each transaction id has one commit, and that each commit has all its values.
    fn log(&mut self) {
        let mut ids: BTreeMap<TransactionId, Duration> = BTreeMap::new();
        for landed in &self.history.landed {
            let writer = &landed.commit.version.writer;
            let before = ids.insert(writer.transaction_id(), self.protects_from(landed));
            let is_known = |before| {
                !self.history.may_be_forgotten(&writer.transaction_id(), before, landed.at)
            };
            if before.is_some_and(is_known) {
                self.broken(
                    "once",
                    format!("{writer} committed, and another attempt of its id, too"),
                );
            }
            if landed.values.iter().any(Option::is_none) {
                self.broken("all or nothing", format!("{writer} committed without all values"));
            }
        }
    }

    /// Checks that a program that reads past the sidecar sees committed values only.
    fn plain_keys(&mut self) {
        for (key, value, published) in &self.history.plain {
            let written = self.by_value.get(value).or_else(|| self.lost_by_value.get(value));
            let is_committed = written.is_some_and(|(_, of)| *of == key);
            if *published && !is_committed {
                self.broken(
                    "outside readers",
                    format!("the plain value of {key} is {value}, which was not committed"),
                );
            }
        }
    }
}

/// The attempt's name in messages.
fn name(attempt: &Attempt) -> String {
    attempt.id.as_ref().map_or("a request without a transaction".to_owned(), AttemptId::to_string)
}
