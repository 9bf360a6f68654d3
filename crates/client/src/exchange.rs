//! What all requests share: the session, what replies tell about the sidecar, and the repetition of a commit.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aft_api::ids::uuid7;
use aft_api::v1::transact_request::End;
use aft_api::v1::{self, State, TransactRequest, TransactResponse, step::Step};
use bytes::Bytes;
use rustix::rand::{GetRandomFlags, getrandom};
use tokio::time::{Instant, sleep, timeout_at};

use crate::trace::traceparent;
use crate::transport::Lost;
use crate::{Client, Error, ErrorCode, SessionToken, dead_letters};

/// The most session tokens that a sidecar takes in a request.
const TOKENS_MAX: usize = 1_024;
/// How long a commit is repeated while its outcome is not known.
const COMMIT_WITHIN: Duration = Duration::from_secs(30);
/// An id from the sidecar saves a look at the store for 30 s.
const NEXT_ID_FOR: Duration = Duration::from_secs(20);
/// The longest pause before the first retry. It doubles with each further retry.
pub(crate) const FIRST_PAUSE: Duration = Duration::from_millis(20);
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(2);

/// What replies have told about the sidecar.
#[derive(Default)]
pub(crate) struct Learned {
    pub(crate) limits: Option<v1::LimitsResponse>,
    /// An unused id from the sidecar, with the time of its reply.
    next_id: Option<(String, Instant)>,
}

impl Client {
    /// Sends a request once. A refusal is a reply.
    pub(crate) async fn exchange(
        &self,
        request: TransactRequest,
    ) -> Result<TransactResponse, Lost> {
        if !self.is_greeted() {
            let greeting = Box::pin(self.greet()).await.map_err(Lost::before_sending)?;
            if greeting.limits.is_none() {
                return Ok(greeting);
            }
        }
        self.send(request).await
    }

    pub(crate) async fn send(
        &self,
        mut request: TransactRequest,
    ) -> Result<TransactResponse, Lost> {
        request.traceparent = traceparent();
        let letter = request
            .once
            .as_ref()
            .map(|once| &once.id)
            .filter(|id| dead_letters::has_id(id))
            .cloned();
        let mut reply = self.transport.exchange(request).await?;
        // Attempt ids are the same on all transports, so they do not name their node.
        reply.attempt.truncate(reply.attempt.find('@').unwrap_or(reply.attempt.len()));
        for v1::Warning { reason, detail, key } in &reply.warnings {
            tracing::warn!(
                event = "client.warning",
                reason,
                key,
                "the sidecar warns the Rust client: {detail}"
            );
        }
        self.learn(&mut reply);
        if let Some(id) = letter.filter(|_| reply.replayed) {
            dead_letters::warn_of_replay(&id);
        }
        Ok(reply)
    }

    /// Sends a request that commits nothing.
    pub(crate) async fn ask(&self, request: TransactRequest) -> Result<TransactResponse, Error> {
        Error::check(self.exchange(request).await.map_err(Lost::unavailable)?)
    }

    /// Sends a request that commits, and repeats it until a reply has the outcome. `is_sent` says whether an earlier copy
    /// may have arrived. A generated id in the request may change.
    pub(crate) async fn decide(
        &self,
        request: &mut TransactRequest,
        mut is_sent: bool,
    ) -> Result<TransactResponse, Error> {
        let until = Instant::now() + COMMIT_WITHIN;
        let mut pause = FIRST_PAUSE;
        loop {
            if let Some(End::Commit(commit)) = &mut request.end {
                commit.is_repeated = is_sent && request.begin.is_none();
            }
            let why = match timeout_at(until, self.exchange(request.clone())).await {
                Ok(Ok(reply)) if is_unknown(&reply) || (is_sent && has_no_outcome(&reply)) => {
                    Error::new(ErrorCode::OutcomeUnknown, reply.error.unwrap_or_default().detail)
                }
                Ok(Ok(reply)) if !is_sent && has_misdated_id(request, &reply) => {
                    request.once.get_or_insert_default().id = id_without_age()?;
                    continue;
                }
                Ok(Ok(reply)) => return Ok(reply),
                Ok(Err(lost)) if is_sent || lost.is_sent => lost.unknown(),
                Ok(Err(lost)) => return Err(lost.unavailable()),
                Err(_) => Error::new(ErrorCode::OutcomeUnknown, ""),
            };
            if Instant::now() + pause >= until {
                return Err(why);
            }
            sleep(pause).await;
            (is_sent, pause) = (true, (pause * 2).min(PAUSE_MAX));
        }
    }

    /// The tokens for a beginning: `after`, and the session of this client.
    pub(crate) fn session_with(&self, after: &[SessionToken]) -> Vec<Bytes> {
        let mut tokens: Vec<_> = after.iter().map(SessionToken::bytes).collect();
        let room = TOKENS_MAX.saturating_sub(after.len());
        tokens.extend(self.session.lock().tokens().take(room).map(SessionToken::bytes));
        tokens
    }

    /// Gives work without an id a new one, so that the client can ask for a lost reply.
    pub(crate) fn name(&self, once: &mut v1::Once) -> Result<(), Error> {
        if once.id.is_empty() {
            let offered = self.learned.lock().next_id.take();
            let offered = offered.filter(|(_, at)| at.elapsed() < NEXT_ID_FOR);
            once.id = offered.map_or_else(new_id, |(id, _)| Ok(id))?;
            once.is_generated = true;
        }
        Ok(())
    }

    fn learn(&self, reply: &mut TransactResponse) {
        if let Some(commit) = SessionToken::of(&reply.token) {
            self.session.lock().add(&commit);
        }
        if !reply.next_id.is_empty() {
            self.learned.lock().next_id =
                Some((std::mem::take(&mut reply.next_id), Instant::now()));
        }
    }
}

/// Whether the sidecar has refused the date in an id that this client has made. The clocks of the two then differ.
fn has_misdated_id(request: &TransactRequest, reply: &TransactResponse) -> bool {
    // Only a UUID has hyphens.
    let is_dated = |once: &v1::Once| once.is_generated && once.id.contains('-');
    request.begin.is_some()
        && request.once.as_ref().is_some_and(is_dated)
        && reply.error.as_ref().is_some_and(|failure| failure.reason == "too_old")
}

fn is_unknown(reply: &TransactResponse) -> bool {
    let code = reply.error.as_ref().map(v1::Failure::error_code);
    reply.state() == State::Unknown
        || matches!(code, Some(ErrorCode::OutcomeUnknown | ErrorCode::DeadlineExceeded))
}

/// Whether a reply refuses one copy of a commit, and says nothing about an earlier copy.
pub(crate) fn has_no_outcome(reply: &TransactResponse) -> bool {
    use ErrorCode::{
        Forbidden, Internal, Overloaded, SidecarUnavailable, StoreTimeout, StoreUnavailable,
        Unauthenticated, WrongNode,
    };
    let Some(code) = reply.error.as_ref().map(v1::Failure::error_code) else { return false };
    let is_busy = matches!(code, SidecarUnavailable | StoreUnavailable | StoreTimeout | Overloaded);
    let is_not_heard = matches!(code, Unauthenticated | Forbidden | WrongNode | Internal);
    reply.state() != State::Aborted && (is_busy || is_not_heard)
}

pub(crate) fn steps(steps: impl IntoIterator<Item = Step>) -> Vec<v1::Step> {
    steps.into_iter().map(|step| v1::Step { step: Some(step) }).collect()
}

pub(crate) fn last_result(mut reply: TransactResponse) -> Result<v1::StepResult, Error> {
    reply.results.pop().ok_or_else(Error::incomplete_reply)
}

/// The text of an id in a request. There, an empty text asks for a new id.
pub(crate) fn checked_id(id: Option<&str>) -> Result<String, Error> {
    match id {
        Some("") => Err(Error::new(ErrorCode::Invalid, "the transaction id is empty")),
        id => Ok(id.unwrap_or_default().to_owned()),
    }
}

/// Makes an id that tells its age.
#[allow(clippy::disallowed_methods)] // A client is no part of the simulated protocol.
fn new_id() -> Result<String, Error> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Ok(uuid7(u64::try_from(now.as_millis()).unwrap_or(u64::MAX), random()?))
}

pub(crate) fn id_without_age() -> Result<String, Error> {
    Ok(format!("r{:032x}", u128::from_be_bytes(random()?)))
}

fn random<const BYTES: usize>() -> Result<[u8; BYTES], Error> {
    let mut random = [0_u8; BYTES];
    getrandom(&mut random[..], GetRandomFlags::empty()).map_err(|why| {
        Error::new(ErrorCode::Internal, format!("the system gives no random bytes: {why}"))
    })?;
    Ok(random)
}
