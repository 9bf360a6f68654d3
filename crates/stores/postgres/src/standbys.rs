//! Keeps back what the synchronous standbys may lack.
//!
//! The primary hides a transaction until its standbys have confirmed it, but only as long as the wait lasts. After a
//! canceled wait or a restart, a plain `SELECT` finds a transaction that a failover can still lose. No row says so.
//!
//! So the store sends [`Call::Confirm`] before it passes on an outcome or a commit that it has read. This call writes to
//! the write-ahead log, which the standbys receive in order. If the server that was read answers the call, its standbys
//! have everything that the read has seen.
//!
//! - A server without synchronous standbys says so in each answer, and gets no such call.
//! - Reads that wait at the same time share one call.
//! - The store remembers the last confirmed snapshot of the log. Commits in this snapshot need no call, so they stay
//!   readable while the standbys are away. A process that follows no log takes such a snapshot before each call.
//!
//! A process that starts while the standbys are away can prove nothing about any commit. It takes the commits that are
//! stored at that time as readable, so that reads and backups are possible. Their outcomes still wait.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use aft_storage::StorageError;
use aft_storage::runtime::within;

use crate::call::{Call, Primary, Reply};
use crate::log::{LogMark, LogRow};
use crate::repeat::{RepeatingServer, mismatch};

/// How long a process that follows no log waits for its first confirmation. A request waits meanwhile.
const FIRST_PATIENCE: Duration = Duration::from_secs(2);

/// What this process knows about the synchronous standbys; see the [module documentation](self).
#[derive(Debug)]
pub(crate) struct Standbys {
    server: RepeatingServer,
    /// Held while a [`Call::Confirm`] is under way.
    turn: tokio::sync::Mutex<()>,
    known: Mutex<Known>,
    has_started: AtomicBool,
    follows_no_log: AtomicBool,
}

#[derive(Debug, Default)]
struct Known {
    /// Number of confirmations that were requested.
    requested: u64,
    /// The last confirmation that arrived: its number, from 1, and the server that gave it.
    confirmed: Option<(u64, Primary)>,
    /// The commits that the standbys have.
    replicated: Option<Snapshot>,
    /// The commits that were stored when this process started, if the standbys were away then.
    at_start: Option<Snapshot>,
}

/// The commits that a statement saw on a server.
#[derive(Debug, Clone)]
struct Snapshot {
    primary: Primary,
    mark: LogMark,
}

impl Snapshot {
    fn has(&self, primary: Primary, entry: i64) -> bool {
        self.primary == primary && self.mark.has(entry)
    }
}

impl Known {
    fn is_replicated(&self, primary: Primary, entry: i64) -> bool {
        self.replicated.as_ref().is_some_and(|snapshot| snapshot.has(primary, entry))
    }

    fn is_readable(&self, primary: Primary, entry: i64) -> bool {
        self.is_replicated(primary, entry)
            || self.at_start.as_ref().is_some_and(|snapshot| snapshot.has(primary, entry))
    }
}

impl Standbys {
    pub fn new(server: RepeatingServer) -> Self {
        let (turn, known, has_started, follows_no_log) = Default::default();
        Self { server, turn, known, has_started, follows_no_log }
    }

    /// No read of the log will keep the confirmed snapshot up to date.
    pub fn expect_no_log(&self) {
        self.follows_no_log.store(true, Ordering::Relaxed);
    }

    /// Waits until the standbys have an outcome that was read from `primary`. `entry` is its place in the log, if any.
    pub async fn confirm_outcome(
        &self,
        primary: Primary,
        entry: Option<i64>,
    ) -> Result<(), StorageError> {
        if entry.is_some_and(|entry| self.known.lock().is_replicated(primary, entry)) {
            return Ok(());
        }
        self.confirm(primary).await
    }

    /// Waits until the commits with these entries, which were read from `primary`, may be shown to transactions.
    pub async fn confirm_commits(
        &self,
        primary: Primary,
        entries: &[i64],
    ) -> Result<(), StorageError> {
        let are_readable = || self.are_readable(primary, entries.iter().copied());
        if !are_readable() && self.follows_no_log.load(Ordering::Relaxed) {
            self.confirm_all_commits().await?;
        }
        if are_readable() { Ok(()) } else { self.confirm(primary).await }
    }

    /// Confirms all commits that the server shows now. Later reads of them then need no standby, and write nothing.
    async fn confirm_all_commits(&self) -> Result<(), StorageError> {
        let last = {
            let known = self.known.lock();
            known.replicated.as_ref().or(known.at_start.as_ref()).map(|last| last.mark.clone())
        };
        let is_first = last.is_none() && !self.has_started.load(Ordering::Relaxed);
        let call = Call::Log { after: last.unwrap_or_default(), except: None, commits_max: 0 };
        let Reply::Log { now, last_entry, primary, .. } = self.server.ask(call).await? else {
            return Err(mismatch());
        };
        let Some(primary) = primary else { return Ok(()) };
        let snapshot = Snapshot { primary, mark: now.up_to(last_entry.unwrap_or(-1)) };
        let patience = if is_first { FIRST_PATIENCE } else { self.server.timeout };
        let confirmed = self.confirm_snapshot(&snapshot, patience).await;
        confirmed.or_else(|error| self.start_without_standbys(snapshot, error, is_first))
    }

    /// Takes the commits of the first snapshot as readable although the standbys are away. Any later snapshot fails with `error`.
    fn start_without_standbys(
        &self,
        snapshot: Snapshot,
        error: StorageError,
        is_first: bool,
    ) -> Result<(), StorageError> {
        if !is_first {
            return Err(error);
        }
        tracing::warn!(
            event = "store.standby_away",
            "starting with commits that a failover of PostgreSQL may lose: {error}"
        );
        self.known.lock().at_start = Some(snapshot);
        Ok(())
    }

    /// Waits until the commits on a page of the log may be shown to transactions. `mark` is what the page's statement saw.
    pub async fn confirm_page(
        self: &Arc<Self>,
        primary: Option<Primary>,
        mark: &LogMark,
        rows: &[LogRow],
    ) -> Result<(), StorageError> {
        let is_first = !self.has_started.swap(true, Ordering::Relaxed);
        let Some(primary) = primary else { return Ok(()) };
        let snapshot = Snapshot { primary, mark: mark.clone() };
        if self.are_readable(primary, rows.iter().map(|row| row.entry)) {
            self.confirm_in_background(snapshot);
            return Ok(());
        }
        let confirmed = self.confirm_snapshot(&snapshot, self.server.timeout).await;
        confirmed.or_else(|error| self.start_without_standbys(snapshot, error, is_first))
    }

    fn are_readable(&self, primary: Primary, mut entries: impl Iterator<Item = i64>) -> bool {
        let known = self.known.lock();
        entries.all(|entry| known.is_readable(primary, entry))
    }

    /// Lets the confirmed snapshot keep up with the commits that are on no page, such as those of this process.
    fn confirm_in_background(self: &Arc<Self>, snapshot: Snapshot) {
        let Some(last) = snapshot.mark.last_entry() else { return };
        if self.known.lock().is_replicated(snapshot.primary, last) {
            return;
        }
        let standbys = self.clone();
        self.server.runtime.spawn(Box::pin(async move {
            if let Err(error) = standbys.confirm_snapshot(&snapshot, standbys.server.timeout).await
            {
                tracing::debug!("the next read of the commit log asks the standbys again: {error}");
            }
        }));
    }

    async fn confirm_snapshot(
        &self,
        snapshot: &Snapshot,
        patience: Duration,
    ) -> Result<(), StorageError> {
        self.confirm_within(snapshot.primary, patience).await?;
        self.known.lock().replicated = Some(snapshot.clone());
        Ok(())
    }

    /// Waits until the standbys have everything that `primary` has shown so far.
    async fn confirm(&self, primary: Primary) -> Result<(), StorageError> {
        self.confirm_within(primary, self.server.timeout).await
    }

    async fn confirm_within(
        &self,
        primary: Primary,
        timeout: Duration,
    ) -> Result<(), StorageError> {
        let why = match within(&*self.server.runtime, timeout, self.next_confirmation()).await {
            Some(Ok(confirmer)) if confirmer == primary => return Ok(()),
            Some(Ok(_)) => "the server was restarted or replaced".to_owned(),
            Some(Err(error)) => error.to_string(),
            None => format!("no answer within {timeout:?}"),
        };
        Err(StorageError::Unconfirmed(format!(
            "the synchronous standbys of PostgreSQL may lack what was read: {why}"
        )))
    }

    /// Waits for a confirmation that is requested after this call began. Returns the server that gave it.
    async fn next_confirmation(&self) -> Result<Primary, StorageError> {
        let earlier = self.known.lock().requested;
        let _turn = self.turn.lock().await;
        let number = {
            let mut known = self.known.lock();
            if let Some((_, primary)) = known.confirmed.filter(|(number, _)| *number > earlier) {
                return Ok(primary);
            }
            known.requested += 1;
            known.requested
        };
        let Reply::Confirmed(primary) = self.server.ask(Call::Confirm).await? else {
            return Err(mismatch());
        };
        self.known.lock().confirmed = Some((number, primary));
        Ok(primary)
    }
}
