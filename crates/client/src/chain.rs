//! Named steps: the functions of a chain, each with the defaults that a platform's retries need.

use std::sync::Arc;

use aft_api::v1::{self, TransactRequest};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::transaction::{Beginning, Mode};
use crate::{Client, Done, Error, Once, SessionToken, Token, Transaction};

/// The place of a function in a chain.
#[derive(Debug, Clone)]
pub(crate) struct ChainStep {
    pub(crate) name: String,
    /// The tokens of the functions before this one. Empty for the first function.
    pub(crate) tokens: Arc<[Token]>,
    pub(crate) is_last: bool,
}

impl ChainStep {
    fn named(name: &str, tokens: &[Token], is_last: bool) -> Result<Self, Error> {
        if name.is_empty() {
            return Err(Error::invalid("name", "the name of the step is empty"));
        }
        Ok(Self { name: name.to_owned(), tokens: tokens.into(), is_last })
    }

    fn later(name: &str, tokens: &[Token], is_last: bool) -> Result<Self, Error> {
        if tokens.is_empty() {
            return Err(Error::invalid(
                "token",
                "the step needs the tokens of the steps before it",
            ));
        }
        Self::named(name, tokens, is_last)
    }

    /// Whether the step may prefer the versions on which branches agree.
    pub(crate) fn is_in_middle(&self) -> bool {
        !self.tokens.is_empty() && !self.is_last
    }

    pub(crate) fn function(&self) -> v1::Function {
        v1::Function { name: self.name.clone(), ..v1::Function::default() }
    }

    /// The first request of a later function, without steps.
    pub(crate) fn resumption(&self, client: &Client, once: &Once) -> TransactRequest {
        let fresh = once.is_fresh || client.is_fresh;
        // A fresh function reads the newest versions, as the last one does.
        let is_alone = self.is_last || fresh;
        let resume = v1::Resume {
            tokens: self.tokens.iter().map(Token::to_string).collect(),
            is_alone,
            session: client.session_with(&once.options.after),
            session_times: (!is_alone).then(|| client.session.lock().times()),
        };
        TransactRequest {
            resume: Some(resume),
            function: Some(self.function()),
            isolation: once.options.isolation.named(),
            fresh,
            tries: once.tries,
            ..TransactRequest::default()
        }
    }
}

impl Client {
    /// Begins a chain with a named step. `once` needs an id. End the step with [`Transaction::hand_on`].
    ///
    /// Dropping a named step leaves the transaction open for the platform's retry, and [`Transaction::abort`] ends it. If the
    /// id has taken effect, the error is [`AlreadyCommitted`](crate::ErrorCode::AlreadyCommitted).
    pub async fn first_step(&self, name: &str, once: &Once) -> Result<Transaction, Error> {
        if once.options.id.is_none() {
            return Err(Error::invalid("id", "the first step of a chain needs an id"));
        }
        self.begin_step(once, ChainStep::named(name, &[], false)?).await
    }

    /// Goes on with a chain in a named step, on any sidecar of the same store. Several tokens join their branches.
    ///
    /// The join fails with [`Conflict`](crate::ErrorCode::Conflict) if branches have overlapped on a key (`parallel_writes`), or if two parallel
    /// runs have one name (`duplicate_step`).
    pub async fn next_step(&self, name: &str, tokens: &[Token]) -> Result<Transaction, Error> {
        let step = ChainStep::later(name, tokens, false)?;
        self.begin_step(&Once::default(), step).await
    }

    /// Runs the last step of a chain as [`run_once`](Self::run_once) does. A duplicate gets the same result. If only the reads of
    /// `work` conflict, `work` runs again. After an error of `work`, the tokens stay good.
    ///
    /// The first step has named the work. So `once` has no id here, but may have a lock, keys, a level and a time for retries.
    pub async fn finish<T, E, W>(
        &self,
        name: &str,
        tokens: &[Token],
        once: &Once,
        work: impl Fn(Transaction) -> W,
    ) -> Result<Done<T>, E>
    where
        T: Serialize + DeserializeOwned,
        E: From<Error>,
        W: Future<Output = Result<T, E>>,
    {
        if once.name()? != v1::Once::default() || once.wait_ms.is_some() {
            let why = "only the first step takes an id, an operation, a fingerprint and a wait";
            return Err(Error::invalid("id", why).into());
        }
        self.run_once(&once.in_step(ChainStep::later(name, tokens, true)?), work).await
    }

    async fn begin_step(&self, once: &Once, step: ChainStep) -> Result<Transaction, Error> {
        let beginning = self.begin_in(Mode::Batched, &once.in_step(step), once.name()?).await;
        match beginning.map_err(|refusal| refusal.error)? {
            Beginning::Running(transaction) => Ok(transaction),
            Beginning::Replay(reply) => {
                Err(Error::already_committed(SessionToken::of(&reply.token)))
            }
        }
    }

    /// How many commits the session has got so far.
    pub(crate) fn session_changes(&self) -> u64 {
        self.session.lock().changes
    }

    /// The field of a running step, if this client has committed since `changes`.
    pub(crate) fn side_commits_since(&self, changes: u64) -> Option<v1::SideCommits> {
        let mut session = self.session.lock();
        (session.changes > changes).then(|| v1::SideCommits {
            session: session.tokens().map(SessionToken::bytes).collect(),
            session_times: Some(session.times()),
            checked_keys: Vec::new(),
        })
    }
}
