//! The requests of a client that acts for an [`Owner`]: the sidecar sees stored ids, and the caller sees its own ids.

use aft_api::ids::{scoped, successor};
use aft_api::v1::transact_request::End;
use aft_api::v1::{self, Failure, State, TransactRequest, TransactResponse, step::Step};
use aft_core::{AttemptId, TransactionId};

use crate::exchange::new_id;
use crate::transport::Lost;
use crate::{Client, Error, ErrorCode, Owner};

/// How many successors of an aborted id a client follows.
const SUCCESSORS_MAX: usize = 100;

impl Client {
    pub(crate) async fn exchange_as(
        &self,
        owner: &Owner,
        mut request: TransactRequest,
    ) -> Result<TransactResponse, Lost> {
        let shown_attempt = request.attempt.clone();
        let named = self.store_names(owner, &mut request).await;
        let id = match named {
            Ok(id) => id,
            Err(error) => return Ok(Failure::new(error.code, "", error.detail).into()),
        };
        let mut reply = self.transport.exchange(request).await?;
        reply.attempt = match TransactionId::of(&id) {
            Ok(name) if !reply.attempt.is_empty() => with_nonce(name.as_str(), &reply.attempt),
            _ => shown_attempt,
        };
        Ok(TransactResponse { id, ..reply })
    }

    /// The attempt id as the sidecar knows it.
    pub(crate) fn stored_attempt(&self, attempt: &str) -> Result<String, Error> {
        let Some(owner) = &self.owner else { return Ok(attempt.to_owned()) };
        let named = AttemptId::named(attempt).map_err(invalid)?;
        Ok(with_nonce(&owner.stored_id(&named.transaction_id()), attempt))
    }

    /// Replaces the owner's ids and keys by stored ones. Returns the owner's id in use, if the request names an id.
    async fn store_names(
        &self,
        owner: &Owner,
        request: &mut TransactRequest,
    ) -> Result<String, Error> {
        if !request.attempt.is_empty() {
            request.attempt = self.stored_attempt(&request.attempt)?;
        }
        for step in &mut request.steps {
            let keys = match &mut step.step {
                Some(Step::Get(get)) => get.keys.iter_mut().collect(),
                Some(Step::Put(put)) => put.changes.iter_mut().map(|it| &mut it.key).collect(),
                _ => Vec::new(),
            };
            for key in keys {
                if let Some(stored) = owner.stored_key(key) {
                    *key = stored;
                }
            }
        }
        let looks_up = request.begin.is_some() || matches!(request.end, Some(End::Outcome(_)));
        let Some(once) = &mut request.once else { return Ok(String::new()) };
        let scope = std::mem::take(&mut once.scope);
        let id = if scope.is_empty() { once.id.clone() } else { scoped(&scope, &once.id) };
        let id = match id {
            // An id that the node generates would belong to no owner.
            _ if once.id.is_empty() => new_id()?,
            id if looks_up => self.id_in_use(owner, id).await?,
            id => id,
        };
        once.id = stored_id(owner, &id)?;
        Ok(id)
    }

    /// Follows successors. The sidecar would take the successor of the stored id, which is not the stored id of the successor.
    async fn id_in_use(&self, owner: &Owner, mut id: String) -> Result<String, Error> {
        for _ in 0..SUCCESSORS_MAX {
            let request = TransactRequest {
                once: Some(v1::Once { id: stored_id(owner, &id)?, ..v1::Once::default() }),
                end: Some(End::Outcome(v1::Outcome { keep_open: true })),
                ..TransactRequest::default()
            };
            let reply = self.transport.exchange(request).await.map_err(Lost::unavailable)?;
            match Error::in_reply(&reply) {
                _ if reply.state() == State::Aborted => id = successor(&id),
                // An attempt that still runs has no outcome.
                Some(error) if error.code != ErrorCode::OutcomeUnknown => return Err(error),
                _ => return Ok(id),
            }
        }
        Err(invalid(format!("this id and its next {SUCCESSORS_MAX} successors are aborted")))
    }
}

fn stored_id(owner: &Owner, id: &str) -> Result<String, Error> {
    Ok(owner.stored_id(&TransactionId::of(id).map_err(invalid)?))
}

/// The name of an id with the nonce of an attempt, if the attempt has one.
fn with_nonce(name: &str, attempt: &str) -> String {
    match attempt.split_once('.') {
        Some((_, nonce)) => format!("{name}.{nonce}"),
        None => name.to_owned(),
    }
}

fn invalid(why: impl ToString) -> Error {
    Error::new(ErrorCode::Invalid, why.to_string())
}
