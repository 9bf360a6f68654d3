//! Checks that the record of a stored call is still the one that its scheduler knows.

use aft_api::ErrorCode;
use aft_api::v1::{Failure, Get, Isolation, Step, TransactRequest, TransactResponse, step};
use aft_calls::{BROKEN_PREMISE, LAG_MAX, Premise};

/// The read is no part of the attempt, so it adds no guard to the commit, and no earlier read binds it to old versions.
pub(crate) fn request_for(premise: &Premise) -> TransactRequest {
    let get = Get {
        keys: premise.keys.clone(),
        known_versions: premise.versions.clone(),
        ..Get::default()
    };
    TransactRequest {
        steps: vec![Step { step: Some(step::Step::Get(get)) }],
        after: premise.after.clone(),
        fresh: premise.fresh,
        lag_max_ms: u32::try_from(LAG_MAX.as_millis()).unwrap_or(u32::MAX),
        isolation: Some(Isolation::ReadAtomic.into()),
        reserved: true,
        ..TransactRequest::default()
    }
}

/// Takes the response to that request. The error says why the commit must not follow.
pub(crate) fn check(premise: &Premise, response: TransactResponse) -> Result<(), Failure> {
    if let Some(failure) = response.error {
        return Err(failure);
    }
    let entries = response.results.iter().flat_map(|result| &result.entries);
    if entries.map(|entry| entry.timestamp_ns).eq(premise.versions.iter().copied()) {
        return Ok(());
    }
    let why = "another scheduler has changed the record of the call";
    Err(Failure::new(ErrorCode::PreconditionFailed, BROKEN_PREMISE, why))
}
