//! Sets: members that commit with their transaction. ALGORITHM.md has the argument in "Sets".
//!
//! - `reads` shows sets to a get.
//! - `unions` computes the records that a commit writes. They are committed like the sums of additions.

mod reads;
mod unions;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::failure::{invalid, mismatch, refused};
use crate::plan::End;
use crate::steps::Step;
use crate::task::{Answer, Task, failure_in};
use aft_api::ErrorCode;
use aft_api::reserved::SETS;
use aft_api::v1::{self, Failure};
use aft_core::{AttemptId, Key};
use aft_node::{ClientReply, Errand, Event, Lifetime, NewValue, Node, Now, Refusal, Report};
use aft_node::{ReadValue, ValueSource};
use aft_storage::sets::{self, SetKeys, SetRecord};
use aft_storage::{GuardSupport, LatticeType, PlainValue, StorageError};

pub(crate) use reads::read;
pub(crate) use unions::{Union, prepare};

/// The reason of the failure for a claim on a member that the set has already.
pub(crate) const MEMBER_EXISTS: &str = "member_exists";

/// A step that adds members to a set.
pub(crate) struct Merge {
    pub(crate) key: Key,
    keys: SetKeys,
    is_ordered: bool,
    /// Includes the claims.
    members: BTreeSet<Bytes>,
    claims: Vec<Bytes>,
    is_update: bool,
}

/// Where the members of a set are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Home {
    /// In the plain key, but for those that the record has.
    PlainKey,
    /// In the record alone.
    Record,
}

impl Home {
    /// `read` is what a get has found under the key of the set.
    fn of(task: &Task, read: &ReadValue) -> Self {
        // No deletion empties a set in Anna. So from then on, its plain key counts no more.
        let is_deleted = matches!(read.source, ValueSource::Committed(_));
        if task.shared.node.plain_keys && !is_deleted { Self::PlainKey } else { Self::Record }
    }
}

impl Merge {
    pub(crate) fn new(key: Key, step: v1::Merge) -> Result<Self, Failure> {
        let why =
            "a reserved key cannot have a set, and neither can a key of nearly the greatest length";
        let keys = SetKeys::of(&key).ok_or_else(|| invalid("key", why).about(&step.key))?;
        Ok(Self {
            key,
            keys,
            is_ordered: step.is_ordered,
            members: step.members.into_iter().chain(step.claims.iter().cloned()).collect(),
            claims: step.claims,
            is_update: step.is_update,
        })
    }

    /// Whether the step depends on nothing that its client has read.
    pub(crate) fn is_blind(&self) -> bool {
        self.claims.is_empty() && !self.is_update
    }

    /// Takes the step, and returns the write of the guard if the step is an update. The members wait for the commit.
    pub(crate) async fn take(
        &self,
        task: &Task,
        txn: Option<&AttemptId>,
    ) -> Result<Option<(Key, NewValue)>, Failure> {
        // Also without writes, the node tells whether the attempt still takes steps.
        task.put(txn, Vec::new()).await?;
        if !self.is_update {
            return Ok(None);
        }
        // A commit checks only the keys that its transaction has read.
        task.get_one(txn, self.keys.guard.clone()).await?;
        let empty = NewValue { value: Bytes::new(), lifetime: Lifetime::Unlimited };
        Ok(Some((self.keys.guard.clone(), empty)))
    }

    /// Merges the members into the plain key, without a commit. Returns `false` if the set needs a commit instead.
    pub(crate) async fn take_directly(&self, task: &Task) -> Result<bool, Failure> {
        if self.find_home(task).await? == Home::PlainKey {
            let payload = sets::payload_of(self.members.iter().cloned());
            let values = vec![(self.key.clone(), self.lattice(), payload)];
            merged(task.ask(|request_id| Event::Merge { request_id, values }).await)?;
            return Ok(true);
        }
        if has_records(task) {
            return Ok(false);
        }
        let why = format!(
            "cannot add members to {:?}, because that key was deleted, and a store without isolation levels cannot start a new \
             set there; nothing was written, use another key",
            self.key.abbreviated().to_string()
        );
        Err(Failure::new(ErrorCode::Unsupported, "deleted_set", why).about(self.key.as_str()))
    }

    fn lattice(&self) -> LatticeType {
        sets::lattice_of(self.is_ordered)
    }

    /// Refuses a key whose value would hide the members.
    async fn find_home(&self, task: &Task) -> Result<Home, Failure> {
        let read = task.get_one(None, self.key.clone()).await?;
        let is_other = read.value.is_some() && read.source != ValueSource::Lattice(self.lattice());
        if is_other && self.needs_set() {
            return Err(self.other_kind());
        }
        Ok(Home::of(task, &read))
    }

    /// An update without members only has its conflicts checked, so its transaction may put a value over the set.
    fn needs_set(&self) -> bool {
        !(self.is_update && self.members.is_empty())
    }

    fn other_kind(&self) -> Failure {
        let why = format!(
            "cannot write a set to {:?}, which has another kind of value; nothing was written, use another key",
            self.key.abbreviated().to_string()
        );
        invalid("other_kind", why).about(self.key.as_str())
    }
}

/// The merges among the steps of a request.
pub(crate) fn merges_in(steps: &[Step]) -> impl Iterator<Item = &Merge> {
    steps
        .iter()
        .filter_map(|step| if let Step::Merge(merge) = step { Some(&**merge) } else { None })
}

/// Refuses merges that would have to outlast their request. Neither an attempt nor a token holds members.
pub(crate) fn check_request(steps: &[Step], end: &End) -> Result<(), Failure> {
    let commits_here = matches!(end, End::Commit(commit) if commit.nodes.is_empty());
    let mut keys = BTreeSet::new();
    if merges_in(steps).all(|merge| commits_here && keys.insert(&merge.key)) {
        return Ok(());
    }
    let why = "a merge must be in the request that commits, which must have no nodes and no second merge of the same key";
    Err(invalid("step", why))
}

/// Lets a failure name a set, in place of the reserved keys that its client does not know.
pub(crate) fn name_set(failure: &mut Failure) {
    if failure.key.starts_with(SETS) && failure.reason != "reserved_key" {
        failure.key = sets::with_keys_of_sets(&failure.key);
        failure.detail = sets::with_keys_of_sets(&failure.detail);
    }
}

/// Adds to a put the deletion of each set whose key it deletes. The store is not asked, so a record that may exist is deleted, too.
pub(crate) fn end_with_keys(
    now: Now,
    node: &Node,
    txn: Option<&AttemptId>,
    writes: &mut Vec<(Key, NewValue)>,
) {
    if matches!(node.config().guards, GuardSupport::Nothing(_)) {
        return;
    }
    let deleted = writes.iter().filter(|(_, new)| new.lifetime == Lifetime::Ended);
    let mut ended = Vec::new();
    for keys in deleted.filter_map(|(key, _)| SetKeys::of(key)) {
        let has_record = node.has_value(now, txn, &keys.record);
        ended.extend((has_record != Some(false)).then_some(keys.record));
        // An update that has read the set would put its members back.
        ended.extend((has_record == Some(true)).then_some(keys.guard));
    }
    let own = writes.len();
    writes.extend(ended.into_iter().map(|key| (key, NewValue::DELETION)));
    if writes.len() > own && node.has_room(txn, writes).is_err() {
        writes.truncate(own);
    }
}

/// Only a guarded commit can replace a record without losing members.
fn has_records(task: &Task) -> bool {
    !matches!(task.shared.node.guards, GuardSupport::Nothing(_))
}

fn record_in(read: &ReadValue) -> Result<Option<SetRecord>, Failure> {
    read.value.clone().map(SetRecord::parse).transpose().map_err(of_store)
}

/// The plain keys of some sets, as the store has them. The node may still remember that one was missing a moment ago.
#[derive(Default)]
struct PlainSets(BTreeMap<Key, PlainValue>);

impl PlainSets {
    /// Reads all keys in one request, so that many sets cost no more round trips than one.
    async fn read(task: &Task, keys: BTreeSet<Key>) -> Result<Self, Failure> {
        if keys.is_empty() {
            return Ok(Self::default());
        }
        let errand = Errand::Plain(keys.iter().cloned().collect());
        let Report::Plain(found) = task.errand(errand, false).await?.report else {
            return Err(mismatch());
        };
        Ok(Self(keys.into_iter().zip(found).filter_map(|(key, one)| Some((key, one?))).collect()))
    }

    fn members(&self, key: &Key, lattice: LatticeType) -> Result<BTreeSet<Bytes>, Failure> {
        let found = self.0.get(key).filter(|plain| plain.lattice == lattice);
        let payload = found.map(|plain| plain.value.clone());
        sets::members_in(payload.unwrap_or_default()).map_err(of_store)
    }
}

/// The result of an [`Event::Merge`].
fn merged(answer: Answer) -> Result<(), Failure> {
    match answer? {
        ClientReply::Written(results) => {
            results.iter().try_for_each(|result| result.as_ref().copied().map_err(refused))
        }
        other => Err(failure_in(other)),
    }
}

fn of_store(error: StorageError) -> Failure {
    refused(&Refusal::Storage(error))
}
