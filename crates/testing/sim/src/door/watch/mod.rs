//! The clients of the run with watches. Writers put, delete and let expire a few keys, several in each commit. Watchers follow
//! some of these keys, or their prefix, and move between the nodes.
//!
//! `watcher` is the loop that each client library has, and `flawed` has the canaries.

mod flawed;
mod watcher;

use std::collections::BTreeMap;
use std::time::Duration;

use aft_api::v1::step::Step;
use aft_api::v1::{self, Entry, Failure};

use self::watcher::Watcher;
use super::audit::Audit;
use super::line::Line;
use super::record::{Exchange, number_in};
use super::requests::with_steps;

const PREFIX: &str = "w/";
/// Most commits write some of the first keys. A few write all.
const BUSY_KEYS: usize = 5;
const KEYS: usize = 18;
/// Only the last commit of a run writes this key.
pub(crate) const LAST_KEY: &str = "w/last";
const WRITERS: usize = 3;
const WRITES_EACH: usize = 8;
const WATCHERS: usize = 4;
/// A watch without a request has lapsed after this time and the door's time to tidy up, in milliseconds.
const LAPSE_MS: u64 = 10_000;

/// The keys that have a value, each with the number of its write and its timestamp.
pub(crate) type Held = BTreeMap<String, (usize, u64)>;

/// What writers and watchers have seen.
#[derive(Debug, Default)]
pub(crate) struct Watching {
    /// The values of a write are its number.
    pub(crate) writes: Vec<Write>,
    pub(crate) views: Vec<View>,
    /// The last commit, which all watchers wait for.
    pub(crate) last_write: Option<Exchange>,
    writers: usize,
    /// The watchers that wait for the next phase of the run.
    resting: Vec<Watcher>,
}

#[derive(Debug)]
pub(crate) struct Write {
    pub(crate) changes: Vec<v1::Change>,
    pub(crate) sent: Duration,
    pub(crate) exchange: Option<Exchange>,
}

/// What one watcher has shown its user.
#[derive(Debug, Default)]
pub(crate) struct View {
    pub(crate) keys: Vec<String>,
    pub(crate) is_of_prefix: bool,
    pub(crate) states: Vec<Shown>,
    /// The failure that has ended the watch.
    pub(crate) end: Option<Failure>,
    /// When the faults had ended: how the watcher differed from a read, if it did so for minutes.
    pub(crate) difference: Option<String>,
}

/// A state of a watcher, after a result that has completed it or has said that nothing has changed.
#[derive(Debug)]
pub(crate) struct Shown {
    pub(crate) held: Held,
    pub(crate) site: usize,
    pub(crate) asked: Duration,
    pub(crate) at: Duration,
    /// The number of results that the state took.
    pub(crate) parts: usize,
    /// Whether the door has listed all keys anew.
    pub(crate) was_reset: bool,
}

fn key(number: usize) -> String {
    format!("{PREFIX}{number:02}")
}

fn version_in(entry: &Entry) -> Option<(usize, u64)> {
    let value = entry.value.as_ref()?;
    Some((number_in(value).unwrap_or(usize::MAX), entry.timestamp_ns))
}

pub(super) fn set_out(line: &Line) {
    line.record(|record| record.watching.writers = WRITERS);
    (0..WRITERS).for_each(|_| line.spawn(write_some(line.clone())));
    for number in 0..WATCHERS {
        let (line, watcher) = (line.clone(), Watcher::new(line, number > 0));
        line.clone().spawn(async move {
            let watcher = watcher.follow_writers(&line).await;
            line.record(|record| record.watching.resting.push(watcher));
        });
    }
}

async fn write_some(line: Line) {
    for _ in 0..WRITES_EACH {
        line.pause(0..700).await;
        let mut numbers: Vec<_> = (0..BUSY_KEYS).collect();
        line.rng().shuffle(&mut numbers);
        numbers.truncate(line.rng().usize(1..4));
        if line.chance(5) {
            numbers = (0..KEYS).collect();
        }
        let mut changes: Vec<_> = numbers.into_iter().map(|one| change(&line, key(one))).collect();
        changes.extend(line.chance(20).then(|| change(&line, "unwatched".to_owned())));
        write(&line, line.any_site(), changes).await;
    }
    line.record(|record| record.watching.writers -= 1);
}

fn change(line: &Line, key: String) -> v1::Change {
    let deletes = line.chance(25);
    let ttl_ms = if !deletes && line.chance(20) { line.rng().u64(100..3_000) } else { 0 };
    v1::Change { key, deletes, ttl_ms, ..v1::Change::default() }
}

async fn write(line: &Line, site: usize, mut changes: Vec<v1::Change>) -> Exchange {
    let number = line.record(|record| record.watching.writes.len());
    for change in changes.iter_mut().filter(|change| !change.deletes) {
        change.value = number.to_string().into();
    }
    let write = Write { changes: changes.clone(), sent: line.now(), exchange: None };
    line.record(|record| record.watching.writes.push(write));
    let exchange = line.ask(site, with_steps([Step::Put(v1::Put { changes })])).await;
    line.record(|record| record.watching.writes[number].exchange = Some(exchange.clone()));
    exchange
}

/// When the faults have ended, each watcher must agree with a read. Then one more commit must wake all of them.
pub(super) async fn finish(Audit { line, site, .. }: Audit) {
    all_at_once(&line, Watcher::compare_with_reads).await;
    let writer = line.clone();
    line.spawn(async move {
        writer.pause(100..500).await;
        let change = v1::Change { key: LAST_KEY.to_owned(), ..v1::Change::default() };
        let exchange = write(&writer, site, vec![change]).await;
        writer.record(|record| record.watching.last_write = Some(exchange));
    });
    all_at_once(&line, Watcher::await_last_write).await;
    line.pause(LAPSE_MS..LAPSE_MS + 1).await;
}

async fn all_at_once<F>(line: &Line, phase: impl Fn(Watcher, Line) -> F)
where
    F: Future<Output = Watcher> + 'static,
{
    for watcher in line.record(|record| std::mem::take(&mut record.watching.resting)) {
        let (line, phase) = (line.clone(), phase(watcher, line.clone()));
        line.clone().spawn(async move {
            let watcher = phase.await;
            line.record(|record| record.watching.resting.push(watcher));
        });
    }
    while line.record(|record| record.watching.resting.len()) < WATCHERS {
        line.pause(200..201).await;
    }
}
