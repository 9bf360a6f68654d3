//! Canaries of the queue: flaws in what reaches a door.

use aft_api::v1::TransactRequest;
use aft_api::v1::step::Step;

use crate::Flaw;

pub(crate) fn spoil(flaw: Flaw, request: &mut TransactRequest) {
    request.steps.retain_mut(|step| {
        match (flaw, &mut step.step) {
            (Flaw::IgnoresAcks, Some(Step::Ack(_)))
            | (Flaw::IgnoresCancels, Some(Step::Cancel(_))) => return false,
            (Flaw::ForgetsFailures, Some(Step::Consume(consume))) => {
                consume.handled.append(&mut consume.failed);
            }
            (Flaw::IgnoresPauses, Some(Step::Consume(consume))) => {
                consume.returned.append(&mut consume.failed);
            }
            (Flaw::ShortLeases, Some(Step::Consume(consume))) => consume.lease_ms = 100,
            (Flaw::IgnoresKeys, Some(Step::Emit(emit))) => emit.key.clear(),
            (Flaw::IgnoresDelays, Some(Step::Emit(emit))) => emit.delay_ms = 0,
            _ => {}
        }
        true
    });
}
