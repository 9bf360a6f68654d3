//! The first request of a client. It learns the limits, and refuses a sidecar that would ignore parts of later requests.

use aft_api::v1::{Failure, LimitsResponse, TransactRequest, TransactResponse};

use crate::transport::Lost;
use crate::{Client, ErrorCode};

/// The oldest release that obeys all that this client sends. An older one would lose updates, because it takes a request
/// without a level for read-atomic.
const OLDEST_RELEASE: &str = "0.10.0";
/// That release is the first one with this word in its `features`.
const MARK_OF_OLDEST_RELEASE: &str = "default_isolation";

impl Client {
    /// Whether a sidecar has answered, and is new enough.
    pub(crate) fn is_greeted(&self) -> bool {
        self.learned.lock().limits.is_some()
    }

    /// Asks for the limits. The reply has either those or an error. A refusal is not remembered, so an upgrade helps at once.
    pub(crate) async fn greet(&self) -> Result<TransactResponse, Lost> {
        let request = TransactRequest { wants_limits: true, ..TransactRequest::default() };
        let reply = self.send(request).await?;
        Ok(match &reply.limits {
            Some(limits) if is_new_enough(limits) => {
                self.learned.lock().limits = Some(limits.clone());
                reply
            }
            Some(limits) => too_old(&limits.version),
            None if reply.error.is_some() => reply,
            None => too_old(""),
        })
    }
}

fn is_new_enough(limits: &LimitsResponse) -> bool {
    limits.features.iter().any(|feature| feature == MARK_OF_OLDEST_RELEASE)
}

/// Stands for the reply of a sidecar that is too old. `version` is empty if the sidecar has not told it.
pub(crate) fn too_old(version: &str) -> TransactResponse {
    let found = match version {
        "" => "the sidecar is too old, because".to_owned(),
        _ => format!("the sidecar has version {version}, but"),
    };
    let why = format!("{found} this client needs {OLDEST_RELEASE} or newer: upgrade the sidecar");
    Failure::new(ErrorCode::Unsupported, "old_sidecar", why).into()
}
