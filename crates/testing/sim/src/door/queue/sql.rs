//! A program that calls `aft.emit` in its own transactions on PostgreSQL. It uses no node, so no gossip tells of its messages.

use std::sync::Arc;
use std::time::Duration;

use aft_api::v1::{Emit, State, TransactResponse};
use aft_core::{Commit, Key, Timestamp, Version, WrittenKey};
use aft_storage::ready::ListName;
use bytes::Bytes;

use super::record::Fate;
use super::{TOPIC, senders};
use crate::Flaw;
use crate::door::line::Line;
use crate::world::{EPOCH_NS, World};

/// The node that the commits of `aft.emit` name.
const WRITER: &str = "sql";
const TRANSACTIONS: usize = 4;

/// The end of a transaction that has called `aft.emit`.
#[derive(Debug)]
pub(crate) struct SqlEnd {
    /// The ids and the payloads.
    messages: Vec<(String, Bytes)>,
    /// Otherwise the transaction rolls back.
    commits: bool,
}

pub(super) async fn send(line: Line) {
    for _ in 0..TRANSACTIONS {
        line.pause(if line.chance(60) { 40..100 } else { 100..2_000 }).await;
        let began = line.now();
        let count = if line.chance(50) { 1 } else { 2 };
        let (numbers, messages): (Vec<_>, Vec<_>) = (0..count).map(|_| emit(&line)).unzip();
        // Other messages commit while a slow caller holds its ids.
        line.pause(if line.chance(70) { 0..2 } else { 2..3_000 }).await;
        let commits = line.chance(75);
        let mut fate = if commits { Fate::Asked(began) } else { Fate::Unasked };
        if line.end_sql(SqlEnd { messages, commits }).await {
            fate.confirm(line.now());
        }
        for number in numbers {
            line.record(|record| record.queue.messages[number].emit = fate);
        }
    }
}

/// Makes up a message. Returns its number, its id and its payload.
fn emit(line: &Line) -> (usize, (String, Bytes)) {
    let (number, Emit { payload, key, .. }) = senders::draw(line);
    let now = line.now();
    let id = line.record(|record| {
        let message = &mut record.queue.messages[number];
        message.is_from_sql = true;
        message.id = id_of(number, now, message.due, &key);
        message.id.clone()
    });
    (number, (id, payload))
}

/// An id has the time of the store's clock, which is right.
fn id_of(number: usize, now: Duration, due: Option<Duration>, key: &str) -> String {
    let digits = |time: Duration| format!("{:020}", u128::from(EPOCH_NS) + time.as_nanos());
    let start = match due {
        Some(due) => format!("{}-{}~d", digits(due), digits(now)),
        None => format!("{}-{number:06}", digits(now)),
    };
    // The keys of the senders, in Base64.
    let lane = match key {
        "a" => "~kYQ",
        "b" => "~kYg",
        _ => "",
    };
    let separator = if due.is_some() || !lane.is_empty() { '~' } else { '-' };
    format!("{start}{lane}{separator}{number:08x}")
}

impl World<'_> {
    /// The store executes COMMIT or ROLLBACK. The response says whether it has confirmed a commit.
    pub(in crate::door) fn end_sql(&mut self, end: SqlEnd) -> TransactResponse {
        self.note(0, end.messages.len() as u64, &end);
        let is_confirmed = match (self.options.flaw, end.commits) {
            (Some(Flaw::LosesSqlCommits), true) => true,
            (Some(Flaw::IgnoresRollbacks), _) | (_, true) => self.store_messages(end.messages),
            (_, false) => false,
        };
        self.report.counts.note(if end.commits { "sql: commits" } else { "sql: rolls back" });
        let state = if is_confirmed { State::Committed } else { State::Unknown };
        TransactResponse { state: state.into(), ..TransactResponse::default() }
    }

    fn store_messages(&mut self, messages: Vec<(String, Bytes)>) -> bool {
        let Some(service) = self.service.clone() else { return false };
        let names = ListName { topic: TOPIC.to_owned(), ..ListName::default() };
        let written = messages.into_iter().filter_map(|(id, payload)| {
            Some((WrittenKey::new(Key::parse(&names.message_key(&id)).ok()?, true), payload))
        });
        let mut written: Vec<_> = written.collect();
        written.sort_by(|(one, _), (other, _)| one.key.cmp(&other.key));
        let (keys, values) = written.into_iter().unzip();
        let now_ns = self.right_ns();
        let writer = self.forger.first_attempt(now_ns);
        let id = writer.transaction_id();
        let version = Version { timestamp: Timestamp(now_ns), writer };
        let commit = Arc::new(Commit::new(version, keys, WRITER.into()));
        let is_confirmed = service.commit_from_sql(&commit, values);
        self.look_for_commit(&id);
        is_confirmed
    }
}
