//! One transaction over several functions: how a step ends in a token, or aborts.

use std::sync::atomic::Ordering::SeqCst;

use aft_api::v1::transact_request::End;
use aft_api::v1::{self, State, TransactRequest};

use super::{Mode, Phase, Progress, Running, Transaction, cancelled};
use crate::retries::{Refusal, Retries};
use crate::{Error, ErrorCode, SessionToken, Token};

impl Transaction {
    /// Ends a step of a chain, and returns the token for the next ones. Its text has at most 2,000 characters.
    pub async fn hand_on(&self) -> Result<Token, Error> {
        self.hand_on_within(0).await
    }

    /// Like [`hand_on`](Self::hand_on), with a token of up to 1,000 to 4,194,304 characters. What does not fit waits in the store.
    pub async fn hand_on_within(&self, chars_max: u32) -> Result<Token, Error> {
        if self.0.once.step.is_none() {
            let why = "only a step of a chain can be handed on: begin it with first_step";
            return Err(Error::invalid("name", why));
        }
        let mut progress = self.0.progress.lock().await;
        if self.0.doubtful_writes.load(SeqCst) > 0 {
            progress.fail(cancelled());
        }
        if !self.0.callbacks.is_empty() {
            let why = "a callback cannot travel with a token: use it in finish, or use emit";
            progress.fail(Error::invalid("on_commit", why));
        }
        self.check_open(&progress)?;
        let (end, seal) =
            (Some(End::HandOn(v1::Mark {})), Some(v1::Seal { chars_max, insists: false }));
        let side_commits = self.side_commits(&progress);
        let request =
            TransactRequest { end, seal, side_commits, ..self.request(&mut progress, None) };
        progress.phase = Phase::Failed(cancelled());
        let reply = self.noted(self.exchange(request).await).await?;
        progress.begun(&self.0.place, &reply);
        progress.phase =
            Phase::Failed(Error::new(ErrorCode::Invalid, "the transaction was handed on"));
        // The next function goes on, so dropping this one must not abort.
        self.0.is_aborted.store(true, SeqCst);
        reply.next_token.parse()
    }

    /// What the client has committed since this step began.
    pub(super) fn side_commits(&self, progress: &Progress) -> Option<v1::SideCommits> {
        self.0.client.side_commits_since(progress.session_changes?)
    }

    /// Ends the transaction without effect, and its work does not run again. In a step of a chain, no attempt of the
    /// id that has begun before can commit afterwards. If a duplicate has committed first, the error is [`ErrorCode::AlreadyCommitted`].
    ///
    /// Unless the level is read-atomic, [`run_once`](crate::Client::run_once) and [`finish`](crate::Client::finish)
    /// first check the reads, and run the work again if one is outdated.
    pub async fn abort(&self) -> Result<(), Error> {
        let mut progress = self.0.progress.lock().await;
        if matches!(progress.phase, Phase::Committing(_) | Phase::Committed(_)) {
            return self.check_open(&progress);
        }
        self.confirm_reads_if_retried(&mut progress).await?;
        let why = "the work has aborted its transaction [client]";
        progress.phase = Phase::Failed(Error::new(ErrorCode::Aborted, why));
        // If this call fails or is cancelled, the drop sends the abort once more.
        self.0.keeps_open.store(false, SeqCst);
        if self.0.place.get().is_some() {
            self.send_abort().await.inspect_err(|error| self.note(error.clone().into()))?;
        }
        progress.has_given_up = true;
        Ok(())
    }

    async fn confirm_reads_if_retried(&self, progress: &mut Progress) -> Result<(), Error> {
        let is_running = self.0.place.get().is_some() && matches!(progress.phase, Phase::Open);
        if !is_running || !self.0.is_of_run_once() || !progress.may_check_reads {
            return Ok(());
        }
        let request = TransactRequest {
            attempt: self.attempt().to_owned(),
            confirm: true,
            isolation: self.0.once.options.isolation.named(),
            ..TransactRequest::default()
        };
        // Whatever the answer is, this attempt must not commit.
        progress.fail(Error::new(ErrorCode::Aborted, "the reads of the work are not confirmed"));
        self.noted(self.exchange(request).await).await.map(drop)
    }

    /// Repeats the abort until the sidecar has confirmed it.
    async fn send_abort(&self) -> Result<(), Error> {
        let mut retries = Retries::of(&self.0.once, 0);
        loop {
            let reply = self.exchange(self.0.abortion(self.attempt())).await;
            let refusal = match reply.map_err(Refusal::from).and_then(Refusal::check) {
                Ok(reply) if reply.state() == State::Committed => {
                    return Err(Error::already_committed(SessionToken::of(&reply.token)));
                }
                Ok(_) => return Ok(()),
                Err(refusal) => refusal,
            };
            let code = refusal.error.code;
            let may_pass = code.is_retryable() || code == ErrorCode::OutcomeUnknown;
            if !may_pass || !retries.pause(&refusal).await {
                return Err(refusal.error);
            }
        }
    }
}

impl Running {
    /// Whether `run_once` or `finish` runs the work. Those calls retry the work, and store its result.
    pub(super) fn is_of_run_once(&self) -> bool {
        self.mode == Mode::Batched && self.once.step.as_ref().is_none_or(|step| step.is_last)
    }

    /// The request that aborts the attempt.
    pub(super) fn abortion(&self, attempt: &str) -> TransactRequest {
        TransactRequest {
            attempt: attempt.to_owned(),
            end: Some(End::Abort(v1::Mark {})),
            keep_open: self.keeps_open.load(SeqCst),
            function: self.once.function(),
            ..TransactRequest::default()
        }
    }
}
