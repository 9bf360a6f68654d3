//! Takes, renews, releases and lists locks.

use std::time::Duration;

use aft_api::v1::{self, TransactRequest, step::Step};
use axum::response::Response;
use http::StatusCode;
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use super::api::Api;
use super::body::Json;
use super::transact::steps::{Acquire, Locks, Release};
use super::transact::{Encoding, Lease, StepResult};
use super::{Problem, json};
use crate::caller::Caller;
use crate::error::Error;

pub(super) fn add_to(api: Api) -> Api {
    api.route(__path_acquire, acquire)
        .route(__path_release, release)
        .route(__path_list_locks, list_locks)
}

/// A lock with its holder.
#[derive(Serialize, ToSchema)]
struct HeldLock {
    holder: String,
    #[serde(flatten)]
    lease: Lease,
}

/// Releases the lock of a holder whose name no client has learned.
struct Unclaimed<'a>(&'a Caller, Option<v1::Release>);

impl Drop for Unclaimed<'_> {
    fn drop(&mut self) {
        if let Some(release) = self.1.take() {
            self.0.tell(Step::Release(release));
        }
    }
}

/// Take a lock, or renew its lease
///
/// Without `holder`, the sidecar makes one up. To renew, send `holder` and `token` again. The times count from the request.
#[utoipa::path(post, path = "/v1/locks/acquire", tag = "Locks", request_body = Acquire,
    responses((status = 200, description = "The holder has the lock", body = HeldLock)))]
async fn acquire(
    caller: Caller,
    Json(asked): Json<Acquire>,
) -> Result<axum::Json<HeldLock>, Problem> {
    let (began, mut step) = (Instant::now(), asked.into_message()?);
    let mut unclaimed = Unclaimed(&caller, None);
    if step.holder.is_empty() && step.token == 0 {
        let request = TransactRequest { wants_id: true, ..TransactRequest::default() };
        step.holder = caller.call(request).await?.next_id;
        let (name, holder) = (step.name.clone(), step.holder.clone());
        unclaimed.1 = Some(v1::Release { name, holder, token: 0, gives_up: true });
    }
    let lease = wait_for_lease(&caller, step.clone(), began).await?;
    unclaimed.1 = None;
    Ok(axum::Json(HeldLock { holder: step.holder, lease: lease.into() }))
}

async fn wait_for_lease(
    caller: &Caller,
    mut step: v1::Acquire,
    began: Instant,
) -> Result<v1::Lease, Error> {
    let (wait_ms, mut waited_ms) = (step.wait_ms, 0_u32);
    loop {
        let sent = Instant::now();
        let lease = caller.alone(Step::Acquire(step.clone())).await?.lease;
        let lasts = |it: &v1::Lease| sent.elapsed() < Duration::from_millis(it.valid_ms.into());
        if let Some(mut lease) = lease.filter(lasts) {
            lease.valid_ms = lease.valid_ms.saturating_add(waited_ms);
            lease.renew_ms = lease.renew_ms.saturating_add(waited_ms);
            return Ok(lease);
        }
        waited_ms = u32::try_from(began.elapsed().as_millis()).unwrap_or(u32::MAX);
        step.wait_ms = wait_ms.saturating_sub(waited_ms);
    }
}

/// Release a lock
///
/// With `token` in place of `holder`, the holder with this token loses the lock.
#[utoipa::path(post, path = "/v1/locks/release", tag = "Locks", request_body = Release,
    responses((status = 204, description = "The holder does not have the lock")))]
async fn release(caller: Caller, Json(asked): Json<Release>) -> Result<StatusCode, Problem> {
    caller.alone(Step::Release(asked.into_message()?)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List locks, or show one
#[utoipa::path(post, path = "/v1/locks/list", tag = "Locks", request_body = Locks,
    responses((status = 200, description = "A page of `locks`", body = StepResult)))]
async fn list_locks(caller: Caller, Json(asked): Json<Locks>) -> Result<Response, Problem> {
    let result = caller.alone(Step::Locks(asked.into())).await?;
    Ok(json::response(&StepResult::new(&result, Encoding::Base64), 0))
}
