//! Traces for OpenTelemetry: one span for each visit of an attempt to this node, and below it one span for each request.
//!
//! The spans of a visit wait until the attempt ends on this node. So a client may name its trace in any request. Without such
//! a name, the trace id is a hash of the transaction id, and all nodes find the same trace without a message.
//!
//! - This file collects the spans, on the worker's thread.
//! - `spans`: the ids, the sampling and the attributes of the spans, in the types of OpenTelemetry's SDK.
//! - `calls`: the spans of a scheduler.
//! - `exporter`: a thread that sends the spans. A full queue drops spans, so the collector never slows a request.
//! - `settings`, `collector` and `tls`: where the spans go, and how.

mod calls;
mod collector;
mod exporter;
mod settings;
mod spans;
mod tls;

use std::time::Duration;

use crate::refusals;
use aft_api::TraceParent;
use aft_core::{AttemptId, Map};
use aft_node::{
    AttemptEnd, ClientReply, Effect, Event, OpId, RequestId, StoreRequest, StoreResult,
    TokenRequest,
};
use aft_storage::clock::wall_ns;
pub use calls::{CallTrace, RunTrace};
use exporter::Queue;
pub use exporter::start;
pub use settings::url_at;

/// The most spans of requests in one visit. Further requests are only counted, except for the commit and the abort.
const SPANS_MAX: usize = 64;
/// The most spans in one visit, with repeated commits.
const SPANS_WITH_ENDS_MAX: usize = SPANS_MAX + 8;

/// A request of a client, or a call to the store. Times are in nanoseconds since the Unix epoch.
struct Span {
    name: &'static str,
    began_ns: u64,
    ended_ns: u64,
    /// Number of keys in the request.
    keys: usize,
    /// The error code, and the reason as a word.
    error: Option<(&'static str, &'static str)>,
}

/// How an attempt came to run on this node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Arrival {
    Started,
    Continued,
}

/// What one attempt did on this node, or one request without a transaction.
#[derive(Default)]
struct Visit {
    attempt: Option<AttemptId>,
    parent: Option<TraceParent>,
    /// `None` if the attempt does not run here, as for a question about its outcome.
    arrival: Option<Arrival>,
    /// How the attempt ended on this node, and why if it was aborted.
    end: Option<(&'static str, Option<&'static str>)>,
    ended_ns: u64,
    spans: Vec<Span>,
    spans_dropped: u64,
    open_requests: usize,
}

impl Visit {
    fn add(&mut self, span: Span) {
        let is_end = matches!(span.name, "aft.commit" | "aft.abort" | "aft.store.commit");
        if self.spans.len() < if is_end { SPANS_WITH_ENDS_MAX } else { SPANS_MAX } {
            self.spans.push(span);
        } else {
            self.spans_dropped += 1;
        }
    }
}

/// Collects spans. Its memory is bounded by the running attempts and the open requests.
pub struct Tracer {
    queue: Queue,
    requests: Map<RequestId, (Span, Option<AttemptId>, Option<TraceParent>)>,
    commits: Map<OpId, (Span, AttemptId)>,
    visits: Map<AttemptId, Visit>,
}

impl Tracer {
    fn new(queue: Queue) -> Self {
        Self { queue, requests: Map::default(), commits: Map::default(), visits: Map::default() }
    }

    /// A call has ended at a scheduler.
    pub fn call_ended(&self, call: CallTrace) {
        self.queue.push_call(call);
    }

    /// A request goes to the node, after it has waited for this time.
    pub fn requested(&mut self, waited: Duration, event: &Event, parent: Option<TraceParent>) {
        let (name, id, attempt, keys) = match event {
            Event::Start { request_id, .. } => ("aft.start", request_id, None, 0),
            Event::Get { request_id, txn, keys } => {
                ("aft.get", request_id, txn.as_ref(), keys.len())
            }
            Event::Scan { request_id, txn, .. } => ("aft.scan", request_id, txn.as_ref(), 0),
            Event::Put { request_id, txn, writes } => {
                ("aft.put", request_id, txn.as_ref(), writes.len())
            }
            Event::Merge { request_id, values } => ("aft.put", request_id, None, values.len()),
            Event::Commit { request_id, txn, .. } => ("aft.commit", request_id, Some(txn), 0),
            Event::Outcome { request_id, .. } => ("aft.commit", request_id, None, 0),
            Event::Abort { request_id, txn } => ("aft.abort", request_id, Some(txn), 0),
            Event::Continue { request_id, txn, .. } => ("aft.continue", request_id, Some(txn), 0),
            Event::Token { request_id, asked: TokenRequest::Begin { .. } } => {
                ("aft.continue", request_id, None, 0)
            }
            _ => return,
        };
        if let Some(attempt) = attempt {
            self.visits.entry(attempt.clone()).or_default().open_requests += 1;
        }
        let began_ns = wall_ns().saturating_sub(u64::try_from(waited.as_nanos()).unwrap_or(0));
        let span = Span { name, began_ns, ended_ns: 0, keys, error: None };
        self.requests.insert(*id, (span, attempt.cloned(), parent));
    }

    /// The node has ordered an effect.
    pub fn ordered(&mut self, effect: &Effect) {
        match effect {
            Effect::Reply { request_id, answer } => self.answered(*request_id, answer),
            Effect::Store { op, request: StoreRequest::Commit(batch, _) } => {
                let (name, keys) = ("aft.store.commit", batch.commit.keys.len());
                let span = Span { name, began_ns: wall_ns(), ended_ns: 0, keys, error: None };
                self.commits.insert(*op, (span, batch.commit.version.writer.clone()));
            }
            Effect::Ended { attempt, end } => {
                let Some(visit) = self.visits.get_mut(attempt) else { return };
                visit.end = Some(match end {
                    AttemptEnd::Committed(_) => ("committed", None),
                    AttemptEnd::ReadOnly => ("read_only", None),
                    AttemptEnd::Elsewhere => ("elsewhere", None),
                    AttemptEnd::Aborted(why) => ("aborted", Some(why.label())),
                });
                visit.ended_ns = wall_ns();
                self.send_if_over(attempt);
            }
            _ => {}
        }
    }

    /// The store has answered.
    pub fn stored(&mut self, op: OpId, result: &StoreResult) {
        let Some((mut span, attempt)) = self.commits.remove(&op) else { return };
        span.ended_ns = wall_ns();
        span.error = result.error().map(|error| {
            let code = if super::store_health::is_failure(error) {
                "STORE_UNAVAILABLE"
            } else {
                "CONFLICT"
            };
            (code, super::store_health::kind(error))
        });
        if let Some(visit) = self.visits.get_mut(&attempt) {
            visit.add(span);
        }
    }

    fn answered(&mut self, request_id: RequestId, answer: &ClientReply) {
        let Some((mut span, attempt, parent)) = self.requests.remove(&request_id) else { return };
        span.ended_ns = wall_ns();
        span.error = refusals::refusal(answer).map(|why| (refusals::code(why).name(), why.label()));
        let (attempt, arrival) = match (answer, attempt) {
            (ClientReply::Started(attempt), _) => (attempt.clone(), Some(Arrival::Started)),
            (ClientReply::Continued, Some(attempt)) => (attempt, Some(Arrival::Continued)),
            (_, Some(attempt)) => (attempt, None),
            (_, None) => {
                return self.queue.push(Visit { parent, spans: vec![span], ..Visit::default() });
            }
        };
        let visit = self.visits.entry(attempt.clone()).or_default();
        visit.open_requests -= usize::from(arrival != Some(Arrival::Started));
        visit.arrival = visit.arrival.or(arrival);
        visit.parent = visit.parent.or(parent);
        visit.add(span);
        self.send_if_over(&attempt);
    }

    fn send_if_over(&mut self, attempt: &AttemptId) {
        let is_over = |visit: &Visit| {
            visit.open_requests == 0 && (visit.arrival.is_none() || visit.end.is_some())
        };
        if self.visits.get(attempt).is_some_and(is_over)
            && let Some((attempt, visit)) = self.visits.remove_entry(attempt)
        {
            self.queue.push(Visit { attempt: Some(attempt), ..visit });
        }
    }
}
