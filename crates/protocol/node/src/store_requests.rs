//! Sends the requests of a node to a store. The daemon and the simulator share this code.

use std::sync::Arc;

use futures_util::future::join_all;

use crate::{Errand, Overwrites, StoreRequest, StoreResult};
use aft_storage::{Storage, StorageError, horizon};

/// Sends a request to the store and waits for the result.
pub async fn execute(store: Arc<dyn Storage>, request: StoreRequest) -> StoreResult {
    if let Some(newer) = store.newer_format().filter(|_| writes(&request)) {
        return failed(&request, &newer.into());
    }
    match request {
        StoreRequest::Commit(batch, Overwrites::Known) => {
            StoreResult::Decided(horizon::commit_or_abort(&*store, batch).await)
        }
        StoreRequest::Commit(batch, Overwrites::Unknown) => {
            StoreResult::Decided(horizon::commit_as_latest_or_abort(&*store, batch).await)
        }
        StoreRequest::SettleAborted(id) => StoreResult::Decided(store.settle_aborted(&id).await),
        StoreRequest::Outcome(id) => StoreResult::Outcome(store.outcome(&id).await),
        StoreRequest::Versions(wanted, bytes_max) => {
            StoreResult::Versions(store.versions_within(&wanted, bytes_max).await)
        }
        StoreRequest::Keys(range, max) => StoreResult::Keys(store.keys(&range, max).await),
        StoreRequest::LastKeys(range, before, max) => {
            StoreResult::Keys(store.last_keys(&range, before.as_ref(), max).await)
        }
        StoreRequest::ReadPage(request) => StoreResult::Page(store.read_page(&request).await),
        StoreRequest::Plain(keys) => StoreResult::Plain(store.plain_values(&keys).await),
        StoreRequest::Initial(keys) => StoreResult::Initial(store.initial_values(&keys).await),
        StoreRequest::Merge(values) => {
            let each = values.iter().map(|(key, lattice, value)| store.merge(key, *lattice, value));
            StoreResult::Merged(join_all(each).await)
        }
        StoreRequest::LatestVersions(keys) => {
            StoreResult::LatestVersions(store.latest_versions(&keys).await)
        }
        StoreRequest::ReadLatest(keys, bytes_max) => {
            StoreResult::Latest(store.read_latest(&keys, bytes_max).await)
        }
        StoreRequest::OlderVersions(wanted) => {
            StoreResult::OlderVersions(store.older_versions(&wanted).await)
        }
        StoreRequest::Clarify(question) => StoreResult::Clarified(question.ask(&*store).await),
        StoreRequest::SetLatestVersions(newest) => {
            StoreResult::Done(store.set_latest_versions(&newest).await)
        }
        StoreRequest::Collect(garbage) => StoreResult::Done(store.collect(&garbage).await),
        StoreRequest::Sweep(sweep) => StoreResult::Swept(store.sweep(&sweep).await),
        StoreRequest::FollowLog(sweep, now) => {
            StoreResult::Swept(store.follow_log(&sweep, now).await)
        }
        StoreRequest::Publish(batch) => StoreResult::Published(store.publish_commit(&batch).await),
        StoreRequest::Errand(errand) => StoreResult::Errand(errand.run(&*store).await),
    }
}

/// The result of a request whose execution panicked. It is not known whether the store has done anything.
pub fn panicked(request: &StoreRequest) -> StoreResult {
    let why = "the request to the store panicked, which is a bug in this program";
    failed(request, &StorageError::Unconfirmed(why.into()))
}

/// Whether a request may change the store.
fn writes(request: &StoreRequest) -> bool {
    !matches!(
        request,
        StoreRequest::Outcome(_)
            | StoreRequest::Versions(..)
            | StoreRequest::Keys(..)
            | StoreRequest::LastKeys(..)
            | StoreRequest::ReadPage(_)
            | StoreRequest::Plain(_)
            | StoreRequest::Initial(_)
            | StoreRequest::LatestVersions(_)
            | StoreRequest::ReadLatest(..)
            | StoreRequest::OlderVersions(_)
            | StoreRequest::Clarify(_)
            | StoreRequest::Errand(
                Errand::LookUp(..)
                    | Errand::Commits(_)
                    | Errand::LogEnd
                    | Errand::Log(_)
                    | Errand::Undone(..)
                    | Errand::Horizon
                    | Errand::Plain(_)
            )
    )
}

/// The result of a request that has failed as a whole.
pub fn failed(request: &StoreRequest, error: &StorageError) -> StoreResult {
    let error = || error.clone();
    match request {
        StoreRequest::Commit(..) | StoreRequest::SettleAborted(_) => {
            StoreResult::Decided(Err(error()))
        }
        StoreRequest::Outcome(_) => StoreResult::Outcome(Err(error())),
        StoreRequest::Versions(..) => StoreResult::Versions(Err(error())),
        StoreRequest::Keys(..) | StoreRequest::LastKeys(..) => StoreResult::Keys(Err(error())),
        StoreRequest::ReadPage(_) => StoreResult::Page(Err(error())),
        StoreRequest::Plain(_) => StoreResult::Plain(Err(error())),
        StoreRequest::Initial(_) => StoreResult::Initial(Err(error())),
        StoreRequest::Merge(values) => {
            StoreResult::Merged(values.iter().map(|_| Err(error())).collect())
        }
        StoreRequest::LatestVersions(_) => StoreResult::LatestVersions(Err(error())),
        StoreRequest::ReadLatest(..) => StoreResult::Latest(Err(error())),
        StoreRequest::OlderVersions(_) => StoreResult::OlderVersions(Err(error())),
        StoreRequest::Clarify(_) => StoreResult::Clarified(Err(error())),
        StoreRequest::SetLatestVersions(_) | StoreRequest::Collect(_) => {
            StoreResult::Done(Err(error()))
        }
        StoreRequest::Sweep(_) | StoreRequest::FollowLog(..) => StoreResult::Swept(Err(error())),
        StoreRequest::Publish { .. } => StoreResult::Published(Err(error())),
        StoreRequest::Errand(_) => StoreResult::Errand(Err(error())),
    }
}
