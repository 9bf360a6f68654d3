//! An HTTP server for untrusted clients, with limits on connections and times.
//!
//! A client must send a request soon after it has connected. [`crate::accept_loop`] accepts the connections.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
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
use tokio::time::{Instant, timeout};

pub use crate::accept_loop::Serving;
use crate::accept_loop::{IDLE_AT_LEAST, Server, accept_all};
use crate::sending_user::Ends;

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

/// One port with its routes.
struct Port {
    router: Router,
    connections: Mutex<VecDeque<Connection>>,
}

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

/// Accepts and serves connections until the runtime ends. Each request has its [`Ends`] as an extension.
pub fn serve(listener: TcpListener, router: Router) -> Serving {
    accept_all(listener, Arc::new(Port { router, connections: Mutex::default() }))
}

impl Server for Port {
    fn make_room(&self) -> bool {
        has_room(&mut self.connections.lock())
    }

    fn start(self: Arc<Self>, stream: TcpStream, sender: SocketAddr) {
        let usage = Usage::new(0, Instant::now());
        let task = tokio::spawn(serve_one(stream, sender, self.router.clone(), usage.clone()));
        self.connections.lock().push_back(Connection { task: task.abort_handle(), usage });
    }

    fn log_failure(&self, error: &io::Error) {
        tracing::debug!(%error, "cannot accept an HTTP connection");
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
    let Ok(receiver) = stream.local_addr() else { return };
    let router = TowerToHyperService::new(router);
    let answer = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(Ends { sender, receiver });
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
