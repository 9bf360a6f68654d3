//! The part of one run in its transaction: the requests to the door, and the keys that they have used.

use std::collections::BTreeSet;

use aft_api::v1::transact_request::End;
use aft_api::v1::{
    self, Begin, Change, Entry, Function, Get, Mark, Merge, Once, Put, Resume, Seal, State,
    TransactRequest, TransactResponse, step,
};
use aft_calls::{Commit, Handover, LAG_MAX, Run, key_digest};
use bytes::Bytes;

use crate::polling::{AskedKey, Polling};

/// The writes of an access or of a report.
#[derive(Default)]
pub(crate) struct Writes {
    pub(crate) changes: Vec<Change>,
    pub(crate) merges: Vec<Merge>,
}

impl Writes {
    pub(crate) fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.merges.is_empty()
    }
}

/// The reads of an access.
#[derive(Default)]
pub(crate) struct Reads {
    pub(crate) keys: Vec<String>,
    pub(crate) known_versions: Vec<u64>,
}

pub(crate) struct Transaction {
    /// The order, without its tasks.
    run: Run,
    /// Only the prologue has one.
    pub(crate) fingerprint: Bytes,
    /// Empty unless an attempt runs in the node.
    attempt: String,
    /// The transaction id, once the attempt has begun.
    pub(crate) id: String,
    pub(crate) read: BTreeSet<u64>,
    pub(crate) written: BTreeSet<u64>,
    pub(crate) added: BTreeSet<u64>,
    /// The keys of the latest request.
    asked: Vec<AskedKey>,
    pub(crate) polling: Polling,
}

impl Transaction {
    pub(crate) fn new(run: Run) -> Self {
        Self {
            polling: Polling::new(&run),
            run,
            fingerprint: Bytes::new(),
            attempt: String::new(),
            id: String::new(),
            read: BTreeSet::new(),
            written: BTreeSet::new(),
            added: BTreeSet::new(),
            asked: Vec::new(),
        }
    }

    pub(crate) fn is_join(&self) -> bool {
        self.run.tokens.len() > 1
    }

    /// Whether this function or an earlier one has used the transaction.
    pub(crate) fn has_begun(&self) -> bool {
        self.has_attempt() || !self.run.tokens.is_empty()
    }

    pub(crate) fn has_attempt(&self) -> bool {
        !self.attempt.is_empty()
    }

    /// The request that writes and then reads. Without writes and reads, it only begins or renews the attempt.
    pub(crate) fn access(&mut self, writes: Writes, reads: Reads) -> TransactRequest {
        self.written.extend(writes.changes.iter().map(|change| key_digest(&change.key)));
        self.added.extend(writes.merges.iter().map(|merge| key_digest(&merge.key)));
        let versions = reads.known_versions.iter().copied().chain(std::iter::repeat(0));
        let asked = reads.keys.iter().zip(versions);
        self.asked.clear();
        self.asked.extend(
            asked.map(|(key, known_version)| AskedKey { digest: key_digest(key), known_version }),
        );
        self.read.extend(self.asked.iter().map(|key| key.digest));
        let start = if self.has_attempt() { self.continuation() } else { self.beginning() };
        let fresh = start.fresh || self.needs_fresh_read();
        TransactRequest { steps: steps_of(writes, reads), fresh, ..start }
    }

    fn needs_fresh_read(&self) -> bool {
        // A branch prefers the versions from its start, but what it has waited for may rest on newer ones.
        let is_behind = self.polling.has_waited && !self.run.branch.is_empty();
        self.asked.iter().any(|key| is_behind || self.polling.has_missed(key.digest))
    }

    /// Notes the entries of the latest request. Returns `true` if the function polls a key whose value it can never see here.
    pub(crate) fn note_entries(&mut self, entries: &[Entry]) -> bool {
        let mut is_hidden = false;
        for (key, entry) in self.asked.iter().zip(entries) {
            // No commit of another call changes what the function reads of its own write.
            if !self.written.contains(&key.digest) && !self.added.contains(&key.digest) {
                is_hidden |= self.polling.note(*key, entry);
            }
        }
        is_hidden
    }

    /// Lets the transaction go on in a token, because the run ends before its last function.
    pub(crate) fn end_early(&mut self) {
        self.run.set_handover(Handover::SealIfUsed);
    }

    /// The request that follows the last function. `None` if the door has nothing to do.
    pub(crate) fn finish(&mut self, writes: Writes) -> Option<TransactRequest> {
        let is_used = self.has_attempt() || !writes.is_empty();
        let has_written = !self.written.is_empty() || !self.added.is_empty() || !writes.is_empty();
        match self.run.handover() {
            Handover::SealIfUsed if !is_used => None,
            Handover::SealIfUsed | Handover::Seal => Some(TransactRequest {
                end: Some(End::HandOn(Mark {})),
                seal: Some(Seal { chars_max: self.run.token_chars_max, insists: false }),
                ..self.access(writes, Reads::default())
            }),
            // A commit without writes has no effect, so it needs no order. At the level serializable, it checks the reads.
            Handover::HoldIfWritten if !has_written => self.has_begun().then(|| TransactRequest {
                end: Some(End::Commit(v1::Commit::default())),
                ..self.access(writes, Reads::default())
            }),
            Handover::HoldIfWritten | Handover::Hold => {
                let is_complete = self.has_attempt() && writes.is_empty();
                (!is_complete).then(|| self.access(writes, Reads::default()))
            }
        }
    }

    pub(crate) fn commit(&self, order: Commit) -> TransactRequest {
        let commit = v1::Commit { result: order.result, ..v1::Commit::default() };
        TransactRequest {
            steps: order.steps,
            once: order.once,
            // Only the scheduler's own writes are in this request.
            reserved: true,
            end: Some(End::Commit(commit)),
            ..self.continuation()
        }
    }

    /// The request that ends the attempt without effect, if one runs.
    pub(crate) fn abort(self) -> Option<TransactRequest> {
        self.has_attempt().then(|| abort_of(self.attempt))
    }

    /// Follows the attempt through a response.
    pub(crate) fn note(&mut self, response: &TransactResponse) {
        match response.state() {
            State::Running if !self.has_attempt() => {
                self.attempt.clone_from(&response.attempt);
                self.id.clone_from(&response.id);
            }
            State::Running => {}
            // A request that the door has not taken says nothing of the attempt.
            State::None if response.error.is_some() => {}
            State::None | State::Committed | State::Aborted | State::Unknown => {
                self.attempt.clear()
            }
        }
    }

    fn continuation(&self) -> TransactRequest {
        TransactRequest { attempt: self.attempt.clone(), ..TransactRequest::default() }
    }

    fn beginning(&self) -> TransactRequest {
        let run = &self.run;
        let mut request = TransactRequest {
            after: run.after.clone(),
            fresh: run.fresh,
            isolation: run.isolation,
            lag_max_ms: u32::try_from(LAG_MAX.as_millis()).unwrap_or(u32::MAX),
            ..TransactRequest::default()
        };
        if run.tokens.is_empty() {
            request.begin = Some(Begin::default());
            request.once = (!run.id.is_empty()).then(|| Once {
                id: run.id.clone(),
                is_generated: run.is_generated,
                fingerprint: self.fingerprint.clone(),
                ..Once::default()
            });
            return request;
        }
        let is_alone = run.branch.is_empty();
        request.resume = Some(Resume { tokens: run.tokens.clone(), is_alone, ..Resume::default() });
        // A join refuses overlapping updates only if their functions have names.
        request.function = (!is_alone).then(|| Function {
            name: run.branch.clone(),
            has_siblings: true,
            ..Function::default()
        });
        // Under a new id of this node, the commit needs no look at the store, and has Anna's fast ballot.
        let is_last = matches!(run.handover(), Handover::HoldIfWritten | Handover::Hold);
        request.begin = (is_last && run.id.is_empty()).then(Begin::default);
        request
    }
}

/// The steps of an access. The get is the last one, so that it sees the writes.
pub(crate) fn steps_of(writes: Writes, reads: Reads) -> Vec<v1::Step> {
    let Writes { changes, merges } = writes;
    let Reads { keys, known_versions } = reads;
    let put = (!changes.is_empty()).then_some(step::Step::Put(Put { changes }));
    let merges = merges.into_iter().map(step::Step::Merge);
    let get = (!keys.is_empty())
        .then(|| step::Step::Get(Get { keys, known_versions, sets: true, ..Get::default() }));
    put.into_iter().chain(merges).chain(get).map(|step| v1::Step { step: Some(step) }).collect()
}

/// The request that ends an attempt. The id stays open, because another run may have the same tokens.
pub(crate) fn abort_of(attempt: String) -> TransactRequest {
    let end = Some(End::Abort(Mark {}));
    TransactRequest { attempt, end, keep_open: true, ..TransactRequest::default() }
}
