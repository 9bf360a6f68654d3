//! Canaries of the queue: flaws in what reaches a door.

use aft_api::v1::step::Step;
use aft_api::v1::{Consume, Receive, TransactRequest};

use crate::Flaw;

pub(crate) fn spoil(flaw: Flaw, request: &mut TransactRequest) {
    request.steps.retain_mut(|step| {
        match (flaw, &mut step.step) {
            (Flaw::IgnoresAcks, Some(Step::Ack(_)))
            | (Flaw::IgnoresCancels, Some(Step::Cancel(_))) => return false,
            (Flaw::ForgetsFailures, Some(Step::Consume(consume))) => {
                consume.handled.append(&mut consume.failed);
            }
            (Flaw::AcceptsOutdatedReceipts, Some(Step::Consume(consume))) => {
                if let Some(by_id) = acknowledgement_by_id(consume) {
                    step.step = Some(Step::Receive(by_id));
                }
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

/// The step that acknowledges the handled messages by their ids alone. `None` if the request reports anything else.
fn acknowledgement_by_id(consume: &Consume) -> Option<Receive> {
    let Consume { topic, group, handled, failed, returned, holding, .. } = consume;
    let has_others = [failed, returned, holding].iter().any(|receipts| !receipts.is_empty());
    let ids = handled.iter().filter_map(|receipt| receipt.splitn(3, '.').nth(2));
    let acknowledge: Vec<_> = ids.map(str::to_owned).collect();
    let (topic, group) = (topic.clone(), group.clone());
    let receive = Receive { topic, group, acknowledge, ..Receive::default() };
    (!has_others && !handled.is_empty()).then_some(receive)
}
