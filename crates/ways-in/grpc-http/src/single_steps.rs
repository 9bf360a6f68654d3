//! The routes and methods that do one thing each, as requests to the door.

use aft_api::ErrorCode;
use aft_api::v1::step::Step;
use aft_api::v1::transact_request::End;
use aft_api::v1::{
    self, Begin, Commit, Entry, LimitsResponse, Mark, Once, Outcome, State, StepResult,
    TransactRequest, TransactResponse,
};
use bytes::Bytes;
use prost::Message;

use crate::caller::Caller;
use crate::error::Error;

/// Where a step is taken.
#[derive(Debug, Clone, Default)]
pub(crate) struct Place {
    /// Empty for a transaction of its own.
    pub(crate) attempt: String,
    /// Whether the step may name reserved keys.
    pub(crate) reserved: bool,
}

impl Place {
    pub(crate) fn request(self, steps: impl IntoIterator<Item = Step>) -> TransactRequest {
        let Self { attempt, reserved } = self;
        let steps = steps.into_iter().map(|step| v1::Step { step: Some(step) }).collect();
        TransactRequest { attempt, reserved, steps, ..TransactRequest::default() }
    }
}

impl Caller {
    /// Like [`Caller::transact`], with the codes of errors that these routes have. The reason tells more.
    pub(crate) async fn call_for(
        &self,
        request: TransactRequest,
        bytes: impl FnOnce(&TransactResponse) -> usize,
    ) -> Result<TransactResponse, Error> {
        let is_step_of_attempt = !request.attempt.is_empty() && request.end.is_none();
        self.transact(request, bytes).await.map_err(|error| {
            match (error.code(), error.failure().reason.as_str()) {
                (_, "reply_too_large" | "replies_full") => error,
                (ErrorCode::AlreadyCommitted, _) if is_step_of_attempt => {
                    error.with_code(ErrorCode::Invalid)
                }
                (ErrorCode::TooLarge, _) => error.with_code(ErrorCode::Invalid),
                (ErrorCode::Overloaded, _) | (_, "draining") => {
                    error.with_code(ErrorCode::StoreUnavailable)
                }
                _ => error,
            }
        })
    }

    /// A call whose response has no values.
    pub(crate) async fn call(&self, request: TransactRequest) -> Result<TransactResponse, Error> {
        self.call_for(request, |_| 0).await
    }

    /// The entries of a request that ends with a get or a scan, for a response that holds them as they are.
    pub(crate) async fn read(&self, request: TransactRequest) -> Result<StepResult, Error> {
        found(self.call_for(request, Message::encoded_len).await?)
    }

    /// The result of a step that is a request of its own, and returns no values.
    pub(crate) async fn alone(&self, step: Step) -> Result<StepResult, Error> {
        found(self.transact(Place::default().request([step]), |_| 0).await?)
    }

    /// Begins a transaction. A used id is an error.
    pub(crate) async fn start(
        &self,
        begin: Begin,
        request: TransactRequest,
    ) -> Result<TransactResponse, Error> {
        first_time(self.call(TransactRequest { begin: Some(begin), ..request }).await?)
    }

    /// Commits an attempt, and returns its session token. It is an error if another attempt at the id has taken effect.
    pub(crate) async fn commit(
        &self,
        attempt: String,
        nodes: Vec<String>,
        isolation: Option<i32>,
    ) -> Result<Bytes, Error> {
        let end = Some(End::Commit(Commit { nodes, ..Commit::default() }));
        let attempt = required(attempt)?;
        let request = TransactRequest { attempt, end, isolation, ..TransactRequest::default() };
        Ok(first_time(self.call(request).await?)?.token)
    }

    /// Aborts an attempt. Returns the session token if the attempt has committed before.
    pub(crate) async fn abort(&self, attempt: String) -> Result<Option<Bytes>, Error> {
        let (attempt, end) = (required(attempt)?, Some(End::Abort(Mark {})));
        self.commit_of(TransactRequest { attempt, end, ..TransactRequest::default() }).await
    }

    /// The session token, if the work under an id has taken effect.
    pub(crate) async fn outcome(
        &self,
        once: Once,
        keep_open: bool,
    ) -> Result<Option<Bytes>, Error> {
        let (once, end) = (Some(once), Some(End::Outcome(Outcome { keep_open })));
        self.commit_of(TransactRequest { once, end, ..TransactRequest::default() }).await
    }

    pub(crate) async fn limits(&self) -> Result<LimitsResponse, Error> {
        let request = TransactRequest { wants_limits: true, ..TransactRequest::default() };
        Ok(self.call(request).await?.limits.unwrap_or_default())
    }

    async fn commit_of(&self, request: TransactRequest) -> Result<Option<Bytes>, Error> {
        let reply = self.call(request).await?;
        Ok((reply.state() == State::Committed).then_some(reply.token))
    }
}

/// The result of the last step. These routes cannot tell other lattices from plain values, so they refuse them.
pub(crate) fn found(mut reply: TransactResponse) -> Result<StepResult, Error> {
    let result = reply.results.pop().unwrap_or_default();
    match result.entries.iter().find(|entry| entry.lattice != 0) {
        None => Ok(result),
        Some(Entry { key, .. }) => {
            let why = format_args!("a value is a lattice, which only Transact reads: {key:?}");
            Err(Error::invalid("other_lattice", why))
        }
    }
}

/// The attempt id in a name such as `ATTEMPT@NODE`, and the node, which is empty if the name has none.
pub(crate) fn split(name: &str) -> (&str, &str) {
    name.rsplit_once('@').unwrap_or((name, ""))
}

pub(crate) fn required(attempt: String) -> Result<String, Error> {
    if split(&attempt).0.is_empty() {
        let why = "the request names no transaction; use the attempt from the reply to its start";
        return Err(Error::invalid("no_attempt", why));
    }
    Ok(attempt)
}

fn first_time(reply: TransactResponse) -> Result<TransactResponse, Error> {
    if reply.replayed { Err(Error::already_committed(reply)) } else { Ok(reply) }
}
