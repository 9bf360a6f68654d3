//! Deleted keys leave nodes and stores only after more than two minutes, and clients write each key again within seconds. So
//! a run must take care that keys are forgotten, and are used afterwards: also on a node that has started since.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;

use super::Options;
use super::clients::Actor;
use super::world::{World, key};
use aft_core::{Commit, Key, Version};

/// Time within which a deleted key has left nodes and store, unless faults delay that.
const FORGOTTEN_WITHIN: Duration = Duration::from_secs(160);
/// One in this many runs has a lull.
const LULL_ONE_IN: u32 = 8;

/// A time in the middle of a run in which clients make no requests. Faults go on.
#[derive(Debug, Clone, Copy)]
pub(super) enum Lull {
    Never,
    /// The lull begins when clients have made this number of requests, and a key can be forgotten.
    After(usize),
    Until(Duration),
}

impl Lull {
    pub(super) fn draw(seed: u64, options: &Options) -> Self {
        let mut rng = Rng::with_seed(!seed);
        match options.garbage && rng.u32(..LULL_ONE_IN) == 0 {
            true => Self::After(rng.usize(..=options.requests / 2)),
            false => Self::Never,
        }
    }
}

impl World<'_> {
    /// Begins the lull if it is due after this number of requests.
    pub(super) fn begin_lull(&mut self, requests: usize) {
        if matches!(self.lull, Lull::After(due) if requests >= due) && self.has_key_to_forget() {
            self.report.counts.note("client: all pause until keys are forgotten");
            self.lull = Lull::Until(self.elapsed + FORGOTTEN_WITHIN);
        }
    }

    /// How long a client still pauses. The functions of a running transaction go on.
    pub(super) fn rest_of_lull(&self, actor: Actor) -> Option<Duration> {
        match (self.lull, actor) {
            (Lull::Until(end), Actor::Client(_) | Actor::Dag(_)) if self.elapsed < end => {
                Some(end - self.elapsed)
            }
            _ => None,
        }
    }

    /// At the end of a run, reads on all nodes after they have forgotten keys. `since` is the time of the last request.
    pub(super) fn look_after_forgetting(&mut self, since: Duration) {
        if self.has_key_to_forget() {
            self.report.counts.note("client: reads after keys were forgotten");
            self.advance((since + FORGOTTEN_WITHIN).saturating_sub(self.elapsed));
            self.look_everywhere();
        }
    }

    /// Whether nodes will forget a key of a commit that stays. The store has the deletion, or has lost it.
    fn has_key_to_forget(&self) -> bool {
        if !self.options.garbage || self.remembers_keys() {
            return false;
        }
        let live = self.live_keys();
        let staying: BTreeSet<&Version> = live.iter().map(|(_, version)| version).collect();
        let leaves = |key: &Key| {
            self.newest.contains_key(key) && live.iter().all(|(staying, _)| staying != key)
        };
        let leaving: BTreeSet<_> = (0..self.options.keys).map(key).filter(leaves).collect();
        let commits = self.history.landed.iter().map(|landed| &landed.commit);
        let staying_commits = commits.filter(|commit| staying.contains(&commit.version));
        staying_commits
            .flat_map(|commit| &commit.keys)
            .any(|written| leaving.contains(&written.key))
            || self.history.lost.iter().any(|lost| lost.commit.may_end())
    }

    /// Whether deleted keys stay for ever, because other programs use the store, or because a shared one has no clock.
    pub(super) fn remembers_keys(&self) -> bool {
        match &self.service {
            Some(service) => service.has_plain_keys(),
            None => self.faults.has_plain_keys || self.follows_log() && !self.has_marks(),
        }
    }

    /// The answer of a store with the flaw `StaleLatestVersion` about the latest versions of keys: for each
    /// key, the newest commit that names the key and has any value left. `None` if that is the right answer.
    pub(super) fn stale_latest_versions(&self, keys: &[Key]) -> Option<Vec<Option<Arc<Commit>>>> {
        let has_value = |key: &Key, commit: &Commit| {
            let values = self.stored_versions(&[(key.clone(), commit.version.clone())]);
            values.iter().any(Option::is_some)
        };
        let stays = |commit: &&Arc<Commit>| commit.keys.iter().any(|w| has_value(&w.key, commit));
        let newest = |key: &Key| {
            let commits = self.history.landed.iter().map(|landed| &landed.commit);
            let named = commits.filter(|commit| commit.written(key).is_some());
            named.filter(stays).max_by_key(|commit| &commit.version).cloned()
        };
        let named: Vec<_> = keys.iter().map(newest).collect();
        let is_wrong = |(key, commit): (&Key, &Option<Arc<Commit>>)| {
            commit.as_ref().is_some_and(|commit| !has_value(key, commit))
        };
        keys.iter().zip(&named).any(is_wrong).then_some(named)
    }
}
