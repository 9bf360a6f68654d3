//! A connection that reconnects by itself, and repeats requests.
//!
//! A background task makes the connection, and makes it again when the connection has failed or the server is silent.
//! Requests wait meanwhile. All requests of the store are safe to repeat, so a failed request is sent again until its
//! time limit. The caller then learns whether any of the attempts may have taken effect. A request goes on beyond its limit while its
//! connection makes [progress](aft_storage::progress).
//!
//! A network may drop the connection of a frozen process without a sign. So the link of an ephemeral sidecar soon gives up a silent
//! connection, and repeats the request on a new one. There, the request waits like any other.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::{Either, select};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};

use super::server::LARGE_BYTES;
use super::{Command, Connection, Fault, FaultKind, RedisOptions, Reply, Result, Target};
use aft_storage::runtime::{Runtime, within};

/// First and longest pause between two attempts to connect. Each pause is twice as long as the one before.
const RECONNECT: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));
/// First and longest pause before a failed request is sent again. Each pause is twice as long as the one before.
const RESEND: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(250));
/// Number of bytes for which an operation gets one more second of time.
const BYTES_PER_SECOND: usize = 8 << 20;
/// How long an ephemeral sidecar waits for the first attempt of a request. Large requests get more time.
const PATIENCE: Duration = Duration::from_secs(1);
/// The same for `TIME`, which is the first command after a freeze.
const TIME_PATIENCE: Duration = Duration::from_millis(250);

/// See the [module documentation](self). Clones share the connection.
#[derive(Clone)]
pub(super) struct Link {
    _keeper: Arc<TaskGuard>,
    is_ephemeral: bool,
    options: RedisOptions,
    state: Arc<WatchedState>,
    broken: mpsc::UnboundedSender<u64>,
}

enum State {
    /// There is no connection. The text is the last error.
    Down(String),
    Up(Live),
}

/// tokio's `watch` wakes its waiters in a random order, which a simulation could not repeat.
struct WatchedState {
    present: Mutex<State>,
    changed: Notify,
}

impl WatchedState {
    fn set(&self, state: State) {
        *self.present.lock() = state;
        self.changed.notify_waiters();
    }

    /// Waits for a state in which `find` returns something.
    async fn wait_for<T>(&self, find: impl Fn(&State) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            let found = find(&self.present.lock());
            match found {
                Some(found) => return found,
                None => changed.await,
            }
        }
    }
}

#[derive(Clone)]
struct Live {
    connection: Arc<dyn Connection>,
    /// Number of the connection, from 1. Each reconnection gets the next number.
    number: u64,
    /// Number of replies that this connection has received.
    replies: Arc<AtomicU64>,
}

impl Link {
    /// Starts to connect. `changed` is notified after each connection, because another server may answer than before.
    pub fn open(options: &RedisOptions, to: Target, changed: &Arc<Notify>) -> Self {
        Self::beginning_with(None, options, to, changed)
    }

    /// The link of an ephemeral sidecar, with its first connection.
    pub fn ephemeral(options: &RedisOptions, to: Target, first: Arc<dyn Connection>) -> Self {
        let link = Self::beginning_with(Some(first), options, to, &Arc::default());
        Self { is_ephemeral: true, ..link }
    }

    fn beginning_with(
        first: Option<Arc<dyn Connection>>,
        options: &RedisOptions,
        to: Target,
        changed: &Arc<Notify>,
    ) -> Self {
        let present = Mutex::new(State::Down("not connected yet".to_owned()));
        let state = Arc::new(WatchedState { present, changed: Notify::new() });
        let (broken, reports) = mpsc::unbounded_channel();
        let (options, changed) = (options.clone(), changed.clone());
        let keeper =
            Keeper { options: options.clone(), to, changed, state: state.clone(), broken: reports };
        let keeper = TaskGuard::spawn(&*options.runtime, keeper.run(first));
        Self { _keeper: Arc::new(keeper), is_ephemeral: false, options, state, broken }
    }

    /// Sends commands in order on one connection, until no reply is a transient error. Returns all replies, including
    /// error replies.
    ///
    /// `at_once` is the size in bytes of all requests that are sent together; large sizes extend the time limit.
    /// `may_be_done` says whether an earlier attempt of the operation may have taken effect, and is kept up to date.
    pub async fn send(
        &self,
        commands: &[Command],
        at_once: usize,
        may_be_done: &mut bool,
    ) -> Result<Vec<Reply>> {
        let runtime = &*self.options.runtime;
        let own_bytes = commands.iter().map(Command::size).sum::<usize>();
        let bytes = own_bytes.max(at_once);
        let limit = self.options.timeout + time_for(bytes);
        let end = runtime.since_boot() + limit;
        let time_left = || end.saturating_sub(runtime.since_boot());
        let silent =
            || Fault::new(FaultKind::NotSent, "this process was paused, or the server is silent");
        let (mut pause, mut last) = (RESEND.0, None);
        while let Some(live) = within(runtime, time_left(), self.live()).await
            && !time_left().is_zero()
        {
            // The request may have taken effect until a reply says that it has not.
            let before = std::mem::replace(may_be_done, true);
            let replies_before = live.replies.load(Relaxed);
            let sent = if self.is_ephemeral && last.is_none() {
                let patience = self.patience(commands, bytes).min(time_left());
                let replies = self.send_until_broken(&live, commands);
                self.unless_stalled(&live, patience, own_bytes, replies).await
            } else if own_bytes > LARGE_BYTES {
                // A stalled upload shows late, and another server may be the master by then.
                let replies = self.send_until_broken(&live, commands);
                self.unless_stalled(&live, time_left(), own_bytes, replies).await
            } else {
                let replies = live.connection.send(commands);
                self.unless_stalled(&live, time_left(), own_bytes, replies).await
            };
            let (fault, is_broken) = match sent {
                Some(Ok(replies)) => {
                    live.replies.fetch_add(1, Relaxed);
                    let faults: Vec<_> = replies.iter().filter_map(Reply::fault).collect();
                    let Some(fault) = faults.iter().find(|f| f.kind == FaultKind::Transient) else {
                        *may_be_done = before;
                        return Ok(replies);
                    };
                    let is_done = faults.iter().any(|f| f.kind == FaultKind::Unknown);
                    *may_be_done = before || is_done || faults.len() < replies.len();
                    // Another server may be the master by now.
                    (fault.clone(), fault.why.starts_with("READONLY"))
                }
                Some(Err(fault)) => (fault.clone(), fault.kind != FaultKind::Transient),
                // If other replies arrive meanwhile, the server is slow and not dead.
                None => (silent(), live.replies.load(Relaxed) == replies_before),
            };
            if is_broken {
                let _ = self.broken.send(live.number);
            }
            last = Some(fault);
            runtime.sleep(pause.min(time_left())).await;
            pause = (pause * 2).min(RESEND.1);
        }
        let last = last.unwrap_or_else(|| match &*self.state.present.lock() {
            State::Down(why) => Fault::new(FaultKind::NotSent, format!("cannot connect: {why}")),
            State::Up(_) => silent(),
        });
        let why = format!("no answer within {limit:?} ({})", last.why);
        Err(if *may_be_done { Fault::new(FaultKind::Unanswered, why) } else { last })
    }

    /// Waits for the replies to commands of this size in bytes: for `time`, and then while the connection makes progress.
    async fn unless_stalled<T>(
        &self,
        live: &Live,
        time: Duration,
        bytes: usize,
        replies: impl Future<Output = T>,
    ) -> Option<T> {
        let runtime = &*self.options.runtime;
        let Some(progress) = live.connection.progress() else {
            return within(runtime, time, replies).await;
        };
        let _upload = progress.upload(bytes);
        progress.within(runtime, time, self.options.timeout + time_for(bytes), replies).await
    }

    fn patience(&self, commands: &[Command], bytes: usize) -> Duration {
        let begins_with = |name: &[u8]| commands.iter().any(|one| one.words().next() == Some(name));
        if begins_with(b"TIME") {
            return TIME_PATIENCE;
        }
        let waits = if begins_with(b"WAIT") { self.options.wait_within } else { Duration::ZERO };
        PATIENCE + time_for(bytes) + waits
    }

    /// Sends commands, and fails as soon as another request has given the connection up.
    async fn send_until_broken(&self, live: &Live, commands: &[Command]) -> Result<Vec<Reply>> {
        match select(live.connection.send(commands), pin!(self.until_after(live.number))).await {
            Either::Left((replies, _)) => replies,
            Either::Right(_) => Err(Fault::new(FaultKind::Unanswered, "the connection broke")),
        }
    }

    /// Waits until there is a connection.
    async fn live(&self) -> Live {
        let live = |state: &State| match state {
            State::Up(live) => Some(live.clone()),
            State::Down(_) => None,
        };
        self.state.wait_for(live).await
    }

    /// Returns when the present connection has ended. If there is none, the next one counts.
    pub async fn until_broken(&self) {
        self.until_after(self.live().await.number).await;
    }

    /// Returns when the connection with this number has ended.
    async fn until_after(&self, number: u64) {
        let is_other = |state: &State| !matches!(state, State::Up(live) if live.number == number);
        self.state.wait_for(|state| is_other(state).then_some(())).await;
    }

    /// Replaces the connection, because another server may be the master by now.
    pub fn reconnect(&self) {
        if let State::Up(live) = &*self.state.present.lock() {
            let _ = self.broken.send(live.number);
        }
    }
}

/// Connects, and connects again whenever the connection was reported as broken.
struct Keeper {
    options: RedisOptions,
    to: Target,
    changed: Arc<Notify>,
    state: Arc<WatchedState>,
    broken: mpsc::UnboundedReceiver<u64>,
}

impl Keeper {
    async fn run(mut self, mut first: Option<Arc<dyn Connection>>) {
        for number in 1..u64::MAX {
            let connection = match first.take() {
                Some(first) => first,
                None => self.connect().await,
            };
            self.state.set(State::Up(Live { connection, number, replies: Arc::default() }));
            self.changed.notify_one();
            while self.broken.recv().await.is_some_and(|reported| reported != number) {}
            tracing::debug!("connecting to Redis at {} again", self.options.servers);
            self.state.set(State::Down("the connection broke".to_owned()));
        }
    }

    async fn connect(&self) -> Arc<dyn Connection> {
        let RedisOptions { servers, runtime, timeout, .. } = &self.options;
        let mut pause = RECONNECT.0;
        loop {
            // A cluster client has no time limit of its own for connecting.
            let connecting = servers.connect(self.to);
            let why = match within(&**runtime, *timeout, connecting).await {
                Some(Ok(connection)) => return connection,
                Some(Err(fault)) => fault.why,
                None => format!("no connection within {timeout:?}"),
            };
            self.state.set(State::Down(why));
            runtime.sleep(pause).await;
            pause = (pause * 2).min(RECONNECT.1);
        }
    }
}

/// The additional time for an operation of this size in bytes.
pub(super) fn time_for(bytes: usize) -> Duration {
    Duration::from_secs((bytes / BYTES_PER_SECOND) as u64)
}

/// Ends a background task when it is dropped.
pub(super) struct TaskGuard {
    _dropped: oneshot::Sender<()>,
}

impl TaskGuard {
    pub fn spawn(runtime: &dyn Runtime, task: impl Future<Output = ()> + Send + 'static) -> Self {
        let (sender, dropped) = oneshot::channel();
        runtime.spawn(Box::pin(async move {
            select(dropped, Box::pin(task)).await;
        }));
        Self { _dropped: sender }
    }
}
