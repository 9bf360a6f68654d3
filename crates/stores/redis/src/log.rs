//! Reads the commit log.
//!
//! The script that decides a commit also gives its log entry a number. So the entries of a partition appear in the order
//! of their numbers, and no entry can appear below a position that a reader has reached. A counter of its own holds the
//! last number, so a number is not used again when its entry is deleted. If the counter is lost (`FLUSHALL`), it starts
//! again at the current time in microseconds, which is above all earlier numbers.
//!
//! After a failover that lost writes, the counter continues from the replica's value. The server then reuses numbers that
//! a reader has already passed. A position therefore contains the history of the servers: their `master_replid`, which
//! changes when a server is promoted or restarted. If the history has changed, the log is read from the beginning. The
//! history must be read before the log. Otherwise a failover between the two reads would stay unnoticed.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::future::try_join_all;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    Command, Fault, FaultKind, FromReply, Info, Partition, RedisStore, Result, Script, Topology,
    info, outcomes,
};
use aft_storage::{ClockReading, LogEnd, LogPage, LogPosition, LogScope, codec};

/// Largest number of entries in one page. The partitions share it.
const ENTRIES_MAX: usize = 1024;
/// A start waits for this many calls that index new commits. With more to index, the node reads the whole log.
const CATCH_UPS_MAX: u64 = 100;
/// Size in bytes of the records after which a partition's part of a page ends.
const BYTES_MAX: u64 = 1 << 20;
/// A reading of the clock that has come with a slower page is too vague.
const CLOCK_SLACK_MAX: Duration = Duration::from_millis(50);

/// Three numbers, which `page.lua` explains, and the outcomes of the entries.
type Part = ([u64; 3], Vec<Bytes>);

impl RedisStore {
    /// Like [`page`](Self::page), but a single server gets one request for its history, the page and its clock.
    pub(super) async fn page_and_clock(
        &self,
        position: &LogPosition,
        scope: LogScope,
    ) -> Result<(LogPage, Option<ClockReading>)> {
        let expected = self.histories.present();
        let behind = self.numbers_in(position, expected)?;
        let (Some(only), &[behind]) = (self.only_partition(), &behind[..]) else {
            return Ok((self.page(position, scope).await?, None));
        };
        let commands = [
            info::question().arg("replication"),
            self.call_for_part(only, behind, scope),
            Command::new("TIME"),
        ];
        let asked = self.options.runtime.since_boot();
        let mut replies = self.server.ask_together(&commands).await?.into_iter();
        let slack = self.options.runtime.since_boot().saturating_sub(asked);
        let info = replies.next().and_then(|reply| Info::of(reply).ok());
        let history = info.and_then(|info| Some(xxh3_64(info.get("master_replid")?.as_bytes())));
        let part = replies.next().and_then(|reply| Part::of(reply).ok());
        // Single requests deal with a new history, a missing script and all errors.
        let Some(part) = part.filter(|_| history == Some(expected)) else {
            return Ok((self.page(position, scope).await?, None));
        };
        self.note_history(expected);
        let time = replies.next().and_then(|reply| <(u64, u64)>::of(reply).ok());
        let reading = time.map(|time| ClockReading { wall_ns: super::time_ns(time), slack });
        Ok((self.page_of(expected, vec![part]), reading.filter(|_| slack <= CLOCK_SLACK_MAX)))
    }

    /// Reads the page that follows `position`. A position contains the history, and for each partition the number of the
    /// last entry that was read.
    pub(super) async fn page(&self, position: &LogPosition, scope: LogScope) -> Result<LogPage> {
        let history = self.history().await?;
        let behind = self.numbers_in(position, history)?;
        let parts = self.names.partitions().iter().zip(behind);
        let parts = parts.map(|(partition, behind)| self.part(partition, behind, scope));
        Ok(self.page_of(history, try_join_all(parts).await?))
    }

    fn page_of(&self, history: u64, parts: Vec<Part>) -> LogPage {
        let (mut commits, mut damaged, mut end) = (Vec::new(), 0, true);
        let mut next = BytesMut::new();
        next.put_u64(history);
        for ([last, more, has_foreign], outcomes) in parts {
            next.put_u64(last);
            end &= more == 0;
            let why = "the commit log has entries with numbers that no commit can get";
            let foreign = (has_foreign > 0).then(|| Err(Fault::new(FaultKind::Damaged, why)));
            let decode = |stored| Ok(codec::decode_commit(outcomes::record(stored)?)?);
            for commit in foreign.into_iter().chain(outcomes.iter().map(decode)) {
                // A damaged record does not block the other records of the page.
                match self.readable(commit) {
                    Some(commit) => commits.push(commit),
                    None => damaged += 1,
                }
            }
        }
        LogPage { commits, next: LogPosition(next.freeze()), end, damaged }
    }

    /// See [`Storage::log_end`](aft_storage::Storage::log_end). A cluster has no script that could index its log.
    pub(super) async fn end_of_log(&self) -> Result<Option<LogEnd>> {
        let Some(only) = self.only_partition() else { return Ok(None) };
        let history = self.history().await?;
        let last = Command::new("MGET").arg(&only.sequence);
        let [last] = self.server.ask::<[Option<u64>; 1]>(last).await?;
        self.keep_both_sets();
        let position = [history.to_be_bytes(), last.unwrap_or_default().to_be_bytes()].concat();
        let end = LogEnd { position: LogPosition(position.into()), newest: None };
        Ok(self.catch_up(CATCH_UPS_MAX).await?.then_some(end))
    }

    /// For each partition, the number of the last entry before `position`. `history` is the present history.
    fn numbers_in(&self, position: &LogPosition, history: u64) -> Result<Vec<u64>> {
        let start = vec![0; self.names.partitions().len()];
        let mut bytes = position.0.clone();
        let found: Vec<_> = std::iter::from_fn(|| bytes.try_get_u64().ok()).collect();
        match found.split_first() {
            None => Ok(start),
            Some((_, numbers)) if numbers.len() != start.len() => {
                let why =
                    "the log position is not one of this store; read the log from its beginning";
                Err(Fault::new(FaultKind::Refused, why))
            }
            Some((before, numbers)) if *before == history => Ok(numbers.to_vec()),
            Some(_) => Ok(start),
        }
    }

    fn note_history(&self, history: u64) {
        self.repair.note_history(history);
        if !self.histories.note(history) {
            return;
        }
        tracing::info!(
            event = "log.read_from_start",
            "Redis was restarted or failed over; reading its commit log again"
        );
        // Other connections may still lead to the former master.
        if self.server.topology == Topology::One {
            self.server.reconnect();
        }
    }

    /// Reads the entries of one partition behind the number `behind`.
    pub(super) async fn part(
        &self,
        partition: &Partition,
        behind: u64,
        scope: LogScope,
    ) -> Result<Part> {
        self.server.ask(self.call_for_part(partition, behind, scope)).await
    }

    fn call_for_part(&self, partition: &Partition, behind: u64, scope: LogScope) -> Command {
        let entries_max = (ENTRIES_MAX / self.names.partitions().len()).max(16) as u64;
        let call = self.server.call(Script::Page, &[&partition.outcomes, &partition.log]);
        let call = call.number(behind).number(entries_max).number(BYTES_MAX);
        // An empty writer id matches no outcome, so the script leaves nothing out.
        let writer = self.options.instance.to_be_bytes();
        call.arg(if scope == LogScope::Others { &writer[..] } else { &[] })
    }

    /// A hash of the servers' history. Errors must reach the caller: a guessed history could make a position of another
    /// history look valid.
    pub(super) async fn history(&self) -> Result<u64> {
        // Some services have no `master_replid`. The `run_id` changes with each restart.
        for (section, field) in [("replication", "master_replid"), ("server", "run_id")] {
            let infos = self.server.ask_masters::<Info>(info::question().arg(section)).await?;
            let ids = infos.iter().map(|(_, info)| info.get(field));
            if let Some(mut ids) = ids.collect::<Option<Vec<_>>>() {
                ids.sort_unstable();
                let history = xxh3_64(ids.join(" ").as_bytes());
                self.note_history(history);
                return Ok(history);
            }
        }
        let why = "INFO has neither master_replid nor run_id, so a restart of the server cannot be detected";
        Err(Fault::new(FaultKind::Unknown, why))
    }
}
