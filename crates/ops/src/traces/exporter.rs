//! Sends spans to a collector, on a thread of its own. Spans that the collector does not take are dropped and counted.

use std::io;
use std::time::Duration;

use crossbeam::channel::{self, Receiver, RecvTimeoutError, Sender};
use fastrand::Rng;
use metrics::{Counter, counter, describe_counter};
use serde_json::Value;

use super::otlp::Encoder;
use super::{Tracer, Visit};
use crate::clock;
use crate::logging::LogOnChange;

/// The most visits that wait for the thread.
const QUEUE_MAX: usize = 4_096;
/// A request is sent when it has this number of spans, or when no more spans wait.
const BATCH_SPANS: usize = 1_024;
/// Pause after a request that had room for more spans. The thread sleeps meanwhile, so the worker need not wake it.
const PAUSE: Duration = Duration::from_millis(200);
const REQUEST_WITHIN: Duration = Duration::from_secs(5);
/// How long the end of the process waits for the last spans.
const LAST_SPANS_WITHIN: Duration = Duration::from_secs(1);

/// The worker's end of the queue. Dropping it waits a moment for the last spans.
pub(super) struct Queue {
    visits: Sender<Visit>,
    dropped: Counter,
    /// Dropped to end the thread.
    running: Option<Sender<()>>,
    /// The thread drops the other end when it has ended.
    ended: Receiver<()>,
}

impl Queue {
    pub(super) fn push(&self, visit: Visit) {
        if let Err(full) = self.visits.try_send(visit) {
            self.dropped.increment(full.into_inner().spans.len() as u64);
        }
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        self.running.take();
        let _ = self.ended.recv_timeout(LAST_SPANS_WITHIN);
    }
}

/// Starts the thread, which sends `share` of the traces of the node with this address to the collector at `url`.
pub fn start(url: String, node: String, share: f64) -> io::Result<Tracer> {
    describe_counter!(
        "aft_trace_spans_total",
        "Number of spans for the collector of traces, by result: sent, failed, or dropped from a full queue"
    );
    let random = Rng::with_seed(clock::random_seed()?);
    let encoder = Encoder { node, share, random };
    let (visits, waiting) = channel::bounded(QUEUE_MAX);
    let ((running, is_running), (end, ended)) = (channel::bounded(0), channel::bounded(0));
    std::thread::Builder::new().name("aft-traces".into()).spawn(move || {
        export(&url, encoder, &waiting, &is_running);
        drop(end);
    })?;
    let dropped = spans_with("dropped");
    Ok(Tracer::new(Queue { visits, dropped, running: Some(running), ended }))
}

fn spans_with(result: &'static str) -> Counter {
    counter!("aft_trace_spans_total", "result" => result)
}

fn export(url: &str, mut encoder: Encoder, waiting: &Receiver<Visit>, is_running: &Receiver<()>) {
    let config = ureq::Agent::config_builder().timeout_global(Some(REQUEST_WITHIN));
    let agent = ureq::Agent::new_with_config(config.max_redirects(0).proxy(None).build());
    let mut error_log = LogOnChange::new("cannot send traces to --otlp-endpoint");
    let (sent, failed) = (spans_with("sent"), spans_with("failed"));
    loop {
        let is_last = is_running.recv_timeout(PAUSE) == Err(RecvTimeoutError::Disconnected);
        while let Some(spans) = batch(&mut encoder, waiting) {
            let count = spans.len();
            let request = agent.post(url).content_type("application/json");
            let answer = error_log.note(request.send(encoder.request(spans)));
            // A connection is used again only if its response was read.
            let is_sent = answer.map(|mut answer| drop(answer.body_mut().read_to_vec())).is_some();
            if is_sent { &sent } else { &failed }.increment(count as u64);
            if !is_sent || count < BATCH_SPANS {
                break;
            }
        }
        if is_last {
            return;
        }
    }
}

/// The spans of waiting visits. `None` if there are none.
fn batch(encoder: &mut Encoder, waiting: &Receiver<Visit>) -> Option<Vec<Value>> {
    let mut spans = Vec::new();
    while spans.len() < BATCH_SPANS
        && let Ok(visit) = waiting.try_recv()
    {
        encoder.add(&visit, &mut spans);
    }
    (!spans.is_empty()).then_some(spans)
}
