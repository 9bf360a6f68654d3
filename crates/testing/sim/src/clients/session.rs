//! A session: the commits that a client knows of, and may therefore expect to read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fastrand::Rng;

use crate::history::{Floor, ReportedCommit};
use aft_core::{Commit, Key, Version};
use aft_node::SessionToken;

/// Largest number of commits that a session remembers. The session forgets a random one, so that some tokens
/// grow old.
const KNOWN_MAX: usize = 10;

#[derive(Default, Clone)]
pub(super) struct Session {
    known: Vec<Known>,
}

#[derive(Clone)]
struct Known {
    commit: Arc<Commit>,
    token: Option<SessionToken>,
    /// The nodes that reported the commit to this session. Each of them may have made the commit or not.
    told_by: BTreeSet<usize>,
}

impl Session {
    /// The node `told_by` reported this commit.
    pub(super) fn learn(
        &mut self,
        rng: &mut Rng,
        commit: Arc<Commit>,
        token: Option<SessionToken>,
        told_by: usize,
    ) {
        let told_by = BTreeSet::from([told_by]);
        self.note(rng, Known { commit, token, told_by });
    }

    /// Another client passes on a commit that it knows, with the token and the nodes that reported the commit.
    pub(super) fn hear_of(&mut self, rng: &mut Rng, other: &Self) {
        if let Some(known) = rng.choice(&other.known).cloned() {
            self.note(rng, known);
        }
    }

    fn note(&mut self, rng: &mut Rng, new: Known) {
        let is_same = |known: &&mut Known| known.commit.version == new.commit.version;
        if let Some(known) = self.known.iter_mut().find(is_same) {
            known.told_by.extend(new.told_by);
            known.token = new.token.or(known.token.take());
            return;
        }
        if self.known.len() == KNOWN_MAX {
            self.known.remove(rng.usize(..KNOWN_MAX));
        }
        self.known.push(new);
    }

    /// Tokens of all commits that this node has not reported itself.
    pub(super) fn tokens(&self, node: usize) -> Vec<SessionToken> {
        let others = self.known.iter().filter(|known| !known.told_by.contains(&node));
        others.filter_map(|known| known.token.clone()).collect()
    }

    /// The versions that a transaction which begins on this node can expect to see on every node.
    pub(super) fn floor(&self, node: usize, shows_tokens: bool) -> Floor {
        let mut versions: BTreeMap<Key, Version> = BTreeMap::new();
        let is_shown = |known: &&Known| {
            shows_tokens && known.token.is_some() && !known.told_by.contains(&node)
        };
        for Known { commit, .. } in self.known.iter().filter(is_shown) {
            for written in &commit.keys {
                let newest = versions.entry(written.key.clone());
                let newest = newest.or_insert_with(|| commit.version.clone());
                *newest = (*newest).clone().max(commit.version.clone());
            }
        }
        Floor { promise: "a session reads its own commits", versions }
    }

    /// The commits that each node has reported. A transaction can expect to see them on that node.
    pub(super) fn told(&self) -> Vec<ReportedCommit> {
        let told = |known: &Known| {
            let version = known.commit.version.clone();
            let at = known.told_by.iter();
            at.map(move |site| ReportedCommit { site: *site, version: version.clone() })
                .collect::<Vec<_>>()
        };
        self.known.iter().flat_map(told).collect()
    }
}
