//! Requests as `POST /v1/transact`.

use std::io;
use std::sync::Arc;

use aft_api::v1::{Failure, TransactRequest, TransactResponse};
use async_trait::async_trait;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use prost::Message;
use tokio::time::timeout;

use crate::greeting::too_old;
use crate::port::{Credentials, NETWORK_DELAY, Port, Stream};
use crate::runtimes::{Closing, PerRuntime};
use crate::transport::{Lost, Transport, reply_within};
use crate::{Error, ErrorCode};

const PROTOBUF: &str = "application/x-protobuf";
/// The most connections that stay open without a request.
const IDLE_MAX: usize = 32;

type Connection = SendRequest<Full<Bytes>>;

/// The HTTP port of one sidecar. Each request that is under way has a connection of its own.
#[derive(Clone)]
pub(crate) struct Http {
    port: Arc<Port>,
    idle: Arc<PerRuntime<Connection>>,
}

impl Closing for SendRequest<Full<Bytes>> {
    fn is_closed(&self) -> bool {
        SendRequest::is_closed(self)
    }
}

#[async_trait]
impl Transport for Http {
    fn separate(&self) -> Arc<dyn Transport> {
        Arc::new(Self { idle: Arc::default(), ..self.clone() })
    }

    async fn exchange(&self, request: TransactRequest) -> Result<TransactResponse, Lost> {
        let mut connection = self.connection().await?;
        let lost = |why: &str| Lost::sent(format!("the sidecar at {}: {why}", self.port));
        let within = reply_within(&request) + NETWORK_DELAY;
        let response = timeout(within, self.post(&mut connection, request)).await;
        let response = response.map_err(|_| lost("no reply in time"))?;
        let response = response.map_err(|why| lost(&why.to_string()))?;
        self.idle.keep(connection, IDLE_MAX);
        let status = response.status();
        self.reply_in(response).ok_or_else(|| lost(&format!("the response {status} is no reply")))
    }

    fn keeps_connection(&self) -> bool {
        false
    }

    fn tell(&self, request: TransactRequest) {
        let http = self.clone();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { drop(http.exchange(request).await) });
        }
    }
}

impl Http {
    pub(crate) fn new(address: &str, credentials: Credentials) -> Result<Self, Error> {
        let port = Arc::new(Port::new(address, "http/1.1", credentials)?);
        Ok(Self { port, idle: Arc::default() })
    }

    async fn connection(&self) -> Result<Connection, Lost> {
        while let Some(mut idle) = self.idle.take() {
            if idle.ready().await.is_ok() {
                return Ok(idle);
            }
        }
        self.port.connect(handshake).await
    }

    async fn post(
        &self,
        connection: &mut Connection,
        request: TransactRequest,
    ) -> io::Result<Response<Bytes>> {
        let head = Request::post("/v1/transact").header(HOST, self.port.to_string());
        let post = head.header(CONTENT_TYPE, PROTOBUF).body(request.encode_to_vec().into());
        let mut post = post.map_err(io::Error::other)?;
        post.headers_mut().extend(self.port.headers.clone());
        let response = connection.send_request(post).await.map_err(io::Error::other)?;
        let (head, body) = response.into_parts();
        Ok(Response::from_parts(head, body.collect().await.map_err(io::Error::other)?.to_bytes()))
    }

    /// `None` if the response is not from a sidecar, such as the error of a proxy.
    fn reply_in(&self, response: Response<Bytes>) -> Option<TransactResponse> {
        if response.headers().get(CONTENT_TYPE)? == PROTOBUF {
            return TransactResponse::decode(response.into_body()).ok();
        }
        let problem: serde_json::Value = serde_json::from_slice(response.body()).ok()?;
        let text = |member: &str| problem[member].as_str().unwrap_or_default();
        let code = ErrorCode::named(text("code"))?;
        Some(match response.status() {
            StatusCode::NOT_FOUND => too_old(""),
            _ => Failure::new(code, text("reason"), text("detail")).into(),
        })
    }
}

async fn handshake(stream: Box<dyn Stream>) -> io::Result<Connection> {
    let (sender, connection) =
        http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
    // The task ends when the sender is dropped.
    tokio::spawn(connection);
    Ok(sender)
}
