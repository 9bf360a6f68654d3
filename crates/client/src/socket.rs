//! Requests on the socket `call`. Its protocol is in `docs/api.md`.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use aft_api::TRANSACT_KIND;
use aft_api::v1::{TransactRequest, TransactResponse};
use async_trait::async_trait;
use prost::Message;

use crate::connection::{Connection, NoReply};
use crate::runtimes::{Closing, PerRuntime};
use crate::transport::{Lost, Transport, reply_within};

/// The name of the socket in the sidecar's directory.
const SOCKET_NAME: &str = "call";

/// The socket `call` of one sidecar. The first request connects, and so does the first one after a connection has ended.
pub(crate) struct Socket {
    path: PathBuf,
    connections: PerRuntime<Arc<Connection>>,
}

impl Closing for Arc<Connection> {
    fn is_closed(&self) -> bool {
        Connection::is_closed(self)
    }
}

#[async_trait]
impl Transport for Socket {
    fn separate(&self) -> Arc<dyn Transport> {
        Arc::new(Self { path: self.path.clone(), connections: PerRuntime::default() })
    }

    async fn exchange(&self, request: TransactRequest) -> Result<TransactResponse, Lost> {
        let says = |why: &str| format!("the sidecar at {} {why}", self.path.display());
        let connection = self.connection().await.map_err(|why| Lost::unsent(says(&why)))?;
        let within = reply_within(&request);
        match connection.call(TRANSACT_KIND, &request.encode_to_vec(), within).await {
            Ok(reply) => TransactResponse::decode(reply)
                .map_err(|why| Lost::sent(says(&format!("sent an unreadable reply: {why}")))),
            Err(NoReply::Late) => Err(Lost::sent(says("did not reply in time"))),
            Err(NoReply::NotSent) => Err(Lost::unsent(says("takes no more requests"))),
            Err(NoReply::Closed) => Err(Lost::sent(says("has closed the connection"))),
        }
    }

    fn tell(&self, request: TransactRequest) {
        if let Some(connection) = self.connections.share() {
            connection.tell(TRANSACT_KIND, &request.encode_to_vec());
        }
    }
}

impl Socket {
    /// The socket of the sidecar that serves in this directory.
    pub(crate) fn new(directory: &Path) -> Self {
        Self { path: directory.join(SOCKET_NAME), connections: PerRuntime::default() }
    }

    async fn connection(&self) -> Result<Arc<Connection>, String> {
        if let Some(open) = self.connections.share() {
            return Ok(open);
        }
        let opened = Connection::open(&self.path).await;
        let opened = Arc::new(opened.map_err(|why| format!("cannot be reached: {why}"))?);
        self.connections.keep(opened.clone(), 1);
        Ok(opened)
    }
}
