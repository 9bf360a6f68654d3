//! The client of PostgreSQL: everything below the border that [`Server`] draws.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::{Either, join, join3, select};
use futures_util::stream::BoxStream;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{sleep, timeout};

use crate::call::{Call, Failure, Reply, Server};
use aft_storage::hints::Reach;
use aft_storage::progress::Progress;

mod address;
mod certificates;
mod collector;
mod decisions;
mod drivers;
mod fault;
mod hints;
mod horizon;
mod identity;
mod lookups;
mod name_constraints;
mod open;
mod owners;
mod parameters;
mod password_file;
mod plans;
mod poolers;
mod prepared;
mod ready;
mod riders;
mod schema;
mod search;
mod session;
mod sessions;
mod sql;
mod statements;
mod tls;

pub use address::{Address, UrlError};
pub use open::{ConnectOptions, OpenError, open, open_ephemeral, open_to_read, probe};

use fault::{Fault, Remedy};
use prepared::Frequent;
use riders::{Request, Seat};
use schema::Amendment;
use session::Session;
use sessions::Sessions;
use statements::Statements;

/// After this time without an answer, a statement makes room for others.
const OVERDUE: Duration = Duration::from_secs(3);
/// A commit with more bytes is encoded on a thread of its own, because the runtime's thread may also serve clients.
const SMALL_BYTES_MAX: usize = 1 << 20;

/// A PostgreSQL server with the store's tables.
#[derive(Clone)]
pub struct PostgresServer(Arc<Connected>);

struct Connected {
    /// The runtime in which the store was opened. It serves all connections, so a call from its thread needs no other one.
    runtime: Handle,
    sessions: Sessions,
    seat: Seat,
    /// The statements for each of [`Amendment::ALL`].
    statements: [Statements; Amendment::ALL.len()],
    amendment: Mutex<Amendment>,
    channels: hints::Channels,
    /// A pooler in statement mode has refused `BEGIN`. A hint then takes a round trip of its own.
    refuses_blocks: AtomicBool,
    schema: String,
}

impl fmt::Debug for PostgresServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PostgresServer")
    }
}

#[async_trait]
impl Server for PostgresServer {
    async fn run(&self, call: Call, send_within: Duration) -> Result<Reply, Failure> {
        self.run_watched(call, send_within, Progress::default()).await
    }

    async fn run_watched(
        &self,
        call: Call,
        send_within: Duration,
        progress: Progress,
    ) -> Result<Reply, Failure> {
        let (caller, reply) = oneshot::channel();
        let request = Request { call, caller, progress };
        // In a task of its own, because a session is only free again when its statement has ended.
        self.0.runtime.spawn(self.0.clone().serve(request, send_within));
        reply.await.unwrap_or_else(|_| Err(Failure::Unknown("the task was stopped".to_owned())))
    }

    fn checks_latest(&self) -> bool {
        *self.0.amendment.lock() >= Amendment::WideLock
    }

    fn refused_logins(&self) -> u64 {
        self.0.sessions.refused_logins()
    }

    async fn subscribe(&self, reach: Reach) -> Result<BoxStream<'static, String>, Failure> {
        self.listen(reach).await
    }
}

impl Connected {
    async fn serve(self: Arc<Self>, request: Request, send_within: Duration) {
        let Some(Request { call, caller, progress }) = self.seat.try_to_ride(request) else {
            return;
        };
        let _counted = self.sessions.count(&call);
        let ready = async {
            let admission = self.sessions.admit(&call).await;
            let place = self.sessions.place(&call).await;
            (admission, place, self.sessions.take().await)
        };
        let (_admission, place, session) = match timeout(send_within, ready).await {
            Ok((admission, place, Ok(session))) => (admission, place, session),
            Ok((.., Err(failure))) => return drop(caller.send(Err(failure))),
            Err(_) => {
                let address = &self.sessions.search.address;
                let why =
                    format!("no connection to PostgreSQL at {address} within {send_within:?}");
                return drop(caller.send(Err(Failure::NotDone(why))));
            }
        };
        let is_large = call.bytes() > SMALL_BYTES_MAX;
        let request = Request { call, caller, progress };
        let running = Box::pin(self.clone().use_session(session, place, request));
        if !is_large {
            return running.await;
        }
        // The runtime drops this task before its timers end, and the thread must not outlive those.
        let (_lives, ended) = oneshot::channel::<()>();
        let thread = move || drop(Handle::current().block_on(select(ended, running)));
        let _ = self.runtime.spawn_blocking(thread).await;
    }

    async fn use_session(
        self: Arc<Self>,
        session: Session,
        mut place: Option<OwnedSemaphorePermit>,
        request: Request,
    ) {
        // A caller that has given up wants nothing sent any more.
        if !request.caller.is_closed() {
            let running = pin!(self.run_with_rider(&session, request));
            self.make_room_if_overdue(running, &mut place).await;
        }
        let has_spare = self.sessions.give_back(session);
        // Only now, or the next call would find no idle session and make one too many.
        drop(place);
        if has_spare {
            let this = self.clone();
            tokio::spawn(async move { this.sessions.close_spare_sessions().await });
        }
    }

    /// Runs a call, and one that [rides](riders) with it.
    async fn run_with_rider(&self, session: &Session, request: Request) {
        let Request { call, caller, progress } = request;
        let _upload = progress.upload(call.bytes());
        *session.progress.lock() = progress.clone();
        // Other sidecars have sessions for both calls. And the explicit transactions of two calls must not mix.
        let may_share = self.sessions.is_ephemeral && session.is_read_committed;
        let (ride, rider) = self.seat.offer((may_share && !session.is_pooled()).then_some(&call));
        let own = pin!(async {
            let answer = self.answer(session, &call, &call).await;
            drop(ride);
            // The caller may have given up.
            let _ = caller.send(answer);
        });
        let other = async {
            let Some(rider) = rider.await else { return };
            let _ = rider.caller.send(Box::pin(self.answer(session, &rider.call, &call)).await);
        };
        join(own, other).await;
    }

    /// Waits for statements. `place` is their place among the sessions.
    async fn make_room_if_overdue(
        &self,
        running: impl Future<Output = ()>,
        place: &mut Option<OwnedSemaphorePermit>,
    ) {
        if let Either::Right((_, running)) = select(pin!(running), pin!(sleep(OVERDUE))).await {
            if let Some(overdue) = self.sessions.place_for_overdue() {
                *place = Some(overdue);
            }
            running.await;
        }
    }

    /// Waits for the end of the statement, or for another primary. The `first` call in the session says how long that may take.
    async fn answer(&self, session: &Session, call: &Call, first: &Call) -> Result<Reply, Failure> {
        let answer = tokio::select! {
            biased;
            answer = self.run_and_repair(session, call) => answer,
            () = self.sessions.until_replaced(session) => Err(Fault::replaced()),
            () = self.sessions.until_presumed_dead(session, first) => Err(Fault::silent()),
        };
        let reply = answer.map_err(|Fault { failure, remedy }| {
            if remedy == Remedy::Reconnect {
                self.sessions.renew(session);
            }
            session.note_failure();
            failure
        })?;
        if session.was_unreplicated() {
            let why = "an operator canceled the wait for the standbys, so they may lack the commit";
            return Err(Failure::Unknown(why.to_owned()));
        }
        Ok(reply)
    }

    /// Runs a call. If the call fails because the tables were copied from another server, prepares its repetition.
    async fn run_and_repair(&self, session: &Session, call: &Call) -> Result<Reply, Fault> {
        let before = self.amendment.lock().before();
        let answer = self.run_read_committed(session, call).await;
        if answer.as_ref().is_err_and(|fault| fault.remedy == Remedy::RaiseLogBase) {
            Box::pin(self.raise_log_base(session)).await?;
        }
        match answer {
            // An older dump may have been restored. The plain statements work there, too.
            Err(Fault { failure, remedy: Remedy::DoWithoutFunctions }) if before.is_some() => {
                *self.amendment.lock() = before.unwrap_or(Amendment::None);
                Err(Fault {
                    failure: Failure::NotDone(failure.text().to_owned()),
                    remedy: Remedy::Nothing,
                })
            }
            Ok(Reply::Status(status)) => {
                self.channels.note_followers(status.has_followers);
                Ok(Reply::Status(status))
            }
            answer => answer,
        }
    }

    /// Raises the base after a statement has failed in the session. Behind a pooler, that [takes a new one](Session::is_reusable).
    async fn raise_log_base(&self, failed: &Session) -> Result<(), Fault> {
        if !failed.is_pooled() {
            return Ok(schema::raise_log_base(&failed.client, &self.schema).await?);
        }
        let session = self.sessions.connect().await;
        let session = session.map_err(|failure| Fault { failure, remedy: Remedy::Nothing })?;
        Ok(schema::raise_log_base(&session.client, &self.schema).await?)
    }

    /// Runs a call in the isolation that the store's functions need, in one round trip. A setting of the session would not
    /// pass a pooler.
    async fn run_read_committed(&self, session: &Session, call: &Call) -> Result<Reply, Fault> {
        let client = &session.client;
        let frequent = Frequent { client, prepared: session.prepared.as_ref() };
        let statements = &self.statements[*self.amendment.lock() as usize];
        // The client sends requests in the order of their first polls.
        let statement = pin!(statements.run(frequent, call));
        let hint = self.channels.outgoing(call);
        let has_isolation = session.is_read_committed || statements.commits_by_itself(call);
        let reply = match &hint {
            None if has_isolation => statement.await?,
            Some(hint) if has_isolation && !session.is_pooled() => {
                join(statement, Box::pin(hint.send(session))).await.0?
            }
            Some(hint) if has_isolation && self.refuses_blocks.load(Ordering::Relaxed) => {
                let reply = statement.await?;
                Box::pin(hint.send(session)).await;
                reply
            }
            // Only the last of these requests ends a transaction, as a pooler needs it. After an error, COMMIT is a rollback.
            hint => {
                let begin = client.batch_execute("BEGIN ISOLATION LEVEL READ COMMITTED");
                let commit = Box::pin(hints::commit(session, hint.as_ref()));
                let (begun, answer, committed) = join3(begin, statement, commit).await;
                if begun.is_err_and(|error| {
                    Fault::from(error).failure.text().contains("statement pooling")
                }) {
                    self.refuses_blocks.store(true, Ordering::Relaxed);
                }
                let reply = answer?;
                committed?;
                reply
            }
        };
        statements.complete(client, call, reply).await
    }
}
