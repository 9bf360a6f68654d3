//! Sends spans to a collector, on a thread of its own. Spans that the collector does not take are dropped and counted.

use std::io;
use std::time::Duration;

use crossbeam::channel::{self, Receiver, RecvTimeoutError, Sender};
use fastrand::Rng;
use metrics::{Counter, counter, describe_counter};
use opentelemetry_sdk::trace::SpanData;

use super::collector::{Collector, Loss};
use super::settings::Settings;
use super::spans::SpanMaker;
use super::{CallTrace, Tracer, Visit};
use crate::clock;
use crate::logging::LogOnChange;

/// The most visits that wait for the thread.
const QUEUE_MAX: usize = 4_096;
/// A request is sent when it has this number of spans, or when no more spans wait.
const BATCH_SPANS: usize = 1_024;
/// Pause after a request that had room for more spans. The thread sleeps meanwhile, so the worker need not wake it.
const PAUSE: Duration = Duration::from_millis(200);
/// How long the end of the process waits for the last spans.
const LAST_SPANS_WITHIN: Duration = Duration::from_secs(1);

/// What the thread makes spans of.
enum Traced {
    Visit(Visit),
    Call(CallTrace),
}

/// The worker's end of the queue. Dropping it waits a moment for the last spans.
pub(super) struct Queue {
    visits: Sender<Traced>,
    dropped: Counter,
    /// Dropped to end the thread.
    running: Option<Sender<()>>,
    /// The thread drops the other end when it has ended.
    ended: Receiver<()>,
}

impl Queue {
    pub(super) fn push(&self, visit: Visit) {
        self.push_spans(visit.spans.len(), Traced::Visit(visit));
    }

    pub(super) fn push_call(&self, call: CallTrace) {
        self.push_spans(1 + call.runs.len(), Traced::Call(call));
    }

    fn push_spans(&self, count: usize, traced: Traced) {
        if self.visits.try_send(traced).is_err() {
            self.dropped.increment(count as u64);
        }
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        self.running.take();
        let _ = self.ended.recv_timeout(LAST_SPANS_WITHIN);
    }
}

/// Starts the thread for the node with this address. `endpoint` and `share` are the options. `None` if neither they nor
/// the environment name a collector that can be used.
pub fn start(endpoint: Option<&str>, share: f64, node: String) -> io::Result<Option<Tracer>> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let random = Rng::with_seed(clock::random_seed()?);
    let opened = Settings::of(endpoint, share, &variable).transpose().map(|settings| {
        let settings = settings?;
        let maker = SpanMaker { sampler: settings.sampler, random };
        Ok::<_, String>((maker, Collector::new(&settings, node)?))
    });
    let (maker, collector) = match opened {
        None => return Ok(None),
        Some(Ok(opened)) => opened,
        Some(Err(why)) => {
            tracing::warn!(event = "traces.off", "no traces are recorded: {why}");
            return Ok(None);
        }
    };
    describe_counter!(
        "aft_trace_spans_total",
        "Number of spans for the collector of traces, by result: sent, failed, or dropped from a full queue"
    );
    let (visits, waiting) = channel::bounded(QUEUE_MAX);
    let ((running, is_running), (end, ended)) = (channel::bounded(0), channel::bounded(0));
    std::thread::Builder::new().name("aft-traces".into()).spawn(move || {
        export(&collector, maker, &waiting, &is_running);
        drop(end);
    })?;
    let dropped = spans_with("dropped");
    Ok(Some(Tracer::new(Queue { visits, dropped, running: Some(running), ended })))
}

fn spans_with(result: &'static str) -> Counter {
    counter!("aft_trace_spans_total", "result" => result)
}

fn export(
    collector: &Collector,
    mut maker: SpanMaker,
    waiting: &Receiver<Traced>,
    is_running: &Receiver<()>,
) {
    let mut error_log = LogOnChange::new("cannot send traces to --otlp-endpoint");
    let (sent, failed) = (spans_with("sent"), spans_with("failed"));
    loop {
        let is_last = is_running.recv_timeout(PAUSE) == Err(RecvTimeoutError::Disconnected);
        while let Some(spans) = batch(&mut maker, waiting) {
            let count = spans.len() as u64;
            let answer = collector.send(spans);
            let lost = match &answer {
                Ok(()) => 0,
                Err(Loss::Rejected { spans, .. }) => count.min(*spans),
                Err(_) => count,
            };
            failed.increment(lost);
            sent.increment(count - lost);
            // Last, so that the metrics have each loss that the log names.
            error_log.note(answer);
            if lost == count || count < BATCH_SPANS as u64 {
                break;
            }
        }
        if is_last {
            return;
        }
    }
}

/// The spans of waiting visits. `None` if there are none.
fn batch(maker: &mut SpanMaker, waiting: &Receiver<Traced>) -> Option<Vec<SpanData>> {
    let mut spans = Vec::new();
    while spans.len() < BATCH_SPANS
        && let Ok(traced) = waiting.try_recv()
    {
        match traced {
            Traced::Visit(visit) => maker.add(&visit, &mut spans),
            Traced::Call(call) => maker.add_call(&call, &mut spans),
        }
    }
    (!spans.is_empty()).then_some(spans)
}
