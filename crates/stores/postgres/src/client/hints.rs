//! Sends and receives [hints](aft_storage::hints), with `NOTIFY` and `LISTEN`.
//!
//! A `NOTIFY` inside a commit would hold a lock on the whole server until the commit is on the disk. So the hint is a transaction
//! of its own, which waits for no disk. It follows the commit in the same round trip, because the process may be frozen as soon as
//! its client has the answer.
//!
//! An [advance notice](Hint::advance_notice) goes before the commit. The consumer's sidecar then commits the delivery while the
//! message is on its way to the disk.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use tokio_postgres::types::Type;
use xxhash_rust::xxh3::xxh3_64;

use super::PostgresServer;
use super::fault::Fault;
use super::prepared::Frequent;
use super::session::Session;
use super::statements::in_schema;
use crate::call::{Call, Decision, Failure, Reply, Server};
use aft_storage::hints::{Hint, Reach};

/// Sends a text on one channel or two.
const NOTIFY: &str = "SELECT set_config('synchronous_commit', 'off', true), pg_notify($1, $3),
    CASE WHEN $2 <> $1 THEN pg_notify($2, $3) END";
/// A subscriber to all commits holds this lock, which the status of each sidecar tries to take.
const FOLLOW: &str = "SELECT pg_advisory_lock_shared('aft.store'::regclass::oid::integer, -1)";
/// The server keeps all notifications for a frozen listener. This ends its session when the socket is full.
const END_IF_FROZEN: &str = "SET tcp_user_timeout = '60s'";
/// A subscription that gets no hint of its own within this time gets none at all.
const PROBE_WITHIN: Duration = Duration::from_secs(3);
/// Each sidecar that commits has read the status within this time.
const FOLLOWER_KNOWN_WITHIN: Duration = Duration::from_millis(2_500);
/// Until then, a subscriber to all commits looks this often.
const LOOK_EACH: Duration = Duration::from_millis(250);

/// A message that follows another one within this time has no advance notice. So a busy sender pays for none.
const NOTICE_PAUSE: Duration = Duration::from_millis(10);

/// The channels of one store.
pub(super) struct Channels {
    prefix: String,
    /// Whether the last status has shown a subscriber to all commits.
    has_followers: AtomicBool,
    last_message: Mutex<Option<Instant>>,
}

impl Channels {
    pub fn new(schema: &str) -> Self {
        // The name of a channel has at most 63 bytes.
        let prefix = format!("aft_{:016x}_", xxh3_64(schema.as_bytes()));
        Self { prefix, has_followers: AtomicBool::new(false), last_message: Mutex::default() }
    }

    fn name(&self, reach: Reach) -> String {
        self.prefix.clone() + reach.name()
    }

    pub fn note_followers(&self, has_followers: bool) {
        self.has_followers.store(has_followers, Ordering::Relaxed);
    }

    /// Sends a hint without subjects.
    pub async fn probe(&self, client: Frequent<'_>, reach: Reach) -> Result<Reply, Fault> {
        notify(client, &[self.name(reach)], &Hint::default().encode(0)).await.map(|()| Reply::Done)
    }

    /// The advance notice of a hint, if one is due.
    pub fn advance_notice(&self, Outgoing { hint, sender }: &Outgoing) -> Option<Outgoing> {
        let (hint, now) = (hint.advance_notice()?, Instant::now());
        let last = self.last_message.lock().replace(now);
        last.is_none_or(|at| now >= at + NOTICE_PAUSE).then_some(Outgoing { hint, sender: *sender })
    }

    /// Sends a hint, if somebody may want it. A needless hint does no harm, so the commit need not have taken effect.
    pub async fn announce(&self, client: Frequent<'_>, outgoing: Option<Outgoing>) {
        let Some(Outgoing { hint, sender }) = outgoing else { return };
        let work = (hint.has_work() || hint.is_advance_notice()).then_some(Reach::Work);
        let all = self.has_followers.load(Ordering::Relaxed).then_some(Reach::Commits);
        let channels: Vec<_> = work.into_iter().chain(all).map(|reach| self.name(reach)).collect();
        if !channels.is_empty()
            && let Err(fault) = Box::pin(notify(client, &channels, &hint.encode(sender))).await
        {
            tracing::debug!("a hint was not sent: {}", fault.failure.text());
        }
    }
}

/// A hint, and the number of the process that sends it.
pub(super) struct Outgoing {
    hint: Hint,
    sender: u64,
}

impl Outgoing {
    /// `None` for a call that writes no key.
    pub fn of(call: &Call) -> Option<Self> {
        let decisions = match call {
            Call::Decide(decision) => std::slice::from_ref(decision),
            Call::DecideGroup(group) => &group[..],
            _ => return None,
        };
        let writing = || decisions.iter().filter(|decision| !decision.values().is_empty());
        let sender = writing().find_map(|one| Some(one.commit.as_ref()?.writer))?.cast_unsigned();
        let mut hint = Hint::default();
        writing().for_each(|decision| hint.merge(hint_of(decision)));
        Some(Self { hint, sender })
    }
}

fn hint_of(decision: &Decision) -> Hint {
    Hint::of_keys(decision.values().iter().filter_map(|written| {
        Some((std::str::from_utf8(written.whole_key()).ok()?, written.expires == Some(0)))
    }))
}

async fn notify(client: Frequent<'_>, channels: &[String], text: &str) -> Result<(), Fault> {
    let (first, last) = (channels.first(), channels.last());
    client
        .query_typed(NOTIFY, &[(&first, Type::TEXT), (&last, Type::TEXT), (&text, Type::TEXT)])
        .await?;
    Ok(())
}

/// The session of a subscription.
struct Listener {
    session: Session,
    /// The channel of [`Reach::Work`].
    work: String,
    /// Until this time, other sidecars may not know that all commits are wanted. They send on `work` in any case.
    known_at: Option<Instant>,
}

impl Listener {
    /// The next text. Hints without subjects stand in for those that are not sent yet.
    async fn next(&mut self) -> Option<String> {
        let Some(known_at) = self.known_at else { return self.session.notifications.recv().await };
        if Instant::now() >= known_at {
            self.known_at = None;
            self.session.client.batch_execute(&format!("UNLISTEN {}", self.work)).await.ok()?;
        } else if let Ok(text) = timeout(LOOK_EACH, self.session.notifications.recv()).await {
            return text;
        }
        Some(Hint::default().encode(0))
    }
}

impl PostgresServer {
    /// The texts of the hints, from a session of their own.
    pub(super) async fn listen(
        &self,
        reach: Reach,
    ) -> Result<stream::BoxStream<'static, String>, Failure> {
        let mut session = self.0.sessions.connect().await?;
        let [work, own] = [Reach::Work, reach].map(|reach| self.0.channels.name(reach));
        let listening = session.client.batch_execute(&format!("LISTEN {work}; LISTEN {own}")).await;
        listening.map_err(|error| Fault::from(error).failure)?;
        if !self.gets_hints(&mut session, reach).await? {
            // A pooler would leave the subscription on a connection that other clients use.
            let _ = session.client.batch_execute("UNLISTEN *").await;
            let why = "no notification arrives, as behind a pooler in transaction mode";
            return Err(Failure::Unsuitable(why.to_owned()));
        }
        let mut settings = vec![END_IF_FROZEN.to_owned()];
        settings.extend((reach == Reach::Commits).then(|| in_schema(FOLLOW, &self.0.schema)));
        let set = session.client.batch_execute(&settings.join("; ")).await;
        set.map_err(|error| Fault::from(error).failure)?;
        let known_at = (reach == Reach::Commits).then(|| Instant::now() + FOLLOWER_KNOWN_WITHIN);
        let next = async |mut listener: Listener| Some((listener.next().await?, listener));
        Ok(stream::unfold(Listener { session, work, known_at }, next).boxed())
    }

    /// Finds out whether hints arrive, with one from another session.
    async fn gets_hints(&self, listener: &mut Session, reach: Reach) -> Result<bool, Failure> {
        self.run(Call::Probe(reach), PROBE_WITHIN).await?;
        match timeout(PROBE_WITHIN, listener.notifications.recv()).await {
            Ok(None) => Err(Failure::NotDone("the session has ended".to_owned())),
            arrived => Ok(arrived.is_ok()),
        }
    }
}
