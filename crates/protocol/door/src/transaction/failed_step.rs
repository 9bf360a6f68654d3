//! Decides what a later function of a chain is told after a failure. Another run of it may have committed.

use std::time::Duration;

use super::Request;
use crate::additions::OUT_OF_RANGE;
use crate::attempt::{Found, Verdict};
use crate::dag::{self, Header};
use crate::failure::{invalid, is_fault_of_program};
use crate::plan::{Target, name_of};
use crate::{locks, once, queue};
use aft_api::v1::{Failure, State};
use aft_api::{ErrorCode, ids};
use aft_node::{Refusal, SessionToken, ValueSource};

/// The reasons of aborts that each further run with the same tokens would meet, too.
const FINAL_REASONS: [&str; 4] = ["failed_over", "lifetime", "lost_write", "settled_aborted"];

impl Request<'_> {
    /// Ends a request of a later function that has failed.
    pub(super) async fn fail_step(&mut self, mut failure: Failure) -> Result<(), Failure> {
        if !may_follow_commit(&failure) {
            return Err(failure);
        }
        if let Some(function) = &self.function {
            function.blame(&self.task, &mut failure).await;
        }
        if let Some(header) = self.header_of_first_id().await {
            match self.commit_of(&header, failure).await {
                Ok(token) => {
                    self.reply.id = header.id;
                    return self.replay(&header.first.name, token).await;
                }
                Err(told) => failure = told,
            }
            // No client retries "sold out", so it must not be the answer for an order that a later try has placed.
            if failure.reason == OUT_OF_RANGE
                && let Ok((id, Found::Committed(token))) =
                    self.task.outcome(&ids::successor(&header.id), true).await
            {
                let name = name_of(&id)?;
                self.reply.id = id;
                return self.replay(&name, token).await;
            }
        }
        if let Some(function) = &self.function {
            function.prepare_retry(&self.task, &failure).await;
        }
        if FINAL_REASONS.contains(&failure.reason.as_str()) || is_fault_of_program(&failure) {
            failure.culprit.get_or_insert_default();
        }
        Err(failure)
    }

    /// `None` if the function runs under an id of its own, or if its tokens cannot be read.
    pub(super) async fn header_of_first_id(&self) -> Option<Header> {
        match (&self.function, &self.plan.target) {
            (Some(function), _) => function.has_relatives().then(|| function.header.clone()),
            (None, Target::Resumed) => self.plan.resume.as_ref()?.tokens.header(&self.task).await,
            (None, _) => None,
        }
    }

    /// The commit of another run, or else the failure to tell.
    async fn commit_of(
        &mut self,
        header: &Header,
        failure: Failure,
    ) -> Result<Option<SessionToken>, Failure> {
        if failure.reason == Refusal::SettledAborted.label() {
            return Err(dag::why_aborted(&self.task, header).await.unwrap_or(failure));
        }
        if let Some(function) = self.function.as_ref().filter(|_| failure.reason == OUT_OF_RANGE) {
            // This attempt has no effect, whatever the store has made of the abort.
            let unsettled =
                |why| Failure { code: ErrorCode::StoreUnavailable.name().to_owned(), ..why };
            return match function.refuse_for_good(&self.task, &failure).await.map_err(unsettled)? {
                Verdict::Committed(token) => Ok(token),
                Verdict::Aborted(_) => Err(failure),
            };
        }
        match self.task.outcome_of(&header.first.name, true).await {
            Ok(Found::Committed(token)) => Ok(token),
            _ if failure.reason == Refusal::Lifetime(Duration::ZERO).label() => {
                self.forgotten_commit_of(header, failure).await
            }
            _ => Err(failure),
        }
    }

    /// The same for old tokens. After the retry window, a missing outcome does not say that nothing took effect.
    async fn forgotten_commit_of(
        &mut self,
        header: &Header,
        failure: Failure,
    ) -> Result<Option<SessionToken>, Failure> {
        let age =
            Duration::from_nanos(self.task.now().wall_ns.saturating_sub(header.beginning.at.0));
        let window = self.task.shared.node.retry_window;
        if age < window {
            return Err(failure);
        }
        if age < header.remember {
            // The commit of remembered work has written this record, which lasts as long.
            let record = self
                .task
                .get_one(None, once::identity_key(&self.task, &header.first.name)?)
                .await?;
            let (Some(_), ValueSource::Committed(version)) = (record.value, record.source) else {
                return Err(failure);
            };
            return Ok(Some(SessionToken {
                attempt: version.writer,
                at: version.timestamp,
                place: None,
            }));
        }
        self.reply.set_state(State::None);
        let why = format!(
            "the token is older than the store's memory of ids ({:?}), so its transaction may have taken effect; look at its \
             keys before you run it again, and give the first step `remember` for such late retries",
            window.max(header.remember)
        );
        Err(invalid("token_expired", why))
    }
}

/// Whether a failure says that nothing took effect, although the commit of another run may be its very cause: that commit has
/// changed a key, sold the last item or handled a message, or came before the tokens grew too old.
fn may_follow_commit(failure: &Failure) -> bool {
    matches!(failure.error_code(), ErrorCode::Aborted | ErrorCode::Conflict)
        || failure.reason == OUT_OF_RANGE
        || queue::refuses_receipt(failure)
        || locks::as_lost(failure).is_some()
}
