//! Ready lists that lose entries and reservations, as after a move of the store. These choices have a random stream of their own.

use std::sync::Arc;

use aft_node::{Errand, StoreRequest};
use aft_storage::ready::{Finding, QueueKey, tag};
use fastrand::Rng;

use super::TOPIC;
use crate::world::World;
use crate::{Flaw, Options};

/// How often the lists of a run lose an entry.
pub(in crate::door) struct Losses {
    rng: Rng,
    /// The chance of a loss before each request to a list.
    chance: f64,
    /// Reservations end at once. So nodes pick the same message, and only their guards keep them apart.
    ends_reservations: bool,
}

impl Losses {
    pub(in crate::door) fn draw(seed: u64, options: &Options) -> Self {
        let mut rng = Rng::with_seed(seed.rotate_left(41) ^ 0x1057);
        let has_losses = rng.u32(..3) == 0 || options.flaw == Some(Flaw::HealsNoList);
        let chance = if has_losses { rng.f64() * 0.3 } else { 0.0 };
        let ends_reservations = !has_losses && options.flaw.is_none() && rng.u32(..3) == 0;
        Self { rng, chance, ends_reservations }
    }
}

impl World<'_> {
    /// Now and then a shared group's list loses a message without a key. A lost entry could not keep an order.
    pub(crate) fn disturb_list(&mut self, request: &mut StoreRequest) {
        let StoreRequest::Errand(Errand::Pick(pick)) = request else { return };
        if self.options.flaw == Some(Flaw::HealsNoList) {
            let verdicts = &mut Arc::make_mut(pick).verdicts;
            verdicts.retain(|verdict| verdict.finding != Finding::Gone || verdict.ticket != 0);
        }
        // The flaw sorts the answer, so the answer must have all messages.
        if self.options.flaw == Some(Flaw::OrdersByIds) && !pick.is_shared {
            Arc::make_mut(pick).limit += 64;
        }
        let may_lose = pick.is_shared && pick.list.topic == TOPIC && !self.clients.are_stopped();
        let Losses { rng, chance, ends_reservations } = &mut self.doors.losses;
        if may_lose && *ends_reservations && pick.reserved_until_ms > pick.now_ms {
            Arc::make_mut(pick).reserved_until_ms = pick.now_ms + 1;
        }
        if !may_lose || rng.f64() >= *chance {
            return;
        }
        let ids = self.newest.keys().filter_map(|key| match QueueKey::parse(key.as_str())? {
            (TOPIC, QueueKey::Message(id)) if tag(id, 'k').is_none() => Some(id),
            _ => None,
        });
        // The last ids are those that the group is least likely to have handled.
        let chosen = rng.choice(ids.rev().take(4).collect::<Vec<_>>());
        if let (Some(service), Some(id)) = (&self.service, chosen)
            && service.lose_entry(&pick.list, id)
        {
            self.report.counts.note("store: a ready list loses an entry");
        }
    }
}
