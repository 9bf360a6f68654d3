//! The requests that a sidecar serves, one method each. None of them is repeated here.

use std::borrow::Cow;
use std::time::Duration;

use bytes::Bytes;

use crate::ids::{SUCCESSORS_MAX, new_id, successor};
use crate::{Client, Error, Isolation, Limits, SessionToken};

/// The most session tokens that a sidecar takes in a start.
const TOKENS_MAX: usize = 1_024;

/// The reply to a start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Started {
    /// The transaction runs.
    Running {
        /// The transaction id.
        id: String,
        /// The attempt id, which all further requests need.
        attempt: String,
        /// The address of the node among the nodes of its cluster.
        node: String,
    },
    /// The id has taken effect before.
    Committed {
        /// The transaction id.
        id: String,
        /// The session token of that commit, if it is known.
        token: Option<SessionToken>,
    },
    /// The id was aborted before, and can never take effect. Holds the reason.
    Aborted(Error),
}

/// What is known about a transaction id or an attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The writes have taken effect. Holds the session token of the commit, if there were writes.
    Committed(Option<SessionToken>),
    /// The writes will never take effect.
    Aborted,
}

/// A value with its version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Value {
    /// The bytes that were written.
    pub bytes: Bytes,
    /// The timestamp of the commit that wrote the value, in nanoseconds since the Unix epoch. If this transaction has
    /// written the value, it is the time of the read.
    pub timestamp: u64,
}

/// What a put does with a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// The key gets this value.
    Value(Bytes),
    /// The key gets this value, and loses it after the given time.
    ValueFor(Bytes, Duration),
    /// The key gets this value, and loses it at the given time, in milliseconds since the Unix epoch.
    ValueUntil(Bytes, u64),
    /// The key loses its value.
    Delete,
}

/// A page of a scan.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Page {
    /// Keys in the order of their bytes. The values are empty if the scan did not ask for them.
    pub keys: Vec<(String, Bytes)>,
    /// The next page begins after this key. `None` if this is the last page.
    pub next: Option<String>,
}

/// The keys that a scan lists.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Scan {
    /// The keys begin with this text.
    pub prefix: String,
    /// The keys come after this one. `None` if the scan begins with the first key.
    pub start_after: Option<String>,
    /// The most keys in the page, at least 1.
    pub keys_max: u32,
    /// Whether the page holds the values.
    pub with_values: bool,
}

impl Client {
    /// Begins a transaction. With an id, this is an attempt at the id. The transaction reads the commits `after` and the
    /// earlier commits of this client, or newer versions.
    pub async fn start(&self, id: Option<&str>, after: &[SessionToken]) -> Result<Started, Error> {
        let mut tokens = after.to_vec();
        if let Some(session) = &self.session {
            let room = TOKENS_MAX.saturating_sub(after.len());
            tokens.extend(session.lock().tokens().take(room).cloned());
        }
        let started = self.start_as_owner(id, &tokens).await?;
        if let Started::Committed { token, .. } = &started {
            self.add_to_session(token.as_ref());
        }
        Ok(started)
    }

    async fn start_as_owner(
        &self,
        id: Option<&str>,
        after: &[SessionToken],
    ) -> Result<Started, Error> {
        let Some(owner) = &self.owner else { return self.way.start(id, after).await };
        // An id that the node generates would belong to no owner.
        let id = id.map_or_else(new_id, |id| Ok(id.to_owned()))?;
        let started = self.way.start(Some(&owner.stored_id(&id)?), after).await?;
        owner.shown_start(id, started)
    }

    /// Reads keys, in a transaction or as a transaction of its own. Returns the values in the order of the keys.
    pub async fn get(
        &self,
        attempt: Option<&str>,
        keys: &[&str],
    ) -> Result<Vec<Option<Value>>, Error> {
        let Some(owner) = &self.owner else { return self.way.get(attempt, keys).await };
        let attempt = attempt.map(|attempt| owner.stored_attempt(attempt)).transpose()?;
        let stored: Vec<_> = keys.iter().map(|key| owner.stored_key(key)).collect();
        let keys: Vec<&str> = keys
            .iter()
            .zip(&stored)
            .map(|(key, stored)| stored.as_deref().unwrap_or(key))
            .collect();
        self.way.get(attempt.as_deref(), &keys).await
    }

    /// Changes keys, in a transaction or as a transaction of its own. A change outside of a transaction is durable when
    /// this returns.
    pub async fn put(
        &self,
        attempt: Option<&str>,
        changes: Vec<(String, Change)>,
    ) -> Result<(), Error> {
        self.put_for_token(attempt, changes).await.map(drop)
    }

    /// Like [`put`](Self::put). Outside of a transaction, returns the session token of the commit if the sidecar tells it.
    pub async fn put_for_token(
        &self,
        attempt: Option<&str>,
        mut changes: Vec<(String, Change)>,
    ) -> Result<Option<SessionToken>, Error> {
        let attempt = attempt.map(|attempt| self.stored(attempt)).transpose()?;
        for (key, _) in &mut changes {
            if let Some(stored) = self.owner.as_ref().and_then(|owner| owner.stored_key(key)) {
                *key = stored;
            }
        }
        let token = self.way.put(attempt.as_deref(), changes).await?;
        self.add_to_session(token.as_ref());
        Ok(token)
    }

    /// Lists keys, in a transaction or as a transaction of its own.
    pub async fn scan(&self, attempt: Option<&str>, scan: &Scan) -> Result<Page, Error> {
        let attempt = attempt.map(|attempt| self.stored(attempt)).transpose()?;
        self.way.scan(attempt.as_deref(), scan).await
    }

    /// Continues a transaction that ran on the node `upstream`. Returns the address of this node.
    pub async fn continue_from(&self, attempt: &str, upstream: &str) -> Result<String, Error> {
        self.way.continue_from(&self.stored(attempt)?, upstream).await
    }

    /// Commits an attempt, together with the branches on other nodes. After
    /// [`OutcomeUnknown`](crate::ErrorCode::OutcomeUnknown), send the same commit again. The error
    /// [`AlreadyCommitted`](crate::ErrorCode::AlreadyCommitted) says that another attempt at the id has taken effect.
    pub async fn commit(
        &self,
        attempt: &str,
        branches: &[String],
        isolation: Isolation,
    ) -> Result<Option<SessionToken>, Error> {
        let token = self.way.commit(&self.stored(attempt)?, branches, isolation).await?;
        self.add_to_session(token.as_ref());
        if token.as_ref().is_some_and(|token| token.is_of_another_attempt(attempt)) {
            return Err(Error::already_committed(token));
        }
        Ok(token)
    }

    /// Aborts an attempt. It may have committed before: the outcome tells.
    pub async fn abort(&self, attempt: &str) -> Result<Outcome, Error> {
        self.way.abort(&self.stored(attempt)?).await.inspect(|outcome| self.learn(outcome))
    }

    /// Aborts an attempt without waiting for the reply.
    pub(crate) fn abandon(&self, attempt: &str) {
        if let Ok(attempt) = self.stored(attempt) {
            self.way.abandon(&attempt);
        }
    }

    /// Finds out whether the work under a transaction id has taken effect, also under a successor of the id. An id without
    /// an outcome becomes aborted, unless a node still works on it.
    pub async fn outcome(&self, id: &str) -> Result<Outcome, Error> {
        match self.way.decide(&self.stored_id(id)?).await.inspect(|outcome| self.learn(outcome))? {
            Outcome::Aborted => Ok(self.peek(&successor(id)).await?.unwrap_or(Outcome::Aborted)),
            committed => Ok(committed),
        }
    }

    /// Like [`outcome`](Self::outcome), but changes nothing. `None` if the work has not taken effect so far.
    pub async fn peek(&self, id: &str) -> Result<Option<Outcome>, Error> {
        let mut id = id.to_owned();
        for _ in 0..SUCCESSORS_MAX {
            match self.way.peek(&self.stored_id(&id)?).await? {
                Some(Outcome::Aborted) => id = successor(&id),
                found => return Ok(found.inspect(|outcome| self.learn(outcome))),
            }
        }
        Ok(Some(Outcome::Aborted))
    }

    /// Asks what the sidecar and its store can do.
    pub async fn limits(&self) -> Result<Limits, Error> {
        self.way.limits().await
    }

    fn learn(&self, outcome: &Outcome) {
        if let Outcome::Committed(token) = outcome {
            self.add_to_session(token.as_ref());
        }
    }

    fn add_to_session(&self, commit: Option<&SessionToken>) {
        if let Some((session, commit)) = self.session.as_ref().zip(commit) {
            session.lock().add(commit);
        }
    }

    /// The attempt id as the node knows it.
    fn stored<'a>(&self, attempt: &'a str) -> Result<Cow<'a, str>, Error> {
        match &self.owner {
            Some(owner) => owner.stored_attempt(attempt).map(Cow::Owned),
            None => Ok(Cow::Borrowed(attempt)),
        }
    }

    /// The transaction id as the node knows it.
    fn stored_id(&self, id: &str) -> Result<String, Error> {
        self.owner.as_ref().map_or_else(|| Ok(id.to_owned()), |owner| owner.stored_id(id))
    }
}
