//! Ends a request whose fence has failed.

use super::Request;
use crate::attempt::{Attempt, Found, Verdict};
use crate::plan::{Target, name_of};
use aft_api::ErrorCode;
use aft_api::v1::{Failure, State};
use aft_node::Refusal;

impl Request<'_> {
    /// Fails with `lost`, unless the id has taken effect since the attempt began: through an earlier copy of the request, or
    /// through the next holder of the lock.
    pub(super) async fn lose_lock(&mut self, lost: Failure) -> Result<(), Failure> {
        let plan = self.plan;
        let may_have_copy = plan.is_whole() || plan.once.chosen_id().is_some();
        match (&plan.target, &plan.once.id) {
            (Target::Running { attempt, .. }, _) => self.lose_lock_in(attempt, lost).await,
            (Target::New(_), Some(id)) if may_have_copy => {
                match self.task.outcome(id, true).await {
                    Ok((id, Found::Committed(token))) => {
                        let name = name_of(&id)?;
                        self.reply.id = id;
                        self.replay(&name, token).await
                    }
                    Err(unknown) if unknown.reason != Refusal::Superseded.label() => Err(unknown),
                    _ => Err(lost),
                }
            }
            _ => Err(lost),
        }
    }

    async fn lose_lock_in(&mut self, attempt: &Attempt, lost: Failure) -> Result<(), Failure> {
        if self.reply.state() == State::Running {
            self.give_up(attempt).await;
        }
        match self.task.outcome_beside(attempt, &self.plan.once).await {
            Ok((id, Found::Committed(token))) => {
                let name = id.as_deref().map_or(Ok(attempt.name.clone()), name_of)?;
                self.reply.id = id.unwrap_or_default();
                self.decided(&Attempt { name, ..attempt.clone() }, Verdict::Committed(token)).await
            }
            Ok(_) => Err(lost),
            // This attempt has no effect. The next one finds out whether another one had.
            Err(unknown) => {
                Err(Failure { code: ErrorCode::StoreUnavailable.name().to_owned(), ..unknown })
            }
        }
    }
}
