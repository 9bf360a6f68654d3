//! Sends and receives [hints](aft_storage::hints), with `NOTIFY` and `LISTEN`.
//!
//! A `NOTIFY` inside a commit would hold a lock on the whole server until the commit is on the disk. So the hint is a transaction
//! of its own, which waits for no disk. It follows the commit in the same round trip, because the process may be frozen as soon as
//! its client has the answer.
//!
//! No [pooler](super::poolers) gets a subscription, which would stay on a connection that other programs use.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::stream::{self, StreamExt, TryStreamExt};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_postgres::Error;
use tokio_postgres::types::Type;
use xxhash_rust::xxh3::xxh3_64;

use super::PostgresServer;
use super::fault::Fault;
use super::prepared::Frequent;
use super::session::Session;
use super::statements::{Parameter, in_schema};
use crate::call::{Call, Decision, Failure};
use aft_storage::hints::{Hint, Reach};

/// Sends a text on one channel or two.
const NOTIFY: &str = "SELECT set_config('synchronous_commit', 'off', true), pg_notify($1, $3),
    CASE WHEN $2 <> $1 THEN pg_notify($2, $3) END";
/// A subscriber to all commits holds this lock, which the status of each sidecar tries to take.
const FOLLOW: &str = "SELECT pg_advisory_lock_shared('aft.store'::regclass::oid::integer, -1)";
/// The server keeps all notifications for a frozen listener. This ends its session when the socket is full.
const END_IF_FROZEN: &str = "SET tcp_user_timeout = '60s'";
/// Each sidecar that commits has read the status within this time.
const FOLLOWER_KNOWN_WITHIN: Duration = Duration::from_millis(2_500);
/// Until then, a subscriber to all commits looks this often.
const LOOK_EACH: Duration = Duration::from_millis(250);
/// The hint with which a commit from SQL speaks for others of any topic; see `emit_notify` in `hints.sql`.
const FOR_ALL_TOPICS: &str = "1 0";
/// That hint costs each idle group a round, so a subscriber passes it on at most this often.
const FOR_ALL_TOPICS_EACH: Duration = Duration::from_millis(50);

/// The channels of one store.
pub(super) struct Channels {
    prefix: String,
    /// Whether the last status has shown a subscriber to all commits.
    has_followers: AtomicBool,
}

impl Channels {
    pub fn new(schema: &str) -> Self {
        // The name of a channel has at most 63 bytes.
        let prefix = format!("aft_{:016x}_", xxh3_64(schema.as_bytes()));
        Self { prefix, has_followers: AtomicBool::new(false) }
    }

    fn name(&self, reach: Reach) -> String {
        self.prefix.clone() + reach.name()
    }

    pub fn note_followers(&self, has_followers: bool) {
        self.has_followers.store(has_followers, Ordering::Relaxed);
    }

    /// The hint of a call, if somebody may want it. A needless hint does no harm, so the commit need not take effect.
    pub fn outgoing(&self, call: &Call) -> Option<Outgoing> {
        let decisions = match call {
            Call::Decide(decision) => std::slice::from_ref(decision),
            Call::DecideGroup(group) => &group[..],
            _ => return None,
        };
        let writing = || decisions.iter().filter(|decision| !decision.values().is_empty());
        let sender = writing().find_map(|one| Some(one.commit.as_ref()?.writer))?.cast_unsigned();
        let mut hint = Hint::default();
        writing().for_each(|decision| hint.merge(hint_of(decision)));
        let work = hint.has_work().then_some(Reach::Work);
        let all = self.has_followers.load(Ordering::Relaxed).then_some(Reach::Commits);
        let channels: Vec<_> = work.into_iter().chain(all).map(|reach| self.name(reach)).collect();
        (!channels.is_empty()).then(|| Outgoing { channels, text: hint.encode(sender) })
    }
}

/// A hint on its way to one channel or two.
pub(super) struct Outgoing {
    channels: Vec<String>,
    text: String,
}

impl Outgoing {
    /// Sends the hint as a request of its own.
    pub async fn send(&self, session: &Session) {
        let client = Frequent { client: &session.client, prepared: session.prepared.as_ref() };
        let parameters: [Parameter<'_>; 3] = [
            (&self.channels.first(), Type::TEXT),
            (&self.channels.last(), Type::TEXT),
            (&self.text, Type::TEXT),
        ];
        if let Err(error) = client.query_typed(NOTIFY, &parameters).await {
            note_unsent(session, error);
        }
    }

    /// The same as statements without parameters. The text of a hint has no quotation mark.
    fn statements(&self) -> String {
        let notify = |channel| format!("NOTIFY {channel}, '{}';", self.text);
        let notifications: String = self.channels.iter().map(notify).collect();
        format!("SET LOCAL synchronous_commit = off; {notifications}")
    }
}

/// Ends the open transaction, and then sends its hint. Both are one request, so a pooler keeps the server's connection in between.
pub(super) async fn commit(session: &Session, hint: Option<&Outgoing>) -> Result<(), Fault> {
    let request = format!("COMMIT; {}", hint.map(Outgoing::statements).unwrap_or_default());
    let mut answers = pin!(session.client.simple_query_raw(&request).await?);
    let committed = answers.try_next().await?;
    committed.ok_or_else(|| Fault::unexpected("COMMIT has no answer"))?;
    // The commit stands, whatever becomes of its hint.
    if let Err(error) = answers.try_collect::<Vec<_>>().await {
        note_unsent(session, error);
    }
    Ok(())
}

fn note_unsent(session: &Session, error: Error) {
    session.note_failure();
    tracing::debug!("a hint was not sent: {}", Fault::from(error).failure.text());
}

fn hint_of(decision: &Decision) -> Hint {
    Hint::of_keys(decision.values().iter().filter_map(|written| {
        Some((std::str::from_utf8(written.whole_key()).ok()?, written.expires == Some(0)))
    }))
}

/// The session of a subscription.
struct Listener {
    session: Session,
    /// The channel of [`Reach::Work`].
    work: String,
    /// Until this time, other sidecars may not know that all commits are wanted. They send on `work` in any case.
    known_at: Option<Instant>,
    /// The earliest time for the next [`FOR_ALL_TOPICS`], and whether one waits for that time.
    all_topics_at: Instant,
    owes_all_topics: bool,
}

impl Listener {
    async fn receive(&mut self) -> Option<String> {
        while !self.owes_all_topics || Instant::now() < self.all_topics_at {
            let arrival = self.session.notifications.recv();
            let text = match self.owes_all_topics {
                true => timeout_at(self.all_topics_at, arrival).await,
                false => Ok(arrival.await),
            };
            match text {
                Ok(Some(text)) if text == FOR_ALL_TOPICS => self.owes_all_topics = true,
                Ok(text) => return text,
                Err(_) => break,
            }
        }
        self.owes_all_topics = false;
        self.all_topics_at = Instant::now() + FOR_ALL_TOPICS_EACH;
        Some(FOR_ALL_TOPICS.to_owned())
    }

    /// The next text. Hints without subjects stand in for those that are not sent yet.
    async fn next(&mut self) -> Option<String> {
        let Some(known_at) = self.known_at else { return self.receive().await };
        if Instant::now() >= known_at {
            self.known_at = None;
            self.session.client.batch_execute(&format!("UNLISTEN {}", self.work)).await.ok()?;
        } else if let Ok(text) = timeout(LOOK_EACH, self.receive()).await {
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
        let session = self.0.sessions.connect().await?;
        if session.is_pooled() {
            let why =
                "a pooler would leave the subscription on a connection that other programs use";
            return Err(Failure::Unsuitable(why.to_owned()));
        }
        let [work, own] = [Reach::Work, reach].map(|reach| self.0.channels.name(reach));
        let mut settings = vec![END_IF_FROZEN.to_owned(), format!("LISTEN {work}; LISTEN {own}")];
        settings.extend((reach == Reach::Commits).then(|| in_schema(FOLLOW, &self.0.schema)));
        let set = session.client.batch_execute(&settings.join("; ")).await;
        set.map_err(|error| Fault::from(error).failure)?;
        let known_at = (reach == Reach::Commits).then(|| Instant::now() + FOLLOWER_KNOWN_WITHIN);
        let next = async |mut listener: Listener| Some((listener.next().await?, listener));
        let listener = Listener {
            session,
            work,
            known_at,
            all_topics_at: Instant::now(),
            owes_all_topics: false,
        };
        Ok(stream::unfold(listener, next).boxed())
    }
}
