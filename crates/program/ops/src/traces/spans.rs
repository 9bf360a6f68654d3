//! Turns visits into the spans of OpenTelemetry's SDK.
//!
//! The SDK's tracer is not used, because a span's trace is known only when its visit has ended. Spans hold transaction ids
//! and numbers of keys, but no keys and no values.

use std::time::{Duration, UNIX_EPOCH};

use fastrand::Rng;
use opentelemetry::trace::{SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceState};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanLinks};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::settings::Sampler;
use super::{Arrival, Span, Visit};
use aft_core::AttemptId;

/// Makes the spans of one node.
pub(super) struct SpanMaker {
    pub(super) sampler: Sampler,
    pub(super) random: Rng,
}

/// The id of the span above a span.
#[derive(Clone, Copy)]
pub(super) enum Parent {
    /// A span of this process.
    Here(u64),
    /// A span of the client, or of another node.
    Remote(u64),
}

impl SpanMaker {
    /// All nodes decide alike for one trace.
    pub(super) fn is_in_share(&self, trace: u128) -> bool {
        f64::from(trace as u32) < self.sampler.share * (f64::from(u32::MAX) + 1.0)
    }

    /// Appends the spans of a visit, if its trace is recorded.
    pub(super) fn add(&mut self, visit: &Visit, spans: &mut Vec<SpanData>) {
        let of_id = |attempt: &AttemptId| xxh3_128(attempt.transaction_id().as_str().as_bytes());
        let trace = visit.parent.map(|parent| parent.trace).or(visit.attempt.as_ref().map(of_id));
        let trace = trace.unwrap_or_else(|| self.random.u128(1..));
        let by_share = self.is_in_share(trace);
        let decider = visit.parent.filter(|_| self.sampler.follows_parent);
        if !decider.map_or(by_share, |parent| parent.is_sampled) {
            return;
        }
        let mut parent = visit.parent.map(|parent| Parent::Remote(parent.span));
        if let (Some(attempt), Some(arrival)) = (&visit.attempt, visit.arrival) {
            // Other nodes know the span of the first node by the attempt id.
            let first = xxh3_64(attempt.as_str().as_bytes());
            let (id, above) = match arrival {
                Arrival::Started => (first, parent),
                Arrival::Continued => {
                    (self.random.u64(1..), parent.or(Some(Parent::Remote(first))))
                }
            };
            spans.push(placed(of_visit(visit, attempt), trace, id, above));
            parent = Some(Parent::Here(id));
        }
        for span in &visit.spans {
            let made = of_request(span, visit.attempt.as_ref());
            spans.push(placed(made, trace, self.random.u64(1..), parent));
        }
    }
}

fn of_visit(visit: &Visit, attempt: &AttemptId) -> SpanData {
    let began_ns = visit.spans.iter().map(|span| span.began_ns).min().unwrap_or(visit.ended_ns);
    let ended_ns = visit.spans.iter().map(|span| span.ended_ns).fold(visit.ended_ns, u64::max);
    let (outcome, reason) = visit.end.unwrap_or_default();
    let requests = visit.spans.iter().filter(|span| !is_store(span)).count() as u64;
    let mut attributes = vec![
        KeyValue::new("aft.id", attempt.transaction_id().as_str().to_owned()),
        KeyValue::new("aft.attempt", attempt.as_str().to_owned()),
        KeyValue::new("aft.outcome", outcome),
        KeyValue::new("aft.requests", (requests + visit.spans_dropped).cast_signed()),
    ];
    attributes.extend(reason.map(|reason| KeyValue::new("aft.reason", reason)));
    let error = reason.filter(|reason| *reason != "client");
    span("aft.attempt", SpanKind::Internal, (began_ns, ended_ns), attributes, error)
}

fn of_request(request: &Span, attempt: Option<&AttemptId>) -> SpanData {
    let attributes = [
        attempt.map(|id| KeyValue::new("aft.attempt", id.as_str().to_owned())),
        (request.keys > 0).then(|| KeyValue::new("aft.keys", request.keys as i64)),
        request.error.map(|(code, _)| KeyValue::new("error.type", code)),
    ];
    let attributes = attributes.into_iter().flatten().collect();
    let kind = if is_store(request) { SpanKind::Client } else { SpanKind::Server };
    let error = request.error.map(|(_, reason)| reason);
    span(request.name, kind, (request.began_ns, request.ended_ns), attributes, error)
}

fn is_store(span: &Span) -> bool {
    span.name.starts_with("aft.store.")
}

/// A span that has no place in a trace yet.
pub(super) fn span(
    name: &'static str,
    span_kind: SpanKind,
    (began_ns, ended_ns): (u64, u64),
    attributes: Vec<KeyValue>,
    error: Option<&'static str>,
) -> SpanData {
    SpanData {
        span_context: SpanContext::NONE,
        parent_span_id: SpanId::INVALID,
        parent_span_is_remote: false,
        span_kind,
        name: name.into(),
        start_time: UNIX_EPOCH + Duration::from_nanos(began_ns),
        // The clock may have been set back.
        end_time: UNIX_EPOCH + Duration::from_nanos(ended_ns.max(began_ns)),
        attributes,
        dropped_attributes_count: 0,
        events: SpanEvents::default(),
        links: SpanLinks::default(),
        status: error.map_or(Status::Unset, Status::error),
        instrumentation_scope: InstrumentationScope::builder("aft").build(),
    }
}

pub(super) fn placed(span: SpanData, trace: u128, id: u64, parent: Option<Parent>) -> SpanData {
    let span_context =
        SpanContext::new(trace.into(), id.into(), TraceFlags::SAMPLED, false, TraceState::NONE);
    let (parent_span_id, parent_span_is_remote) = match parent {
        Some(Parent::Here(id)) => (id.into(), false),
        Some(Parent::Remote(id)) => (id.into(), true),
        None => (SpanId::INVALID, false),
    };
    SpanData { span_context, parent_span_id, parent_span_is_remote, ..span }
}
