//! Begins and ends attempts, and finds the outcomes of ids.

use crate::config::NAMES_MAX;
use crate::dag;
use crate::failure::{invalid, mismatch, refused};
use crate::plan::{Commit, Plan, name_of};
use crate::task::{Task, failure_in};
use aft_api::v1::{Failure, ResultFormat};
use aft_api::{ErrorCode, ids};
use aft_core::{AttemptId, TransactionId};
use aft_node::{
    Address, Advice, ClientReply, Event, Isolation, Refusal, SessionToken, TokenRequest,
};

/// The ids of a caller that may only read begin with this text. Such a caller can end no other transaction, and so it neither
/// uses up the id of a writer nor commits half of a writer's work.
pub(crate) const READER: &str = "reader-";
/// How many successors of an aborted id are followed.
pub(crate) const SUCCESSORS_MAX: usize = 1_024;
/// How many of them questions for the outcome may abort. The others stay for retries, however often a client asks.
const SETTLED_MAX: usize = 32;

#[derive(Debug, Clone)]
pub(crate) struct Attempt {
    /// The transaction id as the caller knows it.
    pub(crate) name: TransactionId,
    /// The attempt as the node knows it.
    pub(crate) stored: AttemptId,
}

/// What is known of an id, or of the successor that is in use.
pub(crate) enum Found {
    Running(Attempt),
    Committed(Option<SessionToken>),
    Aborted,
    Open,
}

impl Found {
    fn of_start(name: Option<TransactionId>, answer: ClientReply) -> Result<Self, Failure> {
        match answer {
            ClientReply::Started(stored) => {
                let name = name.unwrap_or_else(|| stored.transaction_id());
                Ok(Self::Running(Attempt { name, stored }))
            }
            ClientReply::Decided { committed: true, token, .. } => Ok(Self::Committed(token)),
            ClientReply::Decided { .. } => Ok(Self::Aborted),
            other => Err(failure_in(other)),
        }
    }
}

/// How an attempt has ended.
pub(crate) enum Verdict {
    /// The id has taken effect, in this attempt or in another one.
    Committed(Option<SessionToken>),
    Aborted(Failure),
}

impl Attempt {
    /// Whether a commit of this attempt's id is that of another attempt.
    pub(crate) fn has_lost_to(&self, token: Option<&SessionToken>) -> bool {
        // A text without a nonce, or with one of these, asks for the outcome of an id and names no attempt.
        let nonce = self.stored.as_str().split_once('.').map(|(_, nonce)| nonce);
        !matches!(nonce, None | Some("ask" | "look"))
            && token.is_some_and(|token| token.attempt != self.stored)
    }
}

impl Task {
    /// Begins an attempt, unless the id has taken effect. The text is the id in use.
    pub(crate) async fn begin(&self, plan: &Plan) -> Result<(String, Found), Failure> {
        let Plan { once, after, .. } = plan;
        let Some(mut id) = once.id.clone() else { return self.begin_new(after).await };
        if self.caller.is_read_only() {
            if let committed @ (_, Found::Committed(_)) = self.outcome(&id, true).await? {
                return Ok(committed);
            }
            return Ok((id, self.begin_new(after).await?.1));
        }
        for _ in 0..SUCCESSORS_MAX {
            match self.start(Some(name_of(&id)?), false, after).await? {
                // The client has given this very request up, and may have been told that it has no effect.
                Found::Aborted if once.is_generated && plan.is_whole() => {
                    let why = "the id of this request was aborted, so the request has no effect; send it under a new id";
                    return Err(Failure::new(
                        ErrorCode::Aborted,
                        Refusal::SettledAborted.label(),
                        why,
                    ));
                }
                Found::Aborted => id = ids::successor(&id),
                found => return Ok((id, found)),
            }
        }
        let why = format!("this id and its next {SUCCESSORS_MAX} successors are aborted");
        Err(invalid("successors", why))
    }

    /// Begins an attempt for a change of the door's own records.
    pub(crate) async fn begin_own(&self) -> Result<Attempt, Failure> {
        let (_, Found::Running(attempt)) = self.begin_new(&[]).await? else {
            return Err(mismatch());
        };
        Ok(attempt)
    }

    /// Begins the first attempt at a new id.
    pub(crate) async fn begin_new(
        &self,
        after: &[SessionToken],
    ) -> Result<(String, Found), Failure> {
        // The node's own ids are never too old, even if its clock is set back.
        if self.caller.owner().is_none() && !self.caller.is_read_only() {
            let found = self.start(None, false, after).await?;
            let id = if let Found::Running(attempt) = &found {
                attempt.name.to_string()
            } else {
                String::new()
            };
            return Ok((id, found));
        }
        let prefix = if self.caller.is_read_only() { READER } else { "" };
        let id = format!("{prefix}{}", self.state().new_id());
        let found = self.start(Some(name_of(&id)?), true, after).await?;
        Ok((id, found))
    }

    async fn start(
        &self,
        name: Option<TransactionId>,
        is_new: bool,
        after: &[SessionToken],
    ) -> Result<Found, Failure> {
        let id = name.as_ref().map(|name| self.caller.stored_id(name)).transpose()?;
        let start = |request_id| Event::Start { request_id, id, after: after.to_vec() };
        Found::of_start(name, self.ask_about(is_new, start).await?)
    }

    /// Begins the attempt of a later function in the try of `first`, unless this node knows an outcome of the id.
    pub(crate) async fn begin_after(
        &self,
        first: &Attempt,
        after: &[SessionToken],
    ) -> Result<Found, Failure> {
        let asked = TokenRequest::Begin { first: first.stored.clone(), after: after.to_vec() };
        let answer = self.ask(|request_id| Event::Token { request_id, asked }).await?;
        Found::of_start(Some(first.name.clone()), answer)
    }

    /// Waits until this node can read commits. Only a start can name them.
    pub(crate) async fn catch_up(&self, after: &[SessionToken]) -> Result<(), Failure> {
        if let Found::Running(attempt) = self.start(None, false, after).await? {
            self.abort(&attempt).await?;
        }
        Ok(())
    }

    pub(crate) async fn continue_from(
        &self,
        attempt: &Attempt,
        node: &Address,
    ) -> Result<(), Failure> {
        let (txn, upstream) = (attempt.stored.clone(), node.clone());
        match self.ask(|request_id| Event::Continue { request_id, txn, upstream }).await? {
            ClientReply::Continued => Ok(()),
            ClientReply::Refused(Refusal::CommittedElsewhere(_)) => {
                Err(refused(&Refusal::AlreadyCommitted))
            }
            other => Err(failure_in(other)),
        }
    }

    pub(crate) async fn commit(
        &self,
        attempt: &Attempt,
        commit: &Commit,
        isolation: Isolation,
    ) -> Result<Verdict, Failure> {
        let (txn, mut addresses) = (attempt.stored.clone(), commit.nodes.clone());
        // The result was written here. If this node has handed the attempt on, the node that commits must fetch it.
        if commit.result.format() != ResultFormat::None && addresses.len() < NAMES_MAX {
            addresses.push(self.shared.node.address.clone());
        }
        verdict(
            self.ask(|request_id| Event::Commit { request_id, txn, addresses, isolation }).await?,
        )
    }

    pub(crate) async fn abort(&self, attempt: &Attempt) -> Result<Verdict, Failure> {
        let txn = attempt.stored.clone();
        verdict(self.ask(|request_id| Event::Abort { request_id, txn }).await?)
    }

    /// Finds out whether an id or one of its successors has taken effect. The text is the id that has.
    pub(crate) async fn outcome(
        &self,
        id: &str,
        keep_open: bool,
    ) -> Result<(String, Found), Failure> {
        let settled = if keep_open { None } else { Some(self.place_to_settle(id).await?) };
        let mut tried = id.to_owned();
        for successors in 0..SUCCESSORS_MAX {
            // Later successors stay open, since a retry of the work would go on under them.
            match self.outcome_of(&name_of(&tried)?, settled != Some(successors)).await? {
                Found::Aborted => tried = ids::successor(&tried),
                Found::Open if !keep_open || successors > 0 => break,
                found => return Ok((tried, found)),
            }
        }
        Ok((id.to_owned(), Found::Aborted))
    }

    /// Which of an id and its successors a question for the outcome must abort, counted from 0.
    ///
    /// After the answer "aborted", only an attempt that begins later may take effect. No probe finds the attempts of an ephemeral
    /// node, the delayed commit of a dead node, nor a transaction in a token. So on a store that may have one of these, the question
    /// aborts the successor in use.
    async fn place_to_settle(&self, id: &str) -> Result<usize, Failure> {
        if !self.shared.node.shares_store && !dag::has_sealed(self).await.unwrap_or(true) {
            return Ok(0);
        }
        let mut tried = id.to_owned();
        for place in 0..SETTLED_MAX {
            match self.outcome_of(&name_of(&tried)?, true).await {
                Ok(Found::Aborted) => tried = ids::successor(&tried),
                _ => return Ok(place),
            }
        }
        Ok(0)
    }

    /// The outcome of one id. Without `keep_open`, an id that no node works on becomes aborted.
    pub(crate) async fn outcome_of(
        &self,
        name: &TransactionId,
        keep_open: bool,
    ) -> Result<Found, Failure> {
        let id = self.caller.stored_id(name)?;
        let answer = self.ask(|request_id| Event::Outcome { request_id, id, keep_open }).await?;
        let is_settled = matches!(answer, ClientReply::Decided { .. });
        Ok(match verdict(answer)? {
            Verdict::Committed(token) => Found::Committed(token),
            Verdict::Aborted(_) if is_settled => Found::Aborted,
            Verdict::Aborted(_) => Found::Open,
        })
    }
}

pub(crate) fn verdict(answer: ClientReply) -> Result<Verdict, Failure> {
    match answer {
        ClientReply::Decided { committed: true, token, .. } => Ok(Verdict::Committed(token)),
        ClientReply::Decided { why, .. } => {
            let mut failure = refused(&why.unwrap_or(Refusal::NothingKnown));
            if failure.error_code() == ErrorCode::OutcomeUnknown {
                failure.code = ErrorCode::Aborted.name().to_owned();
            }
            Ok(Verdict::Aborted(failure))
        }
        ClientReply::Undecided { why, .. } => match why.advice() {
            Advice::Retry => Ok(Verdict::Aborted(refused(&why))),
            Advice::Correct => Err(refused(&why)),
            // All other codes say that nothing took effect.
            _ => Err(Failure::new(ErrorCode::OutcomeUnknown, why.label(), why.to_string())),
        },
        other => Err(failure_in(other)),
    }
}
