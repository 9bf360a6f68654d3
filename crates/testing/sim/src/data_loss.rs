//! The last step of some runs: a storage node loses data that has no replica.
//!
//! The other promises end with such a loss, so the judge sees nothing of this step. One promise is left: no node shows less
//! than the published values that have survived.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Flaw;
use super::backend::SimulatedStore;
use super::history::{Floor, Observation, OperationKind, Value};
use super::world::{World, decode, key};
use aft_core::{AttemptId, Key, Timestamp, Version};

/// Time within which a node has registered its log again.
const MENDED_WITHIN: Duration = Duration::from_secs(12);
/// Time within which a node has mostly published a commit.
const PUBLISHED_WITHIN: Duration = Duration::from_millis(20);
/// Time within which a read is answered.
const ANSWERED_WITHIN: Duration = Duration::from_secs(5);
/// Number of reads of all keys on one node. The first ones may be refused, or may change what the node knows.
const READS: usize = 3;

impl World<'_> {
    pub(super) fn look_after_data_loss(&mut self) {
        let Some(service) = self.service.clone() else { return };
        let is_about_loss = |flaw| matches!(flaw, Flaw::IgnoresSurvivors | Flaw::TrustsWitnesses);
        if !self.options.flaw.is_none_or(is_about_loss) || !service.ends_with_loss() {
            return;
        }
        let history = self.history.clone();
        let violations = self.report.violations.len();
        let mut hidden = Vec::new();
        let has_last_commit = self.rng.bool() && self.commit_unheard();
        service.lose_data();
        if has_last_commit {
            self.restart_one();
        }
        self.advance(MENDED_WITHIN);
        if let Some(site) = self.remaining_sites().last() {
            hidden.extend(self.hidden_survivors(&*service, *site));
        }
        match self.restart_one() {
            Some(site) => hidden.extend(self.hidden_survivors(&*service, site)),
            None => hidden.push("a node did not start after a loss of data".to_owned()),
        }
        self.history = history;
        self.report.violations.truncate(violations);
        hidden.into_iter().for_each(|what| self.broken("what has survived is read", what));
    }

    /// Lets the node that restarts next commit and publish. Other nodes have mostly not heard of it then.
    fn commit_unheard(&mut self) -> bool {
        let site = self.remaining_sites().first().copied();
        let Some((site, id)) = site.zip(AttemptId::parse("unheard").ok()) else { return false };
        self.retry(site, &id);
        self.advance(PUBLISHED_WITHIN);
        true
    }

    /// Reads all keys on a node. Describes each answer that is older than the key's published value.
    fn hidden_survivors(&mut self, service: &dyn SimulatedStore, site: usize) -> Vec<String> {
        let mut hidden = Vec::new();
        for _ in 0..READS {
            let survivor = |key: Key| {
                let value = decode(&service.published(&key)?)?;
                Some((key, value))
            };
            let survivors: BTreeMap<_, _> =
                (0..self.options.keys).map(key).filter_map(survivor).collect();
            let place = self.probe(site, Floor { promise: "", versions: BTreeMap::new() });
            self.advance(ANSWERED_WITHIN);
            let answered =
                self.history.attempts[place].operations.iter().filter(|one| one.done.is_some());
            for operation in answered {
                let OperationKind::Read { observations, .. } = &operation.what else { continue };
                for seen in observations {
                    if let Some(survivor) =
                        survivors.get(&seen.key).filter(|one| self.hides(seen, **one))
                    {
                        hidden.push(format!(
                            "node {} shows {seen}, but {survivor} has survived",
                            site + 1
                        ));
                    }
                }
            }
        }
        hidden
    }

    fn hides(&self, seen: &Observation, survivor: Value) -> bool {
        let Some(floor) = self.version_of(&seen.key, survivor) else { return false };
        if let Some(value) = seen.value {
            return self.version_of(&seen.key, value) < Some(floor);
        }
        // The value may have expired, or a later commit may have deleted it.
        let later = self.history.landed.iter().filter(|landed| landed.commit.version >= *floor);
        let mut written = later.filter_map(|landed| landed.commit.written(&seen.key));
        written.all(|written| written.expires == Timestamp::NEVER)
    }

    fn version_of(&self, key: &Key, value: Value) -> Option<&Version> {
        let writers = self.history.landed.iter().filter(|one| one.value_of(key) == Some(value));
        writers.map(|landed| &landed.commit.version).max()
    }
}
