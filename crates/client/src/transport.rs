//! What carries requests to a sidecar.

use std::sync::Arc;
use std::time::Duration;

use aft_api::v1::{TransactRequest, TransactResponse, step::Step};
use async_trait::async_trait;

use crate::{Error, ErrorCode};

/// The sidecar takes the steps of a request within 4 s.
const STEPS_WITHIN: Duration = Duration::from_secs(5);
/// The sidecar ends a transaction within this time.
const END_WITHIN: Duration = Duration::from_secs(10);

#[async_trait]
pub(crate) trait Transport: Send + Sync {
    /// A transport to the same sidecar, with a connection of its own.
    fn separate(&self) -> Arc<dyn Transport>;

    /// Sends a request once. A refusal is a reply.
    async fn exchange(&self, request: TransactRequest) -> Result<TransactResponse, Lost>;

    /// Sends a request if that is possible, and ignores its reply.
    fn tell(&self, request: TransactRequest);

    /// Whether all requests share one connection, which stays open.
    fn keeps_connection(&self) -> bool {
        true
    }
}

/// Why a request has no reply.
pub(crate) struct Lost {
    /// Whether the sidecar may have executed the request.
    pub(crate) is_sent: bool,
    why: String,
}

impl Lost {
    pub(crate) fn sent(why: String) -> Self {
        Self { is_sent: true, why }
    }

    pub(crate) fn unsent(why: String) -> Self {
        Self { is_sent: false, why }
    }

    /// The loss of a request that had to come before the one of the caller.
    pub(crate) fn before_sending(self) -> Self {
        Self::unsent(self.why)
    }

    /// The error of a request that has committed nothing.
    pub(crate) fn unavailable(self) -> Error {
        Error::new(ErrorCode::SidecarUnavailable, self.why)
    }

    /// The error of a request that may have committed.
    pub(crate) fn unknown(self) -> Error {
        Error::new(ErrorCode::OutcomeUnknown, self.why)
    }
}

/// How long the sidecar may take for its reply.
pub(crate) fn reply_within(request: &TransactRequest) -> Duration {
    let first = request.steps.first().and_then(|step| step.step.as_ref());
    let wait_ms = match first {
        Some(Step::Receive(receive)) => receive.wait_ms,
        Some(Step::Consume(consume)) => consume.wait_ms,
        Some(Step::Watch(watch)) => watch.wait_ms,
        Some(Step::Acquire(acquire)) => acquire.wait_ms,
        _ => request.begin.map_or(0, |begin| begin.wait_ms),
    };
    let is_alone = request.begin.is_none() && request.attempt.is_empty();
    let commits =
        is_alone && !matches!(first, None | Some(Step::Get(_) | Step::Scan(_) | Step::Watch(_)));
    let end = if request.end.is_some() || commits { END_WITHIN } else { Duration::ZERO };
    STEPS_WITHIN + end + Duration::from_millis(wait_ms.into())
}
