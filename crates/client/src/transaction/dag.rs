//! One transaction over several functions: a function goes on from tokens, and ends in a token or commits.

use std::sync::atomic::Ordering::SeqCst;

use aft_api::v1::transact_request::End;
use aft_api::v1::{self, State, TransactRequest};

use super::{Mode, Phase, Progress, Running, Transaction, cancelled};
use crate::chain::ChainStep;
use crate::retries::{Refusal, Retries};
use crate::{Client, Error, ErrorCode, Isolation, Once, SessionToken, Token};

impl Client {
    /// Goes on with the transaction of earlier functions, on any sidecar of the same store. Several tokens of parallel functions
    /// join their branches. End the function with [`Transaction::hand_on`].
    ///
    /// The function sees the writes in its tokens and no others. So it may run several times, and only the run whose token goes on
    /// counts. Dropping the transaction aborts all functions, unless [`Transaction::keep_open`] was called.
    ///
    /// This step has no name. [`next_step`](Self::next_step) has the safer defaults.
    pub async fn step(&self, tokens: &[Token]) -> Result<Transaction, Error> {
        self.resume(tokens, false).await
    }

    /// Like [`step`](Self::step), for the last function. End it with [`Transaction::commit`].
    pub async fn join(&self, tokens: &[Token]) -> Result<Transaction, Error> {
        self.resume(tokens, true).await
    }

    async fn resume(&self, tokens: &[Token], is_last: bool) -> Result<Transaction, Error> {
        let is_of_one = |first: &&Token| tokens.iter().all(|token| token.attempt == first.attempt);
        if tokens.first().filter(is_of_one).is_none() {
            return Err(Error::new(
                ErrorCode::Invalid,
                "the tokens must be of one try of one transaction",
            ));
        }
        let step = ChainStep { name: String::new(), tokens: tokens.into(), is_last };
        self.begin_step(Mode::Stepwise, &Once::default(), step).await
    }
}

impl Transaction {
    /// Ends this function, and returns the token for the next ones. Its text has at most 2,000 characters, or 6,000 if the step has no name.
    pub async fn hand_on(&self) -> Result<Token, Error> {
        self.hand_on_within(0).await
    }

    /// Like [`hand_on`](Self::hand_on), with a token of up to 1,000 to 4,194,304 characters. What does not fit waits in the store.
    pub async fn hand_on_within(&self, chars_max: u32) -> Result<Token, Error> {
        let mut progress = self.0.progress.lock().await;
        if self.0.doubtful_writes.load(SeqCst) > 0 {
            progress.fail(cancelled());
        }
        let is_named = self.0.once.step.as_ref().is_some_and(ChainStep::is_named);
        if is_named && !self.0.callbacks.is_empty() {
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

    /// Lets a drop end only this run of the function, so that a platform can run it again with the same tokens.
    pub fn keep_open(&self) {
        self.0.keeps_open.store(true, SeqCst);
    }

    /// Ends the transaction without effect, and its work does not run again. In a named step or after tokens, no attempt of the
    /// id that has begun before can commit afterwards. If a duplicate has committed first, the error is [`ErrorCode::AlreadyCommitted`].
    ///
    /// Above read-atomic, [`Client::run_once`] and [`Client::finish`] first check the reads, and run the work again if one is outdated.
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
        if !is_running || !self.0.is_of_run_once() || progress.isolation == Isolation::ReadAtomic {
            return Ok(());
        }
        let request = TransactRequest {
            attempt: self.attempt().to_owned(),
            confirm: true,
            isolation: progress.isolation.into(),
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
