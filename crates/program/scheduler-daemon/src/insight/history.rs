//! The latest calls that have ended, and the totals of all of them. Neither has arguments or results.

use std::collections::VecDeque;
use std::time::Duration;

use aft_scheduler::{Fate, Outcome, Story, Subject};
use foldhash::HashMap;
use serde::Serialize;

/// The history has this many calls with an error, and as many others.
pub(super) const CALLS_MAX: usize = 5_000;
/// Each name costs 25 series in Prometheus. Beyond this many names, the totals of new ones are added up.
pub(super) const SUBJECTS_MAX: usize = 1_000;
/// The scheduler cuts the names in a story to this length.
const NAME_CHARS_MAX: usize = 300;
const OTHER_SUBJECTS: &str = "(other)";
/// The upper ends of the buckets of latencies, in seconds.
pub(super) const BUCKETS: [f64; 15] =
    [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0, 600.0];

/// What the ended calls of one DAG or function add up to.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Totals {
    pub(super) succeeded: u64,
    pub(super) failed: u64,
    pub(super) cancelled: u64,
    pub(super) unknown: u64,
    /// The attempts after the first one of each call.
    pub(super) retries: u64,
    /// The last count is that of the calls above all buckets.
    #[serde(skip)]
    pub(super) latencies: [u64; BUCKETS.len() + 1],
    #[serde(skip)]
    pub(super) seconds: f64,
}

impl Totals {
    fn add(&mut self, outcome: Outcome, attempts: u32, took: Duration) {
        match outcome {
            Outcome::Succeeded => self.succeeded += 1,
            Outcome::Failed => self.failed += 1,
            Outcome::Cancelled => self.cancelled += 1,
            Outcome::Unknown => self.unknown += 1,
        }
        self.retries += u64::from(attempts.saturating_sub(1));
        let seconds = took.as_secs_f64();
        self.latencies[BUCKETS.partition_point(|end| *end < seconds)] += 1;
        self.seconds += seconds;
    }
}

#[derive(Default)]
pub(crate) struct History {
    /// Both lists are in the order of the calls' ends.
    with_error: VecDeque<Story>,
    succeeded: VecDeque<Story>,
    totals: HashMap<Subject, Totals>,
}

impl History {
    /// Takes a call that has just ended.
    pub(crate) fn add(&mut self, story: Story) {
        let Fate::Ended { at, outcome, .. } = story.state else { return };
        let took = at.saturating_sub(story.arrived_at);
        self.totals_of(&story.subject).add(outcome, story.attempt_count, took);
        if outcome == Outcome::Succeeded {
            push_bounded(&mut self.succeeded, story);
        } else if let Some(dropped) = push_bounded(&mut self.with_error, story) {
            // If a success outlived a later failure of the same name, it would pass for the latest call.
            let is_earlier = |success: &mut Story| ended_at(success) <= ended_at(&dropped);
            while self.succeeded.pop_front_if(is_earlier).is_some() {}
        }
    }

    fn totals_of(&mut self, subject: &Subject) -> &mut Totals {
        let has_room = self.totals.len() < SUBJECTS_MAX || self.totals.contains_key(subject);
        let name = if has_room { subject.name.clone() } else { OTHER_SUBJECTS.into() };
        self.totals.entry(Subject { name, is_function: subject.is_function }).or_default()
    }

    pub(super) fn totals(&self) -> impl Iterator<Item = (&Subject, &Totals)> {
        self.totals.iter()
    }

    /// The calls whose callers have got an error, the latest first.
    pub(super) fn latest_errors(&self) -> impl Iterator<Item = &Story> {
        self.with_error.iter().rev()
    }

    /// The calls with this id, `client_id` or output key, in no order.
    pub(crate) fn find(&self, name: &str) -> Vec<&Story> {
        // A story has only the beginning of a long name.
        let short: String = name.chars().take(NAME_CHARS_MAX).collect();
        let is_name = |text: &String| !text.is_empty() && (*text == name || *text == short);
        let has_name = |story: &&Story| {
            [&story.id, &story.client_id, &story.output_key].into_iter().any(is_name)
        };
        self.with_error.iter().chain(&self.succeeded).filter(has_name).collect()
    }
}

/// Returns the story that has made room.
fn push_bounded(stories: &mut VecDeque<Story>, story: Story) -> Option<Story> {
    let dropped = if stories.len() == CALLS_MAX { stories.pop_front() } else { None };
    stories.push_back(story);
    dropped
}

fn ended_at(story: &Story) -> Option<Duration> {
    match story.state {
        Fate::Ended { at, .. } => Some(at),
        Fate::Unfinished { .. } => None,
    }
}
