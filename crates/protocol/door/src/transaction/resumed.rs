//! Leads the requests of a transaction that travels in tokens.

use super::Request;
use crate::attempt::{Attempt, Found, READER, Verdict};
use crate::caller::read_only;
use crate::config::NAMES_MAX;
use crate::dag::{self, Function, Opened};
use crate::failure::{mismatch, refused};
use crate::plan::{End, Plan};
use crate::task::Task;
use aft_api::v1::{Failure, State};
use aft_node::{Refusal, SessionToken};

/// Opens the tokens of a request, and adds what they demand to its plan.
pub(super) async fn open(task: &Task, plan: &mut Plan) -> Result<Option<Opened>, Failure> {
    let Some(resume) = &plan.resume else { return Ok(None) };
    let opened = resume.tokens.open(task).await?;
    plan.level = plan.level.with(&opened.demands);
    let own = std::mem::replace(&mut plan.after, opened.session.clone());
    plan.after.extend(own.into_iter().filter(|token| !opened.session.contains(token)));
    if task.may_lag() {
        // The node of the first function was up to date. This one may not be.
        let needs_log = opened.demands.reads_fresh && !opened.is_from_here && !plan.is_fresh;
        let own = [resume.session.tokens.clone(), opened.side_commits()?].concat();
        // A start names only so many commits. A log scan brings all of them.
        catch_up(task, &plan.after, &own, needs_log || own.len() > NAMES_MAX).await?;
    }
    Ok(Some(opened))
}

/// Learns the commits of the client's `own` session, and those in `after` for which the beginning would wait long.
async fn catch_up(
    task: &Task,
    after: &[SessionToken],
    own: &[SessionToken],
    needs_log: bool,
) -> Result<(), Failure> {
    let mut unknown = [after, own].concat();
    let asked = task.consult(move |_, node| {
        unknown.retain(|token| !node.can_read(token));
        unknown
    });
    let mut unknown = asked.await;
    // Without gossip, only the log tells the commits of a cumulative token. Its next regular scan waits for a timer.
    let waits_for_log =
        !task.shared.node.has_peers && unknown.iter().any(SessionToken::is_cumulative);
    if needs_log || waits_for_log {
        task.refresh().await?;
        unknown.retain(SessionToken::is_cumulative);
        task.consult(move |_, node| node.note_scanned(&unknown)).await;
    } else if unknown.iter().any(|token| own.contains(token)) {
        task.catch_up(own).await?;
    }
    Ok(())
}

impl Request<'_> {
    /// Serves a request that begins the attempt of a later function.
    pub(super) async fn resume(&mut self) -> Result<(), Failure> {
        let plan = self.plan;
        let opened = self.opened.take().ok_or_else(mismatch)?;
        let first = opened.header.first.clone();
        self.check_rights(&first)?;
        self.reply.id.clone_from(&opened.header.id);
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
        self.contest.enter_rerun(&self.task, plan, &attempt).await;
        let result = self.step_and_end(&attempt).await;
        match &mut self.left {
            Some(left) => left.is_new = true,
            // The client does not learn the name of the attempt, and so could never end it.
            None if self.reply.state() == State::Running => self.give_up(&attempt).await,
            None => {}
        }
        if result.is_err() {
            self.reply.attempt.clear();
        }
        result
    }

    /// Learns what the client has committed through other nodes. After a failure, the attempt goes on.
    pub(super) async fn learn_side_commits(
        &mut self,
        told: &dag::SideCommits,
    ) -> Result<(), Failure> {
        if self.plan.steps.is_empty() || !self.task.may_lag() {
            return Ok(());
        }
        let learned = catch_up(&self.task, &[], &told.session.tokens, false).await;
        learned.inspect_err(|_| self.reply.set_state(State::Running))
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
        if inherited.is_err() {
            self.give_up(attempt).await;
        }
        inherited
    }

    /// Ends an attempt in a token.
    pub(super) async fn seal(
        &mut self,
        attempt: &Attempt,
        seal: &dag::Seal,
    ) -> Result<(), Failure> {
        let sealed =
            dag::seal(&self.task, self.plan, attempt, self.function.as_deref(), seal).await;
        let token = sealed.inspect_err(|failure| {
            // Such an attempt can still commit, or go on without a token.
            let still_runs = failure.reason == Refusal::OnNodes.label();
            self.reply.set_state(if still_runs { State::Running } else { State::None });
        })?;
        self.contest.hand_on(&self.task, attempt);
        self.reply.next_token = token;
        self.reply.set_state(State::None);
        Ok(())
    }

    /// Ends a request that aborts. The abort of a step is that of all functions, unless the client wants to run it again.
    pub(super) async fn abort(
        &mut self,
        attempt: &Attempt,
        keeps_open: bool,
    ) -> Result<(), Failure> {
        if self.must_spare_id(attempt).await {
            return Ok(());
        }
        let mut verdict = self.task.abort(attempt).await?;
        if !keeps_open && self.may_have_tokens(attempt) && matches!(verdict, Verdict::Aborted(_)) {
            let aborting =
                dag::abort_by_step(&self.task, self.plan, attempt, self.function.as_deref());
            let (successor, of_id) = Box::pin(aborting).await?;
            if let Some(successor) = successor {
                self.reply.id = successor;
            }
            verdict = of_id;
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

    /// Whether the client wants to keep its tokens, and nothing is left to abort but their id: the run has ended in a token
    /// whose reply came too late, or with its sidecar.
    pub(super) async fn must_spare_id(&self, attempt: &Attempt) -> bool {
        if !matches!(self.plan.end, End::Abort { keeps_open: true }) {
            return false;
        }
        let txn = attempt.stored.clone();
        self.task.consult(move |_, node| node.abort_would_settle(&txn)).await
    }

    /// Whether tokens of the attempt's id may be under way. Those of an earlier try can outlast a first step.
    fn may_have_tokens(&self, attempt: &Attempt) -> bool {
        match &self.function {
            Some(function) => function.has_relatives(),
            None => self.plan.role().is_some() && !attempt.stored.is_first(),
        }
    }
}
