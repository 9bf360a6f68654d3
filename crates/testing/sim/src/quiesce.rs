//! The end of a run: faults stop, running requests end, and the last promises are checked.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::backend::Live;
use super::history::Floor;
use super::site::FOLLOWED_EACH;
use super::world::{World, decode, key};
use super::{Flaw, clients};
use aft_core::{Key, Timestamp, TransactionId, Version, WrittenKey};
use aft_storage::PlainValue;

/// Time within which everything must end that still runs after the last request.
const QUIESCENCE: Duration = Duration::from_secs(120);
/// Time within which a backend gives up a call that gets no answer.
const GIVEN_UP_WITHIN: Duration = Duration::from_secs(12);
/// Time within which every node knows all commits, by gossip or from the store's log.
pub(super) const SPREADS_WITHIN: Duration = FOLLOWED_EACH.saturating_mul(3);
/// Time within which all garbage is gone. Garbage must first be older than a transaction can run. Then a
/// sweep finds the versions, and the next sweep finds their records.
const SWEPT_WITHIN: Duration = Duration::from_secs(160);
/// The same for a node on a shared store that knows no other node. The node assumes that strangers run transactions,
/// and waits for them each time it takes up superseded versions. Such a wait may just have begun.
const SWEPT_AMONG_STRANGERS_WITHIN: Duration = Duration::from_secs(310);

/// Number of attempts to read all keys at the end of a run.
const LOOKS: usize = 4;

impl World<'_> {
    pub(super) fn quiesce(&mut self) {
        self.end_faults();
        let looks = self.looks_for_garbage();
        self.come_to_rest();
        let at_rest = self.elapsed;
        (0..self.sites.len()).for_each(|site| self.count_gone(site));
        if self.history.is_fair && self.report.gone > 0 {
            let what = format!("{} transactions needed a version that was gone", self.report.gone);
            self.broken("what is needed stays", what);
        }
        self.look_everywhere();
        self.nothing_is_kept();
        if looks {
            self.look_for_garbage();
        }
        self.look_after_forgetting(at_rest);
        self.compare_with_new_node();
        self.look_after_restart();
        if self.rng.u32(0..4) == 0 || self.has_absences() {
            self.try_again();
        }
        self.collect();
        self.sets_are_whole();
        self.logged();
        self.look_after_data_loss();
    }

    pub(super) fn end_faults(&mut self) {
        self.faults = self.faults.calm();
        if let Some(service) = &self.service {
            service.end_faults();
        }
        self.clients.stop();
        self.set_clocks_right();
        self.change_network();
    }

    /// Waits until running requests have ended, and abandoned transactions have expired.
    pub(super) fn come_to_rest(&mut self) {
        self.wait_for_thaws();
        self.wait_for_return();
        let end = self.elapsed + QUIESCENCE;
        // A node cannot follow the log while it waits for an answer that never comes.
        if let Some(hung) = self.last_hung_call {
            self.advance((hung + GIVEN_UP_WITHIN).saturating_sub(self.elapsed));
        }
        let is_at_rest = |world: &Self| world.sites.iter().all(|site| site.is_at_rest());
        loop {
            while self.elapsed < end && !is_at_rest(self) {
                self.advance(Duration::from_secs(1));
            }
            // A last request may still be on its way.
            self.advance(SPREADS_WITHIN);
            if self.elapsed >= end || is_at_rest(self) {
                break;
            }
        }
        self.quiescent();
        self.newest_is_there("the last request");
    }

    pub(super) fn advance(&mut self, time: Duration) {
        let end = self.elapsed + time;
        while self.run_next(end) {}
        self.elapsed = end;
    }

    /// Checks that long after the last request nothing runs and nothing is buffered.
    fn quiescent(&mut self) {
        for number in self.remaining_sites() {
            let site = &self.sites[number];
            let Some(node) = &site.node else {
                self.broken("comes back", format!("node {} stayed dead", number + 1));
                continue;
            };
            let status = node.status();
            if !site.is_at_rest() || status.buffered_bytes != 0 {
                self.broken("bounded", format!("long after the last request: {status:?}"));
            }
        }
    }

    /// Checks that every commit is visible on every node, even if clocks are wrong.
    pub(super) fn look_everywhere(&mut self) {
        self.look_at_all(self.remaining_sites());
    }

    /// Checks the same on a node that knows only what the store still has.
    fn look_after_restart(&mut self) {
        if let Some(site) = self.restart_one() {
            self.look_at_all(vec![site]);
        }
    }

    fn look_at_all(&mut self, sites: Vec<usize>) {
        let told = self.history.told_committed();
        let lists_all = self.service.as_ref().is_none_or(|service| service.lists_all_commits());
        let follows_all = lists_all && self.follows_log();
        for site in sites {
            let mut versions: BTreeMap<Key, Version> = BTreeMap::new();
            for landed in &self.history.landed {
                let commit = &landed.commit;
                // The commit may be too new to be known everywhere: a dead node's last writes can take effect late.
                if landed.at + SPREADS_WITHIN > self.elapsed {
                    continue;
                }
                // Some stores list a commit only when a client was told of it, and a lone node reads the log only when
                // it starts.
                if !follows_all && !told.contains(&commit.version.writer.transaction_id()) {
                    continue;
                }
                for written in &commit.keys {
                    let newest = versions.entry(written.key.clone());
                    let newest = newest.or_insert_with(|| commit.version.clone());
                    if *newest < commit.version {
                        *newest = commit.version.clone();
                    }
                }
            }
            self.look_at(site, Floor { promise: "commits are seen everywhere", versions });
        }
    }

    /// Reads all keys on a node. The node may refuse such a read now and then, but not every time.
    fn look_at(&mut self, site: usize, floor: Floor) {
        for _ in 0..LOOKS {
            let place = self.probe(site, floor.clone());
            self.advance(Duration::from_secs(5));
            if self.open_probes().contains(&site) {
                let what = format!("node {} did not answer", site + 1);
                return self.broken("every request is answered", what);
            }
            let operations = &self.history.attempts[place].operations;
            if operations.iter().any(|operation| operation.done.is_some()) {
                return;
            }
        }
        if !self.is_unreadable {
            let what = format!("node {} refused to read all keys {LOOKS} times", site + 1);
            self.broken("what is there can be read", what);
        }
    }

    /// Checks that no node holds data of ended requests.
    pub(super) fn nothing_is_kept(&mut self) {
        // The manager may just have announced a commit, and the node still looks for it in the store's log.
        for _ in 0..LOOKS {
            if self.kept().is_empty() {
                return;
            }
            self.advance(SPREADS_WITHIN);
        }
        for (number, kept) in self.kept() {
            self.broken("nothing is kept", format!("node {}: {kept:?}", number + 1));
        }
    }

    /// The nodes that hold data of requests, with the names and sizes of the tables.
    fn kept(&self) -> Vec<(usize, Vec<(&'static str, usize)>)> {
        let nodes = self.remaining_sites().into_iter();
        let kept = nodes.filter_map(|n| Some((n, self.sites[n].node.as_ref()?.retained_entries())));
        kept.filter(|(_, kept)| !kept.is_empty()).collect()
    }

    /// Draws whether this run checks that all garbage is gone. The check takes long, so only some runs do it.
    /// In some runs a node dies for ever first, because garbage has to go in this case, too.
    fn looks_for_garbage(&mut self) -> bool {
        let collects = self.options.garbage;
        let service = self.service.as_ref();
        let may_bury = self.options.nodes > 1
            && service.is_none_or(|service| service.collects_after_the_dead());
        let buries = may_bury && self.rng.u32(0..12) == 0;
        if collects && (buries || self.options.flaw == Some(Flaw::Haunted)) {
            let site = self.any_site();
            self.remove_site(site);
            return true;
        }
        collects && self.rng.u32(0..6) == 0
    }

    pub(super) fn remaining_sites(&self) -> Vec<usize> {
        (0..self.sites.len()).filter(|site| !self.sites[*site].is_removed).collect()
    }

    /// Checks that the store holds only the latest version of each key, the commits that wrote these
    /// versions, and the outcomes of other transaction ids.
    fn look_for_garbage(&mut self) {
        let is_alone = self.sites.len() == 1 && self.follows_log();
        // A node that died is not in the manager's list, so other nodes treat it as a stranger.
        let knows_nobody = is_alone || self.faults.has_manager || self.has_ephemerals();
        // The store may execute a request minutes after it reported a failure. The result is garbage then.
        while self.is_commit_under_way() {
            self.advance(Duration::from_secs(1));
        }
        let began = self.now(0).wall_ns;
        self.advance(if knows_nobody { SWEPT_AMONG_STRANGERS_WITHIN } else { SWEPT_WITHIN });
        self.newest_is_there("the last sweep");
        // A clock that was wrong by years sees no version as old during its node's incarnation. And no node
        // knows what the commit of an unreadable log entry wrote.
        if self.was_wild() || self.is_damaged {
            return;
        }
        // A commit that is ahead of some clock is too young for a sweep there. Among strangers, the age
        // counts from the begin of a grace period, and the next grace period takes as long as the whole wait.
        let mut believed = (0..self.sites.len()).map(|site| self.swept_to(site)).min();
        if knows_nobody {
            believed = believed.min(Some(began));
        }
        let is_young = |(key, version): (&Key, &Version)| {
            Some(self.end_of(key, version).unwrap_or(version.timestamp).0) > believed
        };
        if self.newest.iter().any(is_young) {
            return;
        }
        let remembers_keys = self.remembers_keys();
        // A node that does not trust its clock forgets deleted keys hours later.
        let has_wrong_clock = self.sites.iter().any(|site| site.clock.was_ever_wrong());
        // On a shared store, a node without another clock does not know whether its own clock is right.
        let is_last = self.remaining_sites().len() == 1 && self.follows_log();
        let trusts_clock = !has_wrong_clock && (!is_last || self.faults.store_tells_time);
        if !remembers_keys && !trusts_clock && self.live_keys().len() < self.newest.len() {
            return;
        }
        let wanted = match remembers_keys {
            true => self.newest.iter().map(|(k, v)| (k.clone(), v.clone())).collect(),
            false => self.live_keys(),
        };
        for number in (0..self.sites.len()).take(self.ephemerals.first) {
            let status = self.sites[number].node.as_ref().map(aft_node::Node::status);
            if let Some(status) = status.filter(|status| status.versions > status.keys) {
                self.broken("garbage is collected", format!("node {} has {status:?}", number + 1));
            }
        }
        if let Some(usage) = self.garbage_left(&wanted) {
            self.broken("garbage is collected", usage);
        }
    }

    /// What the store holds, if this is more than the latest versions need.
    fn garbage_left(&mut self, wanted: &[(Key, Version)]) -> Option<String> {
        let live: BTreeSet<&Version> = wanted.iter().map(|(_, version)| version).collect();
        let told = self.history.told_committed();
        let is_told = |version: &&&Version| told.contains(&version.writer.transaction_id());
        let commits = self.history.landed.iter().map(|landed| &landed.commit);
        let untold = commits.filter(|commit| !is_told(&&&commit.version));
        let is_undecided = |id: &&TransactionId| {
            self.service.as_ref().is_some_and(|service| service.outcome(id).is_none())
        };
        let live = Live {
            untold_versions: untold.map(|commit| commit.keys.len()).sum(),
            undecided: self.sent_ids.iter().filter(is_undecided).count(),
            keys: wanted.len(),
            commits: live.len(),
            told: live.iter().filter(is_told).count(),
            nodes: self.sites.len(),
        };
        let usage = self.ask_store(|store| async move { store.usage().await });
        let usage = usage.unwrap_or_else(|| Ok(self.store.usage_now()));
        let is_clean = |usage| match &self.service {
            Some(service) => service.is_clean(usage, &live),
            None => live.is_all(usage),
        };
        if usage.as_ref().is_ok_and(is_clean) {
            return None;
        }
        Some(format!("{} commits are live, but the store has {usage:?}", live.commits))
    }

    /// Adds the store's plain values to the history.
    fn collect(&mut self) {
        let keys: Vec<_> = (0..self.options.keys).map(key).collect();
        let plain = self.plain_values(&keys);
        for (key, plain) in keys.iter().zip(plain) {
            let Some(plain) = plain else { continue };
            let Some(value) = decode(&plain.value) else {
                continue;
            };
            self.history.plain.push((key.clone(), value, plain.published));
        }
    }

    fn plain_values(&mut self, keys: &[Key]) -> Vec<Option<PlainValue>> {
        let wanted = keys.to_vec();
        let plain = self.ask_store(|store| async move { store.plain_values(&wanted).await });
        match plain {
            Some(plain) => plain.unwrap_or_else(|_| vec![None; keys.len()]),
            None => self.store.plain_values_now(keys),
        }
    }

    /// Checks that the sets hold all elements that clients were told to be merged.
    fn sets_are_whole(&mut self) {
        let keys = clients::set_keys();
        let sets: Vec<BTreeSet<_>> = if self.service.is_some() {
            let plain = self.plain_values(&keys).into_iter();
            let elements = plain.map(|plain| plain.map(|plain| clients::elements(&plain.value)));
            elements.map(|found| found.unwrap_or_default().into_iter().collect()).collect()
        } else {
            keys.iter().map(|key| self.sets.get(key).cloned().unwrap_or_default()).collect()
        };
        for (key, set) in keys.iter().zip(&sets) {
            let mut of_key = self.merged.iter().filter(|(of, _)| of == key);
            if let Some((_, lost)) = of_key.find(|(_, element)| !set.contains(element)).cloned() {
                self.broken("what was merged stays", format!("{lost} is not in {key}"));
            }
        }
    }

    /// Checks that a node that starts next finds in the logs every commit that clients were told of.
    fn logged(&mut self) {
        if self.service.is_none() {
            return;
        }
        // A node that finds a damaged log does not rely on it. The failover of one master can take the log entry of a commit
        // whose outcome is on another master.
        let log = self.log_of_next_start();
        let Some(log) = log.filter(|_| !self.history.has_lost_parts) else { return };
        let mut newest: BTreeMap<Key, Version> = BTreeMap::new();
        for commit in log {
            for written in &commit.keys {
                let version =
                    newest.entry(written.key.clone()).or_insert_with(|| commit.version.clone());
                *version = version.clone().max(commit.version.clone());
            }
        }
        let mut told = self.history.told_committed();
        // An id that a client was told of may have been lost, and have committed again without an answer.
        for lost in &self.history.lost {
            told.remove(&lost.commit.version.writer.transaction_id());
        }
        // Of a deleted key, the logs may list an older version or none. That is also so if a newer commit is in no log, because
        // no client was told of it.
        let has_ended = |key: &Key, version: &Version| {
            let mut commits = self.history.landed.iter().map(|landed| &landed.commit);
            commits.any(|commit| {
                commit.version >= *version
                    && commit
                        .written(key)
                        .is_some_and(|written| written.expires != Timestamp::NEVER)
            })
        };
        let mut lost = Vec::new();
        for landed in &self.history.landed {
            let version = &landed.commit.version;
            let missing = |key: &Key| newest.get(key).is_none_or(|known| known < version);
            let is_lost =
                |written: &&WrittenKey| missing(&written.key) && !has_ended(&written.key, version);
            if told.contains(&version.writer.transaction_id())
                && let Some(written) = landed.commit.keys.iter().find(is_lost)
            {
                lost.push(format!("{} at {version:?} is in no log", written.key));
            }
        }
        lost.into_iter().for_each(|what| self.broken("nothing lost", what));
    }
}
