//! The merges of running attempts. They wait here for the commit, or for the token that takes them along.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Merge, has_guards};
use crate::failure::{invalid, refused, too_large};
use crate::task::Task;
use aft_api::v1::{self, Failure};
use aft_core::{AttemptId, Key};
use aft_node::{Demands, Isolation, Refusal};

/// A commit guards the head of each of these sets, and can guard no more.
const SETS_MAX: usize = 10_000;

/// The merges into each key since its last write.
pub(crate) type BySet = BTreeMap<Key, Vec<Arc<Merge>>>;

/// The merges of one attempt.
#[derive(Default)]
struct Kept {
    /// Those of earlier functions.
    inherited: BySet,
    own: BySet,
    bytes: usize,
}

impl Kept {
    fn of(&self, key: &Key) -> impl Iterator<Item = &Arc<Merge>> {
        self.inherited.get(key).into_iter().chain(self.own.get(key)).flatten()
    }
}

/// The merges of all attempts.
#[derive(Default)]
pub(crate) struct Merges {
    attempts: BTreeMap<AttemptId, Kept>,
    bytes: usize,
}

impl Merges {
    pub(crate) fn is_empty(&self) -> bool {
        self.attempts.is_empty()
    }

    pub(crate) fn has(&self, txn: &AttemptId) -> bool {
        self.attempts.contains_key(txn)
    }

    /// What the attempt's own function has merged, for its token.
    pub(crate) fn own(&self, txn: &AttemptId) -> Vec<v1::Merge> {
        let own = self.attempts.get(txn).into_iter().flat_map(|kept| kept.own.values());
        own.flatten().map(|merge| merge.message()).collect()
    }

    /// Removes all merges of an attempt.
    pub(crate) fn take(&mut self, txn: &AttemptId) -> Option<BySet> {
        let Kept { inherited: mut all, own, bytes } = self.attempts.remove(txn)?;
        self.bytes -= bytes;
        extend(&mut all, own);
        Some(all)
    }

    fn change(&mut self, txn: &AttemptId, changes: Changes, is_own: bool) {
        let kept = self.attempts.entry(txn.clone()).or_default();
        self.bytes -= kept.bytes;
        for key in &changes.replaced {
            kept.bytes -= bytes_of(kept.of(key));
            kept.inherited.remove(key);
            kept.own.remove(key);
        }
        kept.bytes += bytes_of(changes.added.values().flatten());
        extend(if is_own { &mut kept.own } else { &mut kept.inherited }, changes.added);
        self.bytes += kept.bytes;
    }
}

fn extend(all: &mut BySet, later: BySet) {
    for (key, merges) in later {
        all.entry(key).or_default().extend(merges);
    }
}

fn bytes_of<'a>(merges: impl Iterator<Item = &'a Arc<Merge>>) -> usize {
    merges.map(|merge| merge.memory_bytes()).sum()
}

/// Gives an attempt the merges of earlier functions, in place of all that it has.
pub(crate) async fn inherit(
    task: &Task,
    txn: &AttemptId,
    merges: Vec<Merge>,
) -> Result<(), Failure> {
    let had_merges = task.state().merges.take(txn).is_some();
    if merges.is_empty() && !had_merges {
        return Ok(());
    }
    let mut changes = Changes::default();
    merges.into_iter().for_each(|merge| changes.add(Arc::new(merge)));
    changes.check_room(task, txn)?;
    task.state().merges.change(txn, changes, false);
    expect_unions(task, txn).await
}

/// What one request does to the merges of its attempt. It waits here, so that a later step can fail without a trace.
#[derive(Default)]
pub(crate) struct Changes {
    /// The keys whose kept merges a write has replaced.
    replaced: BTreeSet<Key>,
    added: BySet,
}

impl Changes {
    pub(crate) fn is_empty(&self) -> bool {
        self.replaced.is_empty() && self.added.is_empty()
    }

    pub(crate) fn add(&mut self, merge: Arc<Merge>) {
        self.added.entry(merge.key.clone()).or_default().push(merge);
    }

    /// Notes a put or a deletion, which replaces the earlier members.
    pub(crate) fn note_write(&mut self, task: &Task, txn: &AttemptId, key: &Key) {
        self.added.remove(key);
        let state = task.state();
        if state.merges.attempts.get(txn).is_some_and(|kept| kept.of(key).next().is_some()) {
            self.replaced.insert(key.clone());
        }
    }

    /// All merges of the attempt into a key, with those of this request.
    pub(super) fn merges_into(&self, task: &Task, txn: &AttemptId, key: &Key) -> Vec<Arc<Merge>> {
        let state = task.state();
        let kept = state.merges.attempts.get(txn).filter(|_| !self.replaced.contains(key));
        let earlier = kept.into_iter().flat_map(|kept| kept.of(key));
        earlier.chain(self.added.get(key).into_iter().flatten()).cloned().collect()
    }

    pub(crate) fn check_room(&self, task: &Task, txn: &AttemptId) -> Result<(), Failure> {
        let node = &task.shared.node;
        let state = task.state();
        let none = Kept::default();
        let kept = state.merges.attempts.get(txn).unwrap_or(&none);
        // The sum counts some sets twice, but is quick.
        if kept.inherited.len() + kept.own.len() + self.added.len() > SETS_MAX {
            let keys = kept.inherited.keys().chain(kept.own.keys()).chain(self.added.keys());
            if keys.collect::<BTreeSet<_>>().len() > SETS_MAX {
                let why = format!("a transaction adds to at most {SETS_MAX} sets");
                return Err(too_large("too_many_keys", why));
            }
        }
        let added = bytes_of(self.added.values().flatten());
        let bytes = kept.bytes + added;
        if bytes > node.txn_bytes_max {
            return Err(refused(&Refusal::TransactionTooLarge { bytes, max: node.txn_bytes_max }));
        }
        if state.merges.bytes + added > node.buffer_bytes_max {
            return Err(refused(&Refusal::BuffersFull { max: node.buffer_bytes_max }));
        }
        Ok(())
    }

    /// Makes the changes those of the attempt.
    pub(crate) async fn keep(self, task: &Task, txn: &AttemptId) -> Result<(), Failure> {
        task.state().merges.change(txn, self, true);
        expect_unions(task, txn).await
    }
}

/// Tells the node that the attempt can neither commit nor move without the door.
async fn expect_unions(task: &Task, txn: &AttemptId) -> Result<(), Failure> {
    let own = txn.clone();
    let asked = task.consult(move |_, node| {
        if has_guards(node.config()) {
            node.demand(&own, Demands { isolation: Isolation::UpdateAtomic, ..Demands::default() });
        }
        (node.runs(&own), node.expect_sums(&own, true))
    });
    match asked.await {
        (true, true) => Ok(()),
        // Another node may commit such an attempt, and it would gather only the writes.
        (true, false) => Err(on_several_nodes()),
        // The attempt has ended meanwhile, so nothing else would remove its merges.
        (false, _) => {
            task.state().merges.take(txn);
            Ok(())
        }
    }
}

pub(crate) fn on_several_nodes() -> Failure {
    let why = "an attempt that runs on several nodes takes no merge; hand it on in a token instead";
    invalid("step", why)
}
