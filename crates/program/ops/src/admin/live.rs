//! Takes an overview each second, and sends it to all viewers as server-sent events.
//!
//! Further viewers cause no work in the daemon's worker: all of them get the same bytes. A slow viewer misses overviews, and a viewer
//! that reads nothing loses its stream.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use aft_grpc_http::Operator;
use aft_transport::http::STREAMS_MAX;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, CONNECTION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::history::History;
use super::{Admin, HealthSource, SECONDS, process_metrics};
use crate::clock::Clock;
use crate::logging::recent_errors;

const SAMPLE_EACH: Duration = Duration::from_secs(1);
/// A stream ends if its viewer takes nothing for this time.
const STALLED_AFTER: Duration = Duration::from_secs(10);
/// A stream ends after this time. Its viewer connects again, so a token that was withdrawn stops working.
const STREAM_FOR: Duration = Duration::from_secs(600);

/// The latest overview, and the samples before it.
pub(super) struct Live {
    daemon: Arc<dyn HealthSource>,
    /// The latest overview as JSON. Empty before the first one.
    latest: watch::Sender<Bytes>,
    history: Mutex<History>,
    /// The event with the history, if it was built since the last sample.
    history_event: Mutex<Option<Bytes>>,
    streams: Arc<Semaphore>,
}

impl Live {
    /// Takes overviews until the runtime ends.
    pub(super) fn start(daemon: Arc<dyn HealthSource>) -> Arc<Self> {
        let live = Arc::new(Self {
            daemon,
            latest: watch::Sender::default(),
            history: Mutex::default(),
            history_event: Mutex::default(),
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
        });
        tokio::spawn(live.clone().sample());
        live
    }

    async fn sample(self: Arc<Self>) {
        let (clock, mut before) = (Clock::start(), Duration::ZERO);
        let mut ticks = interval(SAMPLE_EACH);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            ticks.tick().await;
            if self.streams.available_permits() < STREAMS_MAX {
                let daemon = self.daemon.clone();
                tokio::spawn(async move { daemon.refresh_for_viewer().await });
            }
            let mut overview = self.daemon.overview().await;
            let now = clock.now();
            let period = now.elapsed.saturating_sub(std::mem::replace(&mut before, now.elapsed));
            overview.sample.at_ms = now.wall_ns / 1_000_000;
            overview.sample.ms = u64::try_from(period.as_millis()).unwrap_or(u64::MAX).max(1);
            overview.sample.memory_bytes = process_metrics::resident_bytes().unwrap_or(0);
            overview.errors = recent_errors::all();
            let json = serde_json::to_vec(&overview).unwrap_or_default();
            self.history.lock().push(overview.sample);
            self.history_event.lock().take();
            self.latest.send_replace(json.into());
        }
    }

    /// The first overview for a new viewer, and the way to further ones.
    async fn subscribe(&self) -> Option<(Bytes, watch::Receiver<Bytes>)> {
        let has_news = self.daemon.refresh_for_viewer().await;
        let mut latest = self.latest.subscribe();
        if has_news {
            latest.changed().await.ok()?;
        }
        let json = latest.wait_for(|json| !json.is_empty()).await.ok()?.clone();
        Some((json, latest))
    }

    fn history_event(&self) -> Bytes {
        let build = || {
            let history = self.history.lock();
            let json = serde_json::json!({ "buckets_s": SECONDS, "samples": history.samples() });
            event("history", json.to_string().as_bytes())
        };
        self.history_event.lock().get_or_insert_with(build).clone()
    }

    /// Feeds one stream. `None` when the viewer has gone or stalls.
    async fn feed(&self, viewer: mpsc::Sender<Bytes>, _place: OwnedSemaphorePermit) -> Option<()> {
        let (mut json, mut latest) = self.subscribe().await?;
        viewer.send(self.history_event()).await.ok()?;
        loop {
            viewer.send_timeout(event("overview", &json), STALLED_AFTER).await.ok()?;
            tokio::select! {
                changed = latest.changed() => changed.ok()?,
                () = viewer.closed() => return None,
            }
            json = latest.borrow_and_update().clone();
        }
    }
}

/// JSON without indentation has no line feed, so it is one line of data.
fn event(name: &str, json: &[u8]) -> Bytes {
    [b"event: ", name.as_bytes(), b"\ndata: ", json, b"\n\n"].concat().into()
}

pub(super) async fn overview(_: Operator, State(admin): State<Admin>) -> Response {
    let json = admin.live.subscribe().await.map(|(json, _)| json);
    ([(CONTENT_TYPE, "application/json")], json.unwrap_or_default()).into_response()
}

pub(super) async fn events(_: Operator, State(admin): State<Admin>) -> Response {
    let live = admin.live;
    let Ok(place) = live.streams.clone().try_acquire_owned() else {
        let why = format!(
            "{STREAMS_MAX} viewers watch this daemon, no more are allowed; close one of them\n"
        );
        return (StatusCode::SERVICE_UNAVAILABLE, why).into_response();
    };
    let (viewer, mut events) = mpsc::channel(1);
    tokio::spawn(async move { timeout(STREAM_FOR, live.feed(viewer, place)).await });
    let stream = futures_util::stream::poll_fn(move |context| {
        events.poll_recv(context).map(|event| event.map(Ok::<_, Infallible>))
    });
    let headers =
        [(CONTENT_TYPE, "text/event-stream"), (CACHE_CONTROL, "no-store"), (CONNECTION, "close")];
    (headers, Body::from_stream(stream)).into_response()
}
