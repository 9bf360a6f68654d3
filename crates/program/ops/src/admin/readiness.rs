//! The conditions under which a daemon can take new work.

use std::time::Duration;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

/// One condition for new work.
pub struct Check {
    /// The name in `/readyz`.
    pub name: &'static str,
    /// Why the condition does not hold. `None` if the condition holds.
    pub failure: Option<String>,
    /// What `/readyz` shows while the condition holds.
    pub state: &'static str,
    /// Time since the condition was last seen to hold, if the daemon knows this time.
    pub last_success: Option<Duration>,
}

impl Check {
    /// A condition that holds unless there is a failure.
    pub fn of(name: &'static str, failure: Option<String>) -> Self {
        Self { name, failure, state: "ok", last_success: None }
    }
}

/// All conditions for new work. A daemon is ready if all of them hold.
pub struct Readiness(pub Vec<Check>);

impl IntoResponse for Readiness {
    fn into_response(self) -> Response {
        let code = if self.is_ready() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        (code, Json(self.to_json())).into_response()
    }
}

impl Readiness {
    /// Whether all conditions hold.
    pub fn is_ready(&self) -> bool {
        self.0.iter().all(|check| check.failure.is_none())
    }

    /// Tells only which conditions do not hold. A reason may quote an error of the store, with the name of a key.
    pub(super) fn without_reasons(mut self) -> Self {
        for check in self.0.iter_mut().filter(|check| check.failure.is_some()) {
            check.failure = Some(format!("the check {} fails", check.name));
        }
        self
    }

    /// `reason` names what is wrong, for people who see only the answer to a failed probe.
    pub fn to_json(&self) -> serde_json::Value {
        let reasons: Vec<&str> =
            self.0.iter().filter_map(|check| check.failure.as_deref()).collect();
        let checks = self.0.iter().map(|check| {
            (check.name.to_owned(), check.failure.as_deref().unwrap_or(check.state).into())
        });
        let ages = self.0.iter().filter_map(|check| {
            let age = check.last_success?.as_secs_f64();
            Some((check.name.to_owned(), ((age * 1000.0).round() / 1000.0).into()))
        });
        serde_json::json!({
            "ready": self.is_ready(),
            "reason": (!reasons.is_empty()).then(|| reasons.join("; ")),
            "checks": checks.collect::<serde_json::Map<_, _>>(),
            "seconds_since_success": ages.collect::<serde_json::Map<_, _>>(),
        })
    }
}
