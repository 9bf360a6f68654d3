//! What the door remembers of an attempt that has begun with tokens: one run of a later function.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dashu_int::IBig;
use parking_lot::Mutex;

use super::opening::{Header, Opened, Tokens, of_two_transactions};
use super::read_commits;
use super::secrets::random;
use super::staging;
use super::writes::{self, Writes};
use crate::attempt::{Attempt, Verdict, verdict};
use crate::failure::refused;
use crate::plan::{End, Plan, Target};
use crate::records::{Writer, Written};
use crate::steps::Step;
use crate::task::{Task, failure_in};
use aft_api::reserved::TOKENS;
use aft_api::v1::Failure;
use aft_core::{AttemptId, Key, Timestamp, Write};
use aft_node::{
    ClientReply, Event, Isolation, Lifetime, NewValue, Refusal, ScanRange, SessionToken,
    TokenRequest, Unpacking,
};

/// Branches of a younger transaction have not lost a version. They have disagreed about a commit that was under way.
const LOSES_VERSIONS_FROM: Duration = Duration::from_secs(1);

pub(crate) struct Function {
    pub(super) header: Header,
    /// The commits that the tokens name. Those of the function's own requests are not among them.
    pub(super) session: Vec<SessionToken>,
    /// Whether the contents of the tokens have gone into a transaction of another id.
    pub(super) is_renamed: bool,
    /// The level with which the function has begun.
    isolation: Isolation,
    /// Whether the reads prefer the versions at the moment.
    has_moment: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The writes of the earlier functions.
    writes: Writes,
    /// The keys among them whose staged values the node does not have yet.
    unfetched: BTreeSet<Key>,
    /// What this run has added to each key. `None` for a key that it has put, or has read before it added.
    added: BTreeMap<Key, Option<IBig>>,
    listed: Vec<ScanRange>,
    /// Whether this run or an earlier function has passed over a newer version because of the moment.
    has_passed_over: bool,
}

impl Function {
    /// The function whose attempt has just begun. The attempt must [inherit](Self::inherit) before its first step.
    pub(crate) fn new(plan: &Plan, attempt: &Attempt, opened: &Opened) -> Arc<Self> {
        let mut header = opened.header.clone();
        let is_renamed = matches!(plan.target, Target::New(_));
        if is_renamed {
            header.first = attempt.clone();
        }
        // A guard passes only the newest version. At update-atomic, the tries take turns: see `needs_other_way`.
        let wants_moment = match plan.isolation {
            Isolation::ReadAtomic => true,
            Isolation::UpdateAtomic => !header.prefers_newest,
            Isolation::Serializable => false,
        };
        Arc::new(Self {
            state: Mutex::new(State {
                has_passed_over: header.has_passed_over,
                ..State::default()
            }),
            header,
            session: opened.session.clone(),
            is_renamed,
            isolation: plan.isolation,
            has_moment: wants_moment && plan.resume.as_ref().is_some_and(|resume| !resume.is_alone),
        })
    }

    /// Hands the contents of the tokens to the attempt. After a failure, the attempt has ended.
    pub(crate) async fn inherit(
        &self,
        task: &Task,
        plan: &Plan,
        txn: &AttemptId,
        opened: Opened,
    ) -> Result<(), Failure> {
        // The function's own session tokens may name commits after the moment.
        let has_own_session = plan.after.len() > self.session.len();
        let moment = Some(self.header.moment).filter(|_| self.has_moment && !has_own_session);
        self.unpack(task, txn, opened, moment).await
    }

    async fn unpack(
        &self,
        task: &Task,
        txn: &AttemptId,
        opened: Opened,
        moment: Option<Timestamp>,
    ) -> Result<(), Failure> {
        let (joined, parallel) = writes::join(opened.writes);
        let (staged, here): (Vec<_>, Vec<_>) =
            joined.iter().partition(|(_, written)| written.staged.is_some());
        let write_of =
            |(key, one): (&Key, &Written)| (key.clone(), one.with_value(one.value.clone()));
        let unpacking = Unpacking {
            beginning: opened.header.beginning,
            branches: opened.reads,
            writes: here.into_iter().map(write_of).collect(),
            parallel,
            lost: opened.lost,
            demands: opened.demands,
            moment,
            session: opened.session,
        };
        let unfetched = staged.into_iter().map(|(key, _)| key.clone()).collect();
        {
            let mut state = self.state.lock();
            let has_passed_over = state.has_passed_over || opened.header.has_passed_over;
            *state = State { writes: joined, unfetched, has_passed_over, ..State::default() };
        }
        let asked = TokenRequest::Unpack { txn: txn.clone(), unpacking: Box::new(unpacking) };
        match task.ask(|request_id| Event::Token { request_id, asked }).await? {
            ClientReply::Continued => Ok(()),
            other => Err(failure_in(other)),
        }
    }

    /// Joins the tokens of parallel functions to the running attempt, just before its commit.
    pub(crate) async fn join(
        &self,
        task: &Task,
        txn: &AttemptId,
        tokens: &Tokens,
    ) -> Result<(), Failure> {
        let mut opened = tokens.open(task, true).await?;
        if opened.header.first.stored != self.header.first.stored {
            return Err(of_two_transactions());
        }
        let asked = txn.clone();
        let excerpts = task.consult(move |_, node| node.excerpts_of(&asked)).await;
        let (asked, whole) = (txn.clone(), read_commits::from_store(task, excerpts).await?);
        task.consult(move |_, node| node.complete_excerpts(&asked, &whole)).await;
        // All values must be here, since any of them may replace one that the attempt has.
        for writes in &mut opened.writes {
            let staged = writes.values_mut().filter(|written| written.staged.is_some());
            let mut staged: Vec<_> = staged.collect();
            let wanted: Vec<_> = staged.iter_mut().filter_map(|one| one.staged.take()).collect();
            for (written, value) in staged.into_iter().zip(staging::fetch(task, &wanted).await?) {
                written.value = value;
            }
        }
        let asked = txn.clone();
        // The commit of an earlier copy of the request is under way.
        let Some(own) = task.consult(move |_, node| node.own_writes(&asked)).await else {
            return Ok(());
        };
        opened.writes.push(self.writes_with(task, own)?);
        self.unpack(task, txn, opened, None).await
    }

    /// The writes of the earlier functions, and then those of this run.
    pub(super) fn writes_with(
        &self,
        task: &Task,
        own: Vec<(Key, Write)>,
    ) -> Result<Writes, Failure> {
        let run = u64::from_be_bytes(random(task)?);
        let state = self.state.lock();
        let mut writes = state.writes.clone();
        for (key, write) in own {
            let added = state.added.get(&key).and_then(Option::as_ref).map(IBig::to_string);
            let writer = Writer { run, added: added.unwrap_or_default() };
            let written = Written::after(writes.remove(&key), Some(writer), &key, write);
            writes.insert(key, written);
        }
        Ok(writes)
    }

    /// Gives the node what it needs for the steps and the end of a request.
    pub(crate) async fn prepare(
        &self,
        task: &Task,
        plan: &Plan,
        txn: &AttemptId,
    ) -> Result<(), Failure> {
        self.fetch_staged(task, plan, txn).await?;
        if !self.has_moment {
            return Ok(());
        }
        let lists = plan.steps.iter().any(|step| matches!(step, Step::Scan(_)));
        let read: Vec<_> = plan.steps.iter().flat_map(Step::read_keys).cloned().collect();
        let mut newest: Vec<_> = plan.steps.iter().flat_map(Step::updated_keys).cloned().collect();
        newest.extend(read.iter().filter(|_| plan.is_fresh).cloned());
        let ends_moment = (plan.is_fresh && lists) || plan.has_late_session();
        let (txn, read) = (txn.clone(), (!lists).then_some(read));
        let known = task.consult(move |_, node| {
            node.read_newest(&txn, (!ends_moment).then_some(newest));
            (node.lags_behind_moment(&txn, read.as_deref()), node.has_passed_over(&txn))
        });
        let (lags, has_passed_over) = known.await;
        self.state.lock().has_passed_over |= has_passed_over;
        if lags {
            // Without the log scan, the reads are right all the same. They may only not fit those of a sibling.
            let _ = task.refresh().await;
        }
        Ok(())
    }

    /// Fetches the staged values that the request reads or commits.
    async fn fetch_staged(&self, task: &Task, plan: &Plan, txn: &AttemptId) -> Result<(), Failure> {
        let wanted: Vec<_> = {
            let state = self.state.lock();
            let commits = matches!(plan.end, End::Commit(_));
            let is_wanted =
                |key: &&Key| commits || plan.steps.iter().any(|step| step.may_read(key));
            let keys = state.unfetched.iter().filter(is_wanted);
            keys.filter_map(|key| Some((key.clone(), state.writes.get(key)?.clone()))).collect()
        };
        if wanted.is_empty() {
            return Ok(());
        }
        let staged: Vec<_> = wanted.iter().filter_map(|(_, one)| one.staged.clone()).collect();
        let bytes = staged.iter().map(|one| one.length as usize).sum();
        let max = task.shared.node.txn_bytes_max;
        if bytes > max {
            return Err(refused(&Refusal::TransactionTooLarge { bytes, max }));
        }
        let values = staging::fetch(task, &staged).await?;
        let writes = wanted
            .iter()
            .zip(values)
            .map(|((key, one), value)| (key.clone(), one.with_value(value)));
        let (txn, writes) = (txn.clone(), writes.collect());
        task.consult(move |_, node| node.inherit(&txn, writes))
            .await
            .map_err(|why| refused(&why))?;
        let mut state = self.state.lock();
        wanted.iter().for_each(|(key, _)| _ = state.unfetched.remove(key));
        Ok(())
    }

    /// Notes the steps that a request has taken. Additions of parallel functions all count, unless one rests on a read.
    pub(crate) fn note(&self, steps: &[Step]) {
        let state = &mut *self.state.lock();
        for step in steps {
            match step {
                Step::Add { amount, change } => {
                    let is_listed = state.listed.iter().any(|range| range.contains(&change.key));
                    let before = (!is_listed).then_some(IBig::ZERO);
                    let added = state.added.entry(change.key.clone()).or_insert(before);
                    added.iter_mut().for_each(|sum| *sum += &amount.0);
                }
                Step::Put(changes) => {
                    state.added.extend(changes.iter().map(|change| (change.key.clone(), None)));
                }
                Step::Scan(scan) => state.listed.push(scan.range.clone()),
                _ => {
                    for key in step.read_keys().chain(step.updated_keys()) {
                        state.added.entry(key.clone()).or_default();
                    }
                }
            }
        }
    }

    /// Makes ABORTED the outcome of the id, so that no function commits with the tokens of this try.
    pub(crate) async fn abort_all(&self, task: &Task) -> Result<Verdict, Failure> {
        let asked = TokenRequest::Abort(self.header.first.stored.transaction_id());
        verdict(task.ask(|request_id| Event::Token { request_id, asked }).await?)
    }

    /// The first attempt of the try.
    pub(crate) fn first_attempt(&self) -> &Attempt {
        &self.header.first
    }

    /// Whether the abort of this function's attempt concerns other functions, too.
    pub(crate) fn has_relatives(&self) -> bool {
        !self.is_renamed
    }

    /// Does what lets the next try of the transaction succeed, after a request has failed.
    pub(crate) async fn prepare_retry(&self, task: &Task, failure: &Failure) {
        let beginning = self.header.beginning;
        if let Ok(age) = task.consult(move |now, node| node.age_of(now, beginning)).await {
            keep_versions_for_retry(task, age, failure).await;
        }
        if self.has_relatives() && self.needs_other_way(failure) {
            // Without the outcome, the next try only fails as this one did.
            let _ = self.abort_all(task).await;
        }
    }

    /// Whether the next try must choose its versions in the other way.
    ///
    /// At update-atomic, versions at the moment let branches agree, but an update of a busy key then always meets a conflict. So
    /// each successor of the id changes the way, and a try that has failed because of its way uses its id up.
    fn needs_other_way(&self, failure: &Failure) -> bool {
        let is_outdated =
            has_reason(failure, Refusal::Conflict) && self.state.lock().has_passed_over;
        let has_disagreed = has_reason(failure, Refusal::Fractured)
            && self.header.prefers_newest
            && self.isolation == Isolation::UpdateAtomic;
        is_outdated || has_disagreed
    }
}

fn has_reason(failure: &Failure, why: fn(Key) -> Refusal) -> bool {
    failure.reason == why(Key::unknown()).label()
}

/// After a transaction in tokens has lacked an old version, makes the sidecars keep such versions for its next try.
pub(super) async fn keep_versions_for_retry(task: &Task, age: Duration, failure: &Failure) {
    let has_lacked = has_reason(failure, Refusal::Collected)
        || has_reason(failure, Refusal::NoConsistentVersion)
        || (has_reason(failure, Refusal::Fractured) && age >= LOSES_VERSIONS_FROM);
    if !has_lacked {
        return;
    }
    task.consult(move |now, node| node.keep_versions_for_retry(now, age)).await;
    // No node asks this one before it deletes versions. But after a commit of a stranger, all wait for a transaction's lifetime.
    let node = &task.shared.node;
    if node.shares_store
        && !node.has_peers
        && let Ok(key) = Key::parse(&[TOKENS, "stranger"].concat())
    {
        let value = NewValue { value: Bytes::new(), lifetime: Lifetime::For(node.lifetime_max) };
        if let Err(failure) = task.put(None, vec![(key, value)]).await {
            let why = failure.detail;
            tracing::warn!(
                event = "token.versions_not_kept",
                "cannot ask the other sidecars to keep old versions for a retry: {why}"
            );
        }
    }
}
