//! Requests on the socket `call`. Its protocol is in `docs/calls.md`.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aft_wire::anna::{
    AnnaError, KeyRequest, KeyResponse, KeyTuple, LatticeType, Limits, LwwValue, RequestType,
};
use aft_wire::{
    CommitRequest, MetadataRequest, ScanRequest, ScanResponse, TransactionStatus, TransactionTag,
};
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;

use crate::connection::{Connection, Kind, NoReply};
use crate::ids::{escaped, name_of};
use crate::trace::traceparent;
use crate::way::{Fields, Way};
use crate::{
    Change, Error, ErrorCode, Isolation, Outcome, Page, Scan, SessionToken, Started, Value,
};

/// The name of the socket in the sidecar's directory.
const SOCKET_NAME: &str = "call";
/// The key of the tuple that names the attempt.
const ATTEMPT_KEY: &str = "TRANSACTION_ID";
/// The sidecar answers a get or put within 4 s, or never.
const KEYS_WITHIN: Duration = Duration::from_secs(5);
/// The sidecar answers all other requests within 10 s.
const OTHERS_WITHIN: Duration = Duration::from_secs(11);

/// The socket `call` of one sidecar. The first request connects, and so does the first one after a connection has ended.
#[derive(Clone)]
pub(crate) struct Socket {
    path: PathBuf,
    connection: Arc<Mutex<Option<Arc<Connection>>>>,
    /// The branch that gets, puts and scans name. 0 for none.
    branch: u64,
}

/// The reply to a commit or an abort.
enum Verdict {
    Committed(Option<SessionToken>),
    Aborted(Error),
    /// The sidecar does not know the attempt, so the attempt has not committed. Its id has no outcome.
    Unknown(Error),
}

impl From<Verdict> for Outcome {
    fn from(verdict: Verdict) -> Self {
        match verdict {
            Verdict::Committed(token) => Self::Committed(token),
            Verdict::Aborted(_) | Verdict::Unknown(_) => Self::Aborted,
        }
    }
}

#[async_trait]
impl Way for Socket {
    fn separate(&self) -> Arc<dyn Way> {
        Arc::new(Self { connection: Arc::default(), ..self.clone() })
    }

    fn in_branch(&self, branch: u64) -> Arc<dyn Way> {
        Arc::new(Self { branch, ..self.clone() })
    }

    async fn start(&self, id: Option<&str>, after: &[SessionToken]) -> Result<Started, Error> {
        let mut request = id.map(|id| format!("~{}", escaped(id))).unwrap_or_default();
        if id.is_none() && !after.is_empty() {
            request.push('~');
        }
        for token in after {
            request.push('~');
            request.push_str(&token.to_string());
        }
        let tag = self.tag(Kind::Start, request.as_bytes()).await?;
        // An id that the node has generated is its own name.
        let id = id.or_else(|| tag.id.split('.').next()).unwrap_or_default().to_owned();
        match tag.status() {
            TransactionStatus::Running if !tag.id.is_empty() => {
                Ok(Started::Running { id, attempt: tag.id, node: tag.address })
            }
            TransactionStatus::Committed => {
                Ok(Started::Committed { id, token: SessionToken::of(&tag.token) })
            }
            TransactionStatus::Aborted if tag.error() != AnnaError::Invalid => {
                Ok(Started::Aborted(Error::new(ErrorCode::Aborted, tag.detail)))
            }
            _ => Err(refused(tag.error(), tag.detail)),
        }
    }

    async fn get(&self, attempt: Option<&str>, keys: &[&str]) -> Result<Vec<Option<Value>>, Error> {
        let tuples = keys.iter().map(|key| KeyTuple { key: (*key).into(), ..KeyTuple::default() });
        let reply = self.keys(Kind::Get, attempt, tuples.collect()).await?;
        let mut found = HashMap::with_capacity(reply.tuples.len());
        for tuple in reply.tuples {
            let value = match tuple.error() {
                AnnaError::NoError => {
                    let value = LwwValue::decode(tuple.payload).map_err(unreadable)?;
                    Some(Value { bytes: value.value, timestamp: value.timestamp })
                }
                AnnaError::KeyDne => None,
                error => return Err(refused(error, reply.detail)),
            };
            found.insert(tuple.key, value);
        }
        keys.iter().map(|key| found.get(*key).cloned().ok_or_else(no_answer)).collect()
    }

    async fn put(
        &self,
        attempt: Option<&str>,
        changes: Vec<(String, Change)>,
    ) -> Result<Option<SessionToken>, Error> {
        let tuples = changes.into_iter().map(|(key, change)| tuple(key, change)).collect();
        let reply = self.keys(Kind::Put, attempt, tuples).await?;
        match reply.tuples.iter().map(KeyTuple::error).find(|error| *error != AnnaError::NoError) {
            Some(error) => Err(refused(error, reply.detail)),
            None => Ok(SessionToken::of(&reply.token)),
        }
    }

    async fn scan(&self, attempt: Option<&str>, scan: &Scan) -> Result<Page, Error> {
        let request = ScanRequest {
            tid: attempt.unwrap_or_default().to_owned(),
            prefix: scan.prefix.clone(),
            start_after: scan.start_after.clone().unwrap_or_default(),
            limit: scan.keys_max,
            values: scan.with_values,
            branch: self.branch,
            traceparent: traceparent(),
        };
        let reply = self.call(Kind::Scan, &request.encode_to_vec(), OTHERS_WITHIN).await?;
        let reply = ScanResponse::decode(reply).map_err(unreadable)?;
        if reply.error() != AnnaError::NoError {
            return Err(refused(reply.error(), reply.detail));
        }
        let keys = reply.keys.into_iter().map(|found| (found.key, found.value)).collect();
        Ok(Page { keys, next: Some(reply.next).filter(|next| !next.is_empty()) })
    }

    async fn continue_from(&self, attempt: &str, upstream: &str) -> Result<String, Error> {
        let request = MetadataRequest {
            tid: attempt.to_owned(),
            address: upstream.to_owned(),
            traceparent: traceparent(),
            ..MetadataRequest::default()
        };
        let reply = self.call(Kind::Continue, &request.encode_to_vec(), OTHERS_WITHIN).await?;
        let reply = String::from_utf8_lossy(&reply);
        let mut parts = reply.splitn(3, '~');
        let node = parts.next().unwrap_or_default().to_owned();
        match parts.next().map(str::parse) {
            None => Ok(node),
            Some(number) => {
                let error = number.ok().and_then(|number: i32| AnnaError::try_from(number).ok());
                let detail = parts.next().unwrap_or_default().to_owned();
                Err(refused(error.unwrap_or(AnnaError::Invalid), detail))
            }
        }
    }

    async fn commit(
        &self,
        attempt: &str,
        branches: &[String],
        isolation: Isolation,
    ) -> Result<Option<SessionToken>, Error> {
        let request = CommitRequest {
            tid: attempt.to_owned(),
            addresses: branches.to_vec(),
            isolation: isolation.into(),
            traceparent: traceparent(),
            ..CommitRequest::default()
        };
        match self.verdict(Kind::Commit, &request.encode_to_vec()).await? {
            Verdict::Committed(token) => Ok(token),
            Verdict::Aborted(error) | Verdict::Unknown(error) => Err(error),
        }
    }

    async fn abort(&self, attempt: &str) -> Result<Outcome, Error> {
        Ok(self.verdict(Kind::Abort, format!("{attempt}~").as_bytes()).await?.into())
    }

    fn abandon(&self, attempt: &str) {
        if let Some(connection) = &*self.connection.lock() {
            connection.tell(Kind::Abort, format!("{attempt}~").as_bytes());
        }
    }

    async fn decide(&self, id: &str) -> Result<Outcome, Error> {
        let tid = name_of(id)?.as_str().to_owned();
        let request = CommitRequest { tid, ..CommitRequest::default() };
        Ok(self.verdict(Kind::Commit, &request.encode_to_vec()).await?.into())
    }

    async fn peek(&self, id: &str) -> Result<Option<Outcome>, Error> {
        let tid = format!("{}.look", name_of(id)?);
        let request = CommitRequest { tid, ..CommitRequest::default() };
        Ok(match self.verdict(Kind::Commit, &request.encode_to_vec()).await? {
            Verdict::Unknown(_) => None,
            decided => Some(decided.into()),
        })
    }

    async fn limits(&self) -> Result<Limits, Error> {
        let reply = self.call(Kind::Get, &[], KEYS_WITHIN).await?;
        KeyResponse::decode(reply).map_err(unreadable)?.limits.ok_or_else(no_answer)
    }
}

impl Socket {
    /// The socket of the sidecar that serves in this directory.
    pub(crate) fn new(directory: &Path) -> Self {
        Self { path: directory.join(SOCKET_NAME), connection: Arc::default(), branch: 0 }
    }

    async fn call(&self, kind: Kind, request: &[u8], within: Duration) -> Result<Bytes, Error> {
        self.call_or(ErrorCode::SidecarUnavailable, kind, request, within).await
    }

    /// Sends a request. `if_lost` is the code of the error if the request was sent, and no reply comes.
    async fn call_or(
        &self,
        if_lost: ErrorCode,
        kind: Kind,
        request: &[u8],
        within: Duration,
    ) -> Result<Bytes, Error> {
        let failed = |code, why: &str| {
            Error::new(code, format!("the sidecar at {} {why}", self.path.display()))
        };
        let unavailable = |why: &str| failed(ErrorCode::SidecarUnavailable, why);
        let connection = self.connection().await.map_err(|why| unavailable(&why))?;
        connection.call(kind, request, within).await.map_err(|why| match why {
            NoReply::NotSent => unavailable("takes no more requests"),
            NoReply::Closed => failed(if_lost, "has closed the connection"),
            NoReply::Late => failed(if_lost, "did not reply in time"),
        })
    }

    async fn connection(&self) -> Result<Arc<Connection>, String> {
        let open = self.connection.lock().clone();
        if let Some(open) = open.filter(|open| !open.is_closed()) {
            return Ok(open);
        }
        let opened = Connection::open(&self.path).await;
        let opened = Arc::new(opened.map_err(|why| format!("cannot be reached: {why}"))?);
        *self.connection.lock() = Some(opened.clone());
        Ok(opened)
    }

    /// Sends a commit or an abort.
    async fn verdict(&self, kind: Kind, request: &[u8]) -> Result<Verdict, Error> {
        let tag = match self.tag(kind, request).await {
            // The request may have been executed.
            Err(error) if error.code == ErrorCode::SidecarUnavailable && kind == Kind::Commit => {
                return Err(Error::new(ErrorCode::OutcomeUnknown, error.detail));
            }
            tag => tag?,
        };
        let (status, error) = (tag.status(), tag.error());
        match (status, error) {
            (TransactionStatus::Committed, _) => {
                Ok(Verdict::Committed(SessionToken::of(&tag.token)))
            }
            (TransactionStatus::Aborted, AnnaError::NoError) => {
                Ok(Verdict::Aborted(Error::new(ErrorCode::Aborted, tag.detail)))
            }
            (TransactionStatus::Aborted, error) => Ok(Verdict::Aborted(refused(error, tag.detail))),
            (TransactionStatus::Running, AnnaError::Retry) => {
                Ok(Verdict::Unknown(refused(error, tag.detail)))
            }
            (TransactionStatus::Running, AnnaError::Invalid) => Err(refused(error, tag.detail)),
            (TransactionStatus::Running, _) => {
                Err(Error::new(ErrorCode::OutcomeUnknown, tag.detail))
            }
        }
    }

    async fn tag(&self, kind: Kind, request: &[u8]) -> Result<TransactionTag, Error> {
        let reply = self.call(kind, request, OTHERS_WITHIN).await?;
        TransactionTag::decode(reply).map_err(unreadable)
    }

    async fn keys(
        &self,
        kind: Kind,
        attempt: Option<&str>,
        mut tuples: Vec<KeyTuple>,
    ) -> Result<KeyResponse, Error> {
        if tuples.iter().any(|tuple| tuple.key == ATTEMPT_KEY) {
            let why = format!("the key {ATTEMPT_KEY:?} is reserved: use another key");
            return Err(Error::new(ErrorCode::Invalid, why));
        }
        if let Some(attempt) = attempt {
            let payload = Bytes::copy_from_slice(attempt.as_bytes());
            tuples.push(KeyTuple { key: ATTEMPT_KEY.into(), payload, ..KeyTuple::default() });
        }
        let request_type = if kind == Kind::Get { RequestType::Get } else { RequestType::Put };
        let request = KeyRequest {
            r#type: request_type.into(),
            tuples,
            branch: self.branch,
            traceparent: traceparent(),
            ..KeyRequest::default()
        };
        // A put without a transaction commits, so it may have taken effect.
        let commits = kind == Kind::Put && attempt.is_none();
        let if_lost =
            if commits { ErrorCode::OutcomeUnknown } else { ErrorCode::SidecarUnavailable };
        let reply = self.call_or(if_lost, kind, &request.encode_to_vec(), KEYS_WITHIN).await?;
        let reply = KeyResponse::decode(reply).map_err(unreadable)?;
        match reply.error() {
            AnnaError::NoError | AnnaError::KeyDne => Ok(reply),
            error => Err(refused(error, reply.detail)),
        }
    }
}

fn tuple(key: String, change: Change) -> KeyTuple {
    let Fields { value, ttl_ms, expires_ms, deletes } = change.into();
    KeyTuple {
        key,
        lattice_type: LatticeType::Lww.into(),
        payload: LwwValue { timestamp: 0, value }.encode_to_vec().into(),
        ttl_ms,
        expires_ms,
        deletes,
        ..KeyTuple::default()
    }
}

fn refused(error: AnnaError, detail: String) -> Error {
    let code = match error {
        AnnaError::Retry => ErrorCode::Aborted,
        AnnaError::Conflict => ErrorCode::Conflict,
        AnnaError::Timeout => ErrorCode::StoreTimeout,
        AnnaError::NoServers => ErrorCode::StoreUnavailable,
        AnnaError::Undecided => ErrorCode::OutcomeUnknown,
        AnnaError::KeyDne => ErrorCode::KeyNotFound,
        AnnaError::Invalid | AnnaError::Lattice => ErrorCode::Invalid,
        AnnaError::NoError | AnnaError::WrongThread => ErrorCode::Internal,
    };
    Error::new(code, detail)
}

fn unreadable(error: prost::DecodeError) -> Error {
    Error::new(ErrorCode::Internal, format!("the reply of the sidecar cannot be read: {error}"))
}

fn no_answer() -> Error {
    Error::new(ErrorCode::Internal, "the reply of the sidecar lacks a part")
}
