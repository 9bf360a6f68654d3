//! Requests as calls of the method `Transact`.

use std::sync::Arc;

use async_trait::async_trait;
use hyper::client::conn::http2::SendRequest;
use prost::Message;
use tokio::runtime::Handle;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::{Code, Status};
use tonic_types::StatusExt;

use super::ERROR_DOMAIN;
use super::connect::{Connection, handshake, origin, service};
use super::v1::aft_client::AftClient;
use super::v1::{Failure, TransactRequest, TransactResponse};
use crate::greeting::too_old;
use crate::port::{Credentials, NETWORK_DELAY, Port};
use crate::runtimes::{Closing, PerRuntime};
use crate::transport::{Lost, Transport, reply_within};
use crate::{Error, ErrorCode};

/// The trailer of a failed call that has the whole reply.
const REPLY_TRAILER: &str = "aft-response-bin";

/// The gRPC port of one sidecar. The first request connects, and so does the first one after a connection has ended.
#[derive(Clone)]
pub(crate) struct Channel {
    port: Arc<Port>,
    senders: Arc<PerRuntime<SendRequest<Body>>>,
}

impl Closing for SendRequest<Body> {
    fn is_closed(&self) -> bool {
        SendRequest::is_closed(self)
    }
}

#[async_trait]
impl Transport for Channel {
    fn separate(&self) -> Arc<dyn Transport> {
        Arc::new(Self { senders: Arc::default(), ..self.clone() })
    }

    async fn exchange(&self, request: TransactRequest) -> Result<TransactResponse, Lost> {
        let (mut stub, within) = (self.stub().await?, reply_within(&request) + NETWORK_DELAY);
        match timeout(within, stub.transact(request)).await {
            Ok(Ok(reply)) => Ok(reply.into_inner()),
            Ok(Err(status)) => self.reply_in(&status),
            Err(_) => {
                // A machine that is gone does not close its connections.
                self.senders.take();
                Err(Lost::sent(format!("the sidecar at {} did not reply in time", self.port)))
            }
        }
    }

    fn tell(&self, request: TransactRequest) {
        let channel = self.clone();
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move { drop(channel.exchange(request).await) });
        }
    }
}

impl Channel {
    pub(crate) fn new(address: &str, credentials: Credentials) -> Result<Self, Error> {
        let port = Arc::new(Port::new(address, "h2", credentials)?);
        Ok(Self { port, senders: Arc::default() })
    }

    async fn stub(&self) -> Result<AftClient<Connection>, Lost> {
        let sender = match self.senders.share() {
            Some(sender) => sender,
            None => self.connect().await?,
        };
        let stub = AftClient::with_origin(service(sender, self.port.headers.clone()), origin());
        // The limits of the sidecar bound its replies.
        Ok(stub.max_decoding_message_size(usize::MAX))
    }

    async fn connect(&self) -> Result<SendRequest<Body>, Lost> {
        let sender = self.port.connect(handshake).await?;
        self.senders.keep(sender.clone(), 1);
        Ok(sender)
    }

    /// The reply behind an error status. A status that is not from the sidecar says nothing about the request.
    fn reply_in(&self, status: &Status) -> Result<TransactResponse, Lost> {
        let trailer = status.metadata().get_bin(REPLY_TRAILER).and_then(|it| it.to_bytes().ok());
        if let Some(reply) = trailer.and_then(|bytes| TransactResponse::decode(bytes).ok()) {
            return Ok(reply);
        }
        if status.code() == Code::Unimplemented {
            return Ok(too_old(""));
        }
        let Some(info) = status.get_details_error_info().filter(|info| info.domain == ERROR_DOMAIN)
        else {
            let why = format!("the sidecar at {}: {}", self.port, status.message());
            return Err(Lost::sent(why));
        };
        let code = ErrorCode::named(&info.reason).unwrap_or(ErrorCode::Internal);
        let reason = info.metadata.get("reason").map_or("", String::as_str);
        Ok(Failure::new(code, reason, status.message()).into())
    }
}
