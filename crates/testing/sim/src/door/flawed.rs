//! Canaries of a run with doors: flaws in what reaches a door, and in what passes between a door and its node.

use aft_api::reserved::{GROUPS, LOCKS, MESSAGES, RESULTS, STEM};
use aft_api::v1::step::Step;
use aft_api::v1::{TransactRequest, TransactResponse};
use aft_core::Key;
use aft_node::{ClientReply, Event, Isolation, Lifetime, NewValue, StoreRequest};

use crate::world::World;
use crate::{Feature, Flaw};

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
                | Self::LooseChains
                | Self::EmitsBeforeCommit
                | Self::OverlooksGroups
                | Self::RemovesWithoutLogScan
                | Self::KeepsMessages
                | Self::LosesDeliveries
                | Self::IgnoresFresh
                | Self::ConfirmsNothing
        ) || self.feature().is_some_and(Feature::has_doors)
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
            Some(Flaw::IgnoresFences) => {
                request.steps.retain(|one| !matches!(one.step, Some(Step::Fence(_))))
            }
            Some(Flaw::IgnoresFresh) => request.fresh = false,
            Some(Flaw::ConfirmsNothing) => request.confirm = false,
            Some(flaw) if flaw.feature() == Some(Feature::Chains) => {
                super::chains::flawed::spoil_call(flaw, request)
            }
            Some(flaw) => super::queue::spoil(flaw, request),
            None => {}
        }
    }

    pub(crate) fn spoil_chain(&self, request: &mut StoreRequest) {
        let StoreRequest::Commit(batch, _) = request else { return };
        let is_of_lock = |key: &Key| key.as_str().starts_with(LOCKS);
        match self.options.flaw {
            Some(Flaw::LooseChains) => drop(batch.guards.take_if(|guards| guards.is_exact)),
            Some(Flaw::UnguardedFences) => {
                let is_fenced = batch.commit.keys.iter().any(|written| !is_of_lock(&written.key));
                batch.guards.take_if(|_| is_fenced);
            }
            _ => {}
        }
    }

    pub(super) fn spoil_response(&self, response: &mut TransactResponse) {
        if self.options.flaw == Some(Flaw::LongLeases) {
            let leases = response.results.iter_mut().filter_map(|result| result.lease.as_mut());
            leases.for_each(|lease| lease.valid_ms *= 2);
        }
        if self.options.flaw == Some(Flaw::MixesMoments) {
            super::chains::flawed::mix_moments(response);
        }
    }

    /// Changes an event that has passed the door.
    pub(crate) fn spoil_behind_door(&mut self, site: usize, event: &mut Event) {
        let Some(flaw) = self.options.flaw.filter(|flaw| flaw.is_of_door()) else { return };
        super::chains::spoil(flaw, event);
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
    pub(super) fn pretend_log_scan(&mut self, site: usize) {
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
