//! Commits an attempt with its additions: reads the newest values, adds, and does so again after a conflict on these keys.
//! The head of a set is such a sum, too.

use std::time::Duration;

use super::precedence::Precedence;
use super::{Addition, OUT_OF_RANGE};
use crate::attempt::{Attempt, Verdict};
use crate::plan::Commit;
use crate::sets::{self, BySet, MEMBER_EXISTS, OTHER_KIND, Publication, Unions};
use crate::task::Task;
use crate::turns::{Subject, Turn};
use aft_api::v1::Failure;
use aft_core::{AttemptId, Key};
use aft_node::{Isolation, NewValue, ReadValue, ReadsToCheck, Refusal, SumBase, ValueSource};

/// The longest pause between two rounds, as a multiple of a round's time. Pauses keep the sidecars of a busy key apart.
const PAUSE_ROUNDS_MAX: u32 = 8;
const ROUND_TIME_MIN: Duration = Duration::from_micros(200);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// A commit asks for precedence after this number of lost rounds and this time. Among equal rivals, pauses are cheaper.
const STARVES_AFTER_CONFLICTS: u32 = 2;
const STARVES_AFTER: Duration = Duration::from_millis(250);
/// How long favoured work waits for a turn. The holder may have got the turn before the precedence began, and wait for that work.
const FAVOURED_WAIT_MAX: Duration = Duration::from_millis(10);

/// The segments of a set have no base, since the guard of their head covers them.
type Sum = (Key, NewValue, Option<SumBase>);

/// What an attempt has left for its commit.
pub(crate) struct Deferred {
    additions: Vec<(Key, Addition)>,
    merges: BySet,
    publication: Publication,
}

impl Deferred {
    /// `None` if the attempt has only writes. `is_one_merge`: the transaction has no other step.
    pub(crate) fn take(task: &Task, txn: &AttemptId, is_one_merge: bool) -> Option<Self> {
        let additions = task.state().additions.take(txn);
        let merges = task.state().merges.take(txn);
        if additions.is_none() && merges.is_none() {
            return None;
        }
        let merges = merges.unwrap_or_default();
        let publication = Publication::of(task, &merges, is_one_merge);
        Some(Self { additions: additions.unwrap_or_default(), merges, publication })
    }
}

/// The writes that follow from the newest values of their keys, which the transaction has not read.
struct Blind {
    additions: Vec<(Key, Addition)>,
    unions: Unions,
}

impl Blind {
    fn keys(&self) -> Vec<Key> {
        let mut keys = keys_of(&self.additions);
        keys.extend(self.unions.heads());
        keys
    }
}

/// Commits the attempt. After a failure, the attempt has ended, or its outcome is not known yet.
pub(crate) async fn commit(
    task: &Task,
    attempt: &Attempt,
    commit: &Commit,
    isolation: Isolation,
    deferred: Deferred,
) -> Result<Verdict, Failure> {
    let Deferred { additions, merges, publication } = deferred;
    let txn = attempt.stored.clone();
    let reads = task.consult(move |_, node| node.reads_to_check(&txn)).await;
    match (commit_with_sums(task, attempt, commit, isolation, additions, merges).await?, reads) {
        // With newer reads, the function might not have added at all. So a conflict comes before a refusal.
        (Verdict::Aborted(refusal), Some(reads)) if rests_on_value(&refusal) => {
            let confirmed = task.with_new_deadline().confirm_all(&guarded(reads, isolation)).await;
            Ok(Verdict::Aborted(confirmed.err().unwrap_or(refusal)))
        }
        // Another attempt of the id may have committed other members.
        (Verdict::Committed(Some(token)), _) if token.attempt == attempt.stored => {
            if task.now().elapsed < last_round_at(task) {
                publication.publish(&task.with_new_deadline()).await;
            }
            Ok(Verdict::Committed(Some(token)))
        }
        (verdict, _) => Ok(verdict),
    }
}

/// The reads that a commit guards at a level.
fn guarded(mut reads: ReadsToCheck, isolation: Isolation) -> ReadsToCheck {
    if isolation == Isolation::SerializableIfWriting {
        return reads.by_default();
    }
    if isolation < Isolation::Serializable {
        reads.keys.retain(|(key, _)| reads.written.binary_search(key).is_ok());
        reads.ranges.clear();
    }
    reads
}

async fn commit_with_sums(
    task: &Task,
    attempt: &Attempt,
    commit: &Commit,
    isolation: Isolation,
    additions: Vec<(Key, Addition)>,
    merges: BySet,
) -> Result<Verdict, Failure> {
    let txn = attempt.stored.clone();
    let parted = task.consult(move |_, node| {
        additions.into_iter().partition::<Vec<_>, _>(|(key, _)| node.has_touched(&txn, key))
    });
    let (touched, additions) = parted.await;
    if let Err(failure) = add_to_reads(&task.with_new_deadline(), &attempt.stored, &touched).await {
        return give_up(task, attempt, failure).await;
    }
    let counters = keys_of(&additions);
    let mut blind =
        match sets::prepare(&task.with_new_deadline(), &attempt.stored, merges, &counters).await {
            Ok(unions) => Blind { additions, unions },
            Err(failure) => return give_up(task, attempt, failure).await,
        };
    let turn = take_turn(task, &attempt.stored, blind.keys()).await;
    let yields_until = task.asked_at + task.shared.node.outcome_timeout / 3;
    let mut precedence = Precedence::new(yields_until);
    let verdict =
        commit_in_rounds(task, attempt, commit, isolation, &mut blind, &mut precedence).await;
    // A late release could make the answer miss its deadline, and the request expires anyway.
    if task.now().elapsed < last_round_at(task) {
        precedence.release(task).await;
    }
    turn.into_iter().for_each(|turn| task.state().leave(turn));
    verdict
}

/// Waits for the turn on the added keys. A commit that waits for favoured work goes without, or all additions would wait with it.
async fn take_turn(task: &Task, txn: &AttemptId, keys: Vec<Key>) -> Option<Turn> {
    let own = txn.clone();
    let deadline = match task.consult(move |_, node| node.is_favoured(&own)).await {
        true => task.now().elapsed + FAVOURED_WAIT_MAX,
        false => last_round_at(task),
    };
    let turn = task.take_turn(keys.into_iter().map(Subject::Key).collect(), deadline).await;
    let own = txn.clone();
    if task.consult(move |now, node| node.would_hold(now, &own)).await {
        task.state().leave(turn);
        return None;
    }
    Some(turn)
}

/// Turns the additions of an attempt into ordinary increments, because only its writes can move to another node.
pub(crate) async fn apply_now(task: &Task, txn: &AttemptId) -> Result<(), Failure> {
    if task.state().merges.has(txn) {
        return Err(sets::on_several_nodes());
    }
    let Some(additions) = task.state().additions.take(txn) else { return Ok(()) };
    // After a failure, the node still expects the sums, and so commits nothing.
    add_to_reads(task, txn, &additions).await?;
    let txn = txn.clone();
    task.consult(move |_, node| node.expect_sums(&txn, false)).await;
    Ok(())
}

/// A round that begins by then can read, and still gets its answer by the deadline of a commit.
fn last_round_at(task: &Task) -> Duration {
    task.asked_at + task.shared.node.outcome_timeout / 2
}

/// Adds to the values that the transaction sees. The commit guards them as it guards each read.
async fn add_to_reads(
    task: &Task,
    txn: &AttemptId,
    additions: &[(Key, Addition)],
) -> Result<(), Failure> {
    if additions.is_empty() {
        return Ok(());
    }
    let reads = task.get(Some(txn), keys_of(additions)).await?;
    let mut writes = Vec::new();
    for ((key, addition), read) in additions.iter().zip(&reads) {
        let sum = addition.bounded_sum(key, read);
        if sum.is_err() {
            // An outdated value is a conflict, and no reason to refuse the work for good.
            let attempt = Attempt { name: txn.transaction_id(), stored: txn.clone() };
            task.confirm_read(&attempt, key).await?;
        }
        writes.push((key.clone(), sum?));
    }
    task.put(Some(txn), writes).await.map(drop)
}

async fn commit_in_rounds(
    task: &Task,
    attempt: &Attempt,
    commit: &Commit,
    isolation: Isolation,
    blind: &mut Blind,
    precedence: &mut Precedence,
) -> Result<Verdict, Failure> {
    let starves_at = task.now().elapsed + STARVES_AFTER;
    let mut conflicts = 0;
    loop {
        if let Err(failure) =
            set_sums(task, &attempt.stored, blind, precedence, conflicts == 0).await
        {
            return give_up(task, attempt, failure).await;
        }
        // The wait for another commit is no part of a round's time.
        let began = precedence.read_at;
        match task.commit(attempt, commit, isolation).await {
            Err(failure) if failure.reason == Refusal::OutdatedSum.label() => {}
            verdict => return verdict,
        }
        // No commit of the attempt is in flight now. A log scan that waited for one would hold up its next round.
        task.state().attempt_ended(&attempt.stored);
        let now = task.now().elapsed;
        if now >= last_round_at(task) {
            // The node answers with the conflict. The id stays open, so tokens stay good.
            return task.abort(attempt).await;
        }
        conflicts += 1;
        if conflicts >= STARVES_AFTER_CONFLICTS && now >= starves_at {
            // The others wait from now on, so a long pause would waste their time.
            precedence.request(task, now - began).await;
            conflicts = STARVES_AFTER_CONFLICTS;
        }
        pause(task, now - began, conflicts).await;
    }
}

async fn pause(task: &Task, round_time: Duration, conflicts: u32) {
    // The first conflict may only say that this node had not heard of a commit.
    let longest = round_time.max(ROUND_TIME_MIN) * (conflicts - 1).min(PAUSE_ROUNDS_MAX);
    let pause = longest.min(PAUSE_MAX).mul_f64(task.state().random.f64());
    task.wait(task.now().elapsed + pause, |_| false).await;
}

async fn set_sums(
    task: &Task,
    txn: &AttemptId,
    blind: &mut Blind,
    precedence: &mut Precedence,
    is_first_round: bool,
) -> Result<(), Failure> {
    let sums = match newest_sums(task, blind, precedence, is_first_round).await {
        // No guard checks a refusal, so it must rest on the store's newest values.
        Err(failure) if task.may_lag() && rests_on_value(&failure) => {
            task.with_new_deadline().refresh().await?;
            newest_sums(task, blind, precedence, is_first_round).await?
        }
        sums => sums?,
    };
    if is_first_round {
        let writes = sums.iter().map(|(key, value, _)| (key.clone(), value.clone()));
        task.with_new_deadline().put(Some(txn), writes.collect()).await?;
    }
    let txn = txn.clone();
    let adder = task.request_id();
    task.consult(move |now, node| node.set_sums(now, &txn, adder, sums)).await;
    Ok(())
}

fn rests_on_value(failure: &Failure) -> bool {
    [OUT_OF_RANGE, MEMBER_EXISTS, OTHER_KIND, "not_a_number", "amount"]
        .contains(&failure.reason.as_str())
}

/// Reads outside of the transaction: its earlier reads could otherwise force an old version in each round.
async fn newest_sums(
    task: &Task,
    blind: &mut Blind,
    precedence: &mut Precedence,
    is_first_round: bool,
) -> Result<Vec<Sum>, Failure> {
    let mut reads = precedence.read(task, blind.keys()).await?.into_iter();
    let mut sums = Vec::new();
    for ((key, addition), read) in blind.additions.iter().zip(&mut reads) {
        sums.push((key.clone(), addition.bounded_sum(key, &read)?, Some(base_of(read))));
    }
    let bases: Vec<_> = reads.collect();
    let successors = blind.unions.after(&task.with_new_deadline(), &bases, is_first_round).await?;
    for ((key, base), next) in blind.unions.heads().into_iter().zip(bases).zip(successors) {
        sums.push((key, next.head, Some(base_of(base))));
        sums.extend(next.segments.into_iter().map(|(key, value)| (key, value, None)));
    }
    Ok(sums)
}

fn base_of(read: ReadValue) -> SumBase {
    let version = match read.source {
        ValueSource::Committed(version) => Some(version),
        _ => None,
    };
    SumBase { version, has_value: read.value.is_some() }
}

fn keys_of(additions: &[(Key, Addition)]) -> Vec<Key> {
    additions.iter().map(|(key, _)| key.clone()).collect()
}

/// Aborts an attempt for this reason, unless it has committed.
pub(crate) async fn give_up(
    task: &Task,
    attempt: &Attempt,
    failure: Failure,
) -> Result<Verdict, Failure> {
    Ok(match task.abort(attempt).await? {
        Verdict::Aborted(_) => Verdict::Aborted(failure),
        committed => committed,
    })
}
