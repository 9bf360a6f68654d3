//! A node whose clients wait for this node's commits gets them at once, with their small values. On Anna, all gossip has values.
//!
//! Each call of Cloudburst must read the commits of the calls before it. Otherwise its node would first ask for these commits, and
//! then ask the store for their values.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::Replication;
use super::values::Values;
use crate::Turn;
use crate::peer::{Address, AnnouncedValue, GossipBatch, ResendRequest};
use aft_core::{Commit, Version};

/// One request for missing commits earns this many pushes. So messages grow with the waits of clients, and not with all commits.
const PUSHES_PER_REQUEST: u32 = 64;
/// The pushes that are left end after this time.
const WANTED_FOR: Duration = Duration::from_secs(10);
/// The largest value in a message: 4 KB, as in the paper, must fit with what a serializer adds.
const VALUE_BYTES_MAX: usize = 8 << 10;
/// The most bytes of all values in a message.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// For each member that has asked: how many commits it still gets at once, and until when.
#[derive(Debug, Default)]
pub(super) struct Pushes(BTreeMap<Address, (u32, Duration)>);

/// For each member: the commits whose values it has got since the last batch of gossip. That batch repeats the commits, since a
/// push may be lost. It need not repeat the values, which the store has.
#[derive(Debug, Default)]
pub(super) struct PushedValues(BTreeMap<Address, BTreeSet<Version>>);

impl PushedValues {
    fn note(&mut self, member: &Address, batch: &GossipBatch) {
        let sent = batch.values.iter().map(|value| batch.commits[value.commit].version.clone());
        self.0.entry(member.clone()).or_default().extend(sent);
    }

    /// Those among the values of `commits` that a member has not got.
    pub(super) fn lacked_by(
        &self,
        member: &Address,
        commits: &[Arc<Commit>],
        values: &[AnnouncedValue],
    ) -> Vec<AnnouncedValue> {
        let pushed = self.0.get(member);
        let has = |version: &Version| pushed.is_some_and(|pushed| pushed.contains(version));
        values.iter().filter(|value| !has(&commits[value.commit].version)).cloned().collect()
    }
}

impl Replication {
    /// Whether this node shows values to another one, and takes its word for values. That must not bypass the store's access
    /// control: so either the store has none, or nobody can pose as a member without the cluster key.
    fn shares_values_with(&self, node: &Address) -> bool {
        (self.config.plain_keys || self.config.has_keyed_peers) && self.gossip.is_member(node)
    }

    /// Sends commits again that another node lacks.
    pub(crate) fn on_resend_request(&mut self, turn: &mut Turn<'_>, asked: &ResendRequest) {
        let Some(mut batch) = self.gossip.batch_again(turn, asked) else { return };
        if self.shares_values_with(&asked.asker) {
            let until = turn.now.elapsed + WANTED_FOR;
            self.pushes.0.insert(asked.asker.clone(), (PUSHES_PER_REQUEST, until));
            batch.values = small_values(&self.values, &batch.commits);
            self.gossip.pushed.note(&asked.asker, &batch);
        }
        self.gossip.send_batch(turn, &batch, std::slice::from_ref(&asked.asker));
    }

    /// Announces the latest commit of this node to the members that have asked. Its values must be in the cache.
    pub(crate) fn push(&mut self, turn: &mut Turn<'_>, commit: &Arc<Commit>, number: u64) {
        let mut receivers: Vec<Address> = Vec::new();
        self.pushes.0.retain(|node, (left, until)| {
            receivers.extend((turn.now.elapsed < *until).then(|| node.clone()));
            *left -= 1;
            *left > 0 && turn.now.elapsed < *until
        });
        if receivers.is_empty() {
            return;
        }
        let commits = vec![commit.clone()];
        let batch = GossipBatch {
            origin: self.config.origin(),
            first: number,
            last: number,
            wall_ns: turn.now.wall_ns,
            values: small_values(&self.values, &commits),
            commits,
        };
        receivers.iter().for_each(|member| self.gossip.pushed.note(member, &batch));
        self.gossip.send_batch(turn, &batch, &receivers);
    }

    /// Caches the values of a batch. A value must replace a cached one, so that a node keeps only the keys that it reads.
    pub(super) fn keep_announced_values(&mut self, batch: &GossipBatch) {
        if !self.shares_values_with(&batch.origin.node) {
            return;
        }
        for AnnouncedValue { commit, position, value } in &batch.values {
            let Some(commit) = batch.commits.get(*commit) else { continue };
            let Some(key) = commit.keys.get(*position).map(|written| &written.key) else {
                continue;
            };
            // A log scan may have brought the commit a moment ago.
            let versions = self.index.known(key).versions;
            let before = versions.iter().rfind(|known| known.version != commit.version);
            let is_replaced = |known: &Arc<Commit>| {
                known.version < commit.version && self.values.has(key, &known.version)
            };
            if before.is_some_and(is_replaced) && !self.values.has(key, &commit.version) {
                self.values.insert(key.clone(), commit.version.clone(), value);
            }
        }
    }
}

/// The cached values of commits that fit into a message, those of the newest commit first.
pub(super) fn small_values(cache: &Values, commits: &[Arc<Commit>]) -> Vec<AnnouncedValue> {
    let (mut values, mut room) = (Vec::new(), MESSAGE_BYTES_MAX);
    for (at, commit) in commits.iter().enumerate().rev() {
        // No node has cached an earlier value of a new key.
        for (position, written) in commit.keys.iter().enumerate().filter(|(_, w)| !w.fresh) {
            let value = cache.peek(&written.key, &commit.version);
            let Some(value) = value.filter(|one| one.len() <= VALUE_BYTES_MAX) else {
                continue;
            };
            let Some(left) = room.checked_sub(value.len() + size_of::<AnnouncedValue>()) else {
                return values;
            };
            room = left;
            values.push(AnnouncedValue { commit: at, position, value: value.clone() });
        }
    }
    values
}
