//! The last step of some runs: a storage node loses data that has no replica.
//!
//! The other promises end with such a loss, so the judge sees nothing of this step. One promise is left: no node shows less
//! than the published values that have survived. A value that a dead process's write brings after the loss has not survived: it
//! was in no object at the loss, and no node can learn of its arrival without reading the key.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Flaw;
use super::backend::{Request, SimulatedStore};
use super::history::{Floor, Observation, OperationKind, Value};
use super::world::{SimEvent, World, decode, key};
use aft_core::{AttemptId, Key, Timestamp, Version};

/// Time within which a node has registered its log again.
const MENDED_WITHIN: Duration = Duration::from_secs(12);
/// Time within which a node has mostly published a commit.
const PUBLISHED_WITHIN: Duration = Duration::from_millis(20);
/// Time within which a read is answered.
const ANSWERED_WITHIN: Duration = Duration::from_secs(5);
/// Number of reads of all keys on one node. The first ones may be refused, or may change what the node knows.
const READS: usize = 3;

/// The published value of each key that has one.
type Published = BTreeMap<Key, Value>;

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
        let at_loss = self.has_write_of_dead_process().then(|| self.published(&*service));
        if has_last_commit {
            self.restart_one();
        }
        self.advance(MENDED_WITHIN);
        if let Some(site) = self.remaining_sites().last() {
            hidden.extend(self.hidden_survivors(&*service, *site, at_loss.as_ref()));
        }
        match self.restart_one() {
            Some(site) => hidden.extend(self.hidden_survivors(&*service, site, at_loss.as_ref())),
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

    /// Whether a write is still on its way whose sender has died.
    fn has_write_of_dead_process(&self) -> bool {
        self.is_scheduled(|what| {
            let SimEvent::Execute { site, incarnation, call, .. } = what else { return false };
            matches!(call.request(), Request::Write { .. }) && !self.is_current(*site, *incarnation)
        })
    }

    fn published(&self, service: &dyn SimulatedStore) -> Published {
        let with_value = |key: Key| {
            let value = decode(&service.published(&key)?)?;
            Some((key, value))
        };
        (0..self.options.keys).map(key).filter_map(with_value).collect()
    }

    /// Reads all keys on a node. Describes each answer that is older than the key's published value. With `at_loss`, only these
    /// values count.
    fn hidden_survivors(
        &mut self,
        service: &dyn SimulatedStore,
        site: usize,
        at_loss: Option<&Published>,
    ) -> Vec<String> {
        let mut hidden = Vec::new();
        for _ in 0..READS {
            let mut survivors = self.published(service);
            if let Some(at_loss) = at_loss {
                survivors.retain(|key, value| at_loss.get(key) == Some(value));
            }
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
