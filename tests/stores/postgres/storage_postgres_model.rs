//! Compares the simulator's model of PostgreSQL with a real server.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::common::postgres::PostgresServer;
use crate::storage_postgres::connect_options;
use aft_core::{AttemptId, Key, KeyRange, Timestamp};
use aft_storage::Usage;
use aft_storage::horizon::Horizon;
use aft_store_postgres::call::{
    Call, Decision, Failure, NewCommit, NewValue, PageCall, Reply, Server, StoredGuards, SurveyCall,
};
use aft_store_postgres::client::open;
use aft_store_postgres::log::LogMark;
use aft_store_postgres::model::Tables;
use aft_store_postgres::names::{self, StoredVersion, TextRange};
use bytes::Bytes;
use fastrand::Rng;

/// Number of calls. Few ids, keys and timestamps are in use, so most calls meet the results of others.
const CALLS: usize = 4_000;
/// Number of further calls, among which are groups. Groups write so much that few commits end.
const CALLS_WITH_GROUPS: usize = 1_000;
/// A time in the year 2026, after all timestamps.
const NOW_NS: i64 = 1_790_000_000_000_000_000;
/// Makes a key too long for an index.
const LONG: &str = match std::str::from_utf8(&[b'l'; 1_100]) {
    Ok(text) => text,
    Err(_) => panic!("no text"),
};
/// Begins all keys with [`LONG`].
const LONG_PREFIX: &str = "kll";

/// Makes random calls. The ids, and so the timestamps, grow slowly.
struct Calls {
    rng: Rng,
    first_id: i64,
    has_groups: bool,
    /// The latest version of each key among the commits that were decided alone.
    latest: BTreeMap<Bytes, (i64, AttemptId)>,
}

impl Calls {
    /// An attempt with its timestamp. Each attempt has one timestamp, so a random version often exists.
    fn attempt(&mut self) -> (AttemptId, i64) {
        let (id, number) = (self.first_id + self.rng.i64(0..30), self.rng.i64(0..2));
        (AttemptId::parse(&format!("id-{id}.{number}")).unwrap(), id + 5 * number)
    }

    /// A key. Hashes name two of the keys.
    fn key(&mut self) -> Key {
        let number = self.rng.u8(0..8);
        let more = if number < 6 { "" } else { LONG };
        Key::parse(&format!("k{more}{number}")).unwrap()
    }

    fn name(&mut self) -> Bytes {
        names::key(&self.key())
    }

    fn keys(&mut self, most: usize) -> Vec<Key> {
        let mut keys: Vec<_> = (0..self.rng.usize(0..=most)).map(|_| self.key()).collect();
        keys.sort();
        keys.dedup();
        keys
    }

    fn range(&mut self) -> TextRange {
        let prefix = ["", "k", "k1", LONG_PREFIX][self.rng.usize(0..4)].to_owned();
        let after = self.rng.bool().then(|| self.key());
        let up_to = self.rng.bool().then(|| self.key());
        TextRange::of(&KeyRange { prefix, after, up_to })
    }

    fn version(&mut self) -> StoredVersion {
        let (attempt, timestamp) = self.attempt();
        StoredVersion { key: self.name(), timestamp, attempt }
    }

    fn versions(&mut self) -> Arc<[StoredVersion]> {
        (0..self.rng.usize(0..60)).map(|_| self.version()).collect()
    }

    fn value(&mut self, key: &Key) -> NewValue {
        let expires = [None, Some(0), Some(0), Some(self.first_id + self.rng.i64(0..40))];
        NewValue {
            key: names::key(key),
            long_key: names::is_long(key).then(|| key.to_string().into()),
            value: self.rng.u64(..).to_string().into(),
            expires: expires[self.rng.usize(0..4)],
        }
    }

    fn note_decided(&mut self, commit: &NewCommit) {
        let version = (commit.timestamp, commit.attempt.clone());
        for written in &commit.values {
            let latest = self.latest.entry(written.key.clone()).or_insert_with(|| version.clone());
            *latest = version.clone().max(latest.clone());
        }
    }

    fn guards(&mut self) -> StoredGuards {
        let keys = self.keys(3);
        let reads = keys.iter().map(|key| {
            let (attempt, timestamp) = self.attempt();
            let read = match self.rng.u8(0..4) {
                0 => None,
                // A version that the server lacks, or an old one.
                1 => Some((timestamp + 20, attempt)),
                _ => self.latest.get(&names::key(key)).cloned(),
            };
            (names::key(key), read)
        });
        let reads = reads.collect();
        let ranges = (0..self.rng.usize(0..8) / 7).map(|_| self.range()).collect();
        StoredGuards { reads, ranges, is_exact: self.has_groups && self.rng.u8(0..4) == 0 }
    }

    fn decision(&mut self) -> Decision {
        let (attempt, timestamp) = self.attempt();
        let id = attempt.transaction_id();
        if self.rng.u8(0..6) == 0 {
            return Decision { id, record: "aborted".into(), commit: None };
        }
        let keys = self.keys(4);
        let commit = NewCommit {
            timestamp,
            writer: self.rng.i64(0..2),
            // Look-ups omit the longest ones, and the answer to a repeated decision is cut.
            write_set: format!(" with {} keys", keys.len())
                .repeat([1, 30, 400][timestamp as usize % 3])
                .into(),
            values: keys.iter().map(|key| self.value(key)).collect(),
            guards: (self.rng.u8(0..4) == 0).then(|| self.guards()),
            is_latest: timestamp % 5 == 0,
            attempt: attempt.clone(),
        };
        Decision { id, record: attempt.to_string().into(), commit: Some(commit) }
    }

    /// Commits with different ids. None writes a key that another one relies on.
    fn group(&mut self) -> Arc<[Arc<Decision>]> {
        let reads = |of: &NewCommit, what: &NewCommit| {
            let mut read = of.guards.iter().flat_map(|guards| &guards.reads);
            read.any(|(key, _)| what.values.iter().any(|written| written.key == *key))
        };
        let mut group: Vec<Arc<Decision>> = Vec::new();
        while group.len() < 3 {
            let decision = self.decision();
            let Some(new) = &decision.commit else { continue };
            let mut others = group.iter().filter_map(|other| other.commit.as_ref());
            if new.guards.iter().all(|guards| guards.ranges.is_empty())
                && group.iter().all(|other| other.id != decision.id)
                && !others.any(|other| reads(new, other) || reads(other, new))
            {
                group.push(Arc::new(decision));
            }
        }
        group.into()
    }

    fn next(&mut self, number: usize) -> Call {
        self.first_id = number as i64 / 20;
        let first = self.first_id;
        self.has_groups = number >= CALLS;
        match self.rng.u8(0..if self.has_groups { 25 } else { 17 }) {
            0..=4 => Call::Decide(Arc::new(self.decision())),
            5 => Call::Outcomes([self.attempt().0.transaction_id()].into()),
            6 if number.is_multiple_of(2) => Call::Survey(Arc::new(SurveyCall {
                ids: (0..3).map(|_| self.attempt().0.transaction_id()).collect(),
                keys: self.keys(4).iter().map(names::key).collect(),
                ranges: (0..self.rng.usize(0..3)).map(|_| self.range()).collect(),
                listed_max: self.rng.i32(1..8),
            })),
            6 => Call::Versions(self.versions(), self.rng.i64(0..60)),
            7 if self.rng.bool() => {
                let wanted = (0..4).map(|_| (self.name(), first + self.rng.i64(0..40)));
                Call::OlderVersions(wanted.collect())
            }
            7 => Call::LatestVersions((0..4).map(|_| self.name()).collect()),
            8 | 9 => Call::Log {
                after: LogMark::default(),
                except: self.rng.bool().then(|| self.rng.i64(0..2)),
                commits_max: self.rng.i64(1..20),
            },
            10 => Call::Superseded {
                from: self.rng.bool().then(|| self.version()),
                before: first + self.rng.i64(0..40),
                versions_max: self.rng.i64(2..20),
            },
            11 => Call::Collect(self.versions(), first + self.rng.i64(0..40)),
            12 => Call::Forget {
                settled_before: first + self.rng.i64(0..50),
                late_before: first + self.rng.i64(0..8),
                // The order among equally old outcomes is not defined, so all of them go at once.
                outcomes_max: 1_000,
            },
            14 => Call::Page(PageCall {
                range: self.range(),
                reverse: number.is_multiple_of(2),
                keys_max: self.rng.i32(1..8),
                read_max: self.rng.i32(1..8),
                bytes_max: self.rng.i64(0..60),
            }),
            13 => Call::Keys {
                range: self.range(),
                keys_max: self.rng.i32(1..8),
                reverse: number.is_multiple_of(2),
            },
            15 => Call::ForgetKeys {
                after: self.rng.bool().then(|| self.attempt().0),
                ended_before: first + self.rng.i64(0..60),
                commits_max: self.rng.i32(1..20),
            },
            17 | 18 => Call::DecideGroup(self.group()),
            19 => Call::Outcomes((0..3).map(|_| self.attempt().0.transaction_id()).collect()),
            20 => Call::ForgetFloors { after: Default::default(), floors_max: 1_000 },
            21 => Call::ReadLatest((0..4).map(|_| self.name()).collect(), self.rng.i64(0..60)),
            22 => Call::SupersededOf {
                keys: (0..4).map(|_| self.name()).collect(),
                before: first + self.rng.i64(0..40),
                versions_max: self.rng.i64(1..8),
            },
            23 => Call::ForgetKeysOf {
                attempts: (0..20).map(|_| self.attempt().0).collect(),
                ended_before: first + self.rng.i64(0..60),
            },
            24 if self.rng.u8(..3) == 0 => Call::Horizon,
            24 if self.rng.u8(..3) == 0 => {
                // The marks stay below the timestamps of most commits.
                let below =
                    |mark: u64| Horizon { commits_before: Timestamp(mark), ..Horizon::default() };
                let old =
                    if self.rng.bool() { Bytes::new() } else { below(self.rng.u64(1..3)).encode() };
                Call::ReplaceHorizon { old, new: Box::new(below(self.rng.u64(1..3))) }
            }
            24 if self.rng.bool() => Call::CollectorState,
            24 => Call::ReplaceCollectorState {
                old: vec![0; self.rng.usize(0..3)].into(),
                new: vec![0; self.rng.usize(1..3)].into(),
            },
            _ if number > CALLS / 4 && self.rng.bool() => Call::EnableGuards,
            _ => Call::Usage,
        }
    }
}

/// Replaces what differs between two servers: the numbers of log entries, and sizes on the disk.
fn comparable(answer: Result<Reply, Failure>) -> Result<Reply, Failure> {
    answer.map(|reply| match reply {
        Reply::Log { mut rows, is_cut, last_entry, primary, .. } => {
            // How many commits of the page come before the last entry of the log.
            let place = |last| rows.iter().filter(|row| row.entry < last).count() as i64;
            let last_entry = last_entry.map(place);
            rows.iter_mut().for_each(|row| row.entry = 0);
            Reply::Log { now: LogMark::default(), last_entry, primary, rows, is_cut }
        }
        Reply::Records { mut records, primary } => {
            records.iter_mut().flatten().for_each(|found| found.entry = found.entry.map(|_| 0));
            Reply::Records { records, primary }
        }
        Reply::Latest { mut records, primary, values } => {
            records.iter_mut().flatten().for_each(|found| found.entry = found.entry.map(|_| 0));
            Reply::Latest { records, primary, values }
        }
        Reply::Page { keys, mut records, primary, values } => {
            records.iter_mut().flatten().for_each(|found| found.entry = found.entry.map(|_| 0));
            Reply::Page { keys, records, primary, values }
        }
        Reply::Older { mut records, primary, collected_up_to } => {
            records.iter_mut().flatten().for_each(|found| found.entry = found.entry.map(|_| 0));
            Reply::Older { records, primary, collected_up_to }
        }
        Reply::Usage(usage) => Reply::Usage(Usage { bytes: 0, ..usage }),
        reply => reply,
    })
}

/// What a reader of the log has received from one server.
#[derive(Default)]
struct Reader(LogMark);

impl Reader {
    /// The same call, for the place of this reader.
    fn place(&self, call: &Call) -> Call {
        match call.clone() {
            Call::Log { except, commits_max, .. } => {
                Call::Log { after: self.0.clone(), except, commits_max }
            }
            call => call,
        }
    }

    fn note(&mut self, answer: &Result<Reply, Failure>) {
        if let Ok(Reply::Log { now, rows, is_cut, .. }) = answer {
            self.0 = match rows.last().filter(|_| *is_cut) {
                Some(last) => now.clone().up_to(last.entry),
                None => now.clone(),
            };
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_model_answers_as_the_server() {
    let postgres = PostgresServer::start(&[]);
    let server = open(&connect_options(&postgres.url())).await.unwrap();
    let mut model = Tables::new(0);
    let (mut of_server, mut of_model) = (Reader::default(), Reader::default());
    let mut calls =
        Calls { rng: Rng::with_seed(17), first_id: 0, has_groups: false, latest: BTreeMap::new() };
    let mut seen = BTreeMap::<_, usize>::new();
    for number in 0..CALLS + CALLS_WITH_GROUPS {
        let call = calls.next(number);
        if matches!(call, Call::Log { .. }) && calls.rng.u8(0..10) == 0 {
            (of_server, of_model) = (Reader::default(), Reader::default());
        }
        let expected = server.run(of_server.place(&call), Duration::from_secs(60)).await;
        let answer = model.run(&of_model.place(&call), NOW_NS, 0);
        of_server.note(&expected);
        of_model.note(&answer);
        let (expected, answer) = (comparable(expected), comparable(answer));
        assert_eq!(answer, expected, "call {number}: {call:?}");
        if let (Call::Decide(decision), Ok(Reply::Outcome(None))) = (&call, &answer) {
            decision.commit.iter().for_each(|commit| calls.note_decided(commit));
        }
        let kind = match answer {
            Err(Failure::Late) => "late commits",
            Ok(Reply::Log { rows, .. }) if rows.is_empty() => "empty pages",
            Ok(Reply::Outcome(None)) if matches!(call, Call::Decide(_)) => "decisions",
            Ok(Reply::Group(replies)) if replies.contains(&Some(Reply::Outcome(None))) => "groups",
            Ok(Reply::Stale(_)) => "stale timestamps",
            Ok(Reply::Overtaken(_)) => "conflicts",
            Ok(Reply::NoGuards) => "guards before they were enabled",
            Ok(Reply::Ended { records: 1.., .. }) => "ended commits",
            Ok(Reply::Found(found)) if matches!(call, Call::Keys { .. }) && found.len() > 1 => {
                "lists"
            }
            Ok(Reply::Page { keys, .. }) if keys.len() > 1 => "pages",
            _ => "other answers",
        };
        *seen.entry(kind).or_default() += 1;
    }
    assert!(seen["empty pages"] < CALLS / 8, "{seen:?}");
    let all = seen.len() == 11 && seen.values().all(|count| *count > CALLS / 1_000);
    assert!(all, "each kind of answer occurs: {seen:?}");
}
