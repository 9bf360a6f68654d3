//! An HTTP server for untrusted clients, with limits on connections and times.
//!
//! A client must send a request soon after it has connected. If there are too many connections, a new connection
//! replaces one that has been idle for `IDLE_AT_LEAST`. So a client that sends its request at once gets a response,
//! however many connections others hold open.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::ConnectInfo;
use axum::http::{Request, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::AbortHandle;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, sleep, timeout};

/// The most open connections.
const CONNECTIONS_MAX: usize = 64;
/// The most streams that a router should serve at once. The other connections are left for short requests.
pub const STREAMS_MAX: usize = 32;
/// How long the head of a request may take. The time starts when the connection opens, or after its last response.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a response may take, including the rest of the request. Then the connection is closed.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the response to a request for [`INSPECT_PATH`] may take. That request reads the whole store.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(600);
/// The path of requests that may take `INSPECT_TIMEOUT`.
pub const INSPECT_PATH: &str = "/inspect";
/// The path whose response is an endless stream. Such a connection is replaced only if there are more than [`STREAMS_MAX`].
pub const EVENTS_PATH: &str = "/events";
/// The longest head of a request, in bytes.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// How long the server waits before it accepts again, after the system had no descriptor for a new connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// A connection cannot be replaced until it has been idle for this long. Its client may be about to send a request, or
/// a response may still be on its way.
const IDLE_AT_LEAST: Duration = Duration::from_millis(50);
/// How often a new connection checks whether an idle one can be replaced.
const ROOM_PAUSE: Duration = Duration::from_millis(5);

struct Connection {
    task: AbortHandle,
    usage: Arc<Mutex<Usage>>,
}

/// The state of a connection that decides whether it can be replaced.
struct Usage {
    /// Requests that wait for their response.
    in_flight: usize,
    /// When the connection opened, or when its last request was answered.
    idle_since: Instant,
    /// Whether the last request was for [`EVENTS_PATH`], and has succeeded.
    is_streaming: bool,
}

impl Usage {
    fn new(in_flight: usize, idle_since: Instant) -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self { in_flight, idle_since, is_streaming: false }))
    }
}

impl Connection {
    fn is_evictable(&self) -> bool {
        let usage = self.usage.lock();
        usage.in_flight == 0 && usage.idle_since.elapsed() >= IDLE_AT_LEAST
    }
}

/// A server that runs until the runtime ends. Each crate that awaits an `async fn` compiles its body again, here with all
/// of hyper's server. A box is compiled once.
pub type Serving = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Accepts and serves connections until the runtime ends. Each request has its sender as `ConnectInfo<SocketAddr>`.
pub fn serve(listener: TcpListener, router: Router) -> Serving {
    Box::pin(accept_all(listener, router))
}

async fn accept_all(listener: TcpListener, router: Router) {
    let mut connections = VecDeque::new();
    loop {
        let (stream, sender) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%error, "cannot accept an HTTP connection");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        while !has_room(&mut connections) {
            sleep(ROOM_PAUSE).await;
        }
        let usage = Usage::new(0, Instant::now());
        let task = tokio::spawn(serve_one(stream, sender, router.clone(), usage.clone()));
        connections.push_back(Connection { task: task.abort_handle(), usage });
    }
}

/// Makes room for one more connection, and closes an idle one if necessary. Returns false if no connection can be
/// closed.
fn has_room(connections: &mut VecDeque<Connection>) -> bool {
    connections.retain(|connection| !connection.task.is_finished());
    if connections.len() < CONNECTIONS_MAX {
        return true;
    }
    let streams = connections.iter().filter(|one| one.usage.lock().is_streaming).count();
    let may_go = |one: &Connection| {
        one.is_evictable() && (streams > STREAMS_MAX || !one.usage.lock().is_streaming)
    };
    let Some(place) = connections.iter().position(may_go) else { return false };
    if let Some(idle) = connections.remove(place) {
        idle.task.abort();
    }
    true
}

async fn serve_one(
    stream: TcpStream,
    sender: SocketAddr,
    router: Router,
    usage: Arc<Mutex<Usage>>,
) {
    let router = TowerToHyperService::new(router);
    let answer = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(ConnectInfo(sender));
        let is_counted = request.uri().path() == INSPECT_PATH;
        let is_stream = request.uri().path() == EVENTS_PATH;
        let within = if is_counted { INSPECT_TIMEOUT } else { RESPONSE_TIMEOUT };
        let (answer, usage) = (router.call(request), usage.clone());
        async move {
            usage.lock().in_flight += 1;
            let answer = timeout(within, answer).await;
            let mut usage = usage.lock();
            usage.in_flight -= 1;
            usage.idle_since = Instant::now();
            let answer: Result<Response<Body>, Elapsed> = answer.map(|Ok(answer)| answer);
            usage.is_streaming =
                is_stream && answer.as_ref().is_ok_and(|answer| answer.status().is_success());
            answer
        }
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).max_buf_size(HEAD_BYTES_MAX);
    // An error here means that the client broke the protocol or closed the connection.
    let _ = http.serve_connection(TokioIo::new(stream), answer).await;
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    fn connection(in_flight: usize, idle_since: Instant) -> Connection {
        let task = tokio::spawn(pending::<()>()).abort_handle();
        Connection { task, usage: Usage::new(in_flight, idle_since) }
    }

    #[tokio::test]
    async fn only_a_connection_that_was_idle_for_a_while_gives_its_place() {
        let (old, young) =
            (Instant::now() - IDLE_AT_LEAST, Instant::now() + Duration::from_secs(3600));
        let mut connections: VecDeque<_> = (1..CONNECTIONS_MAX)
            .map(|number| if number % 2 == 0 { connection(0, young) } else { connection(1, old) })
            .collect();
        assert!(has_room(&mut connections), "the number of connections is below the limit");
        connections.push_back(connection(0, young));
        assert!(!has_room(&mut connections), "each connection is new or waits for a response");
        connections[41].usage.lock().idle_since = old;
        let idle = connections[41].usage.clone();
        assert!(has_room(&mut connections));
        assert_eq!(connections.len(), CONNECTIONS_MAX - 1);
        assert!(!connections.iter().any(|left| Arc::ptr_eq(&left.usage, &idle)));
    }
}
