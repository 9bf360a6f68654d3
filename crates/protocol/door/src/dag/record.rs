//! Makes the record of a run: what its attempt has, less what the earlier functions had.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dashu_int::IBig;
use sha2::{Digest, Sha256};

use super::contents::texts;
use super::lineage::Lineage;
use super::role::Kind;
use super::secrets::random;
use crate::records::{Contents, ReadCommit, Writer, Written};
use crate::task::Task;
use aft_api::reserved;
use aft_api::v1::{self, Failure};
use aft_core::{AttemptId, Key};
use aft_node::{Packed, PackedReads};

/// All tokens of a try come from one run of its first function, so that run needs no random number.
const FIRST_RUN: u64 = 1;

/// By how much a run has incremented each key. `None` for a key on which it has taken other steps, but for later reads.
pub(super) type Increments = BTreeMap<Key, Option<IBig>>;

/// What the door knows of a run, beside what the node has packed.
pub(super) struct Ended<'a> {
    pub(super) role: Option<&'a v1::Function>,
    pub(super) increments: &'a Increments,
    pub(super) deferred: Deferred,
}

/// What the run has left for the commit.
pub(super) struct Deferred {
    additions: Vec<v1::Accumulate>,
    merges: Vec<v1::Merge>,
}

impl Deferred {
    pub(super) fn of(task: &Task, txn: &AttemptId) -> Self {
        let state = task.state();
        Self { additions: state.additions.own(txn), merges: state.merges.own(txn) }
    }
}

pub(super) struct Record {
    pub(super) contents: Contents,
    /// The reads that no earlier function has made.
    pub(super) reads: PackedReads,
}

impl Record {
    pub(super) fn new(
        task: &Task,
        earlier: &Lineage,
        run: Ended<'_>,
        packed: Packed,
    ) -> Result<Self, Failure> {
        let kind = Kind::of(run.role);
        let is_first = earlier.runs.is_empty();
        let mut reads = without_earlier(packed.reads, earlier);
        let mut shown = packed.shown.unwrap_or_default();
        if !is_first {
            reads.listed = shown.listed;
        }
        for key in reads.pins.iter().map(|(key, _)| key).chain(&reads.missing) {
            shown.stored.remove(key);
        }
        let is_guarded_earlier = |key: &Key| {
            earlier
                .contents()
                .flat_map(|contents| &contents.guarded)
                .any(|text| text == key.as_str())
        };
        let mut contents = Contents {
            run: if is_first { FIRST_RUN } else { u64::from_be_bytes(random(task)?) },
            parents: earlier
                .heads()
                .into_iter()
                .map(|head| earlier.runs[head].contents.run)
                .collect(),
            function: run.role.filter(|_| kind > Kind::Unnamed).cloned(),
            own_reads: texts(&shown.inherited),
            read_again: texts(&shown.stored),
            passed_over: texts(&packed.passed_over),
            guarded: texts(packed.demands.guarded.iter().filter(|key| !is_guarded_earlier(key))),
            additions: run.deferred.additions,
            merges: run.deferred.merges,
            ..Contents::of(&reads)
        };
        // The node of the next function probably knows the commit, unless that node follows no log.
        let node = &task.shared.node;
        let factor = if node.is_ephemeral { 8 } else { 1 };
        contents.set_commits(&reads, node.told_keys_max * factor);
        for (key, write) in packed.writes {
            let amount = run.increments.get(&key).and_then(Option::as_ref);
            let writer =
                amount.map(|amount| Writer { run: contents.run, added: amount.to_string() });
            contents.writes.push(Written {
                writers: writer.into_iter().collect(),
                ..Written::of(&key, write)
            });
        }
        if kind == Kind::Unnamed && !is_first {
            contents.rank = rank_of_writes(&contents.writes);
        }
        Ok(Self { contents, reads })
    }
}

fn without_earlier(mut reads: PackedReads, earlier: &Lineage) -> PackedReads {
    if earlier.runs.is_empty() {
        return reads;
    }
    let all = earlier.contents();
    let pinned: BTreeSet<_> = all.clone().flat_map(Contents::pinned_keys).collect();
    reads.pins.retain(|(key, _)| !pinned.contains(key.as_str()));
    let missing: BTreeSet<_> =
        all.clone().flat_map(|contents| &contents.missing).map(String::as_str).collect();
    reads.missing.retain(|key| !missing.contains(key.as_str()));
    let appeared: BTreeSet<_> =
        all.clone().flat_map(|contents| &contents.appeared).map(String::as_str).collect();
    reads.appeared.retain(|key| !appeared.contains(key.as_str()));
    let forgotten: BTreeSet<_> =
        all.flat_map(|contents| &contents.forgotten).filter_map(ReadCommit::first_read).collect();
    reads.forgotten.retain(|entry| !forgotten.contains(entry));
    reads
}

/// Of two runs that put one key, the greater value wins. The keys of messages differ in each try.
fn rank_of_writes(writes: &[Written]) -> Bytes {
    let mut of_users: Vec<_> =
        writes.iter().filter(|written| reserved::prefix_of(&written.key).is_none()).collect();
    of_users.sort_unstable_by_key(|written| &written.key);
    let Some(least) = of_users.first() else { return Bytes::new() };
    let beginning: [u8; 8] =
        std::array::from_fn(|at| least.value.get(at).copied().unwrap_or_default());
    let mut hash = Sha256::new();
    for written in of_users {
        let is_deletion = u8::from(written.expires_ns == Some(0));
        hash.update(format!(
            "{} {} {is_deletion} {}",
            written.key.len(),
            written.value.len(),
            written.key
        ));
        hash.update(&written.value);
    }
    [&beginning, &hash.finalize()[..8]].concat().into()
}
