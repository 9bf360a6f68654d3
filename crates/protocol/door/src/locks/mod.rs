//! Locks with fencing.

use aft_api::ErrorCode;
use aft_api::v1::step::Step as Sent;
use aft_api::v1::{self, Failure};

pub(crate) fn refuse(steps: &[v1::Step]) -> Result<(), Failure> {
    let is_of_lock = |step: &v1::Step| {
        matches!(step.step, Some(Sent::Acquire(_) | Sent::Release(_) | Sent::Fence(_)))
    };
    match steps.iter().any(is_of_lock) {
        true => Err(Failure::new(ErrorCode::Unsupported, "locks", "this sidecar has no locks")),
        false => Ok(()),
    }
}
