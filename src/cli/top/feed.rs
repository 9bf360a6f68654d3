//! Follows the server-sent events of a daemon, and connects again when they end.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use aft_ops::admin::overview::{Overview, Sample};
use aft_storage::clock;
use parking_lot::Mutex;
use serde::Deserialize;

use crate::cli::admin::Endpoint;

/// Number of samples that are kept: one for each column of a wide terminal.
const SAMPLES_MAX: usize = 300;
const LINE_BYTES_MAX: u64 = 16 << 20;
const RECONNECT_AFTER: Duration = Duration::from_secs(1);
/// A daemon sends an overview each second.
const STALE_AFTER: Duration = Duration::from_secs(4);

/// What one screen shows.
#[derive(Clone, Default)]
pub(super) struct View {
    pub(super) overview: Overview,
    /// The newest samples, oldest first.
    pub(super) samples: VecDeque<Sample>,
    /// Why the data is not current. `None` if the data is current.
    pub(super) notice: Option<String>,
    /// When the overview arrived, as the time since the machine started.
    pub(super) received_at: Duration,
}

#[derive(Deserialize)]
struct History {
    samples: VecDeque<Sample>,
}

/// A thread that keeps a view current.
pub(super) struct Feed(Arc<Mutex<View>>);

impl Feed {
    pub(super) fn start(endpoint: Endpoint, overview: Overview) -> io::Result<Self> {
        let view = View { overview, received_at: clock::since_boot(), ..View::default() };
        let shared = Arc::new(Mutex::new(view));
        let feed = Self(shared.clone());
        std::thread::Builder::new().name("aft-feed".into()).spawn(move || {
            loop {
                let ended = follow(&endpoint, |view| {
                    *shared.lock() = view.clone();
                    ControlFlow::Continue(())
                });
                shared.lock().notice = ended.err();
                // There is no condition to wait for: only a new request shows whether the daemon is back.
                #[allow(clippy::disallowed_methods)]
                std::thread::sleep(RECONNECT_AFTER);
            }
        })?;
        Ok(feed)
    }

    pub(super) fn view(&self) -> View {
        let mut view = self.0.lock().clone();
        let age = clock::since_boot().saturating_sub(view.received_at);
        if age > STALE_AFTER {
            view.notice.get_or_insert(format!("no data for {} s", age.as_secs()));
        }
        view
    }
}

/// The first view of a daemon.
pub(super) fn first(endpoint: &Endpoint) -> Result<View, String> {
    let mut first = None;
    follow(endpoint, |view| {
        first = Some(view.clone());
        ControlFlow::Break(())
    })?;
    first.ok_or_else(|| format!("the daemon at {} has ended", endpoint.address))
}

/// Calls `each` after every overview, until the stream ends.
fn follow(
    endpoint: &Endpoint,
    mut each: impl FnMut(&View) -> ControlFlow<()>,
) -> Result<(), String> {
    let mut events = BufReader::new(endpoint.stream("/events")?);
    let (mut view, mut is_history) = (View::default(), false);
    loop {
        let mut line = String::new();
        if !matches!((&mut events).take(LINE_BYTES_MAX).read_line(&mut line), Ok(1..)) {
            return Ok(());
        }
        match line.trim_end().split_once(": ") {
            Some(("event", name)) => is_history = name == "history",
            Some(("data", json)) if is_history => {
                let Ok(history) = serde_json::from_str::<History>(json) else { return Ok(()) };
                view.samples = history.samples;
            }
            Some(("data", json)) => {
                let Ok(overview) = serde_json::from_str(json) else { return Ok(()) };
                view.add(overview);
                if each(&view).is_break() {
                    return Ok(());
                }
            }
            _ => {}
        }
    }
}

impl View {
    fn add(&mut self, overview: Overview) {
        // The history may end with the sample of the first overview.
        if self.samples.back() != Some(&overview.sample) {
            self.samples.push_back(overview.sample.clone());
        }
        self.samples.drain(..self.samples.len().saturating_sub(SAMPLES_MAX));
        (self.overview, self.received_at) = (overview, clock::since_boot());
    }
}
