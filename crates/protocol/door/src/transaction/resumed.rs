//! Leads the requests of a transaction that travels in tokens.

use super::Request;
use crate::attempt::{Attempt, Found, READER, Verdict};
use crate::caller::read_only;
use crate::dag::{self, Function, Opened};
use crate::failure::{mismatch, refused};
use crate::plan::{End, Plan, Target};
use crate::task::Task;
use crate::{locks, queue};
use aft_api::ErrorCode;
use aft_api::v1::{Failure, State};
use aft_node::Refusal;

/// Opens the tokens of a request, and adds what they demand to its plan.
pub(super) async fn open(task: &Task, plan: &mut Plan) -> Result<Option<Opened>, Failure> {
    let Some(resume) = &plan.resume else { return Ok(None) };
    let opened = resume.tokens.open(task, false).await?;
    plan.isolation = plan.isolation.max(opened.demands.isolation);
    let own = std::mem::replace(&mut plan.after, opened.session.clone());
    plan.after.extend(own.into_iter().filter(|token| !opened.session.contains(token)));
    // The node of the first function was up to date. This one may not be.
    if opened.demands.reads_fresh && !opened.is_from_here && !plan.is_fresh {
        task.refresh().await?;
    }
    Ok(Some(opened))
}

impl Request<'_> {
    /// Serves a request that begins the attempt of a later function.
    pub(super) async fn resume(&mut self) -> Result<(), Failure> {
        let plan = self.plan;
        let opened = self.opened.take().ok_or_else(mismatch)?;
        let first = opened.first_attempt().clone();
        self.check_rights(&first)?;
        self.reply.id = opened.id().to_owned();
        let attempt = match self.task.begin_after(&first, &plan.after).await? {
            Found::Running(attempt) => attempt,
            Found::Committed(token) => return self.replay(&first.name, token).await,
            Found::Aborted | Found::Open => {
                self.reply.set_state(State::Aborted);
                return Err(refused(&Refusal::SettledAborted));
            }
        };
        self.inherit(&attempt, *opened).await?;
        self.name(&attempt);
        let result = self.step_and_end(&attempt).await;
        match &mut self.left {
            Some(left) => left.is_new = true,
            None if self.reply.state() == State::Running => self.give_up(&attempt).await,
            None => {}
        }
        if result.is_err() {
            self.reply.attempt.clear();
        }
        result
    }

    /// Whether a later function has failed for a reason that says nothing about the outcome of its transaction.
    pub(super) fn may_be_late_duplicate(&self, failure: &Failure) -> bool {
        let is_of_first_id = match &self.function {
            Some(function) => function.has_relatives(),
            None => matches!(self.plan.target, Target::Resumed),
        };
        let may_follow_commit = match failure.error_code() {
            ErrorCode::Aborted => failure.reason != Refusal::SettledAborted.label(),
            ErrorCode::Conflict => true,
            _ => queue::refuses_receipt(failure) || locks::as_lost(failure).is_some(),
        };
        is_of_first_id && may_follow_commit
    }

    /// The failure says that nothing took effect. But another run may have committed with these tokens: before they grew too old, or
    /// as the very commit that has changed a key or handled a message.
    pub(super) async fn replay_if_committed(&mut self, failure: Failure) -> Result<(), Failure> {
        let first = match (&self.function, &self.plan.resume) {
            (Some(function), _) => function.first_attempt().clone(),
            (None, Some(resume)) => match resume.tokens.first_attempt(&self.task).await {
                Some(first) => first,
                None => return Err(failure),
            },
            (None, None) => return Err(failure),
        };
        match self.task.outcome_of(&first.name, true).await {
            Ok(Found::Committed(token)) => self.replay(&first.name, token).await,
            _ => Err(failure),
        }
    }

    /// The rules for a running attempt, which a plan can check only when the tokens are open.
    fn check_rights(&self, first: &Attempt) -> Result<(), Failure> {
        if !self.task.caller.is_read_only() {
            return self.plan.once.check_late_id(first);
        }
        let decides = matches!(self.plan.end, End::Commit(_) | End::Abort { keeps_open: false });
        if decides && !first.name.as_str().starts_with(READER) {
            return Err(read_only());
        }
        Ok(())
    }

    /// Hands the contents of the tokens to a new attempt. After a failure, the attempt has ended.
    pub(super) async fn inherit(
        &mut self,
        attempt: &Attempt,
        opened: Opened,
    ) -> Result<(), Failure> {
        let function = Function::new(self.plan, attempt, &opened);
        let inherited = function.inherit(&self.task, self.plan, &attempt.stored, opened).await;
        self.function = Some(function);
        inherited.inspect_err(|_| self.reply.set_state(State::Aborted))
    }

    /// Ends an attempt in a token. Returns `false` if the attempt goes on here instead.
    pub(super) async fn seal(
        &mut self,
        attempt: &Attempt,
        seal: &dag::Seal,
    ) -> Result<bool, Failure> {
        let sealed =
            dag::seal(&self.task, self.plan, attempt, self.function.as_deref(), seal).await;
        let sealed = sealed.inspect_err(|_| self.reply.set_state(State::None))?;
        let Some(token) = sealed else { return Ok(false) };
        self.contest.hand_on(&self.task, attempt);
        self.reply.next_token = token;
        self.reply.set_state(State::None);
        Ok(true)
    }

    /// Ends a request that aborts. The abort of a later function is that of all functions, unless the client wants to run it again.
    pub(super) async fn abort(
        &mut self,
        attempt: &Attempt,
        keeps_open: bool,
    ) -> Result<(), Failure> {
        let mut verdict = self.task.abort(attempt).await?;
        if let Some(function) = self.function.as_ref().filter(|one| one.has_relatives())
            && !keeps_open
            && matches!(verdict, Verdict::Aborted(_))
        {
            verdict = function.abort_all(&self.task).await?;
        }
        match verdict {
            Verdict::Committed(token) => {
                self.reply.replayed = attempt.has_lost_to(token.as_ref());
                self.committed(token.as_ref());
            }
            Verdict::Aborted(_) => self.reply.set_state(State::Aborted),
        }
        Ok(())
    }
}
