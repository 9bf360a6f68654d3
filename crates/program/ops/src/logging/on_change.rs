//! Logs a failure that repeats only once, and logs when it ends.

use std::fmt::Display;
use std::mem::discriminant;

/// Logs the first of a series of failures, each new kind of failure, and the end of the series.
pub struct LogOnChange<E> {
    what: &'static str,
    last: Option<E>,
}

impl<E: Display> LogOnChange<E> {
    /// `what` says what has failed.
    pub fn new(what: &'static str) -> Self {
        Self { what, last: None }
    }

    /// Logs a change between success and failure. Returns the value of a success.
    pub fn note<T>(&mut self, result: Result<T, E>) -> Option<T> {
        match result {
            Ok(value) => {
                if self.last.take().is_some() {
                    tracing::warn!(event = "task.recovered", "{}: works again", self.what);
                }
                Some(value)
            }
            Err(error) => {
                let kind = discriminant(&error);
                if self.last.as_ref().is_none_or(|last| discriminant(last) != kind) {
                    tracing::warn!(event = "task.failed", "{}: {error}", self.what);
                }
                self.last = Some(error);
                None
            }
        }
    }
}
