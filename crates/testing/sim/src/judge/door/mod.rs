//! Judges a run with doors. The judge knows what clients sent and received, and which faults void a promise. It looks neither
//! into a node nor into the store.

mod calls;
mod chains;
mod checks;
mod counters;
mod coverage;
mod locks;
mod messages;
mod once;
mod queue;
mod sets;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use aft_api::v1::{Entry, State};

use super::Violation;
use crate::Feature;
use crate::door::record::{COUNTER, Change, Exchange, REGISTER, Record, Try, own_key};
use crate::failover::LOST_MS_MAX;
pub(crate) use coverage::count;

/// The faults of a run that void promises.
pub(crate) struct Circumstances {
    pub(crate) feature: Option<Feature>,
    /// All clocks agreed within [`EXACT_TO`](crate::clock::EXACT_TO).
    pub(crate) has_exact_clocks: bool,
    /// Hints of the store were lost or late.
    pub(crate) loses_hints: bool,
    /// The store keeps ready lists, so its order of commits is the order of messages.
    pub(crate) has_ready_lists: bool,
    /// The store's own clients read sets from their plain keys.
    pub(crate) has_plain_sets: bool,
    /// Whether the elapsed time of a node has stood still while the node was frozen.
    pub(crate) hides_time: bool,
    /// The sites from this number on have ephemeral nodes.
    pub(crate) first_ephemeral: usize,
    pub(crate) retry_window: Duration,
    /// The times at which the store lost confirmed commits.
    pub(crate) failovers: Vec<Duration>,
    /// One of several masters has failed over. Isolation levels do not hold until the nodes notice that.
    pub(crate) has_lost_parts: bool,
    /// The sites that were frozen, and when.
    pub(crate) freezes: Vec<(usize, Range<Duration>)>,
    /// A clock was wrong by more than nodes accept, or nearly so.
    pub(crate) had_wrong_clock: bool,
    /// A clock was wrong by years, so results and undeclared groups may have expired.
    pub(crate) had_wild_clock: bool,
    /// An index was too small for all keys, on a store that cannot find older versions.
    pub(crate) had_short_index: bool,
    /// The store has damaged or lost some data.
    pub(crate) is_damaged: bool,
    /// The store has damaged data that it cannot repair.
    pub(crate) is_unreadable: bool,
    /// In the end, no version is ahead of the right time, all data is readable, and a node has room for large commits.
    pub(crate) expects_commits: bool,
}

/// Whether a try has taken effect, as reads have shown it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    Taken,
    None,
    Unknown,
}

struct Judge<'a> {
    record: &'a Record,
    circumstances: &'a Circumstances,
    /// The effect of each try.
    effects: Vec<Effect>,
    /// The versions in which reads have shown each key.
    versions: BTreeMap<&'a str, BTreeSet<u64>>,
    violations: Vec<Violation>,
}

/// Returns every violation of a promise of the door.
pub(crate) fn judge(record: &Record, circumstances: &Circumstances) -> Vec<Violation> {
    let mut versions: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for entry in shown(record) {
        versions.entry(entry.key.as_str()).or_default().insert(entry.timestamp_ns);
    }
    let (effects, violations) = Default::default();
    let mut judge = Judge { record, circumstances, effects, versions, violations };
    match circumstances.feature {
        Some(Feature::Locks) => judge.locks(),
        Some(Feature::Watch) => judge.watches(),
        Some(Feature::Queue) => judge.queue(),
        Some(Feature::Chains) => judge.chains(),
        Some(Feature::Sets) => judge.sets(),
        Some(Feature::Calls) => judge.calls(),
        Some(Feature::Ranges | Feature::Absences | Feature::Sessions) | None => judge.works(),
    }
    judge.violations
}

/// The entries with a value in all reads of committed data.
fn shown(record: &Record) -> impl Iterator<Item = &Entry> {
    let in_attempts = record.tries.iter().flat_map(|one| &one.exchanges);
    let current = record.current_reads.iter().map(|read| &read.entry);
    let entries = record.reads.iter().chain(&record.last_reads).chain(current);
    entries.chain(in_attempts.flat_map(|one| one.entries())).filter(|entry| entry.value.is_some())
}

/// When a client first heard that an id has committed. Without such a reply, its outcome may be stored at any time.
fn committed_by<'a>(exchanges: impl Iterator<Item = &'a Exchange>) -> Duration {
    let told = exchanges.filter(|exchange| exchange.state() == State::Committed);
    told.map(Exchange::ended).min().unwrap_or(Duration::MAX)
}

impl<'a> Judge<'a> {
    fn works(&mut self) {
        self.effects = self.tries().map(|(number, one)| self.effect_of(number, one)).collect();
        for work in 0..self.record.works.len() {
            if !self.is_excused(work) {
                self.work(work);
            }
        }
        self.messages_have_commits();
        if self.are_shared_keys_excused() {
            return;
        }
        self.all_was_read();
        self.counter();
        self.checks();
        // The groups consume all the time, so each failover can lose a declaration or a position. The run of the queue judges
        // single messages beside failovers.
        if self.circumstances.failovers.is_empty() {
            self.messages();
            self.tickets();
        }
    }

    fn tickets(&mut self) {
        let mut drawn = BTreeSet::new();
        if let Some(ticket) = self.record.tickets.iter().find(|ticket| !drawn.insert(**ticket)) {
            self.broken(
                "the default level has no write skew",
                format!("two have the ticket {ticket}"),
            );
        }
    }

    /// Whether a failover may have lost a commit that took effect between these two times.
    fn may_be_lost(&self, from: Duration, until: Duration) -> bool {
        let reach = Duration::from_millis(LOST_MS_MAX);
        self.circumstances
            .failovers
            .iter()
            .any(|at| from <= *at && *at <= until.saturating_add(reach))
    }

    fn broken(&mut self, promise: &'static str, what: String) {
        self.violations.push(Violation { promise, what });
    }

    fn tries(&self) -> impl Iterator<Item = (usize, &'a Try)> + use<'a> {
        self.record.tries.iter().enumerate()
    }

    /// Whether the store may have lost or forgotten an outcome of the work before its last try.
    fn is_excused(&self, work: usize) -> bool {
        let named = &self.record.works[work];
        let tries = self.record.tries_of(work).flat_map(|(_, one)| &one.exchanges);
        self.may_be_lost(named.began, committed_by(tries.chain(&named.questions)))
            || self.has_late_copy(work)
    }

    /// All works share the counter, the register and the topics, so one doubled or unguarded commit voids their promises.
    fn are_shared_keys_excused(&self) -> bool {
        self.circumstances.has_lost_parts
            || (0..self.record.works.len()).any(|work| self.has_late_copy(work))
    }

    fn last_read(&self, key: &str) -> Option<&'a Entry> {
        self.record.last_reads.iter().find(|entry| entry.key == key)
    }

    fn effect_of(&self, number: usize, one: &Try) -> Effect {
        let (key, is_shown) = match one.change {
            Change::Add { place, is_bare: true } => (COUNTER.to_owned(), self.shows_place(place)),
            _ => (own_key(number), self.versions.contains_key(own_key(number).as_str())),
        };
        let is_lost = self.is_excused(one.work) || key == COUNTER && self.are_shared_keys_excused();
        match is_shown {
            _ if !one.exchanges.iter().any(|exchange| exchange.commits()) && !is_shown => {
                Effect::None
            }
            _ if is_lost => Effect::Unknown,
            true => Effect::Taken,
            false if self.record.works[one.work].is_settled && self.last_read(&key).is_some() => {
                Effect::None
            }
            false => Effect::Unknown,
        }
    }

    /// The tries of a work that have taken effect.
    fn winners(&self, work: usize) -> Vec<usize> {
        let numbers = self.record.tries_of(work).map(|(number, _)| number);
        numbers.filter(|number| self.effects[*number] == Effect::Taken).collect()
    }

    /// The version of a try's own key.
    fn version_of(&self, number: usize) -> Option<u64> {
        self.versions.get(own_key(number).as_str())?.first().copied()
    }

    fn all_was_read(&mut self) {
        let keys = (0..self.record.tries.len()).map(own_key);
        let mut keys = keys.chain([COUNTER, REGISTER].map(str::to_owned));
        let unread = keys.find(|key| self.last_read(key).is_none());
        if let Some(key) = unread.filter(|_| !self.circumstances.is_unreadable) {
            self.broken("what is there can be read", format!("the door refused to read {key}"));
        }
    }
}
