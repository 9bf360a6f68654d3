//! Single requests, for programs that keep the attempt id themselves. None of them is repeated here.

use aft_api::v1::transact_request::End;
use aft_api::v1::{self, State, TransactRequest, TransactResponse, step::Step};

use crate::exchange::{checked_id, has_no_outcome, last_result, steps};
use crate::values::{get_step, may_reach_reserved, put_step};
use crate::{
    Change, Client, Error, ErrorCode, Isolation, Limits, Page, Range, Scan, SessionToken, Value,
};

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
}

/// What is known about a transaction id or an attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The writes have taken effect. Holds the session token of the commit, if there were writes.
    Committed(Option<SessionToken>),
    /// The writes will never take effect.
    Aborted,
}

/// What the reply to an abort, or to the question for an outcome, says.
enum Verdict {
    Committed(Option<SessionToken>),
    Aborted,
    /// The work has not taken effect so far.
    Open,
}

impl Verdict {
    fn of(reply: &TransactResponse) -> Result<Self, Error> {
        match (reply.state(), Error::in_reply(reply)) {
            (State::Committed, _) => Ok(Self::Committed(SessionToken::of(&reply.token))),
            (State::Aborted, _) => Ok(Self::Aborted),
            (_, Some(error)) if error.code != ErrorCode::Aborted => Err(error),
            _ => Ok(Self::Open),
        }
    }
}

impl From<Verdict> for Outcome {
    fn from(verdict: Verdict) -> Self {
        match verdict {
            Verdict::Committed(token) => Self::Committed(token),
            Verdict::Aborted | Verdict::Open => Self::Aborted,
        }
    }
}

impl Client {
    /// Begins a transaction. With an id, this is an attempt at the id, or at its successor if the id was aborted. The
    /// transaction reads the commits `after` and the earlier commits of this client, or newer versions.
    pub async fn start(&self, id: Option<&str>, after: &[SessionToken]) -> Result<Started, Error> {
        let request = TransactRequest {
            begin: Some(v1::Begin::default()),
            once: Some(v1::Once { id: checked_id(id)?, ..v1::Once::default() }),
            after: self.session_with(after),
            fresh: self.is_fresh,
            ..TransactRequest::default()
        };
        let TransactResponse { replayed, id, attempt, node, token, .. } = self.ask(request).await?;
        Ok(match replayed {
            true => Started::Committed { id, token: SessionToken::of(&token) },
            false => Started::Running { id, attempt, node },
        })
    }

    /// Reads keys, in a transaction or as a transaction of its own. Returns the values in the order of the keys.
    pub async fn get(
        &self,
        attempt: Option<&str>,
        keys: &[&str],
    ) -> Result<Vec<Option<Value>>, Error> {
        let found = last_result(self.ask(self.single(attempt, get_step(keys))?).await?)?;
        Ok(found.entries.into_iter().map(Value::of).collect())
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

    /// Like [`put`](Self::put). Outside of a transaction, returns the session token of the commit.
    pub async fn put_for_token(
        &self,
        attempt: Option<&str>,
        changes: Vec<(String, Change)>,
    ) -> Result<Option<SessionToken>, Error> {
        let reply = match self.exchange(self.single(attempt, put_step(changes))?).await {
            Ok(reply) => reply,
            // A put without a transaction commits, so it may have taken effect.
            Err(lost) if lost.is_sent && attempt.is_none() => return Err(lost.unknown()),
            Err(lost) => return Err(lost.unavailable()),
        };
        Ok(SessionToken::of(&Error::check(reply)?.token))
    }

    /// Lists keys, in a transaction or as a transaction of its own.
    pub async fn scan(&self, attempt: Option<&str>, scan: &Scan) -> Result<Page, Error> {
        Ok(Page::of(last_result(self.ask(self.single(attempt, scan.step())?).await?)?))
    }

    /// Lists one page of a range, in a transaction or as a transaction of its own.
    pub async fn scan_range(&self, attempt: Option<&str>, range: &Range) -> Result<Page, Error> {
        Ok(Page::of(last_result(self.ask(self.single(attempt, range.step())?).await?)?))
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
        // An earlier copy of this commit may have arrived.
        let commit =
            v1::Commit { nodes: branches.to_vec(), is_repeated: true, ..v1::Commit::default() };
        let request = of(attempt, Some(End::Commit(commit)))?;
        let request = TransactRequest { isolation: isolation.named(), ..request };
        let reply = self.exchange(request).await.map_err(|lost| lost.unknown())?;
        let token = SessionToken::of(&reply.token);
        match Error::in_reply(&reply) {
            Some(error) if error.code.is_retryable() && has_no_outcome(&reply) => {
                Err(Error { code: ErrorCode::OutcomeUnknown, ..error })
            }
            Some(error) => Err(error),
            None if reply.replayed => Err(Error::already_committed(token)),
            None => Ok(token),
        }
    }

    /// Aborts an attempt. It may have committed before: the outcome tells.
    pub async fn abort(&self, attempt: &str) -> Result<Outcome, Error> {
        let reply = self.exchange(of(attempt, Some(End::Abort(v1::Mark {})))?).await;
        Ok(Verdict::of(&reply.map_err(|lost| lost.unavailable())?)?.into())
    }

    /// Finds out whether the work under a transaction id has taken effect, also under a successor of the id. An id without
    /// an outcome becomes aborted, unless a node still works on it.
    pub async fn outcome(&self, id: &str) -> Result<Outcome, Error> {
        Ok(self.verdict(id, false).await?.into())
    }

    /// Like [`outcome`](Self::outcome), but changes nothing. `None` if the work has not taken effect so far.
    pub async fn peek(&self, id: &str) -> Result<Option<Outcome>, Error> {
        Ok(match self.verdict(id, true).await? {
            Verdict::Committed(token) => Some(Outcome::Committed(token)),
            Verdict::Aborted | Verdict::Open => None,
        })
    }

    /// Asks what the sidecar and its store can do.
    pub async fn limits(&self) -> Result<Limits, Error> {
        let reply = self.greet().await.map_err(|lost| lost.unavailable())?;
        let Some(limits) = reply.limits else {
            return Err(Error::in_reply(&reply).unwrap_or_else(Error::incomplete_reply));
        };
        Ok(Limits {
            message_bytes: limits.message_bytes_max,
            value_bytes: limits.value_bytes_max,
            keys: limits.keys_max,
            isolation: u32::try_from(limits.isolation).unwrap_or_default(),
            isolation_detail: limits.isolation_detail,
            scans: limits.scans,
            version: limits.version,
            retry_window_ms: limits.retry_window_ms,
        })
    }

    async fn verdict(&self, id: &str, keep_open: bool) -> Result<Verdict, Error> {
        let request = TransactRequest {
            once: Some(v1::Once { id: checked_id(Some(id))?, ..v1::Once::default() }),
            end: Some(End::Outcome(v1::Outcome { keep_open })),
            ..TransactRequest::default()
        };
        Verdict::of(&self.exchange(request).await.map_err(|lost| lost.unknown())?)
    }

    /// A request with one step. An attempt has got the session with its beginning.
    fn single(&self, attempt: Option<&str>, step: Step) -> Result<TransactRequest, Error> {
        let request = match attempt {
            Some(attempt) => of(attempt, None)?,
            None => TransactRequest { after: self.session_with(&[]), ..TransactRequest::default() },
        };
        Ok(TransactRequest {
            fresh: self.is_fresh && !matches!(step, Step::Put(_)),
            reserved: may_reach_reserved(&step),
            steps: steps([step]),
            ..request
        })
    }
}

/// A request of an attempt, without steps. With an empty attempt id, the request would be a transaction of its own.
fn of(attempt: &str, end: Option<End>) -> Result<TransactRequest, Error> {
    if attempt.is_empty() {
        return Err(Error::new(ErrorCode::Invalid, "the attempt id is empty"));
    }
    Ok(TransactRequest { attempt: attempt.to_owned(), end, ..TransactRequest::default() })
}
