//! Guards that fail although no key has a newer version: the store lacks a version that the transaction has read.
//!
//! There are two causes. The store may have forgotten a key that had no value; the key is then as the transaction has found it.
//! Or the store has lost the version in a failover, and the transaction must not take effect.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Transactions;
use super::attempt_probe::SettleReason;
use crate::attempts::Attempt;
use crate::{Refusal, Turn};
use aft_core::{AttemptId, Commit, Key};
use aft_storage::Guards;

impl Attempt {
    /// The guarded keys that were read at a version, each with its commit.
    fn guarded_versions(&self, guards: &Guards) -> Vec<(Key, Arc<Commit>)> {
        let keys = guards.keys.iter().map(|(key, _)| key);
        let read =
            keys.filter_map(|key| Some((key.clone(), self.reads.pinned(key)?.commit()?.clone())));
        read.collect()
    }

    /// Guards each key that was read without a value as a key without a version. Returns whether the commit is worth another
    /// try, which it is only once.
    pub(super) fn presume_forgotten(&mut self, guards: &Guards) -> bool {
        if self.presumed_forgotten.is_some() {
            return false;
        }
        let read = self.guarded_versions(guards).into_iter().map(|(key, _)| key);
        let ended: BTreeSet<_> = read.filter(|key| !self.reads.has_value(key)).collect();
        !self.presumed_forgotten.insert(ended).is_empty()
    }

    pub(super) fn is_presumed_forgotten(&self, key: &Key) -> bool {
        let is_base = self.sums.as_ref().is_some_and(|sums| sums.has_presumed) && self.has_sum(key);
        is_base || self.presumed_forgotten.as_ref().is_some_and(|keys| keys.contains(key))
    }

    /// Guards a key by its version again, if the store names just the commit that was read. Returns whether it does so.
    pub(super) fn find_not_forgotten(&mut self, key: &Key, commit: &Commit) -> bool {
        let read = self.reads.pinned(key).and_then(|pinned| pinned.commit());
        read.is_some_and(|read| read.version == commit.version)
            && self.presumed_forgotten.as_mut().is_some_and(|keys| keys.remove(key))
    }
}

impl Transactions {
    /// Ends an attempt that has read a version which the store has lost. The writer of that version may send it again, and a
    /// delayed copy of this commit would pass then. So the id is settled before the client gets its answer.
    pub(super) fn version_is_lost(
        &mut self,
        turn: &mut Turn<'_>,
        txn: &AttemptId,
        guards: &Guards,
    ) {
        let read = self.attempts.get(txn).map(|attempt| attempt.guarded_versions(guards));
        let mut read = read.unwrap_or_default();
        let bases = self.attempts.get(txn).into_iter().flat_map(Attempt::sum_bases);
        let index = self.replication.index();
        read.extend(bases.filter_map(|(key, base)| {
            Some((key.clone(), index.at(key, base.version.as_ref()?)?.clone()))
        }));
        self.replication.doubt_versions(turn, read);
        let then = SettleReason::Attempt { why: Refusal::FailedOver, wrote: true };
        self.settle_unless_tried_again(turn, txn.clone(), then);
    }
}
