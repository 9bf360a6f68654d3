//! Canaries of the run with watches.

use aft_api::v1::TransactResponse;
use aft_core::Timestamp;
use aft_node::ClientReply;

use crate::Flaw;
use crate::world::World;

impl World<'_> {
    /// Changes what a door is about to learn from its node.
    pub(in crate::door) fn spoil_news(&mut self, site: usize) {
        let Some((node, door)) = self.sites[site].running_door() else { return };
        match self.options.flaw {
            Some(Flaw::LosesNews | Flaw::LosesWakeUps) => drop(node.take_news(true)),
            Some(Flaw::ResumesWithoutLogScan | Flaw::DeliversWithoutLogScan)
                if door.take_urgent_log_scan() =>
            {
                self.pretend_log_scan(site);
            }
            _ => {}
        }
    }

    pub(in crate::door) fn spoil_lifetimes(&self, answer: &mut ClientReply) {
        if let (Some(Flaw::HidesLifetimes), ClientReply::Values(values)) =
            (self.options.flaw, answer)
        {
            values.iter_mut().for_each(|read| read.expires = Timestamp::NEVER);
        }
    }

    pub(in crate::door) fn spoil_states(&self, response: &mut TransactResponse) {
        for result in response.results.iter_mut().filter(|result| !result.cursor.is_empty()) {
            match self.options.flaw {
                Some(Flaw::ShowsParts) => result.is_complete |= !result.entries.is_empty(),
                Some(Flaw::KeepsUnlistedKeys) => result.resets = false,
                _ => {}
            }
        }
    }
}
