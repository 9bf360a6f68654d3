//! What carries requests to a sidecar.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;

use crate::{Change, Error, Isolation, Limits, Outcome, Page, Scan, SessionToken, Started, Value};

/// Carries single requests. The methods of [`Client`](crate::Client) with the same names say what the requests mean.
#[async_trait]
pub(crate) trait Way: Send + Sync {
    fn separate(&self) -> Arc<dyn Way>;

    fn in_branch(&self, branch: u64) -> Arc<dyn Way>;

    async fn start(&self, id: Option<&str>, after: &[SessionToken]) -> Result<Started, Error>;

    async fn get(&self, attempt: Option<&str>, keys: &[&str]) -> Result<Vec<Option<Value>>, Error>;

    /// Returns the session token, if the put has committed.
    async fn put(
        &self,
        attempt: Option<&str>,
        changes: Vec<(String, Change)>,
    ) -> Result<Option<SessionToken>, Error>;

    async fn scan(&self, attempt: Option<&str>, scan: &Scan) -> Result<Page, Error>;

    async fn continue_from(&self, attempt: &str, upstream: &str) -> Result<String, Error>;

    async fn commit(
        &self,
        attempt: &str,
        branches: &[String],
        isolation: Isolation,
    ) -> Result<Option<SessionToken>, Error>;

    async fn abort(&self, attempt: &str) -> Result<Outcome, Error>;

    fn abandon(&self, attempt: &str);

    /// The outcome of an id. An id without an outcome becomes aborted.
    async fn decide(&self, id: &str) -> Result<Outcome, Error>;

    /// The outcome of an id, if the id has one.
    async fn peek(&self, id: &str) -> Result<Option<Outcome>, Error>;

    async fn limits(&self) -> Result<Limits, Error>;
}

/// A change as both protocols write it. 0 stands for no end of the value.
#[derive(Default)]
pub(crate) struct Fields {
    pub(crate) value: Bytes,
    pub(crate) ttl_ms: u64,
    pub(crate) expires_ms: u64,
    pub(crate) deletes: bool,
}

impl From<Change> for Fields {
    fn from(change: Change) -> Self {
        match change {
            Change::Value(value) => Self { value, ..Self::default() },
            Change::ValueFor(value, ttl) => {
                let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1);
                Self { value, ttl_ms, ..Self::default() }
            }
            Change::ValueUntil(value, at_ms) => {
                Self { value, expires_ms: at_ms.max(1), ..Self::default() }
            }
            Change::Delete => Self { deletes: true, ..Self::default() },
        }
    }
}
