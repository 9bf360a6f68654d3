//! Structured logs on standard error. By default, only warnings and errors are logged.

mod limit;
mod on_change;
pub mod recent_errors;
mod writer;

use std::io::IsTerminal;

use parking_lot::Mutex;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry, reload};

use crate::panics;
use aft_options::{ConfigError, LogFormat};
use limit::LogLimiter;
pub use on_change::LogOnChange;
use recent_errors::FromLog;
pub use writer::Log;
use writer::LogWriter;

/// The level for all modules that the filter does not name.
const UNLESS_NAMED: &str = "warn";

/// The text of the filter, and the means to replace the filter.
static FILTER: Mutex<Option<(String, reload::Handle<Targets, Registry>)>> = Mutex::new(None);

/// Sets up logging for the process. `filter` is a level, or directives such as `aft=debug,warn`. Modules that the
/// filter does not name log warnings and errors. Messages of panics go to the log, too.
pub fn init(filter: &str, format: LogFormat) -> Result<Log, ConfigError> {
    let (given, (filter, handle)) = (filter, reload::Layer::new(parse(filter)?));
    let (writer, log) = LogWriter::start(std::io::stderr(), has_colours()).map_err(|error| {
        let why = format!("cannot start the thread that writes it: {error}");
        ConfigError::Value { name: "log".to_owned(), why }
    })?;
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(move || writer.clone())
        .with_ansi(has_colours())
        // The library would report a failed write on standard error, which may have failed as well. That would end the
        // process.
        .log_internal_errors(false);
    let lines = match format {
        LogFormat::Text => lines.boxed(),
        LogFormat::Json => lines.json().boxed(),
    };
    let layers = tracing_subscriber::registry().with(filter).with(lines);
    let done = layers.with(LogLimiter::default()).with(FromLog).try_init();
    // This fails only in a program that has already set up its own logging. That logging stays in effect.
    if done.is_ok() {
        panics::log_all();
        *FILTER.lock() = Some((given.to_owned(), handle));
    }
    Ok(log)
}

/// The filter that is in effect, as it was given. `None` if this module has not set up the log.
pub(crate) fn filter() -> Option<String> {
    FILTER.lock().as_ref().map(|(given, _)| given.clone())
}

/// Replaces the filter until the process ends.
pub(crate) fn set_filter(filter: &str) -> Result<(), ConfigError> {
    let parsed = parse(filter)?;
    // Logged under the old filter, so that a log that is switched off says so.
    tracing::warn!(event = "log_level.changed", filter, "the filter of the log changes");
    if let Some((given, handle)) = &mut *FILTER.lock() {
        // This fails only if the subscriber has been dropped, and a global one never is.
        let _ = handle.reload(parsed);
        filter.clone_into(given);
    }
    Ok(())
}

/// Whether to colour the log lines: only on a terminal, and only if `NO_COLOR` is not set (<https://no-color.org>).
fn has_colours() -> bool {
    let is_unwanted = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    std::io::stderr().is_terminal() && !is_unwanted
}

fn parse(filter: &str) -> Result<Targets, ConfigError> {
    let refused = |why: String| ConfigError::Value {
        name: "log".to_owned(),
        why: format!(
            "{why}; use error, warn, info, debug, trace, off, or directives like aft=debug"
        ),
    };
    // The library takes an unknown level for the name of a module, and logs that module only.
    let words: Vec<_> = filter.split(',').map(|word| with_usual_level(word.trim())).collect();
    let words = words.iter().map(String::as_str);
    if let Some(word) = words.clone().find(|word| is_mistaken(word)) {
        return Err(refused(format!("{word:?} is not a level")));
    }
    let given = words.filter(|word| !word.is_empty());
    let all: Vec<&str> = std::iter::once(UNLESS_NAMED).chain(given).collect();
    all.join(",").parse::<Targets>().map_err(|error| refused(error.to_string()))
}

/// Replaces the name that other programs have for the level `warn`.
fn with_usual_level(directive: &str) -> String {
    let (module, level) = directive.split_at(directive.rfind('=').map_or(0, |at| at + 1));
    format!("{module}{}", if level.eq_ignore_ascii_case("warning") { "warn" } else { level })
}

/// Whether a directive is one word that is neither a level nor a module of this program.
fn is_mistaken(word: &str) -> bool {
    let is_word = word.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '-' | ' '));
    !word.is_empty() && is_word && word != "aft" && word.parse::<LevelFilter>().is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_filter_silences_warnings_unless_it_says_so() {
        let shown = |filter: &str| parse(filter).map(|parsed| parsed.to_string());
        for (filter, level) in
            [("", "warn"), (" , ", "warn"), ("aft=debug", "warn"), ("x=info", "warn")]
        {
            let shown = shown(filter).unwrap();
            assert!(shown.split(',').any(|directive| directive == level), "{filter:?}: {shown}");
        }
        for filter in ["error", "WARN", " info ", "off", "debug", "2"] {
            let shown = shown(filter).unwrap();
            let expected = filter.trim().parse::<LevelFilter>().unwrap().to_string();
            assert_eq!(shown, expected, "{filter:?}");
        }
        assert_eq!(shown("aft=Warning,WARNING").unwrap(), shown("aft=warn,warn").unwrap());
        for filter in ["Warnings", "err", "none", "aft=debug,warnings", "aft=warnings", "=x="] {
            let error = shown(filter).unwrap_err().to_string();
            assert!(error.contains("use error, warn"), "{filter:?}: {error}");
        }
    }
}
