//! Turns visits into a request of OTLP over HTTP, in its JSON encoding: <https://opentelemetry.io/docs/specs/otlp/>.
//!
//! Spans hold transaction ids and numbers of keys, but no keys and no values.

use std::collections::BTreeMap;

use fastrand::Rng;
use serde_json::{Value, json};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::settings::{Sampler, Settings};
use super::{Arrival, Span, Visit};
use aft_core::AttemptId;

/// Numbers of OTLP's enumerations.
const KIND_INTERNAL: u8 = 1;
const KIND_SERVER: u8 = 2;
const KIND_CLIENT: u8 = 3;
const STATUS_ERROR: u8 = 2;

/// Encodes the visits of one node.
pub(super) struct Encoder {
    /// The attributes of this process.
    resource: Vec<Value>,
    sampler: Sampler,
    random: Rng,
}

impl Encoder {
    pub(super) fn new(node: String, settings: &Settings, random: Rng) -> Self {
        let mut resource = BTreeMap::from([
            ("service.name", "aft"),
            ("service.version", env!("CARGO_PKG_VERSION")),
            ("service.instance.id", node.as_str()),
        ]);
        resource
            .extend(settings.resource.iter().map(|(key, value)| (key.as_str(), value.as_str())));
        let resource = resource.into_iter().map(|(key, value)| text(key, value)).collect();
        Self { resource, sampler: settings.sampler, random }
    }

    /// The body of a request with these spans.
    pub(super) fn request(&self, spans: Vec<Value>) -> String {
        let resource = &self.resource;
        let scope = json!({ "scope": { "name": "aft" }, "spans": spans });
        json!({ "resourceSpans": [{ "resource": { "attributes": resource }, "scopeSpans": [scope] }] })
            .to_string()
    }

    /// Appends the spans of a visit, if its trace is recorded.
    pub(super) fn add(&mut self, visit: &Visit, spans: &mut Vec<Value>) {
        let of_id = |attempt: &AttemptId| xxh3_128(attempt.transaction_id().as_str().as_bytes());
        let trace = visit.parent.map(|parent| parent.trace).or(visit.attempt.as_ref().map(of_id));
        let trace = trace.unwrap_or_else(|| self.random.u128(1..));
        // All nodes decide alike for one trace.
        let by_share = f64::from(trace as u32) < self.sampler.share * (f64::from(u32::MAX) + 1.0);
        let decider = visit.parent.filter(|_| self.sampler.follows_parent);
        if !decider.map_or(by_share, |parent| parent.is_sampled) {
            return;
        }
        let mut parent = visit.parent.map(|parent| parent.span);
        if let (Some(attempt), Some(arrival)) = (&visit.attempt, visit.arrival) {
            // Other nodes know the span of the first node by the attempt id.
            let first = xxh3_64(attempt.as_str().as_bytes());
            let (id, above) = match arrival {
                Arrival::Started => (first, parent),
                Arrival::Continued => (self.random.u64(1..), parent.or(Some(first))),
            };
            spans.push(placed(of_visit(visit, attempt), trace, id, above));
            parent = Some(id);
        }
        for span in &visit.spans {
            let encoded = of_request(span, visit.attempt.as_ref());
            spans.push(placed(encoded, trace, self.random.u64(1..), parent));
        }
    }
}

fn of_visit(visit: &Visit, attempt: &AttemptId) -> Value {
    let began_ns = visit.spans.iter().map(|span| span.began_ns).min().unwrap_or(visit.ended_ns);
    let ended_ns = visit.spans.iter().map(|span| span.ended_ns).fold(visit.ended_ns, u64::max);
    let (outcome, reason) = visit.end.unwrap_or_default();
    let mut attributes = vec![
        text("aft.id", attempt.transaction_id().as_str()),
        text("aft.attempt", attempt.as_str()),
        text("aft.outcome", outcome),
        number(
            "aft.requests",
            visit.spans.iter().filter(|span| !is_store(span)).count() as u64 + visit.spans_dropped,
        ),
    ];
    attributes.extend(reason.map(|reason| text("aft.reason", reason)));
    let error = reason.filter(|reason| *reason != "client");
    span("aft.attempt", KIND_INTERNAL, (began_ns, ended_ns), attributes, error)
}

fn of_request(request: &Span, attempt: Option<&AttemptId>) -> Value {
    let mut attributes = Vec::from_iter(attempt.map(|id| text("aft.attempt", id.as_str())));
    attributes.extend((request.keys > 0).then(|| number("aft.keys", request.keys as u64)));
    attributes.extend(request.error.map(|(code, _)| text("error.type", code)));
    let kind = if is_store(request) { KIND_CLIENT } else { KIND_SERVER };
    let error = request.error.map(|(_, reason)| reason);
    span(request.name, kind, (request.began_ns, request.ended_ns), attributes, error)
}

fn is_store(span: &Span) -> bool {
    span.name.starts_with("aft.store.")
}

fn span(
    name: &str,
    kind: u8,
    times: (u64, u64),
    attributes: Vec<Value>,
    error: Option<&str>,
) -> Value {
    let (began_ns, ended_ns) = times;
    json!({
        "name": name,
        "kind": kind,
        "startTimeUnixNano": began_ns.to_string(),
        // The clock may have been set back.
        "endTimeUnixNano": ended_ns.max(began_ns).to_string(),
        "attributes": attributes,
        "status": error.map_or(json!({}), |why| json!({ "code": STATUS_ERROR, "message": why })),
    })
}

fn placed(mut span: Value, trace: u128, id: u64, parent: Option<u64>) -> Value {
    span["traceId"] = format!("{trace:032x}").into();
    span["spanId"] = format!("{id:016x}").into();
    if let Some(parent) = parent {
        span["parentSpanId"] = format!("{parent:016x}").into();
    }
    span
}

fn text(key: &str, value: &str) -> Value {
    json!({ "key": key, "value": { "stringValue": value } })
}

fn number(key: &str, value: u64) -> Value {
    json!({ "key": key, "value": { "intValue": value.to_string() } })
}
