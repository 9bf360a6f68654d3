//! What names work that takes effect once, and what the work returns.

use std::time::Duration;

use aft_api::v1::{
    self, ResultFormat, StoredResult, TransactRequest, TransactResponse, step::Step,
};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};

use crate::chain::ChainStep;
use crate::exact::survives_json;
use crate::exchange::checked_id;
use crate::{Client, Error, ErrorCode, Isolation, Lock, SessionToken};

/// The longest operation that a sidecar takes.
const OPERATION_BYTES_MAX: usize = 1_024;

/// How a transaction of [`Client::begin`] or [`Client::run`] runs.
#[derive(Debug, Clone)]
pub struct Options {
    /// Work under one id takes effect at most once, however often and wherever it runs. `None` for a new id.
    pub id: Option<String>,
    /// What the commit must guarantee. By default, the sidecar decides.
    pub isolation: Isolation,
    /// Commits that the transaction must see.
    pub after: Vec<SessionToken>,
    /// How long [`Client::run`] begins new attempts.
    pub within: Duration,
}

impl Default for Options {
    fn default() -> Self {
        let within = Duration::from_secs(30);
        Self { id: None, isolation: Isolation::Default, after: Vec::new(), within }
    }
}

/// Names work that takes effect once, and says how it runs. The default is work under a new id.
#[derive(Debug, Clone, Default)]
pub struct Once {
    pub(crate) options: Options,
    pub(crate) keys: Vec<String>,
    name: v1::Once,
    fence: Option<v1::Fence>,
    pub(crate) wait_ms: Option<u32>,
    pub(crate) is_fresh: bool,
    /// The number of failed tries. The sidecar's advice depends on it.
    pub(crate) tries: u32,
    pub(crate) step: Option<ChainStep>,
}

impl From<Options> for Once {
    fn from(options: Options) -> Self {
        Self { options, ..Self::default() }
    }
}

impl Once {
    /// Work under this id takes effect at most once, however often and wherever it runs.
    pub fn new(id: impl Into<String>) -> Self {
        Options { id: Some(id.into()), ..Options::default() }.into()
    }

    /// The same id takes effect once in each scope. Give each handler of an event a scope.
    pub fn scope(mut self, scope: impl Into<String>) -> Self {
        self.name.scope = scope.into();
        self
    }

    /// What the work is, such as the name of a function. If the id has taken effect as another operation, the error is
    /// [`ErrorCode::IdReused`].
    pub fn operation(mut self, operation: impl Into<String>) -> Self {
        let operation = operation.into();
        // All clients shorten a long name in this way, so they can replay each other's work.
        self.name.operation = match operation.len() {
            ..=OPERATION_BYTES_MAX => operation,
            _ => hex::encode(Sha256::digest(operation)),
        };
        self
    }

    /// The arguments of the work. If the id has taken effect with other arguments, the error is [`ErrorCode::IdReused`].
    pub fn fingerprint(mut self, arguments: impl AsRef<[u8]>) -> Self {
        // All clients send this digest, so they can replay each other's work.
        self.name.fingerprint = Bytes::copy_from_slice(&Sha256::digest(arguments));
        self
    }

    /// What the commit must guarantee. Without this call, the transaction has [`Isolation::Default`].
    pub fn isolation(mut self, isolation: Isolation) -> Self {
        self.options.isolation = isolation;
        self
    }

    /// Commits that the transaction must see.
    pub fn after(mut self, tokens: impl IntoIterator<Item = SessionToken>) -> Self {
        self.options.after.extend(tokens);
        self
    }

    /// Keys that the beginning reads. A get of these keys then needs no round trip.
    pub fn keys(mut self, keys: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.keys.extend(keys.into_iter().map(Into::into));
        self
    }

    /// How long a duplicate waits for the attempt that runs on the same node, at most 60 s. It then replaces that attempt.
    /// The default is 1 s in [`Client::run_once`] and [`Client::run`].
    pub fn wait(mut self, wait: Duration) -> Self {
        self.wait_ms = Some(u32::try_from(wait.as_millis()).unwrap_or(u32::MAX));
        self
    }

    /// The transaction sees each commit that was acknowledged before the call, as those of [`Client::fresh`] do.
    pub fn fresh(mut self) -> Self {
        self.is_fresh = true;
        self
    }

    /// The id protects, and its result stays, for at least this time, up to 366 days.
    pub fn remember(mut self, time: Duration) -> Self {
        self.name.remember_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX).max(1);
        self
    }

    /// The work commits only if the lock has had no later holder. Otherwise the error is [`ErrorCode::LockLost`].
    pub fn lock(self, lock: &Lock) -> Self {
        self.fence(lock.name(), lock.token())
    }

    /// Like [`lock`](Self::lock), for a lock that another process holds.
    pub fn fence(mut self, name: impl Into<String>, token: u64) -> Self {
        self.fence = Some(v1::Fence { name: name.into(), token });
        self
    }

    /// How long new attempts begin. The default is 30 s, and [`Duration::MAX`] is for ever.
    pub fn within(mut self, within: Duration) -> Self {
        self.options.within = within;
        self
    }

    /// The same work as a step of a chain.
    pub(crate) fn in_step(&self, step: ChainStep) -> Self {
        Self { step: Some(step), ..self.clone() }
    }

    /// Whether the transaction may be above read-atomic from its beginning. In a chain, another function may have raised it.
    pub(crate) fn may_check_reads(&self) -> bool {
        self.options.isolation != Isolation::ReadAtomic || self.step.is_some()
    }

    /// Whether a duplicate may run under the same id: one of the caller, or one in tokens.
    pub(crate) fn has_id(&self) -> bool {
        self.options.id.is_some() || self.step.is_some()
    }

    pub(crate) fn function(&self) -> Option<v1::Function> {
        self.step.as_ref().map(ChainStep::function)
    }

    /// The field `once` of the work's requests.
    pub(crate) fn name(&self) -> Result<v1::Once, Error> {
        if self.options.id.is_none() && !self.name.scope.is_empty() {
            return Err(Error::new(ErrorCode::Invalid, "a scope needs an id"));
        }
        if self.options.id.is_none() && self.name.remember_ms != 0 {
            return Err(Error::new(ErrorCode::Invalid, "remember needs an id"));
        }
        Ok(v1::Once { id: checked_id(self.options.id.as_deref())?, ..self.name.clone() })
    }

    /// The first step of each attempt, if the work runs under a lock.
    pub(crate) fn fence_step(&self) -> Option<Step> {
        self.fence.clone().map(Step::Fence)
    }

    /// The request that begins an attempt, without steps.
    pub(crate) fn beginning(&self, client: &Client, name: v1::Once) -> TransactRequest {
        if let Some(step) = self.step.as_ref().filter(|step| !step.tokens.is_empty()) {
            return step.resumption(client, self);
        }
        TransactRequest {
            function: self.function(),
            begin: Some(v1::Begin { wait_ms: self.wait_ms.unwrap_or(0) }),
            once: Some(name),
            isolation: self.options.isolation.named(),
            after: client.session_with(&self.options.after),
            fresh: self.is_fresh || client.is_fresh,
            tries: self.tries,
            ..TransactRequest::default()
        }
    }
}

/// Work that has taken effect.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Done<T> {
    /// What the work has returned in the run that took effect. Only a replay can lack the value.
    pub value: Result<T, NoValue>,
    /// Whether the id had taken effect before, so that this call has changed nothing.
    pub replayed: bool,
    /// The transaction id in use. Empty if work without an id has sent no request.
    pub id: String,
    /// The session token of the commit. `None` if the transaction wrote nothing.
    pub token: Option<SessionToken>,
}

impl<T> Done<T> {
    pub(crate) fn of(reply: TransactResponse, value: Result<T, NoValue>) -> Self {
        let token = SessionToken::of(&reply.token);
        Self { value, replayed: reply.replayed, id: reply.id, token }
    }
}

/// Why a replay lacks the value of the first run. The work has taken effect all the same.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NoValue {
    /// The value was above a limit, or had no form that can be stored.
    #[error("the id has taken effect, and its result could not be stored")]
    NotStored,
    /// The work has committed early, and has not returned so far.
    #[error("the id has taken effect, and its work has not returned a result")]
    Pending,
    /// The stored result has expired or was deleted.
    #[error("the id has taken effect, and its result is gone")]
    Gone,
    /// The stored result is not JSON of the expected type. Holds the reason.
    #[error("the id has taken effect, and its result cannot be read: {0}")]
    Unreadable(String),
}

pub(crate) fn result_without_value(format: ResultFormat) -> StoredResult {
    StoredResult { format: format.into(), ..StoredResult::default() }
}

/// A value as a result. A value that cannot be stored does not keep the work from taking effect.
pub(crate) fn stored<T: Serialize>(value: &T) -> StoredResult {
    match serde_json::to_vec(value) {
        Ok(_) if !survives_json(value) => result_without_value(ResultFormat::NotStored),
        Ok(json) if json == b"null" => result_without_value(ResultFormat::None),
        Ok(json) => StoredResult {
            format: ResultFormat::Json.into(),
            value: json.into(),
            is_optional: true,
        },
        Err(_) => result_without_value(ResultFormat::NotStored),
    }
}

/// The value in the result of a replay.
pub(crate) fn loaded<T: DeserializeOwned>(result: Option<&StoredResult>) -> Result<T, NoValue> {
    let json = match result.map(|result| (result.format(), &result.value[..])) {
        None | Some((ResultFormat::None, _)) => b"null",
        Some((ResultFormat::Json, json)) => json,
        Some((ResultFormat::NotStored, _)) => return Err(NoValue::NotStored),
        Some((ResultFormat::Pending, _)) => return Err(NoValue::Pending),
        Some((ResultFormat::Gone, _)) => return Err(NoValue::Gone),
        Some((other, _)) => return Err(NoValue::Unreadable(format!("its format is {other:?}"))),
    };
    serde_json::from_slice(json).map_err(|why| NoValue::Unreadable(why.to_string()))
}
