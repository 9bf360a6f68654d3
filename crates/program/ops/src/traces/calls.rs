//! The traces of a scheduler: one span for each call, and below it one for each run of a function.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use opentelemetry::KeyValue;
use opentelemetry::trace::SpanKind;
use opentelemetry_sdk::trace::SpanData;
use xxhash_rust::xxh3::xxh3_128;

use super::spans::{Parent, SpanMaker, placed, span};

/// A call that has ended. Its trace has no keys, arguments or error texts.
pub struct CallTrace {
    /// The id of the call. The id of the trace is a hash of it, so a continuation joins the trace of its first DAG.
    pub id: String,
    /// The DAG or single function.
    pub name: Arc<str>,
    /// From the arrival to the end, since the Unix epoch.
    pub time: Range<Duration>,
    /// The number of attempts.
    pub attempts: u32,
    /// How the call has ended, as a word.
    pub outcome: &'static str,
    /// Whether the caller has got an error.
    pub has_failed: bool,
    /// The runs of its functions.
    pub runs: Vec<RunTrace>,
}

/// One run of a function.
pub struct RunTrace {
    /// The name of the function.
    pub function: Arc<str>,
    /// The name of the executor.
    pub executor: Arc<str>,
    /// When the executor had the function, since the Unix epoch.
    pub time: Range<Duration>,
}

impl SpanMaker {
    /// Appends the spans of a call, if its trace is recorded.
    pub(super) fn add_call(&mut self, call: &CallTrace, spans: &mut Vec<SpanData>) {
        let trace = xxh3_128(call.id.as_bytes());
        if !self.is_in_share(trace) {
            return;
        }
        let id = self.random.u64(1..);
        spans.push(placed(of_call(call), trace, id, None));
        for run in &call.runs {
            spans.push(placed(of_run(run), trace, self.random.u64(1..), Some(Parent::Here(id))));
        }
    }
}

fn of_call(call: &CallTrace) -> SpanData {
    let attributes = vec![
        KeyValue::new("aft.call", call.id.clone()),
        KeyValue::new("aft.dag", call.name.clone()),
        KeyValue::new("aft.outcome", call.outcome),
        KeyValue::new("aft.attempts", i64::from(call.attempts)),
    ];
    let error = call.has_failed.then_some(call.outcome);
    span("aft.call", SpanKind::Server, nanoseconds(&call.time), attributes, error)
}

fn of_run(run: &RunTrace) -> SpanData {
    let attributes = vec![
        KeyValue::new("aft.function", run.function.clone()),
        KeyValue::new("aft.executor", run.executor.clone()),
    ];
    span("aft.function", SpanKind::Internal, nanoseconds(&run.time), attributes, None)
}

fn nanoseconds(time: &Range<Duration>) -> (u64, u64) {
    let of_moment = |moment: Duration| u64::try_from(moment.as_nanos()).unwrap_or(u64::MAX);
    (of_moment(time.start), of_moment(time.end))
}
