//! What the door remembers of an attempt that has begun with tokens: one run of a later function.

use std::collections::BTreeMap;
use std::sync::Arc;

use dashu_int::IBig;
use parking_lot::Mutex;

use super::ancestry::Ancestry;
use super::contents::{key, keys};
use super::lineage::Lineage;
use super::loading::Loader;
use super::opening::{Header, Opened, Tokens, of_two_transactions};
use super::overlaps;
use super::record::{Deferred, Ended, Increments, Record};
use super::role::Kind;
use super::{
    late_commits, logged, own_commits, read_commits, reads, side_commits, staging, writes,
};
use crate::additions::{self, Addition};
use crate::attempt::Attempt;
use crate::failure::refused;
use crate::level::Level;
use crate::plan::{End, Plan, Target};
use crate::records::{Bundle, Staged, Way};
use crate::sets::{self, Merge};
use crate::steps::Step;
use crate::task::{Task, failure_in};
use aft_api::v1::{self, Failure, Warning};
use aft_core::{AttemptId, Key, Timestamp, Write};
use aft_node::{
    ClientReply, Event, Isolation, Packed, PackedReads, Refusal, ScanRange, SessionToken,
    TokenRequest, Unpacking,
};

pub(crate) struct Function {
    pub(crate) header: Header,
    pub(super) role: Option<Arc<v1::Function>>,
    /// The commits that the tokens name. Those of the function's own requests are not among them.
    pub(super) session: Vec<SessionToken>,
    /// Whether the contents of the tokens have gone into a transaction of another id.
    pub(super) is_renamed: bool,
    /// Whether no function runs in parallel to this one.
    pub(super) is_alone: bool,
    /// The level with which the function has begun.
    pub(super) level: Level,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    lineage: Arc<Lineage>,
    /// The level at which the lineage was last judged, and what that has found.
    judged: Option<(Isolation, Option<Warning>)>,
    /// The staged values that the node does not have yet, each with its end.
    unfetched: BTreeMap<Key, (Staged, Timestamp)>,
    increments: Increments,
    listed: Vec<ScanRange>,
    /// Whether this run has passed over a newer version because of the moment.
    has_passed_over: bool,
}

/// What the earlier functions have written.
#[derive(Default)]
struct Inheritance {
    writes: Vec<(Key, Write)>,
    staged: Vec<(Key, (Staged, Timestamp))>,
    additions: Vec<(Key, Addition)>,
    merges: Vec<Merge>,
}

impl Inheritance {
    fn of(lineage: &Lineage, as_of: Timestamp) -> Result<Self, Failure> {
        let mut all = Self::default();
        for (text, changed) in writes::apply(lineage, as_of)? {
            let key = key(text)?;
            if let Some(written) = changed.written {
                let expires = written.expires();
                match &written.staged {
                    Some(staged) => all.staged.push((key.clone(), (staged.clone(), expires))),
                    None => {
                        all.writes.push((key.clone(), Write { value: changed.value(), expires }))
                    }
                }
            }
            for message in changed.merges {
                all.merges.push(Merge::new(key.clone(), message)?);
            }
            all.additions.extend(changed.addition.map(|addition| (key, addition)));
        }
        Ok(all)
    }
}

impl Function {
    /// The function whose attempt has just begun. The attempt must [inherit](Self::inherit) before its first step.
    pub(crate) fn new(plan: &Plan, attempt: &Attempt, opened: &Opened) -> Arc<Self> {
        let mut header = opened.header.clone();
        let is_renamed = matches!(plan.target, Target::New(_));
        if is_renamed {
            header.first = attempt.clone();
        }
        let is_last_step =
            plan.role.as_ref().is_some_and(|role| opened.lineage.last_steps().contains(&role.name));
        Arc::new(Self {
            header,
            role: plan.role.clone(),
            session: opened.session.clone(),
            is_renamed,
            is_alone: is_last_step || plan.resume.as_ref().is_some_and(|resume| resume.is_alone),
            level: plan.level,
            progress: Mutex::new(Progress {
                lineage: opened.lineage.clone(),
                ..Progress::default()
            }),
        })
    }

    pub(super) fn lineage(&self) -> Arc<Lineage> {
        self.progress.lock().lineage.clone()
    }

    pub(super) fn has_passed_over(&self) -> bool {
        self.progress.lock().has_passed_over
    }

    /// Whether the abort of this function's attempt concerns other functions, too.
    pub(crate) fn has_relatives(&self) -> bool {
        !self.is_renamed
    }

    /// Whether the reads prefer the versions at the moment.
    fn has_moment(&self) -> bool {
        // At serializable, only the newest version could pass its guard.
        if self.is_alone || self.level.in_force() == Isolation::Serializable {
            return false;
        }
        let has_siblings = self.role.as_ref().is_some_and(|role| role.has_siblings);
        match Kind::of(self.role.as_deref()) {
            // Such a chain may have no id, and then no note could tell its retry that the branches have disagreed.
            Kind::Unnamed => self.header.way != Way::Newest,
            // A step cannot know of its siblings. So it reads as one block does, until branches have disagreed.
            Kind::Planned | Kind::Named => has_siblings || self.header.way == Way::AtMoment,
        }
    }

    /// Hands the contents of the tokens to the attempt. After a failure, the caller must end the attempt.
    pub(crate) async fn inherit(
        &self,
        task: &Task,
        plan: &Plan,
        txn: &AttemptId,
        opened: Opened,
    ) -> Result<(), Failure> {
        // The function's own `after` may name commits after the moment.
        let has_moment = self.has_moment() && plan.after.len() == self.session.len();
        let moment = self.header.moment;
        let (mut unpacking, mut inheritance) = self.unite(task, opened, false).await?;
        unpacking.moment = has_moment.then_some(moment);
        self.progress.lock().unfetched = inheritance.staged.drain(..).collect();
        unpack(task, txn, unpacking, inheritance).await?;
        let Some(resume) = plan.resume.as_ref().filter(|_| has_moment) else { return Ok(()) };
        let updated = keys(self.lineage().updated_keys().iter())?;
        let written =
            own_commits::written_after(task, moment, &resume.session, &self.session).await;
        let beside = side_commits::keys_in(&self.lineage())?;
        let newest = written.map(|written| [written, updated, beside].concat());
        let txn = txn.clone();
        task.consult(move |_, node| node.read_newest(&txn, newest)).await;
        Ok(())
    }

    /// Makes one state of all runs, if their branches may be joined. `meets_reads`: the attempt has reads already.
    async fn unite(
        &self,
        task: &Task,
        opened: Opened,
        meets_reads: bool,
    ) -> Result<(Unpacking, Inheritance), Failure> {
        let Opened { header, demands, session, lineage, .. } = opened;
        let is_join = lineage.heads().len() > 1;
        let reads = self.reads_of(task, &lineage, is_join, meets_reads).await?;
        let inheritance = Inheritance::of(&lineage, header.beginning.as_of)?;
        *self.progress.lock() = Progress { lineage, ..Progress::default() };
        if is_join {
            self.judge(self.level.with(&demands).in_force())?;
        }
        let hides_later_keys = Kind::of(self.role.as_deref()) == Kind::Named;
        let beginning = header.beginning;
        let unpacking = Unpacking {
            beginning,
            reads,
            is_join,
            demands,
            hides_later_keys,
            session,
            ..Unpacking::default()
        };
        Ok((unpacking, inheritance))
    }

    async fn reads_of(
        &self,
        task: &Task,
        lineage: &Lineage,
        is_join: bool,
        meets_reads: bool,
    ) -> Result<PackedReads, Failure> {
        let ancestry = is_join.then(|| Ancestry::of(lineage)).transpose()?;
        if let Some(ancestry) = &ancestry {
            overlaps::check_names(lineage, ancestry)?;
        }
        let commits =
            read_commits::commits_in(task, lineage, ancestry.as_ref(), meets_reads).await?;
        reads::unite(lineage, &commits, ancestry.as_ref(), self.header.beginning.as_of)
    }

    fn judge(&self, level: Isolation) -> Result<Option<Warning>, Failure> {
        let progress = &mut *self.progress.lock();
        if let Some((_, found)) = progress.judged.as_ref().filter(|(judged, _)| *judged >= level) {
            return Ok(found.clone());
        }
        let found = overlaps::judge(&progress.lineage, level)?;
        progress.judged = Some((level, found.clone()));
        Ok(found)
    }

    /// Makes the last checks before a commit. A function after a join may have raised the level.
    pub(crate) async fn check_commit(
        &self,
        task: &Task,
        level: Level,
    ) -> Result<Option<Warning>, Failure> {
        let level = level.in_force();
        let tolerated = self.judge(level)?;
        // At serializable, the guards notice each lost version.
        if self.has_relatives() && level < Isolation::Serializable {
            read_commits::check_not_undone(task, &self.lineage(), self.header.beginning).await?;
        }
        let warning = tolerated.map(|warning| logged(task, warning));
        Ok(warning.filter(|warning| task.caller.may_read(&warning.key).is_ok()))
    }

    /// Joins the tokens of parallel functions to the running attempt, just before its commit.
    pub(crate) async fn join(
        &self,
        task: &Task,
        txn: &AttemptId,
        tokens: &Tokens,
    ) -> Result<(), Failure> {
        let asked = txn.clone();
        let excerpts = task.consult(move |_, node| node.excerpts_of(&asked)).await;
        let whole = read_commits::whole(task, excerpts).await?;
        let asked = txn.clone();
        let packed = task.consult(move |now, node| {
            node.complete_excerpts(&asked, &whole);
            node.packed(now, &asked)
        });
        // The commit of an earlier copy of the request is under way.
        let Some(packed) = packed.await else { return Ok(()) };
        let own = self.record(task, packed, Deferred::of(task, txn))?;
        let contents = self.lineage().contents().cloned().chain([own.contents]).collect();
        let mut loader = Loader::new(task);
        loader.add_token(Bundle { contents, ..Bundle::default() })?;
        let opened = tokens.open_with(task, loader).await?;
        if opened.header.first.stored != self.header.first.stored {
            return Err(of_two_transactions());
        }
        let (unpacking, mut inheritance) = self.unite(task, opened, true).await?;
        // All values must be here, since any of them may replace one that the attempt has.
        inheritance.writes.extend(fetch(task, &inheritance.staged).await?);
        unpack(task, txn, unpacking, inheritance).await
    }

    /// The record of this run.
    pub(super) fn record(
        &self,
        task: &Task,
        packed: Packed,
        deferred: Deferred,
    ) -> Result<Record, Failure> {
        let progress = self.progress.lock();
        let run = Ended { role: self.role.as_deref(), increments: &progress.increments, deferred };
        Record::new(task, &progress.lineage, run, packed)
    }

    /// Gives the node what it needs for the steps and the end of a request.
    pub(crate) async fn prepare(
        &self,
        task: &Task,
        plan: &Plan,
        txn: &AttemptId,
    ) -> Result<(), Failure> {
        self.fetch_staged(task, plan, txn).await?;
        if !self.has_moment() {
            return Ok(());
        }
        let lists = plan.steps.iter().any(|step| matches!(step, Step::Scan(_)));
        let mut read: Vec<_> = plan.steps.iter().flat_map(Step::read_keys).cloned().collect();
        read.extend(plan.steps.iter().flat_map(Step::read_heads));
        let mut newest: Vec<_> = plan.steps.iter().flat_map(Step::updated_keys).cloned().collect();
        newest.extend(read.iter().filter(|_| plan.is_fresh).cloned());
        let beside = self.keys_beside(task, plan).await;
        let ends_moment = (plan.is_fresh && lists) || plan.has_late_session() || beside.is_none();
        newest.extend(beside.into_iter().flatten());
        let delay_ms = self.header.read_delay_ms;
        let reads_at_moment = !ends_moment && (lists || !read.is_empty());
        if delay_ms > 0 && reads_at_moment {
            late_commits::wait(task, txn, delay_ms).await;
        }
        let txn = txn.clone();
        let read = (!lists).then_some(read);
        let known = task.consult(move |_, node| {
            node.read_newest(&txn, (!ends_moment).then_some(newest));
            (node.lags_behind_moment(&txn, read.as_deref()), node.has_passed_over(&txn))
        });
        let (lags, has_passed_over) = known.await;
        self.progress.lock().has_passed_over |= has_passed_over;
        if lags {
            // Without the log scan, the reads are right all the same. They may only not fit those of a sibling.
            let _ = task.refresh().await;
        }
        Ok(())
    }

    /// The keys that the side commits of a request have written after the moment. `None` stands for any key.
    pub(super) async fn keys_beside(&self, task: &Task, plan: &Plan) -> Option<Vec<Key>> {
        let Some(side_commits) = &plan.side_commits else { return Some(Vec::new()) };
        // Without a moment, no sibling has to agree with this run.
        if !self.has_moment() {
            return None;
        }
        side_commits.keys_after(task, self.header.moment, &self.session).await
    }

    /// Fetches the staged values that the request reads or commits.
    async fn fetch_staged(&self, task: &Task, plan: &Plan, txn: &AttemptId) -> Result<(), Failure> {
        let commits = matches!(plan.end, End::Commit(_));
        let is_wanted = |key: &Key| commits || plan.steps.iter().any(|step| step.may_read(key));
        let wanted: Vec<_> = {
            let progress = self.progress.lock();
            let wanted = progress.unfetched.iter().filter(|(key, _)| is_wanted(key));
            wanted.map(|(key, staged)| (key.clone(), staged.clone())).collect()
        };
        if wanted.is_empty() {
            return Ok(());
        }
        let writes = fetch(task, &wanted).await?;
        let txn = txn.clone();
        task.consult(move |_, node| node.inherit(&txn, writes))
            .await
            .map_err(|why| refused(&why))?;
        let mut progress = self.progress.lock();
        wanted.iter().for_each(|(key, _)| _ = progress.unfetched.remove(key));
        Ok(())
    }

    /// Notes the steps that a request has taken. A join can add the amount of a run that has only incremented a key.
    pub(crate) fn note(&self, steps: &[Step]) {
        let Progress { increments, listed, .. } = &mut *self.progress.lock();
        for step in steps {
            match step {
                Step::Add { amount, change } => {
                    let is_listed = listed.iter().any(|range| range.contains(&change.key));
                    let before = (!is_listed).then_some(IBig::ZERO);
                    let added = increments.entry(change.key.clone()).or_insert(before);
                    added.iter_mut().for_each(|sum| *sum += &amount.0);
                }
                Step::Put(_) | Step::Accumulate { .. } => {
                    increments.extend(step.written_keys().map(|key| (key.clone(), None)));
                }
                Step::Scan(scan) => listed.push(scan.range.clone()),
                _ => {
                    for key in step.read_keys().chain(step.updated_keys()) {
                        increments.entry(key.clone()).or_default();
                    }
                }
            }
        }
    }
}

async fn unpack(
    task: &Task,
    txn: &AttemptId,
    unpacking: Unpacking,
    inheritance: Inheritance,
) -> Result<(), Failure> {
    let unpacking = Box::new(Unpacking { writes: inheritance.writes, ..unpacking });
    let asked = TokenRequest::Unpack { txn: txn.clone(), unpacking };
    match task.ask(|request_id| Event::Token { request_id, asked }).await? {
        ClientReply::Continued => {
            additions::inherit(task, txn, inheritance.additions).await?;
            sets::inherit(task, txn, inheritance.merges).await
        }
        other => Err(failure_in(other)),
    }
}

async fn fetch(
    task: &Task,
    wanted: &[(Key, (Staged, Timestamp))],
) -> Result<Vec<(Key, Write)>, Failure> {
    let staged: Vec<_> = wanted.iter().map(|(_, (staged, _))| staged.clone()).collect();
    let bytes = staged.iter().map(|staged| staged.length as usize).sum();
    let max = task.shared.node.txn_bytes_max;
    if bytes > max {
        return Err(refused(&Refusal::TransactionTooLarge { bytes, max }));
    }
    let values = wanted.iter().zip(staging::fetch_values(task, &staged).await?);
    Ok(values
        .map(|((key, (_, expires)), value)| (key.clone(), Write { value, expires: *expires }))
        .collect())
}
