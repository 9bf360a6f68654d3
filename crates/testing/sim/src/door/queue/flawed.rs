//! Canaries of the queue: flaws in what reaches a door, and in what leaves it.

use aft_api::v1::step::Step;
use aft_api::v1::{Action, Consume, Manage, Receive, TransactRequest, TransactResponse};
use aft_node::{ClientReply, Report};

use crate::Flaw;
use crate::world::World;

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
            (Flaw::ForgetsOverdueJobs, Some(Step::Consume(consume))) => {
                consume.counts_overdue = false;
                consume.skips_timeout_pause = true;
            }
            (Flaw::IgnoresKeys, Some(Step::Emit(emit))) => emit.key.clear(),
            (Flaw::IgnoresDelays, Some(Step::Emit(emit))) => emit.delay_ms = 0,
            (Flaw::KeepsPlaces, Some(Step::Emit(emit))) => "one".clone_into(&mut emit.key),
            (Flaw::IgnoresLimits, Some(Step::Declare(declare))) => declare.limit = 0,
            (_, Some(Step::Manage(manage))) => spoil_operator(flaw, manage),
            _ => {}
        }
        true
    });
}

fn spoil_operator(flaw: Flaw, manage: &mut Manage) {
    match (flaw, manage.action()) {
        (Flaw::IgnoresPausedGroups, Action::Pause) => manage.set_action(Action::Resume),
        (Flaw::IgnoresDrops, Action::Drop) => manage.message_ids = vec!["0".to_owned()],
        (Flaw::IgnoresPurges, Action::Purge) => manage.dead_letters = true,
        _ => {}
    }
}

impl World<'_> {
    pub(in crate::door) fn spoil_order(&self, answer: &mut ClientReply) {
        if let (Some(Flaw::OrdersByIds), ClientReply::Report(reported)) =
            (self.options.flaw, answer)
            && let Report::Picked(picked) = &mut reported.report
        {
            picked.ids.sort_unstable();
        }
    }

    pub(in crate::door) fn spoil_ids(&self, response: &mut TransactResponse) {
        if self.options.flaw != Some(Flaw::ShowsStoredIds) {
            return;
        }
        for message in response.results.iter_mut().flat_map(|result| &mut result.messages) {
            if let Some(id) = stored_id(&message.receipt) {
                message.id = id.to_owned();
            }
        }
    }
}

fn stored_id(receipt: &str) -> Option<&str> {
    receipt.splitn(3, '.').nth(2)
}

/// The step that acknowledges the handled messages by their ids alone. `None` if the request reports anything else.
fn acknowledgement_by_id(consume: &Consume) -> Option<Receive> {
    let Consume { topic, group, handled, failed, returned, holding, .. } = consume;
    let has_others = [failed, returned, holding].iter().any(|receipts| !receipts.is_empty());
    let ids = handled.iter().filter_map(|receipt| stored_id(receipt));
    let acknowledge: Vec<_> = ids.map(str::to_owned).collect();
    let (topic, group) = (topic.clone(), group.clone());
    let receive = Receive { topic, group, acknowledge, ..Receive::default() };
    (!has_others && !handled.is_empty()).then_some(receive)
}
