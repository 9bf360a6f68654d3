//! Accepts connections, and serves their requests.
//!
//! If a port has too many connections, a new connection replaces the one that has been idle longest. So a client that
//! sends its request at once gets a response, however many connections others hold open.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use aft_client::Client;
use axum::Router;
use axum::body::Body;
use hyper::Request;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tower::Service;

use crate::Shared;
use crate::caller::{Caller, Identified};
use crate::connections::{Connections, Usage};
use crate::framing::Checked;
use crate::grpc;
use crate::transfer::{Received, Sent};

/// How long the TLS handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the head of an HTTP/1 request may take. The time starts when the connection opens, or after its last
/// response.
const HEAD_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest head of a request, in bytes.
const HEAD_BYTES_MAX: usize = 64 << 10;
/// A longer header `traceparent` is ignored. Today's form has 55 bytes.
const TRACEPARENT_BYTES_MAX: usize = 256;
/// The most requests at the same time on one HTTP/2 connection.
const STREAMS_MAX: u32 = 256;
/// How many bytes a client may send before the server has read them: in one stream, and on the whole connection.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 4 << 20;
/// A silent HTTP/2 client is asked for a sign of life after this time, and must reply within the second time.
const PING_AFTER: Duration = Duration::from_secs(30);
const PONG_WITHIN: Duration = Duration::from_secs(20);
/// How long the server waits before it accepts again, after the system had no descriptor for a new connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// One port with its routes.
pub(crate) struct Port {
    shared: Arc<Shared>,
    router: Router,
    http: Builder<TokioExecutor>,
    connections: Arc<Connections>,
}

impl Port {
    pub(crate) fn new(shared: Arc<Shared>, router: Router, connections: Arc<Connections>) -> Self {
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
        Self { shared, router: router.with_state(()), http, connections }
    }

    /// Accepts and serves connections until the task is aborted.
    pub(crate) async fn serve(self: Arc<Self>, listener: TcpListener) {
        loop {
            let stream = match listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::debug!(%error, "cannot accept a network connection");
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            self.connections.make_room().await;
            let usage = Usage::new(&self.connections);
            let task = tokio::spawn(self.clone().serve_one(stream, usage.clone()));
            self.connections.add(task.abort_handle(), usage);
        }
    }

    async fn serve_one(self: Arc<Self>, stream: TcpStream, usage: Arc<Usage>) {
        // Without this, small replies would wait for the client's acknowledgement of the reply before.
        let _ = stream.set_nodelay(true);
        let Some(tls) = &self.shared.tls else { return self.serve_http(stream, usage).await };
        let acceptor = TlsAcceptor::from((*tls.get()).clone());
        match timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
            Ok(Ok(stream)) => self.serve_http(stream, usage).await,
            Ok(Err(error)) => tracing::debug!(%error, "a TLS handshake has failed"),
            Err(_) => tracing::debug!("a TLS handshake took too long"),
        }
    }

    async fn serve_http<S>(&self, stream: S, usage: Arc<Usage>)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let client = self.shared.client.separate();
        let service = service_fn(|request| self.answer(request, &client, &usage));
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
        request: Request<Incoming>,
        client: &Client,
        usage: &Arc<Usage>,
    ) -> impl Future<Output = Result<hyper::Response<Sent>, Infallible>> + use<> {
        let rights = self.shared.rights(request.headers());
        let deadline = grpc::deadline(request.headers());
        let caller = rights.and_then(|rights| Caller::new(client, rights, request.headers()));
        let refusal = caller.as_ref().err().and_then(|why| grpc::refusal(request.uri(), why));
        let open = usage.begin();
        let traceparent = request.headers().get("traceparent").and_then(|text| text.to_str().ok());
        let traceparent = traceparent.filter(|text| text.len() <= TRACEPARENT_BYTES_MAX);
        let traceparent = traceparent.unwrap_or_default().to_owned();
        let mut request = request.map(|body| Body::new(Received::new(body, open.clone())));
        request.extensions_mut().insert(Identified(caller));
        let response = aft_client::in_trace(traceparent, self.router.clone().call(request));
        let response = grpc::finish(deadline, self.shared.message_bytes_max, response);
        async move {
            let response = match refusal {
                Some(refusal) => refusal,
                None => response.await?,
            };
            Ok(response.map(|body| Sent::new(body, open)))
        }
    }
}
