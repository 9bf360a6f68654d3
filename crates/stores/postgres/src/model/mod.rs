//! A model of the server: does for each [`Call`] what the statements do to the tables, in memory.
//!
//! The simulator runs the store on this model. `tests/stores/postgres/storage_postgres_model.rs` compares the answers of the model with
//! those of a real server.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use aft_core::reserved::MESSAGES;
use aft_core::{AttemptId, TransactionId};
use aft_storage::horizon::Horizon;
use aft_storage::ready::Lists;
use aft_storage::{Usage, excerpts, sizes};

use crate::call::{Call, Decision, Failure, NewValue, Primary, Reply, Status};
use crate::log::{LogMark, LogRow};
use crate::names::StoredVersion;
use crate::sweep::signed;
use floors::Floors;

mod floors;
mod lookups;
mod ready;

const DAY_NS: i64 = 86_400_000_000_000;

/// The tables.
#[derive(Debug, Clone)]
pub struct Tables {
    outcomes: BTreeMap<TransactionId, OutcomeRow>,
    /// Key → timestamp and attempt → value.
    versions: BTreeMap<Bytes, BTreeMap<(i64, AttemptId), StoredValue>>,
    floors: Floors,
    /// `None` for a store without the tables of the ready lists.
    ready_lists: Option<Lists>,
    /// The next number for a log entry.
    next_entry: i64,
    /// Numbers below `next_entry` of database transactions that still run. Later commits take these numbers, so commits
    /// become visible in another order than that of their numbers.
    running: Vec<i64>,
    /// The greatest number of a transaction that is on the disk.
    last_written: i64,
    late_before: i64,
    collected_up_to: i64,
    collector_state: Option<Bytes>,
    horizon: Option<Horizon>,
    identity: Option<Bytes>,
    primary: Primary,
    has_standby: bool,
    /// Look-ups omit the write sets with more bytes.
    whole_bytes_max: usize,
}

/// What a row of the table `versions` has beside its name.
#[derive(Debug, Clone)]
struct StoredValue {
    value: Bytes,
    expires: Option<i64>,
    long_key: Option<Bytes>,
}

/// A row of the table `outcomes`.
#[derive(Debug, Clone)]
struct OutcomeRow {
    settled: i64,
    record: Bytes,
    /// What the row has in addition while versions of the commit are stored.
    live: Option<LiveCommit>,
}

#[derive(Debug, Clone)]
struct LiveCommit {
    entry: i64,
    writer: i64,
    write_set: Bytes,
    versions: usize,
}

impl OutcomeRow {
    fn whole_record(&self) -> Bytes {
        match &self.live {
            Some(live) => [&self.record[..], &live.write_set].concat().into(),
            None => self.record.clone(),
        }
    }
}

impl Tables {
    /// Empty tables. At each time, `running` transactions have a number and have not ended.
    pub fn new(running: usize) -> Self {
        let running: Vec<_> = (1..).take(running).collect();
        Self {
            outcomes: BTreeMap::new(),
            versions: BTreeMap::new(),
            floors: Floors::default(),
            ready_lists: Some(Lists::default()),
            next_entry: running.last().map_or(1, |last| last + 1),
            running,
            last_written: 0,
            late_before: 0,
            collected_up_to: 0,
            collector_state: None,
            horizon: None,
            identity: None,
            primary: Primary(1),
            has_standby: false,
            whole_bytes_max: excerpts::WHOLE_BYTES_MAX,
        }
    }

    /// From now on, the server says that it has a synchronous standby. The caller decides when the standby has what.
    pub fn require_standby(&mut self) {
        self.has_standby = true;
    }

    /// Transactions of other programs take numbers, and end without a write to the disk.
    pub fn use_numbers(&mut self, count: i64) {
        self.next_entry += count;
    }

    /// A backend has crashed. The server keeps its start time, and gives the numbers again that are not on the disk.
    pub fn recover_from_crash(&mut self) {
        self.next_entry = self.last_written + 1;
        for number in &mut self.running {
            *number = self.next_entry;
            self.next_entry += 1;
        }
    }

    /// These tables were those of a standby, which is the primary from now on.
    pub fn promote(&mut self) {
        self.primary.0 += 1;
        self.recover_from_crash();
    }

    /// Runs a statement at the time `now_ns` of the server's clock. `choice` is any number; it chooses the number that a
    /// commit gets.
    pub fn run(&mut self, call: &Call, now_ns: i64, choice: usize) -> Result<Reply, Failure> {
        Ok(match call {
            Call::Decide(decision) => self.decide(decision, now_ns, choice)?,
            Call::DecideGroup(group) => self.decide_group(group, now_ns),
            Call::EnableGuards => {
                self.floors.is_enabled = true;
                Reply::Done
            }
            Call::Confirm => Reply::Confirmed(self.primary),
            Call::Outcomes(ids) => self.records(ids),
            Call::Versions(wanted, bytes_max) => {
                let values = wanted.iter().map(|version| self.value(version)).collect();
                Reply::Found(sizes::first_within(values, *bytes_max as usize))
            }
            Call::LatestVersions(keys) => self.latest_records(keys),
            Call::ReadLatest(keys, bytes_max) => self.latest(keys, *bytes_max as usize),
            Call::OlderVersions(wanted) => self.older(wanted),
            Call::Survey(call) => self.survey(call),
            Call::Keys { range, keys_max, reverse } => {
                let keys = self.first_keys(range, *reverse, *keys_max).into_iter();
                Reply::Found(keys.map(|(whole_key, _)| Some(whole_key)).collect())
            }
            Call::Page(call) => self.page(call),
            Call::Log { after, except, commits_max } => self.log(after, *except, *commits_max),
            Call::Superseded { from, before, versions_max } => {
                self.superseded(from.as_ref(), *before, *versions_max as usize)
            }
            Call::Collect(versions, up_to) => {
                self.collected_up_to = self.collected_up_to.max(*up_to);
                self.collect(versions)
            }
            Call::ForgetKeys { after, ended_before, commits_max } => {
                self.forget_keys(after.as_ref(), *ended_before, *commits_max as usize)
            }
            Call::Forget { settled_before, late_before, outcomes_max } => Reply::Forgotten(
                self.forget(*settled_before, *late_before, *outcomes_max as usize, now_ns),
            ),
            Call::ForgetMarks => Reply::Done,
            Call::ForgetFloors { .. } => {
                if self.late_before <= now_ns {
                    self.floors.forget(self.late_before);
                }
                Reply::Floors(None)
            }
            Call::SupersededOf { keys, before, versions_max } => {
                self.superseded_of(keys, *before, *versions_max as usize)
            }
            Call::ForgetKeysOf { attempts, ended_before } => {
                let (versions, records) = self.delete_ended(attempts, *ended_before);
                Reply::Deleted { versions, records }
            }
            Call::CollectorState => {
                Reply::Found(self.collector_state.iter().cloned().map(Some).collect())
            }
            Call::ReplaceCollectorState { old, new } => {
                if self.collector_state.clone().unwrap_or_default() != *old {
                    return Ok(Reply::Busy);
                }
                self.collector_state = Some(new.clone());
                Reply::Done
            }
            Call::Horizon => {
                Reply::Found(self.horizon.iter().map(|stored| Some(stored.encode())).collect())
            }
            Call::ReplaceHorizon { old, new } => self.replace_horizon(old, new),
            Call::Identity => Reply::Found(self.identity.iter().cloned().map(Some).collect()),
            Call::ReplaceIdentity(new) => {
                self.identity = Some(new.encode());
                Reply::Done
            }
            Call::Pick(pick) => self.pick(pick),
            Call::Usage => Reply::Usage(self.usage()),
            Call::Status => {
                let wall_ns = now_ns.cast_unsigned();
                let history = self.primary.0.cast_unsigned();
                Reply::Status(Status { wall_ns, history, ..Status::default() })
            }
        })
    }

    /// The record of an id's outcome.
    pub fn outcome(&self, id: &TransactionId) -> Option<Bytes> {
        self.outcomes.get(id).map(OutcomeRow::whole_record)
    }

    /// The stored value of a version.
    pub fn value(&self, version: &StoredVersion) -> Option<Bytes> {
        Some(self.versions.get(&version.key)?.get(&place_of(version))?.value.clone())
    }

    /// Judges all commits by the state before the group, as the server does.
    fn decide_group(&mut self, group: &[Arc<Decision>], now_ns: i64) -> Reply {
        let mut replies: Vec<Option<Reply>> = Vec::new();
        for (place, decision) in group.iter().enumerate() {
            let earlier = &group[..place];
            let is_decided = |place: usize| replies[place] == Some(Reply::Outcome(None));
            let commit = decision.commit.as_ref().filter(|commit| {
                !self.outcomes.contains_key(&decision.id)
                    && commit.timestamp >= self.late_before
                    && self.floors.is_above_all_ranges(commit.timestamp)
                    && (self.floors.is_enabled || decision.read_keys().next().is_none())
                    && !self.is_early(decision, earlier)
                    && self.later_version(commit).is_none()
                    && decision.follows(earlier).is_none_or(is_decided)
            });
            replies.push(commit.map(|commit| self.refusal(commit).unwrap_or(Reply::Outcome(None))));
        }
        for (decision, reply) in group.iter().zip(&replies) {
            if *reply == Some(Reply::Outcome(None)) {
                self.insert(decision, now_ns, None);
            }
        }
        Reply::Group(replies)
    }

    fn decide(
        &mut self,
        decision: &Decision,
        now_ns: i64,
        choice: usize,
    ) -> Result<Reply, Failure> {
        if let Some(there) = self.outcome(&decision.id) {
            return Ok(Reply::Outcome(Some(there)));
        }
        let commit = decision.commit.as_ref();
        let made = decision.id.created_ns().and_then(|made| i64::try_from(made).ok());
        let is_late = |at: i64| at < self.late_before && self.late_before <= now_ns;
        let made = made.filter(|made| !self.id_is_above_horizon(*made));
        if commit.map(|commit| commit.timestamp).or(made).is_some_and(is_late) {
            return Err(Failure::Late);
        }
        if let Some(later) = commit.and_then(|commit| self.later_version(commit)) {
            return Ok(Reply::Stale(later));
        }
        if decision.guards().is_some() && !self.floors.is_enabled {
            return Ok(Reply::NoGuards);
        }
        if self.is_early(decision, &[]) {
            return Ok(Reply::Overtaken(Vec::new()));
        }
        if let Some(refusal) = commit.and_then(|commit| self.refusal(commit)) {
            return Ok(refusal);
        }
        self.insert(decision, now_ns, Some(choice));
        Ok(Reply::Outcome(None))
    }

    fn id_is_above_horizon(&self, made: i64) -> bool {
        self.horizon.is_some_and(|horizon| {
            signed(horizon.commits_before) >= self.late_before && signed(horizon.ids_before) <= made
        })
    }

    fn replace_horizon(&mut self, old: &Bytes, new: &Horizon) -> Reply {
        if self.horizon.map(|stored| stored.encode()).unwrap_or_default() != *old {
            return Reply::Busy;
        }
        if self.horizon.is_none() {
            self.collected_up_to = self.collected_up_to.max(self.late_before).max(1);
        }
        let mark = signed(new.commits_before);
        self.late_before = if new.reopens(old) { mark } else { self.late_before.max(mark) };
        self.horizon = Some(*new);
        Reply::Done
    }

    /// Stores an outcome. Without a `choice`, a commit gets a number above all others.
    fn insert(&mut self, decision: &Decision, now_ns: i64, choice: Option<usize>) {
        let commit = decision.commit.as_ref();
        if let (Some(commit), Some(guards)) = (commit, decision.guards()) {
            self.floors.raise(guards, commit);
        }
        let recorded = commit.map_or(now_ns, |commit| commit.timestamp).min(now_ns + DAY_NS / 24);
        let made = decision.id.created_ns().and_then(|made| i64::try_from(made).ok());
        let made = made.filter(|made| *made <= recorded.saturating_add(DAY_NS));
        self.note_ready_changes(decision);
        // The numbers order messages, and a real transaction gets no number before it is sent.
        let is_message = |written: &NewValue| written.whole_key().starts_with(MESSAGES.as_bytes());
        let choice = choice.filter(|_| !decision.values().iter().any(is_message));
        let live = commit.filter(|commit| !commit.values.is_empty()).map(|commit| {
            for NewValue { key, long_key, value, expires } in commit.values.iter().cloned() {
                let place = (commit.timestamp, commit.attempt.clone());
                let stored = StoredValue { value, expires, long_key };
                self.versions.entry(key).or_default().insert(place, stored);
            }
            let (writer, write_set) = (commit.writer, commit.write_set.clone());
            LiveCommit {
                entry: self.entry(choice),
                writer,
                write_set,
                versions: commit.values.len(),
            }
        });
        let settled = recorded.max(made.unwrap_or(i64::MIN));
        let row = OutcomeRow { settled, record: decision.record.clone(), live };
        self.outcomes.insert(decision.id.clone(), row);
    }

    /// Ends one of the running transactions, and begins another one. Returns the number of the ended one.
    fn entry(&mut self, choice: Option<usize>) -> i64 {
        let next = self.next_entry;
        self.next_entry += 1;
        let ended = match (self.running.len(), choice) {
            (0, _) | (_, None) => next,
            (count, Some(choice)) => std::mem::replace(&mut self.running[choice % count], next),
        };
        self.last_written = self.last_written.max(ended);
        ended
    }

    fn log(&self, after: &LogMark, except: Option<i64>, commits_max: i64) -> Reply {
        let mut open = self.running.clone();
        open.sort_unstable();
        let now = LogMark { history: self.primary.0.cast_unsigned(), end: self.next_entry, open };
        let mut rows: Vec<_> =
            self.outcomes.values().filter_map(|row| Some((row.live.as_ref()?, row))).collect();
        let last_entry = rows.iter().map(|(live, _)| live.entry).max();
        rows.retain(|(live, _)| Some(live.writer) != except);
        rows.sort_by_key(|(live, _)| live.entry);
        let late = rows.iter().filter(|(live, _)| after.open.contains(&live.entry));
        let next = rows.iter().filter(|(live, _)| live.entry >= after.end);
        let next: Vec<_> = next.take(commits_max as usize).collect();
        let is_cut = next.len() as i64 == commits_max;
        let rows = late.chain(next);
        let rows = rows.map(|(live, row)| LogRow { entry: live.entry, record: row.whole_record() });
        let primary = self.has_standby.then_some(self.primary);
        Reply::Log { now, last_entry, primary, rows: rows.collect(), is_cut }
    }

    fn superseded(&self, from: Option<&StoredVersion>, before: i64, versions_max: usize) -> Reply {
        let all = self.versions.iter().flat_map(|(key, versions)| {
            let name = |((timestamp, attempt), _): (&(i64, AttemptId), _)| StoredVersion {
                key: key.clone(),
                timestamp: *timestamp,
                attempt: attempt.clone(),
            };
            versions.iter().map(name)
        });
        let part: Vec<_> = all
            .skip_while(|version| from.is_some_and(|from| version < from))
            .take(versions_max)
            .collect();
        let is_superseded =
            |pair: &&[StoredVersion]| pair[1].key == pair[0].key && pair[1].timestamp < before;
        let versions = part.windows(2).filter(is_superseded).map(|pair| pair[0].clone()).collect();
        let next = part.last().filter(|_| part.len() == versions_max).cloned();
        Reply::Superseded { versions, examined: part.len() as u64, next }
    }

    fn superseded_of(&self, keys: &[Bytes], before: i64, versions_max: usize) -> Reply {
        let superseded = keys.iter().flat_map(|key| {
            let places = self.versions.get(key).into_iter().flat_map(BTreeMap::keys);
            let old = places.rev().filter(move |(timestamp, _)| *timestamp < before).skip(1);
            old.cloned().map(|(timestamp, attempt)| StoredVersion {
                key: key.clone(),
                timestamp,
                attempt,
            })
        });
        let versions: Vec<_> = superseded.take(versions_max).collect();
        Reply::Superseded { examined: versions.len() as u64, versions, next: None }
    }

    fn collect(&mut self, versions: &[StoredVersion]) -> Reply {
        let (mut deleted, mut records) = (0, 0);
        for version in versions {
            let Some(of_key) = self.versions.get_mut(&version.key) else { continue };
            let place = place_of(version);
            if of_key.last_key_value().is_none_or(|(latest, _)| *latest <= place)
                || of_key.remove(&place).is_none()
            {
                continue;
            }
            deleted += 1;
            records += u64::from(self.count_deleted_version(&version.attempt));
        }
        Reply::Deleted { versions: deleted, records }
    }

    /// Notes that a commit has one version fewer. Returns whether it was the last one, so that the commit has left the log.
    fn count_deleted_version(&mut self, attempt: &AttemptId) -> bool {
        let Some(row) = self.outcomes.get_mut(&attempt.transaction_id()) else { return false };
        if let Some(commit) = &mut row.live {
            commit.versions -= 1;
        }
        row.live.take_if(|commit| commit.versions == 0).is_some()
    }

    fn forget_keys(
        &mut self,
        after: Option<&AttemptId>,
        ended_before: i64,
        commits_max: usize,
    ) -> Reply {
        let all = self.versions.values().flatten();
        let ending =
            all.filter(|((_, attempt), stored)| stored.expires.is_some() && Some(attempt) > after);
        let ending: BTreeSet<_> = ending.map(|((_, attempt), _)| attempt.clone()).collect();
        let mut part: Vec<_> = ending.into_iter().take(commits_max).collect();
        let (versions, records) = self.delete_ended(&part, ended_before);
        Reply::Ended { versions, records, examined: part.len() as u64, last: part.pop() }
    }

    /// Deletes the ended versions of commits that are the oldest of their keys. Returns the numbers of versions and of records.
    fn delete_ended(&mut self, attempts: &[AttemptId], before: i64) -> (u64, u64) {
        let mut gone = Vec::new();
        for of_key in self.versions.values_mut() {
            let Some(oldest) = of_key.first_entry() else { continue };
            let (timestamp, attempt) = oldest.key();
            let has_ended = oldest.get().expires.is_some_and(|expires| expires < before);
            if has_ended && *timestamp < before && attempts.contains(attempt) {
                gone.push(oldest.remove_entry().0.1);
            }
        }
        let records = gone.iter().filter(|attempt| self.count_deleted_version(attempt)).count();
        (gone.len() as u64, records as u64)
    }

    fn forget(&mut self, settled_before: i64, late_before: i64, most: usize, now_ns: i64) -> u64 {
        let old = |(_, row): &(&TransactionId, &OutcomeRow)| {
            row.live.is_none() && row.settled < settled_before
        };
        let mut old: Vec<_> =
            self.outcomes.iter().filter(old).map(|(id, row)| (row.settled, id.clone())).collect();
        old.sort();
        old.truncate(most);
        if !old.is_empty() && (self.late_before < late_before || self.late_before > now_ns) {
            self.late_before = late_before;
        }
        for (_, id) in &old {
            self.outcomes.remove(id);
        }
        old.len() as u64
    }

    fn usage(&self) -> Usage {
        let keys = self.versions.values().filter(|of_key| !of_key.is_empty()).count() as u64;
        let versions = self.versions.values().map(BTreeMap::len).sum::<usize>() as u64;
        let log_entries = self.outcomes.values().filter(|row| row.live.is_some()).count() as u64;
        let outcomes = self.outcomes.len() as u64;
        Usage {
            keys,
            versions,
            superseded: versions - keys,
            uncommitted: 0,
            log_entries,
            outcomes,
            remains: outcomes - log_entries,
            bytes: 0,
        }
    }
}

/// The place of a version among those of its key.
fn place_of(version: &StoredVersion) -> (i64, AttemptId) {
    (version.timestamp, version.attempt.clone())
}
