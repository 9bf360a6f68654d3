//! Says what the sidecar and its store can do.

use aft_api::v1::LimitsResponse;
use serde::Serialize;
use utoipa::ToSchema;

use super::Problem;
use super::api::Api;
use super::transactions::Level;
use crate::caller::Caller;

pub(super) fn add_to(api: Api) -> Api {
    api.route(__path_limits, limits)
}

/// What the sidecar and its store can do.
#[derive(Serialize, ToSchema)]
pub(super) struct Limits {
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
    /// The most bytes of keys and values that one transaction may write.
    transaction_bytes_max: u64,
    /// The most keys that one transaction may write.
    transaction_keys_max: u64,
    /// A transaction is aborted if it gets no request for this many milliseconds.
    idle_ms: u64,
    /// The largest result of a commit, in bytes.
    result_bytes_max: u64,
    /// Whether a repeated read returns the newest value, as with `--consistency lww`.
    reads_newest: bool,
    /// The members of a request that this sidecar obeys, and that older ones do not know.
    features: Vec<String>,
    /// Why a caller that has other sidecars should prefer them now. Absent if nothing is wrong.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    unready: String,
}

impl From<LimitsResponse> for Limits {
    fn from(limits: LimitsResponse) -> Self {
        Self {
            value_bytes_max: limits.value_bytes_max,
            message_bytes_max: limits.message_bytes_max,
            keys_max: limits.keys_max,
            isolation: limits.isolation().into(),
            isolation_detail: limits.isolation_detail,
            scans: limits.scans,
            version: limits.version,
            retry_window_ms: limits.retry_window_ms,
            transaction_bytes_max: limits.transaction_bytes_max,
            transaction_keys_max: limits.transaction_keys_max,
            idle_ms: limits.idle_ms,
            result_bytes_max: limits.result_bytes_max,
            reads_newest: limits.reads_newest,
            features: limits.features,
            unready: limits.unready,
        }
    }
}

/// Read the limits
#[utoipa::path(get, path = "/v1/limits", tag = "Sidecar",
    responses((status = 200, description = "What the sidecar and its store can do", body = Limits)))]
async fn limits(caller: Caller) -> Result<axum::Json<Limits>, Problem> {
    Ok(axum::Json(caller.limits().await?.into()))
}
