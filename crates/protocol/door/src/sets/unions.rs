//! Computes the record that a commit writes for a set, from the newest record.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Home, MEMBER_EXISTS, Merge, PlainSets, merged, record_in};
use crate::failure::{invalid, refused};
use crate::task::Task;
use aft_api::ErrorCode;
use aft_api::v1::Failure;
use aft_core::{AttemptId, Key};
use aft_node::{Demands, Event, Isolation, Lifetime, NewValue, ReadValue, Refusal};
use aft_storage::sets::{self, SetRecord};

/// A merge whose key can take its members.
pub(crate) struct Union<'a> {
    merge: &'a Merge,
    home: Home,
}

/// Checks the keys of an attempt's merges, just before its commit.
pub(crate) async fn prepare<'a>(
    task: &Task,
    txn: &AttemptId,
    merges: &[&'a Merge],
) -> Result<Vec<Union<'a>>, Failure> {
    let mut unions = Vec::new();
    for &merge in merges {
        let own = txn.clone();
        let key = merge.key.clone();
        let record = merge.keys.record.clone();
        let is_overwritten = task.consult(move |now, node| {
            node.has_value(now, Some(&own), &key) == Some(true) || node.has_touched(&own, &record)
        });
        if is_overwritten.await && merge.needs_set() {
            return Err(merge.other_kind());
        }
        unions.push(Union { merge, home: merge.find_home(task).await? });
    }
    if !unions.is_empty() {
        expect_unions(task, txn).await?;
    }
    Ok(unions)
}

async fn expect_unions(task: &Task, txn: &AttemptId) -> Result<(), Failure> {
    let txn = txn.clone();
    let has_moved = task.consult(move |_, node| {
        node.demand(&txn, Demands { isolation: Isolation::UpdateAtomic, ..Demands::default() });
        node.runs(&txn) && !node.expect_sums(&txn, true)
    });
    // Another node may commit such an attempt, and it would not guard the records.
    let why =
        "an attempt that has run on several nodes takes no merge; hand it on in a token instead";
    if has_moved.await { Err(invalid("step", why)) } else { Ok(()) }
}

impl Union<'_> {
    /// The key of the record.
    pub(crate) fn key(&self) -> &Key {
        &self.merge.keys.record
    }

    /// The record that follows `before`. The commit must guard the version of `before`.
    pub(crate) async fn after(&self, task: &Task, before: &ReadValue) -> Result<NewValue, Failure> {
        let merge = self.merge;
        let first = SetRecord { is_ordered: merge.is_ordered, ..SetRecord::default() };
        let earlier = record_in(before)?.unwrap_or(first);
        if earlier.is_ordered != merge.is_ordered && merge.needs_set() {
            return Err(merge.other_kind());
        }
        let is_whole = earlier.is_whole || self.home == Home::Record;
        // The node of the earlier commit may not have published its members yet, or may be dead.
        let publication = (!is_whole && !earlier.members.is_empty()).then(|| {
            let payload = sets::payload_of(earlier.members.iter().cloned());
            let values = vec![(merge.key.clone(), earlier.lattice(), payload)];
            task.ask_beside(|request_id| Event::Merge { request_id, values })
        });
        let checked = self.check_claims(task, &earlier).await;
        if let Some(publication) = publication {
            merged(publication.await)?;
        }
        checked?;
        let mut members = merge.members.clone();
        if is_whole {
            members.extend(earlier.members);
        }
        let members = members.into_iter().collect();
        let value = SetRecord { members, is_ordered: earlier.is_ordered, is_whole }.to_value();
        let max = task.shared.node.value_bytes_max;
        if value.len() > max {
            let refusal = Refusal::ValueTooLarge { bytes: value.len(), max };
            return Err(refused(&refusal).about(merge.key.as_str()));
        }
        Ok(NewValue { value, lifetime: Lifetime::Unlimited })
    }

    async fn check_claims(&self, task: &Task, earlier: &SetRecord) -> Result<(), Failure> {
        let Merge { key, claims, .. } = self.merge;
        if claims.is_empty() {
            return Ok(());
        }
        let mut present: BTreeSet<Bytes> = earlier.members.iter().cloned().collect();
        if self.home == Home::PlainKey {
            let plain = PlainSets::read(task, [key.clone()].into()).await?;
            present.extend(plain.members(key, earlier.lattice())?);
        }
        if !claims.iter().any(|claim| present.contains(claim)) {
            return Ok(());
        }
        let why = format!(
            "the set {:?} already has a member that the transaction adds as a new one; the transaction was not committed",
            key.abbreviated().to_string()
        );
        Err(Failure::new(ErrorCode::PreconditionFailed, MEMBER_EXISTS, why).about(key.as_str()))
    }
}
