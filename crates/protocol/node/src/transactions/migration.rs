//! Migration: a transaction that ran on another node continues here.
//!
//! The node requests the transaction's [`TransactionView`] from the other node. The view contains:
//! - the versions that the transaction has read, with the write sets of their commits;
//! - the keys that it found missing;
//! - the keys that it has written, and the nodes that hold the values.
//!
//! Values stay where they are until they are committed; copies of small ones travel with the view. If the transaction already runs here, there are two
//! cases. Either two branches come together (fan-in), or the transaction has returned to a node where it was before.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Transactions;
use super::peer_calls::{AfterMigration, PeerContinuation};
use super::whole_views::Waiting;
use crate::attempts::{BranchOrder, FastBallotRight, MigratedTo, NODES_MAX, Phase};
use crate::effect::ClientReply;
use crate::event::RequestId;
use crate::peer::{
    Address, Hop, MigrationRefusal, MigrationReply, MigrationRequest, PeerMessage, TransactionView,
};
use crate::replication::{Forgotten, Replication};
use crate::{Now, Refusal, Turn};
use aft_core::{AttemptId, Key, KeyRange, Pinned, ReadSet, Timestamp};

/// Two machine clocks differ in speed by less than one part in this number.
const RATES_DIFFER: u32 = 512;

/// How often the node requests a view again because the reply was slow. After a slow reply, the age of the transaction
/// is uncertain.
const TRIES_MAX: u32 = 4;
/// A view is requested again only if the reply took less than this time, divided by the number of requests so far. So
/// the client gets its answer in time.
const ASKED_AGAIN_WITHIN: Duration = Duration::from_millis(900);

/// Most migration requests that one node may have open.
const ASKED_FOR_MAX: usize = 1024;

impl Transactions {
    pub(crate) fn continue_from(
        &mut self,
        turn: &mut Turn<'_>,
        request_id: RequestId,
        txn: &AttemptId,
        upstream: Address,
    ) {
        let refusal = if self.config.is_ephemeral {
            Some(Refusal::Ephemeral)
        } else if upstream == self.config.address || self.attempts.get(txn).is_some() {
            // The client should ask for the outcome, not abort the transaction. This request may come from a function
            // that the platform has started twice.
            let used = self.attempts.use_attempt(turn, txn);
            used.err().map(|why| if why == Refusal::Committing { Refusal::Undecided } else { why })
        } else if self.attempts.has_ended(txn) {
            Some(self.attempts.why_gone(txn))
        } else {
            // This check comes first, because the other node assumes that the transaction has migrated once it receives
            // a request.
            self.attempts.may_begin().err()
        };
        match refusal {
            Some(why) => turn.reply(request_id, ClientReply::Refused(why)),
            None if upstream == self.config.address => {
                turn.reply(request_id, ClientReply::Continued)
            }
            None if !self.config.has_peers => {
                turn.reply(request_id, ClientReply::Refused(Refusal::NoSuchPeer(upstream)));
            }
            None if self.peer_calls.hand_overs() >= ASKED_FOR_MAX => {
                let why = Refusal::TooManyContinues { max: ASKED_FOR_MAX };
                turn.reply(request_id, ClientReply::Refused(why));
            }
            None => match self.peer_calls.may_ask(1) {
                Ok(()) => {
                    let asked = turn.pending(request_id);
                    self.ask_for(turn, txn, upstream, AfterMigration::Reply(asked), 0);
                }
                Err(why) => turn.reply(request_id, ClientReply::Refused(why)),
            },
        }
    }

    /// Requests a node's view of an attempt. Each call sends a new request, because the reply to an earlier one may be
    /// too old.
    pub(super) fn ask_for(
        &mut self,
        turn: &mut Turn<'_>,
        txn: &AttemptId,
        upstream: Address,
        then: AfterMigration,
        tries: u32,
    ) {
        let number = self.peer_calls.next();
        let message = PeerMessage::MigrationRequest(MigrationRequest {
            reply_to: self.config.address.clone(),
            asker: Some(self.config.origin()),
            number,
            attempt: txn.clone(),
            may_abridge: tries == 0,
        });
        let latest = match &then {
            AfterMigration::Reply(asked) => asked.at + self.config.request_timeout,
            AfterMigration::Merged(_) => Duration::MAX,
        };
        let within = latest.saturating_sub(turn.now.elapsed).min(self.config.peer_timeout);
        let continuation = PeerContinuation::Migration { attempt: txn.clone(), then, tries };
        self.peer_calls.send_within(turn, number, upstream, message, continuation, within);
        self.peer_calls.may_last(number, latest);
    }

    /// Sends this node's view of an attempt to the node where the attempt continues.
    pub(crate) fn on_migration_request(&mut self, turn: &mut Turn<'_>, asked: MigrationRequest) {
        let excerpts = self.complete_reads(&asked.attempt);
        if !excerpts.is_empty() {
            return self.wait_for_records(turn, excerpts, Waiting::Request(asked));
        }
        let view = self.view_for(turn, &asked);
        self.send_view(turn, asked, view);
    }

    pub(super) fn send_view(
        &self,
        turn: &mut Turn<'_>,
        asked: MigrationRequest,
        view: Result<TransactionView, Refusal>,
    ) {
        let view = view.map(Box::new).map_err(|why| match why {
            Refusal::AlreadyCommitted => MigrationRefusal::Committed,
            why => MigrationRefusal::Other(why.to_string()),
        });
        let MigrationRequest { number, attempt, reply_to, .. } = asked;
        let from = self.config.origin();
        let message = PeerMessage::MigrationReply(MigrationReply { from, number, attempt, view });
        turn.send(reply_to, message);
    }

    fn view_for(
        &mut self,
        turn: &mut Turn<'_>,
        asked: &MigrationRequest,
    ) -> Result<TransactionView, Refusal> {
        let txn = &asked.attempt;
        self.attempts.use_attempt(turn, txn)?;
        let me = self.config.origin();
        let attempt = self.attempts.get_mut(txn).ok_or(Refusal::Unknown)?;
        if attempt.sums.is_some() {
            return Err(Refusal::HasAdditions);
        }
        let mut fast_ballot_right = false;
        if let Some(asker) = &asked.asker {
            let branch_clock = &mut attempt.branch_clock;
            if branch_clock.migrated_to.len() >= NODES_MAX {
                return Err(Refusal::TooManyNodes { max: NODES_MAX });
            }
            let handed = branch_clock.migrated_to.entry(asker.node.clone());
            let handed = handed.or_insert_with(|| MigratedTo::new(asker.clone()));
            if handed.to.incarnation != asker.incarnation {
                // That node has restarted, and has lost what the attempt did there.
                let why = Refusal::Restarted(asker.node.clone());
                self.attempts.end_aborted(turn, txn, why.clone());
                return Err(why);
            }
            // A repeated request may arrive after the attempt has come back.
            if handed.note(asked.number) {
                branch_clock.ahead.retain(|node| *node != asker.node);
                branch_clock.ahead.push(asker.node.clone());
                branch_clock.is_back = false;
            }
            fast_ballot_right = attempt.fast_ballot_right.give(asker, asked.number);
        }
        let branch_clock = &attempt.branch_clock;
        let own = attempt.writes.keys().filter(|key| !branch_clock.held.contains_key(*key));
        let own = own.filter_map(|key| Some((key.clone(), branch_clock.write_of(&me, key)?)));
        let held = branch_clock.held.iter().map(|(key, holder)| (key.clone(), holder.clone()));
        let visit_here =
            Hop { origin: me.clone(), steps: branch_clock.steps, puts: branch_clock.puts };
        let elsewhere = branch_clock.visited.iter().map(|(origin, visited)| Hop {
            origin: origin.clone(),
            steps: visited.steps,
            puts: visited.puts,
        });
        let pins = attempt.reads.pins().into_iter();
        let required = attempt
            .required
            .values()
            .map(|required| self.replication.gossip.with_commit(&me, required));
        let mut view = TransactionView {
            abridged_reads: Vec::new(),
            carried: attempt.values_to_carry(self.config.carried_bytes_max),
            reads: pins.map(|(key, pinned)| (key.clone(), pinned.clone())).collect(),
            missing: attempt.reads.missing().into_iter().cloned().collect(),
            appeared: attempt.reads.appeared().cloned().collect(),
            own_reads: attempt.updates.own_reads().cloned().collect(),
            lost_update: attempt.updates.lost().cloned(),
            listed: attempt.reads.listed().to_vec(),
            writes: held.chain(own).collect(),
            visited: std::iter::once(visit_here).chain(elsewhere).collect(),
            depth: branch_clock.depth,
            fast_ballot_right,
            age: turn.now.elapsed.saturating_sub(attempt.begun),
            required: required.collect(),
            as_of: attempt.as_of,
            demands: attempt.demands(),
        };
        if asked.may_abridge {
            view.abridge(self.config.told_keys_max);
        }
        Ok(view)
    }

    /// The number of the open call that a view answers.
    fn call_of(&self, answer: &MigrationReply) -> Option<u64> {
        self.peer_calls.hand_over(answer.number, &answer.attempt, &answer.from.node)
    }

    /// Ends the hand-over that a view answers, without a look at the view.
    pub(super) fn refuse_view(
        &mut self,
        turn: &mut Turn<'_>,
        answer: &MigrationReply,
        why: Refusal,
    ) {
        let call = self.call_of(answer).and_then(|number| self.peer_calls.close(turn, number));
        if let Some(PeerContinuation::Migration { then, .. }) = call.map(|call| call.continuation) {
            self.not_handed_over(turn, &answer.attempt, why, then);
        }
    }

    /// Handles the view of an attempt that another node has sent.
    pub(crate) fn on_migration_reply(&mut self, turn: &mut Turn<'_>, answer: MigrationReply) {
        let Some(number) = self.call_of(&answer) else { return };
        let excerpts = self.complete_reads(&answer.attempt);
        if !excerpts.is_empty() && answer.view.is_ok() {
            return self.wait_for_records(turn, excerpts, Waiting::Reply(answer));
        }
        let MigrationReply { from, attempt, view, .. } = answer;
        let Some(call) = self.peer_calls.close(turn, number) else { return };
        let PeerContinuation::Migration { then, tries, .. } = call.continuation else {
            return;
        };
        let taken = match view {
            Ok(mut view) => {
                let took = turn.now.elapsed.saturating_sub(call.since);
                view.age = oldest(view.age + took);
                let is_soon = tries < TRIES_MAX && took * (tries + 1) < ASKED_AGAIN_WITHIN;
                let is_complete = self.complete_view(&mut view);
                if !is_complete && tries == 0
                    || is_soon && self.may_be_too_old(turn, &attempt, &view)
                {
                    return self.ask_for(turn, &attempt, from.node, then, tries + 1);
                }
                let is_merge = matches!(then, AfterMigration::Merged(_));
                match is_complete {
                    true => self.take_over(turn, &attempt, &from.node, *view, is_merge),
                    false => Err(Refusal::NodeUnreachable(from.node)),
                }
            }
            Err(MigrationRefusal::Committed) => Err(Refusal::CommittedElsewhere(from.node)),
            Err(MigrationRefusal::Other(why)) => Err(Refusal::Elsewhere(from.node, why)),
        };
        self.attempts.running.note_reads(&attempt);
        match taken {
            Ok(()) => self.continue_when_readable(turn, &attempt, then),
            Err(why) => self.not_handed_over(turn, &attempt, why, then),
        }
    }

    /// Continues an attempt with the state in `view`.
    fn take_over(
        &mut self,
        turn: &mut Turn<'_>,
        txn: &AttemptId,
        from: &Address,
        view: TransactionView,
        is_merge: bool,
    ) -> Result<(), Refusal> {
        if self.attempts.has_ended(txn) {
            return Err(self.attempts.why_gone(txn));
        }
        let me = self.config.origin();
        let begun = turn.now.elapsed.checked_sub(view.age);
        if self.attempts.get(txn).is_none() {
            self.attempts.may_begin()?;
            match begun.filter(|begun| self.has_never_been_here(*begun)) {
                Some(begun) => {
                    let as_of = match view.as_of {
                        Timestamp(0) => self.replication.expiry_time(turn.now, view.as_of),
                        as_of => as_of,
                    };
                    self.begin(turn, txn.clone(), begun, FastBallotRight::No, as_of);
                }
                // The attempt may have run here before. Its lost writes would go unnoticed.
                None => return Err(Refusal::Restarted(me.node)),
            }
        }
        let Some(attempt) = self.attempts.get_mut(txn) else { return Ok(()) };
        attempt.reads.judge_at(attempt.as_of);
        attempt.begun = begun.unwrap_or_default().min(attempt.begun);
        if !matches!(attempt.phase, Phase::Running { .. } | Phase::Preparing(_)) {
            return Err(Refusal::Committing);
        }
        if let Some(node) = attempt.branch_clock.restarted(&me, &view) {
            return Err(Refusal::Restarted(node));
        }
        attempt.demand(view.demands.clone());
        if view.fast_ballot_right {
            attempt.fast_ballot_right = FastBallotRight::Here;
        }
        // The attempt has come back from every node that it visited, also from those that it reached through other
        // nodes.
        let has_been_on = |node: &Address| view.visited.iter().any(|v| v.origin.node == *node);
        attempt.branch_clock.ahead.retain(|node| node != from && !has_been_on(node));
        attempt.branch_clock.is_back |= !is_merge;
        for required in &view.required {
            attempt.add_required(required);
        }
        match attempt.branch_clock.order(&me, &view) {
            BranchOrder::Known => {
                attempt.enforce_required();
                return attempt.check_burden();
            }
            // The commit gathers the values that were known when the client requested the commit.
            _ if !is_merge && matches!(attempt.phase, Phase::Preparing(_)) => {
                return Err(Refusal::Committing);
            }
            BranchOrder::Newer => {
                let mut reads = ReadSet::new(&self.hasher);
                reads.judge_at(attempt.as_of);
                join(&mut reads, &view)?;
                reads.replace(&mut attempt.reads);
            }
            BranchOrder::Parallel => {
                if join(&mut attempt.reads, &view).is_err() {
                    let theirs = (&view.reads[..], &view.missing[..], &view.listed[..]);
                    find_forgotten(turn.now, &mut self.replication, &mut attempt.reads, theirs);
                    join(&mut attempt.reads, &view)?;
                }
            }
        }
        attempt.enforce_required();
        attempt.merge_writes(&me, &view);
        if attempt.branch_clock.steps > 0 {
            // Nodes to which the attempt migrated from here earlier do not know these changes.
            attempt.branch_clock.steps += 1;
        }
        attempt.check_burden()?;
        self.keep_carried(txn, &view);
        Ok(())
    }

    /// Whether an attempt that is unknown here may have run here before, judging by its age in this view.
    fn may_be_too_old(&self, turn: &Turn<'_>, txn: &AttemptId, view: &TransactionView) -> bool {
        let begun = turn.now.elapsed.checked_sub(view.age);
        self.attempts.get(txn).is_none()
            && !begun.is_some_and(|begun| self.has_never_been_here(begun))
    }

    /// Whether an unknown transaction that began at `begun` has certainly never run here. An older transaction may have
    /// run in an earlier incarnation of this node, or its tombstone may be forgotten.
    fn has_never_been_here(&self, begun: Duration) -> bool {
        self.replication.had_begun_by(begun) && !self.attempts.may_have_forgotten(begun)
    }

    pub(super) fn go_on(&mut self, turn: &mut Turn<'_>, txn: &AttemptId, then: AfterMigration) {
        match then {
            AfterMigration::Reply(asked) => turn.reply(asked.request_id, ClientReply::Continued),
            AfterMigration::Merged(node) => self.merged_for_commit(turn, txn, &node),
        }
    }

    /// Handles an attempt that cannot continue here. If the attempt runs here, it ends.
    pub(super) fn not_handed_over(
        &mut self,
        turn: &mut Turn<'_>,
        txn: &AttemptId,
        why: Refusal,
        then: AfterMigration,
    ) {
        let runs = self.attempts.get(txn).map(|attempt| &attempt.phase);
        match runs {
            Some(Phase::Running { .. }) => self.attempts.end_aborted(turn, txn, why.clone()),
            Some(Phase::Preparing(_)) => self.give_up_attempt(turn, txn, why.clone()),
            Some(_) => {}
            None if self.attempts.has_ended(txn) => {}
            None => self.attempts.outcomes.note_aborted(txn.clone(), why.clone(), true),
        }
        match then {
            AfterMigration::Reply(asked) => turn.reply(asked.request_id, ClientReply::Refused(why)),
            AfterMigration::Merged(_) => {}
        }
    }
}

/// Adds the reads of a view to a read set, if they fit.
fn join(reads: &mut ReadSet, view: &TransactionView) -> Result<(), Refusal> {
    reads
        .join(view.reads.clone(), view.missing.clone(), view.listed.clone())
        .map_err(Refusal::Fractured)?;
    view.appeared.iter().for_each(|key| reads.note_was_absent(key));
    Ok(())
}

/// Notes in the read set which missing keys of two branches are forgotten. A join cannot wait for the store. So if the store
/// must be asked, the answer serves the retry of the transaction.
pub(super) fn find_forgotten(
    now: Now,
    replication: &mut Replication,
    reads: &mut ReadSet,
    (pins, missing, listed): (&[(Key, Pinned)], &[Key], &[KeyRange]),
) {
    let commits = reads.commits().chain(pins.iter().filter_map(|(_, pinned)| pinned.commit()));
    let commits: BTreeMap<_, _> =
        commits.map(|commit| (commit.version.clone(), commit.clone())).collect();
    let missing: BTreeSet<_> = missing.iter().collect();
    let read: BTreeSet<_> = pins.iter().map(|(key, _)| key).collect();
    let is_unlisted =
        |key: &Key| !read.contains(key) && listed.iter().any(|range| range.contains(key));
    let mut unproven = Vec::new();
    for commit in commits.values() {
        let standing = replication.standing_of(now, commit);
        for key in commit.keys.iter().map(|written| &written.key) {
            let is_absent = reads.is_absent(key) || missing.contains(key) || is_unlisted(key);
            if !is_absent || !reads.contradicts(commit, key) {
                continue;
            }
            match replication.is_forgotten(key, &commit.version, standing) {
                Forgotten::Yes => reads.note_forgotten(key.clone(), &commit.version),
                Forgotten::AskTheStore => unproven.push((key.clone(), commit.clone())),
                Forgotten::No => {}
            }
        }
    }
    replication.want_proofs(unproven);
}

/// The upper bound of a duration that another machine has measured.
fn oldest(age: Duration) -> Duration {
    age.saturating_add(age / RATES_DIFFER)
}
