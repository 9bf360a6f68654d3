//! The sessions with the server: a bounded number, made when they are needed.
//!
//! A session runs one statement at a time, so that no statement waits behind another one that is blocked. Commits, reads
//! and background work have their own share of the sessions. So reads go on while all commits wait, for example for a
//! standby that must confirm them.
//!
//! A statement that has no answer for long gives its place in the share to another one, and waits on. So the sidecar can
//! use a new primary while a frozen one still holds its sessions. The number of statements that wait on is bounded, too:
//! a blocked server does not collect more and more sessions. No statement is canceled, because a canceled commit may
//! take effect without the standby's confirmation.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::Instant;
use tokio_postgres::{AsyncMessage, Client, Config};

use super::address::Address;
use super::fault;
use super::tls::MakeTls;
use crate::call::{Call, Failure};

/// A session that was idle for this time is closed.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Most sessions in which a [`Call::Confirm`] waits. While the standbys are away, even an idle sidecar repeats this call, and
/// the server must keep connections for reads. One would be too few, because a frozen primary may hold it.
const CONFIRMATIONS_MAX: usize = 3;
/// The function of the server that waits for standbys. It reports if the wait was canceled.
const REPLICATION_WAIT: &str = "SyncRepWaitForLSN";

/// A session with the primary.
pub(crate) struct Session {
    pub client: Client,
    /// Whether the server has committed a transaction without the confirmation of its standbys, because an operator
    /// canceled the wait.
    is_unreplicated: Arc<AtomicBool>,
    /// The generation in which the session was made; see [`Sessions::renew`].
    generation: u64,
}

impl Session {
    /// Whether a commit since the last call lacks the confirmation of the standbys.
    pub fn was_unreplicated(&self) -> bool {
        self.is_unreplicated.swap(false, Ordering::Relaxed)
    }
}

/// All sessions; see the [module's documentation](self).
pub(crate) struct Sessions {
    address: Address,
    tls: MakeTls,
    /// Time limit for a new connection to one server.
    connect_within: Duration,
    /// The sessions that wait for work, with the time since when. The last one was used last.
    idle: Mutex<Vec<(Session, Instant)>>,
    generation: AtomicU64,
    commits: Arc<Semaphore>,
    reads: Arc<Semaphore>,
    background: Arc<Semaphore>,
    /// Places for statements that have no answer for long.
    overdue: Arc<Semaphore>,
    confirmations: Semaphore,
}

impl Sessions {
    /// Makes at most `sessions_max` sessions at the same time, and at least 3.
    pub fn new(
        address: Address,
        tls: MakeTls,
        connect_within: Duration,
        sessions_max: usize,
    ) -> Self {
        let reads = (sessions_max / 4).max(1);
        let commits = sessions_max.saturating_sub(reads + 1).max(1);
        let places = |count| Arc::new(Semaphore::new(count));
        Self {
            address,
            tls,
            connect_within,
            idle: Mutex::default(),
            generation: AtomicU64::new(0),
            commits: places(commits),
            reads: places(reads),
            background: places(1),
            overdue: places(sessions_max.max(3)),
            confirmations: Semaphore::new(CONFIRMATIONS_MAX),
        }
    }

    /// Waits for a place for this kind of call.
    pub async fn place(&self, call: &Call) -> Option<OwnedSemaphorePermit> {
        let share = match call {
            Call::Decide(_) | Call::Confirm => &self.commits,
            Call::Collect(_)
            | Call::Superseded { .. }
            | Call::ForgetKeys { .. }
            | Call::Forget { .. }
            | Call::Usage => &self.background,
            _ => &self.reads,
        };
        // The semaphore is never closed.
        share.clone().acquire_owned().await.ok()
    }

    /// Waits until a [`Call::Confirm`] may be sent. The permit must be kept until the statement ends. Other calls need none.
    pub async fn admit(&self, call: &Call) -> Option<SemaphorePermit<'_>> {
        match call {
            Call::Confirm => self.confirmations.acquire().await.ok(),
            _ => None,
        }
    }

    /// A place for a statement that has no answer for long, if one is free.
    pub fn place_for_overdue(&self) -> Option<OwnedSemaphorePermit> {
        self.overdue.clone().try_acquire_owned().ok()
    }

    /// An idle session, or else a new one.
    pub async fn take(&self) -> Result<Session, Failure> {
        loop {
            let idle = self.idle.lock().pop();
            match idle {
                Some((session, _)) if session.client.is_closed() => {}
                Some((session, _)) => return Ok(session),
                None => return self.connect().await,
            }
        }
    }

    /// Keeps a session for the next call.
    pub fn give_back(&self, session: Session) {
        let now = Instant::now();
        let mut idle = self.idle.lock();
        idle.retain(|(_, since)| now.duration_since(*since) < IDLE_MAX);
        if session.generation == self.generation.load(Ordering::Relaxed) {
            idle.push((session, now));
        }
    }

    /// Closes a session and all others that are as old, after their present statements. Another server may be the primary
    /// by now.
    pub fn renew(&self, session: &Session) {
        let (old, new) = (session.generation, session.generation + 1);
        let order = Ordering::Relaxed;
        if self.generation.compare_exchange(old, new, order, order).is_ok() {
            self.idle.lock().clear();
        }
    }

    /// Connects to the primary.
    pub async fn connect(&self) -> Result<Session, Failure> {
        let mut last = Failure::NotDone("the address names no host".to_owned());
        for server in self.address.servers(self.connect_within) {
            match self.connect_to(&server).await {
                Ok(session) => return Ok(session),
                Err(failure) => last = failure,
            }
        }
        Err(last)
    }

    async fn connect_to(&self, server: &Config) -> Result<Session, Failure> {
        let generation = self.generation.load(Ordering::Relaxed);
        let connected = server.connect(self.tls.clone()).await;
        let (client, mut connection) = connected.map_err(|error| fault::in_startup(&error))?;
        let is_unreplicated = Arc::new(AtomicBool::new(false));
        let noted = is_unreplicated.clone();
        tokio::spawn(async move {
            // The client reports the end of the connection to the statement that waits for its answer.
            while let Some(Ok(message)) = poll_fn(|context| connection.poll_message(context)).await
            {
                if let AsyncMessage::Notice(notice) = message {
                    tracing::debug!("PostgreSQL: {}: {}", notice.severity(), notice.message());
                    if notice.routine() == Some(REPLICATION_WAIT) {
                        noted.store(true, Ordering::Relaxed);
                    }
                }
            }
        });
        let rows = client.query_typed("SELECT pg_is_in_recovery()", &[]).await;
        let rows = rows.map_err(|error| fault::in_startup(&error))?;
        if rows.first().is_some_and(|row| row.try_get(0).unwrap_or(false)) {
            return Err(Failure::NotDone("the server is a standby and takes no writes".to_owned()));
        }
        Ok(Session { client, is_unreplicated, generation })
    }
}
