//! The latest error of each kind in this process: refusals of requests, and warnings in the log.
//!
//! The names of the kinds are fixed words of this program, so the list is bounded.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::{self, Write};

use aft_client::ErrorCode;
use aft_storage::clock::wall_ns;
use parking_lot::Mutex;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

use serde::{Deserialize, Serialize};

/// The latest error of one kind: a refusal of a request, or a warning in the log.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RecentError {
    /// The reason of a refusal, or the name of a log event.
    pub name: String,
    /// The code in docs/errors.md. Empty if clients see no error.
    pub code: String,
    /// What has happened, in words.
    pub detail: String,
    /// What a client should do. Empty if there is no code.
    pub advice: String,
    /// Time of the latest error, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Number of these errors since the last hour without one.
    pub count: u64,
}

/// An error is forgotten after an hour.
const KEPT_MS: u64 = 3_600_000;
/// The most errors in an overview.
const SHOWN_MAX: usize = 20;
const DETAIL_CHARS_MAX: usize = 400;

static ERRORS: Mutex<BTreeMap<String, RecentError>> = Mutex::new(BTreeMap::new());

/// Notes that an error of this kind has just happened `count` times.
pub fn note(name: &str, code: Option<ErrorCode>, detail: &str, count: u64) {
    let mut errors = ERRORS.lock();
    let error = RecentError {
        name: name.to_owned(),
        code: code.map_or("", ErrorCode::name).to_owned(),
        detail: detail.chars().take(DETAIL_CHARS_MAX).collect(),
        advice: advice(name, code).to_owned(),
        at_ms: wall_ns() / 1_000_000,
        count: count + errors.get(name).map_or(0, |before| before.count),
    };
    errors.insert(name.to_owned(), error);
}

/// The usual advice of a code could make the sender of a duplicate do its work a second time.
fn advice(name: &str, code: Option<ErrorCode>) -> &'static str {
    match name {
        "fenced" => {
            "a duplicate of the request has taken over: repeat the request under the same id to get its result"
        }
        _ => code.map_or("", ErrorCode::advice),
    }
}

/// The errors of the last hour, newest first.
pub(crate) fn all() -> Vec<RecentError> {
    let (mut errors, now_ms) = (ERRORS.lock(), wall_ns() / 1_000_000);
    errors.retain(|_, error| error.at_ms.abs_diff(now_ms) < KEPT_MS);
    let mut all: Vec<_> = errors.values().cloned().collect();
    // By whole seconds, so that errors that go on keep their order.
    all.sort_by_key(|error| Reverse(error.at_ms / 1_000));
    all.truncate(SHOWN_MAX);
    all
}

/// Notes the warnings and errors of the log. As the outermost layer, it also counts the lines that the limiter drops.
pub struct FromLog;

impl<S: Subscriber> Layer<S> for FromLog {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        if *event.metadata().level() > Level::WARN {
            return true;
        }
        let mut line = Line::default();
        event.record(&mut line);
        if !line.event.is_empty() && !line.event.starts_with("logging.") {
            note(&line.event, line.code, &(line.message + &line.fields), 1);
        }
        true
    }
}

#[derive(Default)]
struct Line {
    event: String,
    code: Option<ErrorCode>,
    message: String,
    fields: String,
}

impl Visit for Line {
    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "event" => value.clone_into(&mut self.event),
            "code" => self.code = ErrorCode::named(value),
            _ => self.record_debug(field, &format_args!("{value}")),
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Writing to a `String` cannot fail.
        let _ = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            name => write!(self.fields, " {name}={value:?}"),
        };
    }
}
