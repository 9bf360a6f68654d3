//! A client that follows the contract of the step `Watch`.

use std::time::Duration;

use aft_api::v1::step::Step;
use aft_api::v1::{self, StepResult, TransactRequest};

use super::{BUSY_KEYS, Held, KEYS, LAST_KEY, PREFIX, Shown, View, key, version_in};
use crate::door::line::Line;
use crate::door::record::Exchange;
use crate::door::requests::{get, with_steps};

/// Longer than the wait and the promised time of any reply.
const PATIENCE: Duration = Duration::from_secs(40);
/// A watcher may differ from a read for this time, because it may judge expiries by the clock of an earlier node.
const AGREES_WITHIN: Duration = Duration::from_secs(100);
/// The wait for the last commit. It is longer than the judge allows, so its end hides no missed wake-up.
const LAST_WAIT_MS: u32 = 20_000;

#[derive(Debug)]
pub(super) struct Watcher {
    /// Its place among the views.
    number: usize,
    site: usize,
    step: v1::Watch,
    held: Held,
    /// The state that the results so far would make.
    staged: Held,
    parts: usize,
    was_reset: bool,
    has_ended: bool,
}

/// What a request has brought.
#[derive(PartialEq, Eq)]
enum Answer {
    News,
    NoNews,
    Failure,
}

impl Watcher {
    pub(super) fn new(line: &Line, may_be_of_prefix: bool) -> Self {
        let is_of_prefix = may_be_of_prefix && line.chance(80);
        let mut keys: Vec<_> = (0..if is_of_prefix { KEYS } else { BUSY_KEYS }).map(key).collect();
        keys.push(LAST_KEY.to_owned());
        line.rng().shuffle(&mut keys);
        let step = v1::Watch {
            keys: if is_of_prefix { Vec::new() } else { keys.clone() },
            prefix: is_of_prefix.then(|| PREFIX.to_owned()),
            // So small that most states take several results.
            bytes_max: if line.chance(50) { line.rng().u64(1..200) } else { 0 },
            ..v1::Watch::default()
        };
        let number = line.record(|record| {
            record.watching.views.push(View { keys, is_of_prefix, ..View::default() });
            record.watching.views.len() - 1
        });
        let (held, staged, parts, was_reset, has_ended) = Default::default();
        Self { number, site: line.any_site(), step, held, staged, parts, was_reset, has_ended }
    }

    /// Watches until the writers have ended.
    pub(super) async fn follow_writers(mut self, line: &Line) -> Self {
        line.pause(0..1_500).await;
        let moves = line.rng().u32(..25);
        while !self.has_ended && line.record(|record| record.watching.writers > 0) {
            let request = self.request(line.rng().u32(..1_400));
            let exchange = line.ask(self.site, request).await;
            let has_failed = self.apply(line, &exchange) == Answer::Failure;
            if has_failed || line.chance(10) {
                line.pause(10..600).await;
            }
            if line.chance(if has_failed { 50 } else { moves }) {
                self.site = line.any_site();
            }
        }
        self
    }

    /// Takes all news, until a read of the same node shows the same.
    pub(super) async fn compare_with_reads(mut self, line: Line) -> Self {
        let (end, mut wait_ms) = (line.now() + AGREES_WITHIN, 0);
        let mut difference = Some("has no state, or no read to compare with".to_owned());
        while !self.has_ended && difference.is_some() && line.now() < end {
            if self.insist(&line, wait_ms).await != Answer::NoNews {
                continue;
            }
            wait_ms = 5_000;
            let keys = self.with_view(&line, |view| view.keys.clone());
            let request = TransactRequest { fresh: true, ..with_steps([get(keys)]) };
            let read = line.ask_within(PATIENCE, self.site, request).await;
            if read.success().is_some() {
                let versions = read.entries().map(|one| Some((one.key.clone(), version_in(one)?)));
                let (held, read) = (&self.held, versions.flatten().collect::<Held>());
                difference = (*held != read).then(|| format!("has {held:?}, and a read {read:?}"));
            }
        }
        self.with_view(&line, |view| view.difference = difference);
        self
    }

    /// Waits for the last commit, and then stops the watch.
    pub(super) async fn await_last_write(mut self, line: Line) -> Self {
        let end = line.now() + Duration::from_millis(LAST_WAIT_MS.into());
        while !self.has_ended && !self.held.contains_key(LAST_KEY) && line.now() < end {
            self.insist(&line, LAST_WAIT_MS).await;
        }
        self.step.stops = true;
        line.ask_within(PATIENCE, self.site, self.request(0)).await;
        self
    }

    async fn insist(&mut self, line: &Line, wait_ms: u32) -> Answer {
        let exchange = line.ask_within(PATIENCE, self.site, self.request(wait_ms)).await;
        let answer = self.apply(line, &exchange);
        if answer == Answer::Failure {
            line.pause(200..1_000).await;
        }
        answer
    }

    fn request(&self, wait_ms: u32) -> TransactRequest {
        with_steps([Step::Watch(v1::Watch { wait_ms, ..self.step.clone() })])
    }

    fn with_view<T>(&self, line: &Line, change: impl FnOnce(&mut View) -> T) -> T {
        line.record(|record| change(&mut record.watching.views[self.number]))
    }

    fn apply(&mut self, line: &Line, exchange: &Exchange) -> Answer {
        let Some(result) = exchange.success().and_then(|response| response.results.first()) else {
            let failure = exchange.response().and_then(|response| response.error.clone());
            let end = failure.filter(|failure| failure.retry.is_none());
            self.has_ended = end.is_some();
            self.with_view(line, |view| view.end = end);
            return Answer::Failure;
        };
        self.step.cursor.clone_from(&result.cursor);
        let has_news = result.resets || result.is_complete || !result.entries.is_empty();
        if has_news {
            self.stage(result);
        }
        if result.is_complete || self.parts == 0 {
            self.held.clone_from(&self.staged);
            let shown = Shown {
                held: self.held.clone(),
                site: self.site,
                asked: exchange.sent,
                at: line.now(),
                parts: std::mem::take(&mut self.parts),
                was_reset: std::mem::take(&mut self.was_reset),
            };
            self.with_view(line, |view| view.states.push(shown));
        }
        if has_news { Answer::News } else { Answer::NoNews }
    }

    fn stage(&mut self, result: &StepResult) {
        self.parts += 1;
        if result.resets {
            self.was_reset = true;
            self.staged.clear();
        }
        for entry in &result.entries {
            match version_in(entry) {
                Some(version) => self.staged.insert(entry.key.clone(), version),
                None => self.staged.remove(&entry.key),
            };
        }
    }
}
