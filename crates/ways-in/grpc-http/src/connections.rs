//! The open connections of the gateway, and what each of them uses.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use aft_api::ErrorCode;
use aft_transport::accept_loop::IDLE_AT_LEAST;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

use crate::error::Error;
use crate::replies::{Replies, SMALL_BYTES, Share};

/// No request is silent for as long as this. Its connection can then be replaced, as an idle one can.
const REQUEST_MAX: Duration = Duration::from_secs(80);
/// A connection ends if its client has sent nothing of an incomplete request, and read nothing of a response, for this
/// long.
const STALLED_AFTER: Duration = Duration::from_secs(10);
/// The most bytes of unfinished requests and of small responses, of all connections. `replies` bounds large responses.
const TRANSFER_BYTES_MAX: usize = 512 << 20;

/// The connections of all ports.
pub(crate) struct Connections {
    connections_max: usize,
    open: Mutex<Vec<Connection>>,
    /// Bytes of requests and responses in memory.
    bytes: AtomicUsize,
    /// Tells [`Connections::guard`] that there are too many bytes.
    has_too_many_bytes: Notify,
    replies: Replies,
    /// How many connections there have been.
    count: AtomicU64,
    /// How many connections have an endless response.
    streaming: AtomicUsize,
}

struct Connection {
    task: AbortHandle,
    usage: Arc<Usage>,
}

/// What one connection uses.
pub(crate) struct Usage {
    /// Tells the connection from all others.
    pub(crate) number: u64,
    connections: Arc<Connections>,
    state: Mutex<UsageState>,
}

struct UsageState {
    /// Requests of clients whose response has not been sent to its end.
    requests: usize,
    /// The same for requests that anybody may send, such as health checks. They do not keep the connection's place.
    public_requests: usize,
    /// Requests and responses that wait until the client sends or reads.
    waiting: usize,
    /// Endless responses.
    streams: usize,
    bytes: usize,
    /// When the connection opened, or when its client last sent or read something.
    active_at: Instant,
    /// When the connection opened, or when its last request ended that was not public.
    idle_since: Instant,
}

/// A request whose response has not been sent to its end.
pub(crate) struct OpenRequest {
    usage: Arc<Usage>,
    is_public: bool,
    received: Mutex<Counted>,
    has_response: AtomicBool,
    /// The memory for the next part of the response.
    share: Mutex<Option<Share>>,
}

/// An endless response, until this is dropped.
pub(crate) struct StreamPlace(Arc<Usage>);

impl Drop for StreamPlace {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.streams -= 1;
        self.0.connections.streaming.fetch_sub(usize::from(state.streams == 0), Ordering::Relaxed);
    }
}

/// Bytes that count against a connection until this is dropped.
pub(crate) struct Counted {
    usage: Arc<Usage>,
    bytes: usize,
}

impl Connections {
    pub(crate) fn new(connections_max: usize) -> Arc<Self> {
        Arc::new(Self {
            connections_max,
            open: Mutex::default(),
            bytes: AtomicUsize::new(0),
            has_too_many_bytes: Notify::new(),
            replies: Replies::new(),
            count: AtomicU64::new(0),
            streaming: AtomicUsize::new(0),
        })
    }

    /// Whether there is room for one more connection. Closes the connection that has been idle longest, if necessary.
    pub(crate) fn has_room(&self) -> bool {
        let mut open = self.open.lock();
        if open.len() >= self.connections_max {
            open.retain(|connection| !connection.task.is_finished());
        }
        if open.len() < self.connections_max {
            return true;
        }
        close_oldest(&mut open, |usage| match usage.requests {
            0 => usage.idle_since.elapsed() >= IDLE_AT_LEAST,
            // A watch over gRPC is silent while nothing changes.
            _ => usage.streams == 0 && usage.active_at.elapsed() >= REQUEST_MAX,
        })
    }

    pub(crate) fn add(&self, task: AbortHandle, usage: Arc<Usage>) {
        self.open.lock().push(Connection { task, usage });
    }

    /// Closes connections that do not go on, and connections that hold too many bytes. Runs until it is aborted.
    pub(crate) async fn guard(self: Arc<Self>) {
        loop {
            let _ = timeout(STALLED_AFTER / 4, self.has_too_many_bytes.notified()).await;
            self.close_harmful();
        }
    }

    fn close_harmful(&self) {
        let mut open = self.open.lock();
        open.retain(|connection| !connection.task.is_finished());
        let is_stalled =
            |usage: &UsageState| usage.waiting > 0 && usage.active_at.elapsed() > STALLED_AFTER;
        while close_oldest(&mut open, is_stalled) {
            tracing::debug!("closed a network connection whose client neither sends nor reads");
        }
        if self.bytes.load(Ordering::Relaxed) > TRANSFER_BYTES_MAX
            && (close_oldest(&mut open, |usage| usage.bytes > SMALL_BYTES)
                || close_oldest(&mut open, |usage| usage.bytes > 0))
        {
            tracing::warn!(
                event = "network.memory_full",
                code = "OVERLOADED",
                "closed a network connection, because requests and responses hold more than {} MiB",
                TRANSFER_BYTES_MAX >> 20
            );
        }
    }
}

/// Closes the connection that has been idle longest among those that fulfil a condition. Returns false if none does.
fn close_oldest(open: &mut Vec<Connection>, condition: impl Fn(&UsageState) -> bool) -> bool {
    let matching = open.iter().enumerate().filter_map(|(at, connection)| {
        let usage = connection.usage.state.lock();
        let since = if usage.requests == 0 { usage.idle_since } else { usage.active_at };
        condition(&usage).then_some((since, at))
    });
    let Some((_, at)) = matching.min() else { return false };
    open.swap_remove(at).task.abort();
    true
}

impl Usage {
    pub(crate) fn new(connections: &Arc<Connections>) -> Arc<Self> {
        let now = Instant::now();
        let state = UsageState {
            requests: 0,
            public_requests: 0,
            waiting: 0,
            streams: 0,
            bytes: 0,
            active_at: now,
            idle_since: now,
        };
        let number = connections.count.fetch_add(1, Ordering::Relaxed) + 1;
        Arc::new(Self { number, connections: connections.clone(), state: Mutex::new(state) })
    }

    /// Counts a request until the result is dropped.
    pub(crate) fn begin(self: &Arc<Self>, is_public: bool) -> Arc<OpenRequest> {
        let mut state = self.state.lock();
        *if is_public { &mut state.public_requests } else { &mut state.requests } += 1;
        state.active_at = Instant::now();
        Arc::new(OpenRequest {
            usage: self.clone(),
            is_public,
            received: Mutex::new(Counted { usage: self.clone(), bytes: 0 }),
            has_response: AtomicBool::new(false),
            share: Mutex::default(),
        })
    }

    pub(crate) fn public_requests(&self) -> usize {
        self.state.lock().public_requests
    }
}

impl OpenRequest {
    /// Waits until there is memory for the next part of the response. See [`Replies::share`].
    pub(crate) async fn make_room(&self, bytes: usize, may_refuse: bool) -> Result<(), Error> {
        // Waiting with a share could wait for that share.
        self.share.lock().take();
        let share = self.usage.connections.replies.share(bytes, may_refuse).await?;
        *self.share.lock() = share;
        Ok(())
    }

    /// Accounts for a part of the response, until the result is dropped.
    pub(crate) fn hold(&self, bytes: usize) -> (Option<Share>, Counted) {
        let share = self.share.lock().take();
        let mut counted = Counted { usage: self.usage.clone(), bytes: 0 };
        counted.add(if share.is_some() { 0 } else { bytes });
        (share, counted)
    }

    /// A connection with an endless response never gives its place. So a quarter of all places stays for other clients.
    pub(crate) fn begin_stream(&self) -> Result<StreamPlace, Error> {
        let Connections { streaming, connections_max, .. } = &*self.usage.connections;
        let max = connections_max - connections_max / 4;
        let mut state = self.usage.state.lock();
        if state.streams == 0 && streaming.fetch_add(1, Ordering::Relaxed) >= max {
            streaming.fetch_sub(1, Ordering::Relaxed);
            let why = format!("{max} network connections have a watch, which is the limit");
            return Err(Error::new(ErrorCode::Overloaded, "too_many_watches", why));
        }
        state.streams += 1;
        Ok(StreamPlace(self.usage.clone()))
    }

    pub(crate) fn begin_response(&self) {
        self.has_response.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_response(&self) -> bool {
        self.has_response.load(Ordering::Relaxed)
    }

    /// Notes that a transfer begins to wait for the client, or that the client has gone on.
    pub(crate) fn set_waiting(&self, was_waiting: &mut bool, is_waiting: bool) {
        if *was_waiting == is_waiting {
            return;
        }
        *was_waiting = is_waiting;
        let mut state = self.usage.state.lock();
        state.active_at = Instant::now();
        if is_waiting { state.waiting += 1 } else { state.waiting -= 1 }
    }

    /// Counts bytes that stay in memory until the request is over. Public requests are small, or are not read.
    pub(crate) fn add_bytes(&self, bytes: usize) {
        self.received.lock().add(if self.is_public { 0 } else { bytes });
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let mut state = self.usage.state.lock();
        state.active_at = Instant::now();
        if self.is_public {
            state.public_requests -= 1;
        } else {
            state.requests -= 1;
            state.idle_since = state.active_at;
        }
    }
}

impl Counted {
    fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
        let mut state = self.usage.state.lock();
        state.bytes += bytes;
        state.active_at = Instant::now();
        drop(state);
        let connections = &self.usage.connections;
        if connections.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes > TRANSFER_BYTES_MAX {
            connections.has_too_many_bytes.notify_one();
        }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.usage.connections.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        self.usage.state.lock().bytes -= self.bytes;
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    fn open(connections: &Arc<Connections>) -> Arc<Usage> {
        let usage = Usage::new(connections);
        connections.add(tokio::spawn(pending::<()>()).abort_handle(), usage.clone());
        usage
    }

    fn is_open(connections: &Connections, usage: &Arc<Usage>) -> bool {
        connections.open.lock().iter().any(|open| Arc::ptr_eq(&open.usage, usage))
    }

    /// Moves the last activity of a connection into the past.
    fn age(usage: &Usage, by: Duration) {
        let mut state = usage.state.lock();
        state.active_at -= by;
        state.idle_since -= by;
    }

    #[tokio::test]
    async fn the_connection_that_was_idle_longest_gives_its_place() {
        let connections = Connections::new(3);
        let (busy, old, older) = (open(&connections), open(&connections), open(&connections));
        let _request = busy.begin(false);
        age(&busy, 4 * IDLE_AT_LEAST);
        age(&old, 2 * IDLE_AT_LEAST);
        age(&older, 3 * IDLE_AT_LEAST);
        assert!(connections.has_room());
        assert!(!is_open(&connections, &older) && is_open(&connections, &old));
        let _second_request = old.begin(false);
        open(&connections);
        assert!(!connections.has_room(), "two connections are busy, and one is new");
    }

    #[tokio::test]
    async fn a_silent_stream_keeps_its_place() {
        let connections = Connections::new(1);
        let watcher = open(&connections);
        let request = watcher.begin(false);
        let stream = request.begin_stream().unwrap();
        age(&watcher, REQUEST_MAX);
        assert!(!connections.has_room());
        drop(stream);
        assert!(connections.has_room());
    }

    #[tokio::test]
    async fn a_public_request_keeps_no_place() {
        let connections = Connections::new(1);
        let watcher = open(&connections);
        age(&watcher, IDLE_AT_LEAST);
        drop(watcher.begin(true));
        let _watch = watcher.begin(true);
        assert!(connections.has_room() && !is_open(&connections, &watcher));
    }

    #[tokio::test]
    async fn a_stalled_client_is_closed_and_others_are_not() {
        let connections = Connections::new(3);
        let (stalled, slow, idle) = (open(&connections), open(&connections), open(&connections));
        let (stalled_request, slow_request) = (stalled.begin(false), slow.begin(false));
        let (mut stalled_waits, mut slow_waits) = (false, false);
        stalled_request.set_waiting(&mut stalled_waits, true);
        slow_request.set_waiting(&mut slow_waits, true);
        for usage in [&stalled, &slow, &idle] {
            age(usage, 2 * STALLED_AFTER);
        }
        slow_request.add_bytes(1);
        connections.close_harmful();
        assert!(!is_open(&connections, &stalled));
        assert!(is_open(&connections, &slow) && is_open(&connections, &idle));
    }

    #[tokio::test]
    async fn too_many_bytes_close_the_oldest_of_their_owners() {
        let connections = Connections::new(3);
        let (first, second, idle) = (open(&connections), open(&connections), open(&connections));
        let (first_request, second_request) = (first.begin(false), second.begin(false));
        first_request.add_bytes(TRANSFER_BYTES_MAX);
        second_request.add_bytes(1);
        age(&first, Duration::from_secs(1));
        age(&idle, Duration::from_secs(2));
        connections.close_harmful();
        assert!(!is_open(&connections, &first));
        assert!(is_open(&connections, &second) && is_open(&connections, &idle));
        drop(first_request);
        assert_eq!(connections.bytes.load(Ordering::Relaxed), 1);
        connections.close_harmful();
        assert!(is_open(&connections, &second));
    }
}
