//! One session with a server, and what the server said about itself when the session began.

use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Context;
use std::time::Duration;

use futures_util::future::select;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio_postgres::{AsyncMessage, Client, Config, Connection, Error, Socket};

use super::poolers;
use super::prepared::Prepared;
use super::sql::ABOUT_SERVER;
use super::tls::{Encrypted, MakeTls};
use crate::call::Primary;
use aft_storage::progress::Progress;

/// The function of the server that waits for standbys. It reports if the wait was canceled.
const REPLICATION_WAIT: &str = "SyncRepWaitForLSN";
/// Time for a connection to end in order after its session was dropped. A silent server would keep it open for good.
const CLOSE_MAX: Duration = Duration::from_secs(1);

/// The most notifications that wait for their reader. Further ones are lost.
const NOTIFICATIONS_MAX: usize = 4_096;

/// The way to a server.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Route {
    /// Place of the host in the address.
    pub host: usize,
    /// `None` for a Unix socket.
    pub ip: Option<IpAddr>,
}

/// Which server answers, and on which way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Peer {
    pub server: Primary,
    pub route: Route,
}

/// A session with a server.
pub(super) struct Session {
    pub client: Client,
    /// `None` behind a pooler.
    pub prepared: Option<Prepared>,
    pub peer: Peer,
    pub is_standby: bool,
    pub is_read_only: bool,
    /// Whether transactions have the isolation "read committed" without asking for it.
    pub is_read_committed: bool,
    /// The generation in which the session was made; see `Sessions::renew`.
    pub generation: u64,
    /// Whether the session has waited for work. Its connection may have died meanwhile.
    pub was_idle: bool,
    /// The payloads of the notifications that the session listens to.
    pub notifications: mpsc::Receiver<String>,
    /// The progress of the running call, which the connection notes.
    pub progress: Arc<Mutex<Progress>>,
    /// Whether the server has committed a transaction without the confirmation of its standbys, because an operator
    /// canceled the wait.
    is_unreplicated: Arc<AtomicBool>,
    /// Whether a statement has failed in this session.
    has_failed: AtomicBool,
    _closes_connection: oneshot::Sender<()>,
}

impl Session {
    pub async fn open(config: &Config, tls: MakeTls, route: Route) -> Result<Self, Error> {
        let (client, connection) = config.connect(tls).await?;
        let is_unreplicated = Arc::new(AtomicBool::new(false));
        let (_closes_connection, dropped) = oneshot::channel();
        let (notify, notifications) = mpsc::channel(NOTIFICATIONS_MAX);
        let progress = Arc::<Mutex<Progress>>::default();
        let serving = serve(connection, is_unreplicated.clone(), notify, progress.clone());
        tokio::spawn(async move {
            let closing = async {
                let _ = dropped.await;
                tokio::time::sleep(CLOSE_MAX).await;
            };
            select(pin!(serving), pin!(closing)).await;
        });
        let row = client.query_typed_one(ABOUT_SERVER, &[]).await?;
        Ok(Self {
            prepared: poolers::is_direct(&client, row.try_get(4)?).await.then(Prepared::default),
            client,
            peer: Peer { server: Primary(row.try_get(0)?), route },
            is_standby: row.try_get(1)?,
            is_read_only: row.try_get(2)?,
            is_read_committed: row.try_get(3)?,
            generation: 0,
            was_idle: false,
            notifications,
            progress,
            is_unreplicated,
            has_failed: AtomicBool::new(false),
            _closes_connection,
        })
    }

    /// Whether a [pooler](poolers) is in between.
    pub fn is_pooled(&self) -> bool {
        self.prepared.is_none()
    }

    pub fn note_failure(&self) {
        self.has_failed.store(true, Ordering::Relaxed);
    }

    /// Whether a further request may follow. The server reports an error before the end of the transaction, so a pooler could get the
    /// next request in between.
    pub fn is_reusable(&self) -> bool {
        !(self.is_pooled() && self.has_failed.load(Ordering::Relaxed))
    }

    /// Whether a commit since the last call lacks the confirmation of the standbys.
    pub fn was_unreplicated(&self) -> bool {
        self.is_unreplicated.swap(false, Ordering::Relaxed)
    }
}

/// Sends and receives until the connection ends. The client reports that end to the statement that waits for its answer.
async fn serve(
    mut connection: Connection<Socket, Encrypted>,
    is_unreplicated: Arc<AtomicBool>,
    notify: mpsc::Sender<String>,
    progress: Arc<Mutex<Progress>>,
) {
    let mut next_message = |context: &mut Context<'_>| {
        // The library hides its socket. But only a new statement, or bytes that move, wake this task.
        progress.lock().note();
        connection.poll_message(context)
    };
    while let Some(Ok(message)) = poll_fn(&mut next_message).await {
        if let AsyncMessage::Notification(notification) = &message {
            let _ = notify.try_send(notification.payload().to_owned());
        }
        if let AsyncMessage::Notice(notice) = message {
            tracing::debug!("PostgreSQL: {}: {}", notice.severity(), notice.message());
            if notice.routine() == Some(REPLICATION_WAIT) {
                is_unreplicated.store(true, Ordering::Relaxed);
            }
        }
    }
}
