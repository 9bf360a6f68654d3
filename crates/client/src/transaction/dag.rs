//! One transaction over several functions: a function goes on from tokens, and ends in a token or commits.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::SeqCst;

use aft_api::v1::transact_request::End;
use aft_api::v1::{self, TransactRequest, TransactResponse};

use super::{Mode, Phase, Progress, Transaction, cancelled};
use crate::{Client, Error, ErrorCode, Once, SessionToken, Token};

impl Client {
    /// Goes on with the transaction of earlier functions, on any sidecar of the same store. Several tokens of parallel functions
    /// join their branches. End the function with [`Transaction::hand_on`].
    ///
    /// The function sees the writes in its tokens and no others. So it may run several times, and only the run whose token goes on
    /// counts. Dropping the transaction aborts all functions, unless [`Transaction::keep_open`] was called.
    pub async fn step(&self, tokens: &[Token]) -> Result<Transaction, Error> {
        self.resume(tokens, false).await
    }

    /// Like [`step`](Self::step), for the last function. End it with [`Transaction::commit`].
    pub async fn join(&self, tokens: &[Token]) -> Result<Transaction, Error> {
        self.resume(tokens, true).await
    }

    async fn resume(&self, tokens: &[Token], is_last: bool) -> Result<Transaction, Error> {
        let is_of_one = |first: &&Token| tokens.iter().all(|token| token.attempt == first.attempt);
        let Some(first) = tokens.first().filter(is_of_one) else {
            return Err(Error::new(
                ErrorCode::Invalid,
                "the tokens must be of one try of one transaction",
            ));
        };
        if self.owner.is_some() {
            let why = "a client with an owner takes no tokens: use the owner's bearer token";
            return Err(Error::new(ErrorCode::Unsupported, why));
        }
        let reply = match first.waits_on {
            None => self.ask(self.resumption(tokens, is_last)).await?,
            Some(_) => self.take_from_nodes(first, tokens).await?,
        };
        if reply.replayed {
            return Err(Error::already_committed(SessionToken::of(&reply.token)));
        }
        let isolation = tokens.iter().map(|token| token.isolation).max().unwrap_or_default();
        let once = Once::default().isolation(isolation);
        let (mut progress, place) =
            (Progress::new(v1::Once::default(), isolation), OnceLock::new());
        progress.begun(&place, &reply);
        let mode = if first.waits_on.is_some() { Mode::Stepwise } else { Mode::Resumed };
        Ok(Transaction::new(self, &once, mode, place, progress))
    }

    fn resumption(&self, tokens: &[Token], is_last: bool) -> TransactRequest {
        let texts = tokens.iter().map(Token::to_string).collect();
        // A fresh function reads the newest versions, as the last one does.
        let resume = Some(v1::Resume {
            tokens: texts,
            is_alone: is_last || self.is_fresh,
            ..v1::Resume::default()
        });
        TransactRequest { resume, fresh: self.is_fresh, ..TransactRequest::default() }
    }

    async fn take_from_nodes(
        &self,
        first: &Token,
        tokens: &[Token],
    ) -> Result<TransactResponse, Error> {
        let mut reply =
            TransactResponse { attempt: first.attempt.clone(), ..TransactResponse::default() };
        for upstream in tokens.iter().filter_map(|token| token.waits_on.as_ref()) {
            reply.node = self.continue_from(&first.attempt, upstream).await?;
        }
        Ok(reply)
    }
}

impl Transaction {
    /// Ends this function, and returns the token for the next ones. Its text has at most 6,000 characters.
    pub async fn hand_on(&self) -> Result<Token, Error> {
        self.hand_on_within(0).await
    }

    /// Like [`hand_on`](Self::hand_on), with a token of up to 1,000 to 4,194,304 characters. What does not fit waits in the store.
    pub async fn hand_on_within(&self, chars_max: u32) -> Result<Token, Error> {
        let mut progress = self.0.progress.lock().await;
        if self.0.doubtful_writes.load(SeqCst) > 0 {
            progress.fail(cancelled());
        }
        self.check_open(&progress)?;
        let (end, seal) =
            (Some(End::HandOn(v1::Mark {})), Some(v1::Seal { chars_max, insists: false }));
        let request = TransactRequest { end, seal, ..self.request(&mut progress, None) };
        progress.phase = Phase::Failed(cancelled());
        let reply = self.noted(self.exchange(request).await).await?;
        progress.begun(&self.0.place, &reply);
        progress.phase =
            Phase::Failed(Error::new(ErrorCode::Invalid, "the transaction was handed on"));
        // The next function goes on, so dropping this one must not abort.
        self.0.is_aborted.store(true, SeqCst);
        if reply.next_token.is_empty() {
            let Progress { name, isolation, .. } = &*progress;
            return Ok(Token::on_node(self.attempt(), &reply.node, &name.id, *isolation));
        }
        reply.next_token.parse()
    }

    /// Lets a drop end only this run of the function, so that a platform can run it again with the same tokens.
    pub fn keep_open(&self) {
        self.0.keeps_open.store(true, SeqCst);
    }
}
