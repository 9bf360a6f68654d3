//! Says what the sidecar and its store can do.

use std::sync::Arc;

use axum::extract::State;
use serde::Serialize;
use utoipa::ToSchema;

use super::api::Api;
use super::transactions::Level;
use super::{Problem, Site};
use crate::Caller;

pub(super) fn add_to(api: Api) -> Api {
    api.route(__path_limits, limits)
}

/// What the sidecar and its store can do.
#[derive(Serialize, ToSchema)]
struct Limits {
    /// The largest value, in bytes.
    value_bytes_max: u64,
    /// The largest JSON document of a request, in bytes.
    message_bytes_max: u64,
    /// The most keys in one request.
    keys_max: u64,
    /// The highest isolation level of this store.
    isolation: Level,
    /// Why the store has no higher isolation level. Empty if it has all levels.
    isolation_detail: String,
    /// Whether this store can list its keys.
    scans: bool,
    /// The version of the sidecar.
    version: String,
    /// The time during which a transaction id can be retried, in milliseconds.
    retry_window_ms: u64,
}

/// Read the limits
#[utoipa::path(get, path = "/v1/limits", tag = "Sidecar",
    responses((status = 200, description = "What the sidecar and its store can do", body = Limits)))]
async fn limits(
    State(site): State<Arc<Site>>,
    caller: Caller,
) -> Result<axum::Json<Limits>, Problem> {
    let limits = site.limits(&caller.client).await?;
    Ok(axum::Json(Limits {
        value_bytes_max: limits.value_bytes,
        message_bytes_max: limits.message_bytes,
        keys_max: limits.keys,
        isolation: match limits.isolation {
            0 => Level::ReadAtomic,
            1 => Level::UpdateAtomic,
            _ => Level::Serializable,
        },
        isolation_detail: limits.isolation_detail.clone(),
        scans: limits.scans,
        version: limits.version.clone(),
        retry_window_ms: limits.retry_window_ms,
    }))
}
