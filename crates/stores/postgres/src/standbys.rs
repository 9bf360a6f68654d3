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
//!   readable while the standbys are away.
//!
//! A process that starts while the standbys are away can prove nothing about any commit. It takes the commits that are
//! stored at that time as readable, so that reads and backups are possible. Their outcomes still wait.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use aft_storage::StorageError;
use aft_storage::runtime::within;

use crate::call::{Call, Primary, Reply};
use crate::log::{LogMark, LogRow};
use crate::repeat::{RepeatingServer, mismatch};

/// What this process knows about the synchronous standbys; see the [module documentation](self).
#[derive(Debug)]
pub(crate) struct Standbys {
    server: RepeatingServer,
    /// Held while a [`Call::Confirm`] is under way.
    turn: tokio::sync::Mutex<()>,
    known: Mutex<Known>,
    has_read_log: AtomicBool,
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
        let (turn, known, has_read_log) = Default::default();
        Self { server, turn, known, has_read_log }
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
        entries: impl Iterator<Item = i64>,
    ) -> Result<(), StorageError> {
        if self.are_readable(primary, entries) { Ok(()) } else { self.confirm(primary).await }
    }

    /// Waits until the commits on a page of the log may be shown to transactions. `mark` is what the page's statement saw.
    pub async fn confirm_page(
        self: &Arc<Self>,
        primary: Option<Primary>,
        mark: &LogMark,
        rows: &[LogRow],
    ) -> Result<(), StorageError> {
        let is_first = !self.has_read_log.swap(true, Ordering::Relaxed);
        let Some(primary) = primary else { return Ok(()) };
        let snapshot = Snapshot { primary, mark: mark.clone() };
        if self.are_readable(primary, rows.iter().map(|row| row.entry)) {
            self.confirm_in_background(snapshot);
            return Ok(());
        }
        match self.confirm_snapshot(&snapshot).await {
            Err(error) if is_first => {
                tracing::warn!(
                    event = "store.standby_away",
                    "starting with commits that a failover of PostgreSQL may lose: {error}"
                );
                self.known.lock().at_start = Some(snapshot);
                Ok(())
            }
            confirmed => confirmed,
        }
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
            if let Err(error) = standbys.confirm_snapshot(&snapshot).await {
                tracing::debug!("the next read of the commit log asks the standbys again: {error}");
            }
        }));
    }

    async fn confirm_snapshot(&self, snapshot: &Snapshot) -> Result<(), StorageError> {
        self.confirm(snapshot.primary).await?;
        self.known.lock().replicated = Some(snapshot.clone());
        Ok(())
    }

    /// Waits until the standbys have everything that `primary` has shown so far.
    async fn confirm(&self, primary: Primary) -> Result<(), StorageError> {
        let RepeatingServer { runtime, timeout, .. } = &self.server;
        let why = match within(&**runtime, *timeout, self.next_confirmation()).await {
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
