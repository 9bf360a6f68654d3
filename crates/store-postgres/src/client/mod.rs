//! The client of PostgreSQL: everything below the border that [`Server`] draws.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::{Either, select};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::{sleep, timeout};

use crate::call::{Call, Failure, Reply, Server};

mod address;
mod fault;
mod open;
mod schema;
mod sessions;
mod statements;
mod tls;

pub use address::{Address, UrlError};
pub use open::{ConnectOptions, OpenError, open, probe};

use fault::Fault;
use sessions::{Session, Sessions};
use statements::Statements;

/// After this time without an answer, a statement makes room for others.
const OVERDUE: Duration = Duration::from_secs(3);

/// A PostgreSQL server with the store's tables.
#[derive(Clone)]
pub struct PostgresServer(Arc<Connected>);

struct Connected {
    sessions: Sessions,
    statements: Statements,
}

impl fmt::Debug for PostgresServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PostgresServer")
    }
}

#[async_trait]
impl Server for PostgresServer {
    async fn run(&self, call: Call, send_within: Duration) -> Result<Reply, Failure> {
        let (sender, reply) = oneshot::channel();
        // In a task of its own, because a session is only free again when its statement has ended.
        tokio::spawn(self.0.clone().serve(call, send_within, sender));
        reply.await.unwrap_or_else(|_| Err(Failure::Unknown("the task was stopped".to_owned())))
    }
}

impl Connected {
    async fn serve(
        self: Arc<Self>,
        call: Call,
        send_within: Duration,
        caller: oneshot::Sender<Result<Reply, Failure>>,
    ) {
        let ready = async {
            let admission = self.sessions.admit(&call).await;
            let place = self.sessions.place(&call).await;
            (admission, place, self.sessions.take().await)
        };
        let (_admission, place, session) = match timeout(send_within, ready).await {
            Ok((admission, place, Ok(session))) => (admission, place, session),
            Ok((.., Err(failure))) => return drop(caller.send(Err(failure))),
            Err(_) => {
                let why = format!("no connection to PostgreSQL within {send_within:?}");
                return drop(caller.send(Err(Failure::NotDone(why))));
            }
        };
        // A caller that has given up wants nothing sent any more.
        if !caller.is_closed() {
            let answer = self.answer(&session, &call, place).await;
            // The caller may have given up.
            let _ = caller.send(answer);
        }
        self.sessions.give_back(session);
    }

    /// Waits for the end of the statement, without a time limit. `place` is the statement's place among the sessions.
    async fn answer(
        &self,
        session: &Session,
        call: &Call,
        mut place: Option<OwnedSemaphorePermit>,
    ) -> Result<Reply, Failure> {
        let running = pin!(self.statements.run(&session.client, call));
        let answer = match select(running, pin!(sleep(OVERDUE))).await {
            Either::Left((answer, _)) => answer,
            Either::Right((_, running)) => {
                if let Some(overdue) = self.sessions.place_for_overdue() {
                    place = Some(overdue);
                }
                running.await
            }
        };
        drop(place);
        let reply = answer.map_err(|Fault { failure, may_be_elsewhere }| {
            if may_be_elsewhere {
                self.sessions.renew(session);
            }
            failure
        })?;
        if session.was_unreplicated() {
            let why = "an operator canceled the wait for the standbys, so they may lack the commit";
            return Err(Failure::Unknown(why.to_owned()));
        }
        Ok(reply)
    }
}
