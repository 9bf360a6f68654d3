//! Who has sent a request, and the sender's way to the door.

use std::sync::Arc;

use aft_api::v1::step::Step;
use aft_api::v1::transact_request::End;
use aft_api::v1::{Consume, Mark, TransactRequest, TransactResponse};
use aft_door::Service;
use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{Extensions, HeaderMap, HeaderValue};

use crate::connections::{OpenRequest, StreamPlace};
use crate::error::Error;
use crate::shared::Shared;
use crate::single_steps::Place;
use crate::token;

/// The header with which a request asks to see all acknowledged commits.
const FRESH: &str = "aft-fresh";
/// A longer header `traceparent` is ignored. Today's form has 55 bytes.
const TRACEPARENT_BYTES_MAX: usize = 256;

/// The sender of a request, with what its headers say about all calls of the door.
#[derive(Clone)]
pub(crate) struct Caller {
    door: Arc<dyn Service>,
    sender: aft_door::Caller,
    shared: Arc<Shared>,
    authorization: Option<HeaderValue>,
    request: Arc<OpenRequest>,
    after: Vec<Bytes>,
    is_fresh: bool,
    traceparent: String,
}

impl Caller {
    pub(crate) fn new(
        door: Arc<dyn Service>,
        sender: aft_door::Caller,
        shared: Arc<Shared>,
        request: Arc<OpenRequest>,
        headers: &HeaderMap,
    ) -> Result<Self, Error> {
        let traceparent = headers.get("traceparent").and_then(|text| text.to_str().ok());
        let traceparent = traceparent.filter(|text| text.len() <= TRACEPARENT_BYTES_MAX);
        let traceparent = traceparent.unwrap_or_default().to_owned();
        let after = session(headers)?;
        let is_fresh = is_fresh(headers)?;
        let authorization = headers.get(AUTHORIZATION).cloned();
        Ok(Self { door, sender, shared, authorization, request, after, is_fresh, traceparent })
    }

    /// The sender of the request with these extensions. Fails if the request has no valid token, and needs one.
    pub(crate) fn of(extensions: &Extensions) -> Result<Self, Error> {
        let missing = || Error::new(aft_api::ErrorCode::Unauthenticated, "no_token", "");
        extensions.get::<Result<Self, Error>>().ok_or_else(missing)?.clone()
    }

    /// Hands a request to the door. Waits until there is memory for the response, whose size `bytes` estimates.
    pub(crate) async fn transact(
        &self,
        mut request: TransactRequest,
        bytes: impl FnOnce(&TransactResponse) -> usize,
    ) -> Result<TransactResponse, Error> {
        self.add_headers(&mut request);
        let (begins, resumes) = (request.begin.is_some(), request.resume.is_some());
        let only_reads = only_reads(&request);
        let reply = Error::check(match self.shared.needs_tokens() && waits_for_values(&request) {
            true => Box::pin(self.while_allowed(request)).await?,
            false => self.door.transact(self.sender.clone(), request).await,
        })?;
        // The reply to a request with an effect must tell that effect, so it is never refused.
        if let Err(error) = self.request.make_room(bytes(&reply), only_reads).await {
            if (begins || resumes) && !reply.attempt.is_empty() {
                self.give_up(reply.attempt, resumes);
            }
            return Err(error);
        }
        Ok(reply)
    }

    /// A token may be revoked or changed while a request waits. The request is then refused, or sent again with the new rights.
    async fn while_allowed(&self, request: TransactRequest) -> Result<TransactResponse, Error> {
        let mut changes = self.shared.token_changes.subscribe();
        let shown = self.authorization.clone().map(|value| (AUTHORIZATION, value));
        let headers = HeaderMap::from_iter(shown);
        loop {
            let rights = self.shared.rights(&headers)?;
            let sender = aft_door::Caller { rights: rights.clone(), ..self.sender.clone() };
            let mut pending = self.door.transact(sender, request.clone());
            loop {
                let reply = tokio::select! {
                    reply = &mut pending => Some(reply),
                    _ = changes.changed() => None,
                };
                let current = self.shared.rights(&headers);
                if current.inspect_err(|_| self.close_consumer(&request))? != rights {
                    break;
                }
                if let Some(reply) = reply {
                    return Ok(reply);
                }
            }
        }
    }

    /// The door goes on with a dropped request, which would take a message that no consumer gets.
    fn close_consumer(&self, request: &TransactRequest) {
        if let Some(Step::Consume(asked)) = request.steps.first().and_then(|it| it.step.as_ref()) {
            let closing = Consume { closes: true, limit: 0, wait_ms: 0, ..asked.clone() };
            self.tell(Step::Consume(closing));
        }
    }

    /// Counts the connection as one with an endless response.
    pub(crate) fn begin_stream(&self) -> Result<StreamPlace, Error> {
        self.request.begin_stream()
    }

    /// Sends a step as a request of its own, without waiting for the reply.
    pub(crate) fn tell(&self, step: Step) {
        drop(self.door.transact(self.sender.clone(), Place::default().request([step])));
    }

    /// Aborts an attempt without waiting for the reply.
    pub(crate) fn abandon(&self, attempt: String) {
        self.give_up(attempt, false);
    }

    fn give_up(&self, attempt: String, keep_open: bool) {
        let end = Some(End::Abort(Mark {}));
        let abort = TransactRequest { attempt, end, keep_open, ..TransactRequest::default() };
        drop(self.door.transact(self.sender.clone(), abort));
    }

    /// Fields of the request count more than headers.
    fn add_headers(&self, request: &mut TransactRequest) {
        let is_of_queue = |step: &aft_api::v1::Step| {
            matches!(step.step, Some(Step::Receive(_) | Step::Declare(_)))
        };
        let has_steps = request.steps.first().is_some_and(|step| !is_of_queue(step));
        // In `after`, the session of one function's process would bind all later functions.
        if let Some(resume) = &mut request.resume {
            resume.session.extend(self.after.iter().cloned());
        }
        if request.resume.is_none() && (has_steps || request.begin.is_some()) {
            request.after.extend(self.after.iter().cloned());
        }
        let arrives =
            request.begin.is_some() || request.resume.is_some() || !request.from_node.is_empty();
        request.fresh |= self.is_fresh && (arrives || !request.steps.is_empty());
        if request.traceparent.is_empty() {
            request.traceparent.clone_from(&self.traceparent);
        }
    }
}

fn waits_for_values(request: &TransactRequest) -> bool {
    let first = request.steps.first().and_then(|step| step.step.as_ref());
    matches!(first, Some(Step::Watch(_) | Step::Consume(_) | Step::Receive(_)))
}

fn only_reads(request: &TransactRequest) -> bool {
    let reads = |step: &aft_api::v1::Step| {
        matches!(
            step.step,
            Some(
                Step::Get(_)
                    | Step::Scan(_)
                    | Step::Check(_)
                    | Step::Watch(_)
                    | Step::Peek(_)
                    | Step::Groups(_)
            )
        )
    };
    request.end.is_none() && request.steps.iter().all(reads)
}

/// The session tokens in the headers. One header may have several, between commas.
fn session(headers: &HeaderMap) -> Result<Vec<Bytes>, Error> {
    let lists = headers.get_all(token::HEADER).iter().map(|list| list.to_str().unwrap_or("?"));
    let texts = lists.flat_map(|list| list.split(',')).map(str::trim);
    texts.filter(|text| !text.is_empty()).map(token::parse).collect()
}

fn is_fresh(headers: &HeaderMap) -> Result<bool, Error> {
    let Some(fresh) = headers.get(FRESH) else { return Ok(false) };
    let fresh = fresh.to_str().ok().and_then(|text| text.trim().parse().ok());
    let why = || format!("the header {FRESH} must be true or false");
    fresh.ok_or_else(|| Error::invalid("bad_header", why()))
}
