//! Serves the connections that [`aft_transport::accept_loop`] accepts, and their requests.
//!
//! If there are too many connections, a new connection replaces the one that has been idle longest.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aft_api::ErrorCode;
use aft_door::Rights;
use aft_transport::Ends;
use aft_transport::accept_loop::Server;
use axum::Router;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::header::AUTHORIZATION;
use http::{Request, Version};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tower::Service;

use crate::caller::Caller;
use crate::connections::{Connections, OpenRequest, Usage};
use crate::error::Error;
use crate::framing::Checked;
use crate::http::{Guest, Problem, plain_get, watch};
use crate::shared::Shared;
use crate::transfer::{Received, Sent};
use crate::{grpc, web_page};

/// How long the TLS handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the head of an HTTP/1 request may take. The time starts when the connection opens, or after its last
/// response.
const HEAD_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest head of a request, in bytes.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// The most requests at the same time on one HTTP/2 connection.
const STREAMS_MAX: u32 = 256;
/// The most of these that anybody may send: those of health checks and reflection.
const PUBLIC_STREAMS_MAX: usize = 16;
/// How many bytes a client may send before the server has read them: in one stream, and on the whole connection.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 4 << 20;
/// A silent HTTP/2 client is asked for a sign of life after this time, and must reply within the second time.
const PING_AFTER: Duration = Duration::from_secs(30);
const PONG_WITHIN: Duration = Duration::from_secs(20);

/// What a port speaks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    Grpc,
    Http,
}

/// How a request gets its response.
enum Way {
    Refused(Response),
    PlainGet(Caller, String),
    Routed(Router, Request<Body>),
}

/// Tells the door that a connection has ended, also if the connection's task is aborted.
struct CloseNotice<'a> {
    door: &'a dyn aft_door::Service,
    connection: u64,
}

impl Drop for CloseNotice<'_> {
    fn drop(&mut self) {
        self.door.closed(self.connection);
    }
}

/// One port with its routes.
pub(crate) struct Port {
    shared: Arc<Shared>,
    /// `None` if the routes are a daemon's own.
    door: Option<Arc<dyn aft_door::Service>>,
    protocol: Protocol,
    is_loopback: bool,
    router: Router,
    http: Builder<TokioExecutor>,
    connections: Arc<Connections>,
}

impl Server for Port {
    fn make_room(&self) -> bool {
        self.connections.has_room()
    }

    fn start(self: Arc<Self>, stream: TcpStream, sender: SocketAddr) {
        let usage = Usage::new(&self.connections);
        let task = tokio::spawn(self.clone().serve_one(stream, sender, usage.clone()));
        self.connections.add(task.abort_handle(), usage);
    }

    fn log_failure(&self, error: &io::Error) {
        tracing::debug!(%error, "cannot accept a network connection");
    }
}

impl Port {
    pub(crate) fn new(
        shared: Arc<Shared>,
        door: Option<Arc<dyn aft_door::Service>>,
        connections: Arc<Connections>,
        protocol: Protocol,
        router: Router,
        is_loopback: bool,
    ) -> Self {
        let mut http = Builder::new(TokioExecutor::new());
        http.http1()
            .timer(TokioTimer::new())
            .header_read_timeout(HEAD_TIMEOUT)
            .max_buf_size(HEAD_BYTES_MAX);
        http.http2()
            .timer(TokioTimer::new())
            .max_concurrent_streams(STREAMS_MAX)
            .max_header_list_size(HEAD_BYTES_MAX as u32)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .keep_alive_interval(PING_AFTER)
            .keep_alive_timeout(PONG_WITHIN);
        // Without this call, the router would build its routes anew for each connection.
        Self {
            shared,
            door,
            protocol,
            is_loopback,
            router: router.with_state(()),
            http,
            connections,
        }
    }

    async fn serve_one(self: Arc<Self>, stream: TcpStream, sender: SocketAddr, usage: Arc<Usage>) {
        let is_stranger = self.is_stranger(&stream, sender);
        // Without this, small replies would wait for the client's acknowledgement of the reply before.
        let _ = stream.set_nodelay(true);
        let Some(tls) = &self.shared.tls else {
            return self.serve_http(stream, is_stranger, usage).await;
        };
        let acceptor = TlsAcceptor::from((*tls.get()).clone());
        match timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
            Ok(Ok(stream)) => self.serve_http(stream, is_stranger, usage).await,
            Ok(Err(error)) => tracing::debug!(%error, "a TLS handshake has failed"),
            Err(_) => tracing::debug!("a TLS handshake took too long"),
        }
    }

    /// Whether a connection is from somebody else than the only users whom the gateway serves.
    fn is_stranger(&self, stream: &TcpStream, sender: SocketAddr) -> bool {
        let Some(users) = &self.shared.options.only_users else { return false };
        !stream.local_addr().is_ok_and(|receiver| users.have_opened(Ends { sender, receiver }))
    }

    async fn serve_http<S>(&self, stream: S, is_stranger: bool, usage: Arc<Usage>)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let _notice =
            self.door.as_deref().map(|door| CloseNotice { door, connection: usage.number });
        let service = service_fn(|request| self.answer(request, is_stranger, &usage));
        let connection = self.http.serve_connection(TokioIo::new(Checked::new(stream)), service);
        let mut connection = std::pin::pin!(connection);
        let mut ending = self.shared.ending.subscribe();
        // An error of the connection means that the client broke the protocol or went away.
        tokio::select! {
            _ = connection.as_mut() => return,
            _ = ending.wait_for(|ending| *ending) => connection.as_mut().graceful_shutdown(),
        }
        let _ = connection.await;
    }

    /// Answers one request. The connection counts as busy until the response has been sent.
    fn answer(
        &self,
        mut request: Request<Incoming>,
        is_stranger: bool,
        usage: &Arc<Usage>,
    ) -> impl Future<Output = Result<hyper::Response<Sent>, Infallible>> + use<> {
        let in_url = watch::authorization_in_url(&request)
            .filter(|_| self.shared.needs_tokens() && self.door.is_some());
        let is_for_pages = in_url.is_some();
        request.headers_mut().extend(in_url.map(|token| (AUTHORIZATION, token)));
        let rights = if is_stranger {
            Err(self.other_user())
        } else {
            self.shared.rights(request.headers())
        };
        let refusal = self.refusal(&request, usage);
        let is_public = self.protocol == Protocol::Grpc && !grpc::needs_caller(request.uri());
        let open = usage.begin(is_public || rights.is_err() || refusal.is_some());
        let way = match (refusal, &self.door) {
            (Some(refusal), _) => Way::Refused(refusal),
            (None, Some(door)) => {
                let sender = rights.map(|rights| remote_caller(usage, rights));
                self.way_to_door(door, request, sender, &open)
            }
            (None, None) => {
                let guest = rights.map(|rights| Guest::new(rights, open.clone()));
                self.routed(request, &open, guest)
            }
        };
        async move {
            let mut response = match way {
                Way::Refused(refusal) => refusal,
                Way::PlainGet(caller, key) => Box::pin(plain_get::serve(caller, key)).await,
                Way::Routed(mut router, request) => router.call(request).await?,
            };
            if is_for_pages {
                watch::share_with_pages(&mut response);
            }
            Ok(response.map(|body| Sent::new(body, open)))
        }
    }

    fn way_to_door(
        &self,
        door: &Arc<dyn aft_door::Service>,
        request: Request<Incoming>,
        sender: Result<aft_door::Caller, Error>,
        open: &Arc<OpenRequest>,
    ) -> Way {
        let caller = sender.and_then(|sender| {
            Caller::new(door.clone(), sender, self.shared.clone(), open.clone(), request.headers())
        });
        let plain_key = (self.protocol == Protocol::Http).then(|| plain_get::key_of(&request));
        match (caller, plain_key.flatten()) {
            (Ok(caller), Some(key)) => Way::PlainGet(caller, key),
            (caller, _) => self.routed(request, open, caller),
        }
    }

    /// The handler finds `sender` among the extensions of the request.
    fn routed<Sender: Clone + Send + Sync + 'static>(
        &self,
        request: Request<Incoming>,
        open: &Arc<OpenRequest>,
        sender: Result<Sender, Error>,
    ) -> Way {
        let mut request = request.map(|body| Body::new(Received::new(body, open.clone())));
        request.extensions_mut().insert(sender);
        Way::Routed(self.router.clone(), request)
    }

    /// The refusal of a user to whom the port would give what the permissions of the sockets deny.
    fn other_user(&self) -> Error {
        let why = if self.door.is_some() {
            "this port serves only the users who may use the sidecar's --ipc-dir, so the request had no effect; add \
             this user to the group of the sockets, or start the sidecar with --tokens or --insecure-listen"
        } else {
            "this port serves only root and the user of its daemon, so the request had no effect; start the daemon with \
             --tokens or --insecure-listen"
        };
        Error::new(ErrorCode::Forbidden, "other_user", why)
    }

    /// The response to a request that must not reach the routes.
    fn refusal<B>(&self, request: &Request<B>, usage: &Usage) -> Option<Response> {
        if let Err(why) = self.check_for_web_page(request) {
            return Some(Problem::from(why).into_response());
        }
        if self.protocol == Protocol::Http {
            return None;
        }
        // A failed call has the HTTP status 200, which other clients would take for a success.
        if !grpc::is_call(request) {
            let why = "this port serves only gRPC: send other requests to the port of --http";
            return Some(Problem::unsupported_type(why).into_response());
        }
        let is_full = usage.public_requests() >= PUBLIC_STREAMS_MAX;
        (is_full && !grpc::needs_caller(request.uri())).then(|| {
            let why = format!(
                "a connection may have {PUBLIC_STREAMS_MAX} health checks and reflections at once"
            );
            grpc::refusal(Error::new(ErrorCode::Overloaded, "too_many_streams", why))
        })
    }

    /// A web page has no token. But it reaches loopback, and its browser may have a certificate.
    fn check_for_web_page<B>(&self, request: &Request<B>) -> Result<(), Error> {
        if self.shared.needs_tokens() || !(self.is_loopback || self.shared.tls.is_some()) {
            return Ok(());
        }
        web_page::check_origin(request.uri(), request.headers())?;
        // Clients of gRPC name any host. A browser speaks HTTP/2 only to a host that has a certificate for its name.
        let is_grpc = self.protocol == Protocol::Grpc && request.version() == Version::HTTP_2;
        if self.is_loopback && !is_grpc {
            web_page::check_host(request.uri(), request.headers())?;
        }
        Ok(())
    }
}

fn remote_caller(usage: &Usage, rights: Option<Arc<Rights>>) -> aft_door::Caller {
    aft_door::Caller { connection: usage.number, rights, is_remote: true, process: None }
}
