//! Requests as calls of the service `aft.v1.Aft`.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue};
use hyper::client::conn::http2::SendRequest;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::{Response, Status};
use tonic_types::StatusExt;

use super::connect::{Connection, Credentials, Tls, open, origin, service};
use super::v1::aft_client::AftClient;
use super::{BRANCH, ERROR_DOMAIN, ERROR_ID, ERROR_SESSION_TOKEN, SESSION_TOKEN, v1};
use crate::way::{Fields, Way};
use crate::{
    Change, Error, ErrorCode, Isolation, Limits, Outcome, Page, Scan, SessionToken, Started, Value,
};

const CONNECT_WITHIN: Duration = Duration::from_secs(10);
/// The sidecar answers all requests within 10 s. The rest is for the network.
const REPLY_WITHIN: Duration = Duration::from_secs(15);
/// The code for a lost reply to a request that can be repeated in a new attempt.
const NO_EFFECT: ErrorCode = ErrorCode::SidecarUnavailable;
/// The code for a lost reply to a request that commits.
const MAYBE_COMMITTED: ErrorCode = ErrorCode::OutcomeUnknown;

/// The gRPC port of one sidecar. The first request connects, and so does the first one after a connection has ended.
#[derive(Clone)]
pub(crate) struct Channel {
    address: Arc<str>,
    tls: Option<Tls>,
    /// The headers of each request.
    headers: HeaderMap,
    sender: Arc<Mutex<Option<SendRequest<Body>>>>,
}

#[async_trait]
impl Way for Channel {
    fn separate(&self) -> Arc<dyn Way> {
        Arc::new(Self { sender: Arc::default(), ..self.clone() })
    }

    fn in_branch(&self, branch: u64) -> Arc<dyn Way> {
        let mut channel = self.clone();
        channel.headers.insert(BRANCH, branch.into());
        Arc::new(channel)
    }

    async fn start(&self, id: Option<&str>, after: &[SessionToken]) -> Result<Started, Error> {
        if id == Some("") {
            return Err(Error::new(ErrorCode::Invalid, "the transaction id is empty"));
        }
        let after = after.iter().map(SessionToken::to_string).collect();
        let request = v1::StartRequest { id: id.unwrap_or_default().to_owned(), after };
        match self.in_time(self.stub().await?.start(request)).await {
            Ok(v1::StartResponse { attempt, node, id }) => {
                // Attempt ids are the same on all ways, so they do not name their node.
                let attempt = attempt.split('@').next().unwrap_or_default().to_owned();
                Ok(Started::Running { id, attempt, node })
            }
            Err(status) => match self.error_of(&status, NO_EFFECT) {
                Error { code: ErrorCode::AlreadyCommitted, session_token: token, .. } => {
                    Ok(Started::Committed { id: detail(&status, ERROR_ID), token })
                }
                error => Err(error),
            },
        }
    }

    async fn get(&self, attempt: Option<&str>, keys: &[&str]) -> Result<Vec<Option<Value>>, Error> {
        let keys = keys.iter().map(|key| (*key).to_owned()).collect();
        let request = v1::GetRequest { attempt: text(attempt), keys };
        let reply = self.reply(NO_EFFECT, self.stub().await?.get(request)).await?;
        let value = |entry: v1::Entry| {
            entry.value.map(|bytes| Value { bytes, timestamp: entry.timestamp_ns })
        };
        Ok(reply.entries.into_iter().map(value).collect())
    }

    async fn put(
        &self,
        attempt: Option<&str>,
        changes: Vec<(String, Change)>,
    ) -> Result<Option<SessionToken>, Error> {
        let change = |(key, change): (String, Change)| {
            let Fields { value, ttl_ms, expires_ms, deletes } = change.into();
            v1::Change { key, value, ttl_ms, expires_ms, deletes, ..v1::Change::default() }
        };
        let changes = changes.into_iter().map(change).collect();
        let request = v1::PutRequest { attempt: text(attempt), changes };
        let if_lost = if attempt.is_some() { NO_EFFECT } else { MAYBE_COMMITTED };
        let mut stub = self.stub().await?;
        let put = async move {
            let reply = stub.put(request).await?;
            let token = reply.metadata().get(SESSION_TOKEN).and_then(|token| token.to_str().ok());
            Ok(Response::new(token.and_then(|token| token.parse().ok())))
        };
        self.reply(if_lost, put).await
    }

    async fn scan(&self, attempt: Option<&str>, scan: &Scan) -> Result<Page, Error> {
        let request = v1::ScanRequest {
            attempt: text(attempt),
            prefix: scan.prefix.clone(),
            start_after: text(scan.start_after.as_deref()),
            limit: scan.keys_max,
            values: scan.with_values,
            single_page: true,
        };
        let mut stub = self.stub().await?;
        let first = async move {
            let page = stub.scan(request).await?.into_inner().message().await?;
            Ok(Response::new(page.unwrap_or_default()))
        };
        let page = self.reply(NO_EFFECT, first).await?;
        let pair = |entry: v1::Entry| (entry.key, entry.value.unwrap_or_default());
        let keys = page.entries.into_iter().map(pair).collect();
        Ok(Page { keys, next: Some(page.next).filter(|next| !next.is_empty()) })
    }

    async fn continue_from(&self, attempt: &str, upstream: &str) -> Result<String, Error> {
        let request = v1::MigrateRequest { attempt: attempt.to_owned(), node: upstream.to_owned() };
        Ok(self.reply(NO_EFFECT, self.stub().await?.migrate(request)).await?.node)
    }

    async fn commit(
        &self,
        attempt: &str,
        branches: &[String],
        isolation: Isolation,
    ) -> Result<Option<SessionToken>, Error> {
        // The levels have the same numbers in both protocols.
        let (attempt, isolation) = (attempt.to_owned(), isolation.into());
        let request = v1::CommitRequest { attempt, isolation, nodes: branches.to_vec() };
        // An earlier copy of this commit may have arrived.
        let mut stub = self.stub().await.map_err(|why| Error::new(MAYBE_COMMITTED, why.detail))?;
        Ok(self.reply(MAYBE_COMMITTED, stub.commit(request)).await?.token.parse().ok())
    }

    async fn abort(&self, attempt: &str) -> Result<Outcome, Error> {
        let request = v1::AbortRequest { attempt: attempt.to_owned() };
        let reply = self.reply(NO_EFFECT, self.stub().await?.abort(request)).await?;
        Ok(commit_in(&reply).unwrap_or(Outcome::Aborted))
    }

    fn abandon(&self, attempt: &str) {
        let (channel, attempt) = (self.clone(), attempt.to_owned());
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move { channel.abort(&attempt).await });
        }
    }

    async fn decide(&self, id: &str) -> Result<Outcome, Error> {
        Ok(self.outcome(id, false).await?.unwrap_or(Outcome::Aborted))
    }

    async fn peek(&self, id: &str) -> Result<Option<Outcome>, Error> {
        self.outcome(id, true).await
    }

    async fn limits(&self) -> Result<Limits, Error> {
        let reply = self.reply(NO_EFFECT, self.stub().await?.limits(v1::LimitsRequest {})).await?;
        Ok(Limits {
            message_bytes: reply.message_bytes_max,
            value_bytes: reply.value_bytes_max,
            keys: reply.keys_max,
            isolation: u32::try_from(reply.isolation).unwrap_or_default(),
            isolation_detail: reply.isolation_detail,
            scans: reply.scans,
            version: reply.version,
            retry_window_ms: reply.retry_window_ms,
        })
    }
}

impl Channel {
    pub(crate) fn new(address: &str, credentials: Credentials) -> Result<Self, Error> {
        let invalid = |why: String| Error::new(ErrorCode::Invalid, why);
        let no_address = || invalid(format!("{address:?} is not HOST:PORT"));
        let has_port = |(_, port): &(&str, &str)| port.parse::<u16>().is_ok();
        let (host, _) = address.rsplit_once(':').filter(has_port).ok_or_else(no_address)?;
        let tls = credentials.tls.map(|config| Tls::new(config, host).ok_or_else(no_address));
        let authorization = credentials.token.map(|token| {
            let header = HeaderValue::try_from(format!("Bearer {token}"));
            header.map_err(|_| invalid("the token has characters that no header allows".into()))
        });
        let (tls, authorization) = (tls.transpose()?, authorization.transpose()?);
        let headers = authorization.into_iter().map(|value| (AUTHORIZATION, value)).collect();
        Ok(Self { address: address.into(), tls, headers, sender: Arc::default() })
    }

    async fn stub(&self) -> Result<AftClient<Connection>, Error> {
        let known = self.sender.lock().clone().filter(|sender| !sender.is_closed());
        let sender = match known {
            Some(sender) => sender,
            None => self.connect().await?,
        };
        let stub = AftClient::with_origin(service(sender, self.headers.clone()), origin());
        // The limits of the sidecar bound its replies.
        Ok(stub.max_decoding_message_size(usize::MAX))
    }

    async fn connect(&self) -> Result<SendRequest<Body>, Error> {
        let opening = timeout(CONNECT_WITHIN, open(self.address.to_string(), self.tls.clone()));
        let sender = opening.await.unwrap_or_else(|late| Err(late.into())).map_err(|why| {
            let why = format!("the sidecar at {} cannot be reached: {why}", self.address);
            Error::new(ErrorCode::SidecarUnavailable, why)
        })?;
        *self.sender.lock() = Some(sender.clone());
        Ok(sender)
    }

    /// The commit under an id or under a successor of the id.
    async fn outcome(&self, id: &str, keep_open: bool) -> Result<Option<Outcome>, Error> {
        let request = v1::OutcomeRequest { id: id.to_owned(), keep_open };
        let mut stub = self.stub().await.map_err(|why| Error::new(MAYBE_COMMITTED, why.detail))?;
        Ok(commit_in(&self.reply(MAYBE_COMMITTED, stub.outcome(request)).await?))
    }

    /// Waits for a reply. `if_lost` is the code of the error if the sidecar's reply does not arrive.
    async fn reply<T>(
        &self,
        if_lost: ErrorCode,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Error> {
        self.in_time(call).await.map_err(|status| self.error_of(&status, if_lost))
    }

    async fn in_time<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, Status> {
        let Ok(reply) = timeout(REPLY_WITHIN, call).await else {
            // A machine that is gone does not close its connections.
            *self.sender.lock() = None;
            return Err(Status::deadline_exceeded("no reply in time"));
        };
        reply.map(Response::into_inner)
    }

    fn error_of(&self, status: &Status, if_lost: ErrorCode) -> Error {
        let Some(info) = status.get_details_error_info().filter(|info| info.domain == ERROR_DOMAIN)
        else {
            let why = format!("the sidecar at {}: {}", self.address, status.message());
            return Error::new(if_lost, why);
        };
        let code = ErrorCode::named(&info.reason).unwrap_or(ErrorCode::Internal);
        let session_token = detail(status, ERROR_SESSION_TOKEN).parse().ok();
        Error { session_token, ..Error::new(code, status.message()) }
    }
}

/// An entry in the metadata of an error. Empty if there is none.
fn detail(status: &Status, name: &str) -> String {
    let found = status.get_details_error_info().and_then(|mut info| info.metadata.remove(name));
    found.unwrap_or_default()
}

fn commit_in(reply: &v1::OutcomeResponse) -> Option<Outcome> {
    reply.committed.then(|| Outcome::Committed(reply.token.parse().ok()))
}

fn text(optional: Option<&str>) -> String {
    optional.unwrap_or_default().to_owned()
}
