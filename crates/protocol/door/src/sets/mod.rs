//! Sets: keys whose members commit with their transaction. ALGORITHM.md has the argument in "Sets".
//!
//! - `pending` keeps the members of running attempts.
//! - `reads` shows sets to a get, and `plain` adds what other programs have merged into Anna's set.
//! - `adders` checks that a reader has seen the whole commit of each member.
//! - `unions` prepares the writes of a commit, which are committed like the sums of additions. `tiers` lays the members out.
//! - `segments` fetches the members that have left a head, and `endings` deletes a set with its key.

mod adders;
mod endings;
mod pending;
mod plain;
mod reads;
mod segments;
mod tiers;
mod unions;

use bytes::Bytes;

use crate::failure::{invalid, refused};
use aft_api::reserved::SETS;
use aft_api::v1::{self, Failure};
use aft_core::Key;
use aft_node::{NodeConfig, ReadValue, Refusal};
use aft_storage::sets::{self, SetRecord};
use aft_storage::{GuardSupport, StorageError};

pub(crate) use adders::confirm_adders;
pub(crate) use endings::{end_segments, end_with_keys, segments_of_replaced};
pub(crate) use pending::{BySet, Changes, Merges, inherit, on_several_nodes};
pub(crate) use plain::Publication;
pub(crate) use reads::read;
pub(crate) use unions::{Unions, prepare};

/// The reason of the failure for a claim on a member that the set has already.
pub(crate) const MEMBER_EXISTS: &str = "member_exists";
/// The reason of the failure for a merge into a key that has another kind of value.
pub(crate) const OTHER_KIND: &str = "other_kind";
/// About the memory of a member, beside its bytes.
pub(crate) const MEMBER_BYTES: usize = 64;

/// A step that adds members to a set.
pub(crate) struct Merge {
    pub(crate) key: Key,
    pub(crate) head: Key,
    is_ordered: bool,
    members: Vec<Bytes>,
    /// Further members, which must be new.
    claims: Vec<Bytes>,
    /// The step counts as a read of the set.
    pub(crate) is_update: bool,
}

impl Merge {
    pub(crate) fn new(key: Key, step: &v1::Merge) -> Result<Self, Failure> {
        let why =
            "a reserved key cannot have a set, and neither can a key of nearly the greatest length";
        let head = sets::head_of(&key).ok_or_else(|| invalid("key", why).about(&step.key))?;
        // A slice would keep the whole request in memory for as long as the attempt runs.
        let detached =
            |members: &[Bytes]| members.iter().map(|bytes| Bytes::copy_from_slice(bytes)).collect();
        Ok(Self {
            key,
            head,
            is_ordered: step.is_ordered,
            members: detached(&step.members),
            claims: detached(&step.claims),
            is_update: step.is_update,
        })
    }

    /// Whether the commit needs isolation levels. Without them, Anna's own set unites concurrent merges.
    pub(crate) fn needs_guards(&self, node: &NodeConfig) -> bool {
        has_guards(node) || !node.plain_keys || self.is_update || !self.claims.is_empty()
    }

    /// The step as a token has it. The read of an update is in the token's read set.
    fn message(&self) -> v1::Merge {
        v1::Merge {
            key: self.key.to_string(),
            members: self.members.clone(),
            claims: self.claims.clone(),
            is_update: false,
            is_ordered: self.is_ordered,
        }
    }

    fn added(&self) -> impl Iterator<Item = &Bytes> {
        self.members.iter().chain(&self.claims)
    }

    fn memory_bytes(&self) -> usize {
        let of_members: usize = self.added().map(|member| MEMBER_BYTES + member.len()).sum();
        size_of::<Self>() + self.key.as_str().len() + self.head.as_str().len() + of_members
    }
}

/// Lets a failure name a set, in place of the reserved key that its client does not know.
pub(crate) fn name_set(failure: &mut Failure) {
    if failure.key.starts_with(SETS) && failure.reason != "reserved_key" {
        failure.key = sets::with_keys_of_sets(&failure.key);
        failure.detail = sets::with_keys_of_sets(&failure.detail);
    }
}

/// Only a guarded commit can replace a head without losing members.
fn has_guards(node: &NodeConfig) -> bool {
    !matches!(node.guards, GuardSupport::Nothing(_))
}

fn has_sets(node: &NodeConfig) -> bool {
    has_guards(node) || node.plain_keys
}

fn record_in(read: &ReadValue) -> Result<Option<SetRecord>, Failure> {
    read.value.clone().map(SetRecord::parse).transpose().map_err(of_store)
}

fn conflict(key: &Key) -> Failure {
    refused(&Refusal::Conflict(key.clone()))
}

fn of_store(error: StorageError) -> Failure {
    refused(&Refusal::Storage(error))
}
