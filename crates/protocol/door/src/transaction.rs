//! Leads a request from its beginning to its end.

mod failed_step;
mod lost_lock;
mod resumed;
mod taking_steps;

use std::sync::Arc;
use std::time::Duration;

use self::taking_steps::take_steps;
use crate::attempt::{Attempt, Found, Verdict};
use crate::caller::with_nonce;
use crate::contest::Contest;
use crate::dag::{Function, Opened};
use crate::failure::{mismatch, name_acknowledged_message, refused};
use crate::plan::{Commit, End, Once, Past, Plan, Target, name_of};
use crate::remembered::Beginning;
use crate::steps::{Step, Work};
use crate::task::Task;
use crate::turns::{Subject, Turn};
use crate::{additions, checks, futures, locks, once, queue, remembered, sets, tokens, watch};
use aft_api::ErrorCode;
use aft_api::v1::{Failure, State, TransactResponse};
use aft_core::{AttemptId, Key, TransactionId};
use aft_node::{Address, Demands, Isolation, Refusal, SessionToken};

/// How often a request that begins and commits is tried, conflicts aside. After a conflict, another transaction has succeeded.
const TRIES_MAX: usize = 10;

/// The end of a task.
#[derive(Default)]
pub(crate) struct Done {
    pub(crate) response: TransactResponse,
    pub(crate) left: Option<LeftRunning>,
    /// The `next_id` of the response, as the node will see it.
    pub(crate) next_id: Option<TransactionId>,
}

impl From<Failure> for Done {
    fn from(failure: Failure) -> Self {
        Self { response: failure.into(), ..Self::default() }
    }
}

/// What later requests of an attempt need to know.
pub(crate) struct LeftRunning {
    pub(crate) attempt: AttemptId,
    pub(crate) is_new: bool,
    pub(crate) once: Option<Arc<Once>>,
    pub(crate) demands: Demands,
    pub(crate) turn: Option<Turn>,
    pub(crate) contest: Contest,
    /// What this request adds for the attempt's token.
    pub(crate) past: Past,
}

/// A request with the reply that it has so far.
struct Request<'a> {
    task: Task,
    plan: &'a Plan,
    reply: TransactResponse,
    left: Option<LeftRunning>,
    contest: Contest,
    /// The contents of the request's tokens, until an attempt has them.
    opened: Option<Box<Opened>>,
    /// `None` unless the attempt has begun with tokens.
    function: Option<Arc<Function>>,
}

pub(crate) async fn run(task: Task, mut plan: Plan, contest: Contest) -> Done {
    let opened = match plan.resume {
        Some(_) => Box::pin(resumed::open(&task, &mut plan)).await,
        None => Ok(None),
    };
    let (opened, refusal) = match opened {
        Ok(opened) => (opened.map(Box::new), None),
        Err(failure) => (None, Some(failure)),
    };
    let warnings = plan.guard_reads_before_lock().into_iter().collect();
    let reply = TransactResponse { warnings, ..TransactResponse::default() };
    let function = plan.past.function.clone();
    let mut request = Request { task, plan: &plan, reply, left: None, contest, opened, function };
    let mut result = match refusal {
        Some(failure) => Err(failure),
        None => request.serve().await,
    };
    let is_in_tokens = request.function.is_some() || plan.resume.is_some();
    match &result {
        Err(failure) if is_in_tokens => result = Box::pin(request.fail_step(failure.clone())).await,
        // A duplicate may be what has taken the last item.
        Err(failure)
            if [additions::OUT_OF_RANGE, sets::MEMBER_EXISTS].contains(&&*failure.reason) =>
        {
            result = Box::pin(request.lose_lock(failure.clone())).await
        }
        _ => {}
    }
    if let Some(lost) = result.as_ref().err().and_then(locks::as_lost) {
        result = Box::pin(request.lose_lock(lost)).await;
    }
    // An earlier copy of the request may be what has handled the message.
    if let Err(lost) = &result
        && queue::refuses_receipt(lost)
        && plan.is_whole()
    {
        result = Box::pin(request.lose_lock(lost.clone())).await;
    }
    let Request { task, mut reply, mut left, mut contest, function, .. } = request;
    match &mut left {
        Some(left) => {
            left.contest = contest;
            let once = left.is_new.then(|| plan.once.clone());
            left.past = Past {
                once,
                after: std::mem::take(&mut plan.after),
                function,
                role: plan.role.take(),
            };
        }
        None => {
            let conflict =
                result.as_mut().err().filter(|why| why.error_code() == ErrorCode::Conflict);
            let has_lost = conflict.is_some();
            if let Some(conflict) = conflict {
                contest.report(&plan, function.is_some(), conflict);
            }
            task.state().end_contest(contest, has_lost);
        }
    }
    if let Err(mut failure) = result {
        if !matches!(plan.target, Target::Queue(_)) {
            name_acknowledged_message(&mut failure);
        }
        sets::name_set(&mut failure);
        task.caller.hide_foreign_key(&mut failure);
        // These codes say that nothing took effect, which only an outcome can say of the first copy.
        if plan.is_repeated()
            && failure.error_code().is_retryable()
            && matches!(reply.state(), State::None | State::Running)
        {
            failure.code = ErrorCode::OutcomeUnknown.name().to_owned();
        }
        if failure.error_code() == ErrorCode::OutcomeUnknown {
            reply.set_state(State::Unknown);
        }
        reply.warnings.clear();
        (reply.error, reply.results) = (Some(failure), Vec::new());
    }
    let mut next_id = None;
    // Two copies of a client's memory would use the same id.
    if plan.wants_id && !task.shared.node.is_ephemeral {
        reply.next_id = task.state().new_id();
        next_id = name_of(&reply.next_id).and_then(|id| task.caller.stored_id(&id)).ok();
    }
    Done { response: reply, left, next_id }
}

impl Request<'_> {
    async fn serve(&mut self) -> Result<(), Failure> {
        let plan = self.plan;
        // A beginning catches up by itself.
        let begins = matches!(plan.target, Target::New(_) | Target::Resumed);
        if !plan.is_caught_up && !begins {
            Box::pin(self.task.catch_up(&plan.after)).await?;
        }
        if plan.is_fresh {
            Box::pin(self.refresh()).await?;
        } else if plan.is_lagging {
            // Unlike `fresh`, this binds neither the later reads nor the later functions.
            Box::pin(self.task.refresh()).await?;
        }
        if let Some(side_commits) = &plan.side_commits {
            Box::pin(self.learn_side_commits(side_commits)).await?;
        }
        // A get is the most frequent request. The boxes keep the other futures out of its allocation.
        match &plan.target {
            Target::Lone => self.lone().await,
            Target::New(wait) => Box::pin(self.begin(*wait)).await,
            Target::Resumed => Box::pin(self.resume()).await,
            Target::Running { attempt, from_node } => {
                Box::pin(self.go_on(attempt, from_node.as_ref())).await
            }
            Target::Outcome { keep_open } => Box::pin(self.outcome(*keep_open)).await,
            Target::Lock(asked) => {
                self.reply.results.push(Box::pin(locks::serve(&mut self.task, plan, asked)).await?);
                Ok(())
            }
            Target::Watch(asked) => {
                self.reply.results.push(Box::pin(watch::serve(&mut self.task, asked)).await?);
                Ok(())
            }
            Target::LateResult(result) => {
                Box::pin(once::store_late(&self.task, &plan.once, result)).await
            }
            Target::Future(key, value) => {
                Box::pin(futures::write(&self.task, key, value)).await?;
                self.reply.results.push(Default::default());
                Ok(())
            }
            Target::Queue(asked) => {
                self.reply.results.push(Box::pin(queue::serve(&mut self.task, asked)).await?);
                Ok(())
            }
        }
    }

    /// Brings the node up to date. After a failure, a running attempt goes on.
    async fn refresh(&mut self) -> Result<(), Failure> {
        let refreshed = self.task.refresh().await;
        if refreshed.is_err() && matches!(self.plan.target, Target::Running { .. }) {
            self.reply.set_state(State::Running);
        }
        refreshed
    }

    async fn lone(&mut self) -> Result<(), Failure> {
        let mut work = Work::new(&self.task, None);
        let results = work.take(&self.plan.steps).await?;
        if work.has_writes() {
            let mut writes = work.into_writes();
            writes.extend(Box::pin(sets::segments_of_replaced(&self.task, &writes)).await);
            let token = self.task.put(None, writes).await?;
            self.committed(token.as_ref());
        }
        self.reply.results = results;
        Ok(())
    }

    async fn outcome(&mut self, keep_open: bool) -> Result<(), Failure> {
        let id = self.plan.once.id.as_deref().ok_or_else(mismatch)?;
        let (id, found) = self.task.outcome(id, keep_open).await?;
        self.reply.id = id;
        match found {
            Found::Committed(token) => self.committed(token.as_ref()),
            Found::Aborted => self.reply.set_state(State::Aborted),
            Found::Open | Found::Running(_) => {}
        }
        Ok(())
    }

    /// Serves a request that begins an attempt, in its turn.
    async fn begin(&mut self, wait: Duration) -> Result<(), Failure> {
        let plan = self.plan;
        let mut subjects = Vec::new();
        if let Some(id) = plan.once.chosen_id().filter(|_| !self.task.caller.is_read_only()) {
            subjects.push(Subject::Id(self.task.caller.stored_id(&name_of(id)?)?));
        }
        let mut patience = self.task.now().elapsed + wait;
        if plan.is_whole() {
            patience = patience.max(self.task.asked_at + self.task.shared.node.request_timeout / 4);
        }
        let turn = self.task.take_turn(subjects, patience).await;
        if !wait.is_zero() {
            self.task.restart_deadline();
        }
        let result = self.try_until_done().await;
        match &mut self.left {
            Some(left) => left.turn = Some(turn),
            None => self.task.state().leave(turn),
        }
        result
    }

    async fn try_until_done(&mut self) -> Result<(), Failure> {
        let mut tries = 0;
        loop {
            self.reply = TransactResponse::default();
            let Err(failure) = self.try_once().await else { return Ok(()) };
            let code = failure.error_code();
            tries += usize::from(code != ErrorCode::Conflict);
            let is_worth_a_try = match code {
                // The next beginning answers with the replay.
                ErrorCode::AlreadyCommitted => tries == 1 && !self.reply.replayed,
                // The reads of the earlier functions would be the same.
                _ if self.plan.resume.is_some() => false,
                ErrorCode::Conflict | ErrorCode::Aborted => {
                    self.plan.is_whole()
                        && tries < TRIES_MAX
                        && self.task.now().elapsed < self.task.last_round_at()
                }
                _ => false,
            };
            if !is_worth_a_try {
                return Err(failure);
            }
        }
    }

    async fn try_once(&mut self) -> Result<(), Failure> {
        let plan = self.plan;
        let (id, found, early) = match remembered::begin(&self.task, plan).await? {
            Beginning::Usual(begun) => begun,
            Beginning::Remembered(name, token) => {
                self.reply.id = plan.once.id.clone().unwrap_or_default();
                return self.replay(&name, Some(token)).await;
            }
        };
        let attempt = match found {
            Found::Running(attempt) => attempt,
            // The first copy of this request has left nothing to repeat, and reading again does no harm.
            Found::Committed(_) if plan.once.is_generated && plan.is_whole() && !self.writes() => {
                running(self.task.begin_new(&plan.after).await?.1)?
            }
            Found::Committed(token) => {
                let name = name_of(&id)?;
                self.reply.id = id;
                return self.replay(&name, token).await;
            }
            Found::Aborted | Found::Open => return Err(mismatch()),
        };
        if self.contest.retry.is_none() {
            let retry = self.task.state().take_loss(plan, &id, self.task.caller.connection);
            self.contest.retry = retry.map(Box::new);
        }
        self.reply.id = id;
        if plan.resume.is_some() {
            // Only an id that has taken effect meanwhile comes here twice, and its second beginning is a replay.
            let opened = self.opened.take().ok_or_else(mismatch)?;
            Box::pin(self.inherit(&attempt, *opened)).await?;
        }
        self.name(&attempt);
        // A whole request may be tried again here, and then nothing of it began earlier.
        if !plan.age.is_zero() && !plan.is_whole() && plan.resume.is_none() {
            let txn = attempt.stored.clone();
            let age = plan.age;
            self.task.consult(move |_, node| node.backdate(&txn, age)).await;
        }
        self.contest.enter(&self.task, plan, &attempt, true).await;
        if let Some(early) = early.filter(|_| !self.contest.has_rivals()) {
            self.task.use_look_up(&attempt, early).await;
        }
        let mut work = Work::new(&self.task, Some(&attempt.stored));
        if let Some(key) = plan.chained_key(&self.task) {
            let txn = attempt.stored.clone();
            work.followed = self.task.consult(move |now, node| node.follow(now, &txn, key)).await;
        }
        let taken = async {
            if let Some(failure) = checks::earlier_failure(&self.task, plan, &attempt).await? {
                self.reply.replayed = true;
                return Err(failure);
            }
            take_steps(
                &self.task,
                plan,
                &attempt,
                self.function.as_deref(),
                &mut work,
                &mut self.reply,
            )
            .await
        };
        let Err(failure) = taken.await else { return self.end(&attempt, true).await };
        let failed_step = work.failed_step.and_then(|at| plan.steps.get(at));
        if let Some(Step::Check(check)) = failed_step.filter(|_| plan.is_whole()) {
            self.give_up(&attempt).await;
            self.reply.attempt.clear();
            return Err(checks::confirm(&self.task, plan, &attempt, check).await);
        }
        let failure = self.confirmed(&attempt, failed_step, failure).await;
        self.give_up(&attempt).await;
        self.reply.attempt.clear();
        Err(failure)
    }

    /// The failure of a step, or a conflict if the step has failed on an outdated value.
    async fn confirmed(&self, attempt: &Attempt, step: Option<&Step>, failure: Failure) -> Failure {
        let Some(key) = step.and_then(Step::guarded_key) else { return failure };
        self.task.confirm_read(attempt, &key).await.err().unwrap_or(failure)
    }

    fn writes(&self) -> bool {
        self.plan.steps.iter().any(Step::writes)
    }

    /// Serves a request of a running attempt.
    async fn go_on(&mut self, attempt: &Attempt, from: Option<&Address>) -> Result<(), Failure> {
        if let Some(node) = from
            && let Err(failure) = self.task.continue_from(attempt, node).await
        {
            let is_over =
                matches!(failure.error_code(), ErrorCode::Aborted | ErrorCode::AlreadyCommitted);
            return match is_over && self.plan.is_repeated() {
                true => self.tell_outcome(attempt, failure).await,
                false => Err(failure),
            };
        }
        if from.is_some() || matches!(self.plan.end, End::HandOn(_)) {
            self.name(attempt);
        }
        if from.is_some() && !self.plan.is_fresh {
            // The node on which the attempt began was up to date. This node may not be.
            let txn = attempt.stored.clone();
            if self.task.consult(move |_, node| node.demands(&txn)).await.reads_fresh {
                self.refresh().await?;
            }
        }
        if self.plan.confirms {
            return self.confirm(attempt).await;
        }
        let End::Commit(commit) = &self.plan.end else { return self.step_and_end(attempt).await };
        if self.plan.steps.is_empty() && commit.tokens.is_none() {
            return self.step_and_end(attempt).await;
        }
        let subjects = vec![Subject::Commit(attempt.stored.clone())];
        let until = self.task.asked_at + self.task.shared.node.request_timeout;
        let turn = self.task.take_turn(subjects, until).await;
        let result = match self.task.now().elapsed >= until && self.plan.is_repeated() {
            true => Err(refused(&Refusal::Undecided)),
            false => self.step_and_end(attempt).await,
        };
        self.task.state().leave(turn);
        result
    }

    /// Serves a request that asks whether the reasons of a failure stand.
    async fn confirm(&mut self, attempt: &Attempt) -> Result<(), Failure> {
        let plan = self.plan;
        let reads = match self.level_of(attempt).await {
            Isolation::ReadAtomic => Ok(()),
            level => self.task.confirm_reads(attempt, level).await,
        };
        // The id comes second: the commit of a duplicate may be what has made the reads outdated.
        let failure = match self.task.outcome_beside(attempt, &plan.once).await {
            Ok((id, Found::Committed(token))) => {
                self.give_up(attempt).await;
                let name = id.as_deref().map_or(Ok(attempt.name.clone()), name_of)?;
                self.reply.id = id.unwrap_or_default();
                return self
                    .decided(&Attempt { name, ..attempt.clone() }, Verdict::Committed(token))
                    .await;
            }
            Ok(_) => reads.err(),
            Err(unknown) => reads.err().or(Some(unknown)),
        };
        let Some(mut failure) = failure else { return self.end(attempt, false).await };
        if failure.error_code() == ErrorCode::Conflict {
            self.before_commit(attempt).await;
            self.contest.note_failure(&self.task, attempt, &failure);
        } else if failure.error_code() == ErrorCode::OutcomeUnknown {
            // That code would say that this attempt may have committed.
            failure.code = ErrorCode::StoreUnavailable.name().to_owned();
        }
        self.give_up(attempt).await;
        Err(failure)
    }

    /// The level of an attempt. Since the plan was made, it may have come from another node, or joined further tokens.
    async fn level_of(&self, attempt: &Attempt) -> Isolation {
        let txn = attempt.stored.clone();
        self.plan.level.with(&self.task.consult(move |_, node| node.demands(&txn)).await).in_force()
    }

    /// Waits until earlier requests of the attempt have taken their steps. The turn must be left.
    async fn wait_for_earlier_steps(&self, attempt: &Attempt) -> Result<Option<Turn>, Failure> {
        let plan = self.plan;
        // A single read is one event of the node. It can wait for the store beside other requests, unless the door adds to it.
        let is_one_read =
            matches!(&plan.steps[..], [step] if step.reads()) && !self.has_additions(attempt);
        let has_steps = !plan.steps.is_empty() && !is_one_read;
        if !has_steps && !matches!(plan.end, End::Commit(_) | End::HandOn(_)) {
            return Ok(None);
        }
        let turn = self.task.line_up(Subject::Steps(attempt.stored.clone()));
        if self.task.state().is_first(&turn) {
            return Ok(Some(turn));
        }
        // The requests wait for the store together, so that their turns are short. A failure shows again in the step.
        let keys: Vec<Key> = plan.steps.iter().filter_map(Step::guarded_key).collect();
        let _ = self.task.get(None, keys).await;
        let until = self.task.asked_at + self.task.shared.node.request_timeout;
        if self.task.wait_for_turn(&turn, until).await {
            return Ok(Some(turn));
        }
        self.task.state().leave(turn);
        let why = "earlier requests of this transaction have taken too long; nothing of this one was done";
        Err(Failure::new(ErrorCode::Overloaded, "late", why))
    }

    fn has_additions(&self, attempt: &Attempt) -> bool {
        let state = self.task.state();
        state.additions.has(&attempt.stored) || state.merges.has(&attempt.stored)
    }

    async fn step_and_end(&mut self, attempt: &Attempt) -> Result<(), Failure> {
        let plan = self.plan;
        let turn = self.wait_for_earlier_steps(attempt).await;
        let mut turn = turn.inspect_err(|_| self.reply.set_state(State::Running))?;
        self.contest.enter(&self.task, plan, attempt, false).await;
        let mut work = Work::new(&self.task, Some(&attempt.stored));
        let function = self.function.as_deref();
        let taken =
            take_steps(&self.task, plan, attempt, function, &mut work, &mut self.reply).await;
        // The end goes to the node before the next request runs. With additions it reads first, and so keeps the turn.
        let kept = turn.take_if(|_| taken.is_ok() && self.has_additions(attempt));
        turn.into_iter().for_each(|turn| self.task.state().leave(turn));
        let Err(failure) = taken else {
            let ended = self.end(attempt, false).await;
            kept.into_iter().for_each(|turn| self.task.state().leave(turn));
            return ended;
        };
        let has_written = work.has_written;
        let failed_step = work.failed_step.and_then(|at| plan.steps.get(at));
        let failure = self.confirmed(attempt, failed_step, failure).await;
        let code = failure.error_code();
        let is_committing = failure.reason == Refusal::Committing.label();
        let is_over = matches!(code, ErrorCode::Aborted | ErrorCode::AlreadyCommitted);
        match &plan.end {
            End::Commit(commit)
                if (is_over || is_committing) && (commit.is_repeated || plan.steps.is_empty()) =>
            {
                self.reply.results.clear();
                // Without the steps, a commit may only join one that is under way.
                return match is_committing {
                    true => self.commit(attempt, commit).await,
                    false => self.tell_outcome(attempt, failure).await,
                };
            }
            End::Commit(_) if code == ErrorCode::AlreadyCommitted => {
                if let Verdict::Committed(token) = self.task.abort(attempt).await?
                    && attempt.has_lost_to(token.as_ref())
                {
                    return self.replay(&attempt.name, token).await;
                }
            }
            // The node has not ended an attempt for which the door has found a staged value lost.
            _ if code == ErrorCode::Aborted && self.function.is_some() => {
                self.give_up(attempt).await
            }
            _ if code == ErrorCode::Aborted => self.reply.set_state(State::Aborted),
            _ if is_over || is_committing => {}
            // Nothing may take effect of an attempt that has a part of the steps, or an outdated read.
            _ if has_written || code == ErrorCode::Conflict => self.give_up(attempt).await,
            _ => self.reply.set_state(State::Running),
        }
        Err(failure)
    }

    /// Answers a commit whose attempt is over, as `failure` says. An abort tells the outcome, and commits nothing.
    async fn tell_outcome(&mut self, attempt: &Attempt, failure: Failure) -> Result<(), Failure> {
        let verdict = match self.task.abort(attempt).await? {
            Verdict::Aborted(_) if failure.error_code() == ErrorCode::Aborted => {
                Verdict::Aborted(failure)
            }
            verdict => verdict,
        };
        self.decided(attempt, verdict).await
    }

    /// Aborts an attempt after a failure, which stays the cause that the client learns.
    async fn give_up(&mut self, attempt: &Attempt) {
        let is_aborted = !self.must_spare_id(attempt).await
            && matches!(self.task.abort(attempt).await, Ok(Verdict::Aborted(_)));
        self.reply.set_state(if is_aborted { State::Aborted } else { State::None });
    }

    async fn end(&mut self, attempt: &Attempt, is_new: bool) -> Result<(), Failure> {
        let plan = self.plan;
        match &plan.end {
            End::Commit(commit) => self.commit(attempt, commit).await,
            End::Abort { keeps_open } => self.abort(attempt, *keeps_open).await,
            End::HandOn(Some(seal)) => Box::pin(self.seal(attempt, seal)).await,
            End::None | End::HandOn(None) => {
                if matches!(plan.end, End::HandOn(_))
                    && let Err(failure) =
                        Box::pin(additions::apply_now(&self.task, &attempt.stored)).await
                {
                    self.give_up(attempt).await;
                    return Err(failure);
                }
                self.reply.set_state(State::Running);
                self.left = Some(LeftRunning {
                    attempt: attempt.stored.clone(),
                    is_new,
                    once: plan.once.names_work().then(|| plan.once.clone()),
                    demands: Demands {
                        reads_fresh: is_new && plan.is_fresh,
                        remember: plan.once.remember,
                        ..plan.level.demands()
                    },
                    turn: None,
                    contest: Contest::default(),
                    past: Past::default(),
                });
                Ok(())
            }
        }
    }

    async fn before_commit(&mut self, attempt: &Attempt) {
        if self.function.is_some() {
            self.contest.take_over(&self.task, attempt);
        }
        self.contest.before_commit(&self.task, self.plan, attempt).await;
    }

    async fn commit(&mut self, attempt: &Attempt, commit: &Commit) -> Result<(), Failure> {
        self.before_commit(attempt).await;
        // The node adds a higher level by itself, but it cannot take the default back.
        let level = match self.plan.level.is_named {
            true => self.plan.level.asked,
            false => self.level_of(attempt).await,
        };
        let has_additions = self.has_additions(attempt);
        let adders = sets::confirm_adders(&self.task, &attempt.stored, level, has_additions);
        if let Err(failure) = Box::pin(adders).await {
            let verdict = additions::give_up(&self.task, attempt, failure).await?;
            return self.decided(attempt, verdict).await;
        }
        Box::pin(sets::end_segments(&self.task, &attempt.stored)).await;
        let is_one_merge = self.plan.is_whole() && matches!(self.plan.steps[..], [Step::Merge(_)]);
        let verdict = match additions::Deferred::take(&self.task, &attempt.stored, is_one_merge) {
            Some(deferred) => {
                Box::pin(additions::commit(&self.task, attempt, commit, level, deferred)).await?
            }
            None => self.task.commit(attempt, commit, level).await?,
        };
        if let Verdict::Aborted(failure) = &verdict {
            self.contest.note_failure(&self.task, attempt, failure);
        }
        self.decided(attempt, verdict).await
    }

    async fn decided(&mut self, attempt: &Attempt, verdict: Verdict) -> Result<(), Failure> {
        match verdict {
            Verdict::Committed(token) if attempt.has_lost_to(token.as_ref()) => {
                self.replay(&attempt.name, token).await
            }
            Verdict::Committed(token) => {
                self.committed(token.as_ref());
                Ok(())
            }
            Verdict::Aborted(failure) => {
                self.reply.set_state(State::Aborted);
                Err(failure)
            }
        }
    }

    async fn replay(
        &mut self,
        name: &TransactionId,
        token: Option<SessionToken>,
    ) -> Result<(), Failure> {
        self.committed(token.as_ref());
        self.reply.replayed = true;
        self.reply.attempt.clear();
        // A commit may have taken longer than a read is allowed to.
        self.task.restart_deadline();
        let header = Box::pin(self.header_of_first_id()).await;
        let fingerprint = header.map(|header| header.fingerprint).unwrap_or_default();
        let (result, results) =
            once::replay(&self.task, self.plan, fingerprint, name, token.as_ref()).await?;
        (self.reply.result, self.reply.results) = (Some(result), results);
        Ok(())
    }

    fn committed(&mut self, token: Option<&SessionToken>) {
        self.reply.set_state(State::Committed);
        if let Some(token) = token.filter(|token| token.at != SessionToken::NOTHING) {
            self.reply.token = tokens::encode(token).into();
            self.reply.timestamp_ns = token.at.0;
        }
    }

    /// Tells the client how to name an attempt.
    fn name(&mut self, attempt: &Attempt) {
        let node = &self.task.shared.node.address;
        self.reply.attempt = with_nonce(attempt.name.as_str(), &attempt.stored);
        self.reply.node = node.to_string();
        if self.task.caller.is_remote {
            self.reply.attempt.extend(["@", node]);
        }
    }
}

fn running(found: Found) -> Result<Attempt, Failure> {
    if let Found::Running(attempt) = found { Ok(attempt) } else { Err(mismatch()) }
}
