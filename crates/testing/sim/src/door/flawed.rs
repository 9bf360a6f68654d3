//! Canaries of a run with doors: flaws in what reaches a door, and in what passes between a door and its node.

use aft_api::reserved::{GROUPS, MESSAGES, RESULTS, STEM};
use aft_api::v1::TransactRequest;
use aft_core::Key;
use aft_node::{ClientReply, Event, Isolation, Lifetime, NewValue, StoreRequest};

use crate::Flaw;
use crate::world::World;

impl Flaw {
    /// Whether this is a flaw of the run with doors.
    pub(crate) fn is_of_door(self) -> bool {
        matches!(
            self,
            Self::LosesResults
                | Self::LosesOperations
                | Self::IgnoresScopes
                | Self::IgnoresIds
                | Self::UnguardedSteps
                | Self::WrapsTokens
                | Self::IgnoresFences
                | Self::LooseChains
                | Self::EmitsBeforeCommit
                | Self::OverlooksGroups
                | Self::RemovesWithoutLogScan
                | Self::KeepsMessages
                | Self::LosesDeliveries
                | Self::IgnoresFresh
                | Self::ConfirmsNothing
        )
    }

    /// Whether this flaw drops a write of the door.
    fn drops(self, key: &Key, new: &NewValue) -> bool {
        let key = key.as_str();
        match self {
            Self::LosesResults => key.starts_with(RESULTS) && !key.ends_with(".once"),
            Self::LosesOperations => key.starts_with(RESULTS) && key.ends_with(".once"),
            Self::KeepsMessages => key.starts_with(STEM) && new.lifetime == Lifetime::Ended,
            Self::LosesDeliveries => key.ends_with(".deliveries"),
            _ => false,
        }
    }
}

impl World<'_> {
    pub(super) fn spoil_call(&self, request: &mut TransactRequest) {
        match self.options.flaw {
            Some(Flaw::IgnoresScopes) => {
                request.once.iter_mut().for_each(|once| once.scope.clear());
            }
            Some(Flaw::IgnoresFences) => request
                .steps
                .retain(|one| !matches!(one.step, Some(aft_api::v1::step::Step::Fence(_)))),
            Some(Flaw::IgnoresFresh) => request.fresh = false,
            Some(Flaw::ConfirmsNothing) => request.confirm = false,
            _ => {}
        }
    }

    pub(crate) fn spoil_chain(&self, request: &mut StoreRequest) {
        if let (Some(Flaw::LooseChains), StoreRequest::Commit(batch)) = (self.options.flaw, request)
        {
            batch.guards.take_if(|guards| guards.is_exact);
        }
    }

    /// Changes an event that has passed the door.
    pub(crate) fn spoil_behind_door(&mut self, site: usize, event: &mut Event) {
        let Some(flaw) = self.options.flaw.filter(|flaw| flaw.is_of_door()) else { return };
        match (flaw, event) {
            (Flaw::IgnoresIds, Event::Start { id, .. }) => *id = None,
            (Flaw::UnguardedSteps, Event::Commit { isolation, .. }) => {
                *isolation = Isolation::ReadAtomic;
            }
            (Flaw::EmitsBeforeCommit, Event::Put { txn: Some(_), writes, .. }) => {
                let is_message =
                    |(key, _): &mut (Key, NewValue)| key.as_str().starts_with(MESSAGES);
                let writes = writes.extract_if(.., is_message).collect();
                self.request(site, |request_id| Event::Put { request_id, txn: None, writes });
            }
            (Flaw::RemovesWithoutLogScan, Event::Tick) => self.pretend_log_scan(site),
            (_, Event::Put { writes, .. }) => writes.retain(|(key, new)| !flaw.drops(key, new)),
            _ => {}
        }
    }

    /// Shows a log scan to the door, and not to its node.
    fn pretend_log_scan(&mut self, site: usize) {
        if let Some((node, door)) = self.sites[site].running_door() {
            door.before(node, &Event::LogScanStarted);
            door.before(node, &Event::LogScanFinished);
        }
    }

    /// Changes an answer of the node to its door.
    pub(super) fn spoil_for_door(&self, mut answer: ClientReply) -> ClientReply {
        if self.options.flaw == Some(Flaw::WrapsTokens)
            && let ClientReply::Decided { token: Some(token), .. } = &mut answer
        {
            token.at.0 %= 1_000_000_000;
        }
        if self.options.flaw == Some(Flaw::OverlooksGroups)
            && let ClientReply::Listed { keys, .. } = &mut answer
        {
            keys.retain(|(key, _)| {
                !key.as_str().starts_with(GROUPS) || key.as_str().ends_with('0')
            });
        }
        answer
    }
}
