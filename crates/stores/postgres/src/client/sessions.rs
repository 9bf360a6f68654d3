//! The sessions with the server: a bounded number, made when they are needed.
//!
//! A session runs one statement at a time, so that no statement waits behind another one that is blocked. Commits, reads
//! and background work have their own share of the sessions. So reads go on while all commits wait, for example for a
//! standby that must confirm them.
//!
//! An ephemeral sidecar has one session for all calls, since there may be thousands of such sidecars. It opens spare ones while the
//! requests of its clients stand in line, and soon closes them again. A small call may [ride](super::riders) with a read.
//!
//! A statement that has no answer for long gives its place in the share to another one, and waits on. The number of
//! statements that wait on is bounded, too: a blocked server does not collect more and more sessions. No statement is
//! canceled, because a canceled commit may take effect without the standby's confirmation.
//!
//! A slow server and a dead one look the same on one connection. So while a statement has no answer, one more connection
//! searches for the primary. If another server answers, all sessions with the silent one are closed.
//!
//! A network may drop the connections of a frozen process without a sign. So an ephemeral sidecar soon gives up a silent session
//! that was idle, and repeats the call in a new one. There, the call waits like any other.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep};

use super::search::{First, Search};
use super::session::{Peer, Route, Session};
use crate::call::{Call, Failure};
use crate::repeat::time_to_send;
use aft_storage::runtime::TokioRuntime;

/// A session that was idle for this time is closed.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Most sessions in which a [`Call::Confirm`] waits. While the standbys are away, even an idle sidecar repeats this call, and
/// the server must keep connections for reads. One would be too few, because a frozen primary may hold it.
const CONFIRMATIONS_MAX: usize = 3;
/// First and longest time without an answer before a search. The time doubles while the same server is found.
const SILENCE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));
/// Pause after a search that has found no primary. All statements use the result of a search for this time.
const SEARCH_PAUSE: Duration = Duration::from_millis(500);

/// How long an ephemeral sidecar waits in a session that was idle. Large calls get more time.
const PATIENCE: Duration = Duration::from_secs(1);
/// The same for the status, which is the first call after a freeze, and waits for nothing in the server.
const STATUS_PATIENCE: Duration = Duration::from_millis(250);
/// With fewer sessions, all kinds of calls share them.
const SHARES: usize = 3;

/// An ephemeral sidecar opens a spare session at once for this number of calls of clients. One transaction may make two at a time.
const CROWD: usize = 3;
/// It also opens one for a call that has waited so long behind that of another client.
const SPARE_AFTER: Duration = Duration::from_millis(100);
/// A spare session is closed when it was idle for this time. After a failure to open one, none is opened for this time.
const SPARE_IDLE_MAX: Duration = Duration::from_secs(5);

/// Counts a call until it is dropped.
pub(super) struct Counted<'a>(&'a AtomicUsize);

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The result of a search that began because a server was silent.
struct Searched {
    silent: Route,
    found: Option<Peer>,
    ended: Instant,
}

/// All sessions; see the [module's documentation](self).
pub(super) struct Sessions {
    pub search: Search,
    /// Whether the process may be frozen.
    pub is_ephemeral: bool,
    /// The server that the last new session has reached.
    primary: Mutex<Option<Peer>>,
    /// Held during a search that began because a server was silent.
    searched: tokio::sync::Mutex<Option<Searched>>,
    /// The sessions that wait for work, with the time since when. The last one was used last.
    idle: Mutex<Vec<(Session, Instant)>>,
    /// Sessions beyond this number were made while statements were overdue.
    sessions_max: usize,
    generation: AtomicU64,
    commits: Arc<Semaphore>,
    reads: Arc<Semaphore>,
    background: Arc<Semaphore>,
    /// Places for statements that have no answer for long.
    overdue: Arc<Semaphore>,
    confirmations: Semaphore,
    /// The further places of an ephemeral sidecar.
    spare: Arc<Semaphore>,
    spare_max: usize,
    /// The number of calls for which clients wait.
    clients: AtomicUsize,
    /// When a session could last not be opened. The server may have no room for more.
    refused_at: Mutex<Option<Instant>>,
    /// How often the server has refused a new session.
    refused_logins: AtomicU64,
    closes_spare: AtomicBool,
}

impl Sessions {
    /// Makes at most `sessions_max` sessions at the same time.
    pub fn new(search: Search, sessions_max: usize, is_ephemeral: bool) -> Self {
        let reads = (sessions_max / 4).max(1);
        let commits = sessions_max.saturating_sub(reads + 1).max(1);
        let places = |count| Arc::new(Semaphore::new(count));
        let usual = if is_ephemeral { 1 } else { sessions_max.max(1) };
        let spare_max = sessions_max.saturating_sub(usual);
        let common = (usual < SHARES).then(|| places(usual));
        let share = |count| common.clone().unwrap_or_else(|| places(count));
        Self {
            search,
            is_ephemeral,
            primary: Mutex::default(),
            searched: tokio::sync::Mutex::default(),
            idle: Mutex::default(),
            sessions_max,
            generation: AtomicU64::new(0),
            commits: share(commits),
            reads: share(reads),
            background: share(1),
            overdue: places(usual.max(3)),
            confirmations: Semaphore::new(CONFIRMATIONS_MAX),
            spare: places(spare_max),
            spare_max,
            clients: AtomicUsize::new(0),
            refused_at: Mutex::default(),
            refused_logins: AtomicU64::new(0),
            closes_spare: AtomicBool::new(false),
        }
    }

    /// Waits for a place for this kind of call.
    pub async fn place(&self, call: &Call) -> Option<OwnedSemaphorePermit> {
        let share = match call {
            Call::Decide(_) | Call::DecideGroup(_) | Call::Confirm => &self.commits,
            Call::Collect(..)
            | Call::Superseded { .. }
            | Call::SupersededOf { .. }
            | Call::ForgetKeys { .. }
            | Call::ForgetKeysOf { .. }
            | Call::Forget { .. }
            | Call::ForgetMarks
            | Call::ForgetFloors { .. }
            | Call::Usage => &self.background,
            _ => &self.reads,
        };
        // The semaphores are never closed.
        tokio::select! {
            biased;
            place = share.clone().acquire_owned() => place.ok(),
            place = self.spare_place(call) => place,
        }
    }

    /// Waits for a spare place. Never returns for a call that has no claim to one.
    async fn spare_place(&self, call: &Call) -> Option<OwnedSemaphorePermit> {
        let clients = || self.clients.load(Ordering::Relaxed);
        if self.is_ephemeral && is_of_client(call) && clients() < CROWD {
            sleep(SPARE_AFTER).await;
        }
        let is_refused = self.refused_at.lock().is_some_and(|at| at.elapsed() < SPARE_IDLE_MAX);
        if !self.is_ephemeral || !is_of_client(call) || clients() < 2 || is_refused {
            return std::future::pending().await;
        }
        self.spare.clone().acquire_owned().await.ok()
    }

    /// Counts a call if a client waits for it.
    pub fn count(&self, call: &Call) -> Option<Counted<'_>> {
        is_of_client(call).then(|| {
            self.clients.fetch_add(1, Ordering::Relaxed);
            Counted(&self.clients)
        })
    }

    /// Closes idle sessions, until at most one is left.
    pub async fn close_spare_sessions(&self) {
        loop {
            sleep(SPARE_IDLE_MAX / 2).await;
            let mut idle = self.idle.lock();
            let old =
                idle.iter().take_while(|(_, since)| since.elapsed() >= SPARE_IDLE_MAX).count();
            let spare = idle.len().saturating_sub(1);
            idle.drain(..old.min(spare));
            if idle.len() <= 1 {
                return self.closes_spare.store(false, Ordering::Relaxed);
            }
        }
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
                // The box keeps the large state of a new connection out of each call's task.
                None => return Box::pin(self.connect_for_call()).await,
            }
        }
    }

    async fn connect_for_call(&self) -> Result<Session, Failure> {
        let is_spare = self.spare.available_permits() < self.spare_max;
        self.connect().await.map_err(|failure| {
            *self.refused_at.lock() = Some(Instant::now());
            // The open session still works after a change of the password. The repeated call waits for that session.
            if is_spare { Failure::NotDone(failure.text().to_owned()) } else { failure }
        })
    }

    /// Keeps a session for the next call. Returns whether the caller must [close spare ones](Self::close_spare_sessions).
    pub fn give_back(&self, mut session: Session) -> bool {
        session.was_idle = true;
        let now = Instant::now();
        let mut idle = self.idle.lock();
        idle.retain(|(_, since)| now.duration_since(*since) < IDLE_MAX);
        let is_current = session.generation == self.generation.load(Ordering::Relaxed);
        if is_current && session.is_reusable() && idle.len() < self.sessions_max {
            idle.push((session, now));
        }
        self.is_ephemeral && idle.len() > 1 && !self.closes_spare.swap(true, Ordering::Relaxed)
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

    pub fn refused_logins(&self) -> u64 {
        self.refused_logins.load(Ordering::Relaxed)
    }

    /// Connects to the primary.
    pub async fn connect(&self) -> Result<Session, Failure> {
        let last = self.primary.lock().map(|peer| peer.route);
        self.connect_to(First::IfListed(last.unwrap_or_default())).await
    }

    async fn connect_to(&self, first: First) -> Result<Session, Failure> {
        let generation = self.generation.load(Ordering::Relaxed);
        let mut session = self.search.primary(first).await.inspect_err(|failure| {
            let is_refusal = matches!(failure, Failure::Refused(_));
            self.refused_logins.fetch_add(is_refusal.into(), Ordering::Relaxed);
        })?;
        session.generation = generation;
        let before = self.primary.lock().replace(session.peer);
        if before.is_some_and(|before| before.server != session.peer.server) {
            session.generation = self.generation.fetch_add(1, Ordering::Relaxed) + 1;
            self.idle.lock().clear();
        }
        Ok(session)
    }

    /// Returns when an ephemeral sidecar gives up a call that has no answer, and makes no progress.
    pub async fn until_presumed_dead(&self, session: &Session, call: &Call) {
        if !self.is_ephemeral || !session.was_idle {
            return std::future::pending().await;
        }
        let patience = match call {
            Call::Status => STATUS_PATIENCE,
            _ => PATIENCE + time_to_send(call),
        };
        let progress = session.progress.lock().clone();
        progress.until_stalled(&TokioRuntime, patience, patience).await;
    }

    /// Returns when the primary answers elsewhere than in this session, which has no answer meanwhile.
    pub async fn until_replaced(&self, silent: &Session) {
        let mut pause = SILENCE.0;
        loop {
            sleep(pause).await;
            pause = match Box::pin(self.search_again(silent.peer.route)).await {
                Some(found) if found != silent.peer => return,
                Some(_) => (pause * 2).min(SILENCE.1),
                None => SEARCH_PAUSE,
            };
        }
    }

    async fn search_again(&self, silent: Route) -> Option<Peer> {
        let mut searched = self.searched.lock().await;
        let is_fresh =
            |last: &&Searched| last.silent == silent && last.ended.elapsed() < SEARCH_PAUSE;
        if let Some(last) = searched.as_ref().filter(is_fresh) {
            return last.found;
        }
        let found = self.connect_to(First::Exactly(silent)).await.ok().map(|session| session.peer);
        *searched = Some(Searched { silent, found, ended: Instant::now() });
        found
    }
}

/// Whether a call serves the request of a client, and not the upkeep of the sidecar.
fn is_of_client(call: &Call) -> bool {
    matches!(
        call,
        Call::Decide(_)
            | Call::DecideGroup(_)
            | Call::Outcomes(_)
            | Call::Versions(..)
            | Call::LatestVersions(_)
            | Call::ReadLatest(..)
            | Call::OlderVersions(_)
            | Call::Survey(_)
            | Call::Keys { .. }
            | Call::Page(_)
    )
}
