//! Sends commits that wait together in one database transaction, and look-ups of outcomes in one statement.
//!
//! A group needs the store to itself until it is on the disk; `groups.sql` says why. If the commits of other
//! sidecars do not allow that soon, this process sends its commits singly for a while. Those still share writes to the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use parking_lot::Mutex;

use aft_core::{AttemptId, TransactionId};
use aft_storage::StorageError;
use aft_storage::runtime::within;

use crate::call::{Call, Decision, Failure, Primary, Reply, StoredRecord};
use crate::chains::UnderWay;
use crate::gather::{Gathering, Job, Waiting};
use crate::repeat::{RepeatingServer, mismatch};

/// Most commits in a group. With more than 64 subtransactions, all sessions of the server would become slower.
const COMMITS_MAX: usize = 48;
/// Most keys that a commit in a group writes and relies on.
const KEYS_MAX: usize = 32;
/// Most bytes in the values of a commit in a group.
const BYTES_MAX: usize = 32 << 10;
/// Most ids in one statement.
const IDS_MAX: usize = 500;
/// First and longest time without groups after the store was busy. The time doubles until a group gets through.
const BUSY_PAUSE: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(2));
/// Time without groups after the server has refused one, for example because the store lacks the amendment.
const REFUSED_PAUSE: Duration = Duration::from_secs(60);
/// Longest time for which commits wait for those on which they rely.
const ORDER_WAIT_MAX: Duration = Duration::from_millis(500);

/// Sends the decisions of this process.
#[derive(Debug)]
pub(crate) struct Decider(Arc<Gathering<Groups>>);

/// The last time without groups.
#[derive(Debug, Default)]
struct Pause {
    /// The end, as time since the machine's start.
    until: Duration,
    /// Zero if a group got through since.
    length: Duration,
}

impl Decider {
    pub fn new(server: RepeatingServer) -> Self {
        let (runtime, (pause, under_way)) = (server.runtime.clone(), Default::default());
        Self(Gathering::new(Groups { server, pause, under_way }, runtime))
    }

    /// Returns the answer to [`Call::Decide`].
    pub async fn ask(&self, decision: Arc<Decision>) -> Result<Reply, StorageError> {
        let groups = &self.0.job;
        let _noted = decision.commit.as_ref().map(|commit| groups.under_way.note(&commit.attempt));
        let began = groups.server.runtime.since_boot();
        let is_paused = began < groups.pause.lock().until;
        let mut may_be_done = false;
        if !is_paused && fits_a_group(&decision) {
            match self.0.ask(decision.clone()).await? {
                Grouped::Answered(reply) => return Ok(reply),
                Grouped::NotDone => {}
                Grouped::Unknown => may_be_done = true,
            }
        }
        groups.keep_order(std::slice::from_ref(&decision)).await;
        groups.server.go_on(Call::Decide(decision.clone()), began, may_be_done).await
    }
}

fn fits_a_group(decision: &Decision) -> bool {
    decision.commit.is_some()
        && decision.guards().is_none_or(|guards| guards.ranges.is_empty())
        && decision.values().len() + decision.read_keys().count() <= KEYS_MAX
        && decision.bytes() <= BYTES_MAX
}

/// What became of a commit that has waited for a group. Without an answer, its caller sends the commit alone.
#[derive(Clone)]
enum Grouped {
    Answered(Reply),
    NotDone,
    /// The group may have decided the commit.
    Unknown,
}

struct Groups {
    server: RepeatingServer,
    pause: Mutex<Pause>,
    under_way: UnderWay,
}

impl Job for Groups {
    type Request = Arc<Decision>;
    type Answer = Grouped;

    async fn serve(&self, all: Vec<Waiting<Self>>) {
        let (mut group, mut in_the_way, mut used) = (Vec::new(), Vec::new(), Used::default());
        for one in all {
            if used.admit(&one.request) { group.push(one) } else { in_the_way.push(one) }
        }
        let groups = async {
            // The groups would only wait for each other in the server.
            for some in in_parts(group, COMMITS_MAX) {
                self.send(some).await;
            }
        };
        let alone = in_the_way.into_iter().map(|one| self.send(vec![one]));
        join(groups, join_all(alone)).await;
    }
}

impl Groups {
    async fn send(&self, group: Vec<Waiting<Self>>) {
        let decisions: Arc<[_]> = group.iter().map(|one| one.request.clone()).collect();
        self.keep_order(&decisions).await;
        let answers = match &*decisions {
            [only] => {
                let reply = self.server.ask(Call::Decide(only.clone())).await;
                reply.map(|reply| vec![Grouped::Answered(reply)])
            }
            _ => self.decide(decisions).await,
        };
        answer_all(group, answers);
    }

    async fn keep_order(&self, group: &[Arc<Decision>]) {
        if group.iter().filter_map(|one| one.guards()).any(|guards| guards.is_exact) {
            within(&*self.server.runtime, ORDER_WAIT_MAX, self.under_way.wait_before(group)).await;
        }
    }

    /// Sends a group once. The repetitions of single commits cope with all failures.
    async fn decide(&self, group: Arc<[Arc<Decision>]>) -> Result<Vec<Grouped>, StorageError> {
        let (count, now) = (group.len(), self.server.runtime.since_boot());
        if now < self.pause.lock().until {
            return Ok(vec![Grouped::NotDone; count]);
        }
        let sent = self.server.send(Call::DecideGroup(group), now).await;
        let mut pause = self.pause.lock();
        let longer = (pause.length * 2).clamp(BUSY_PAUSE.0, BUSY_PAUSE.1);
        let (all, length) = match sent {
            Ok(Ok(Reply::Group(replies))) => {
                pause.length = Duration::ZERO;
                let grouped = |reply: Option<_>| reply.map_or(Grouped::NotDone, Grouped::Answered);
                return Ok(replies.into_iter().map(grouped).collect());
            }
            Ok(Ok(Reply::Busy) | Err(Failure::NotDone(_))) => (Ok(Grouped::NotDone), longer),
            Ok(Err(Failure::Unknown(_))) => (Ok(Grouped::Unknown), longer),
            Ok(Err(_)) => (Ok(Grouped::NotDone), REFUSED_PAUSE),
            Ok(Ok(_)) => (Err(mismatch()), longer),
            Err(unanswered) => (Err(unanswered), longer),
        };
        *pause = Pause { until: self.server.runtime.since_boot() + length, length };
        Ok(vec![all?; count])
    }
}

/// The ids and keys of the commits in a group.
#[derive(Default)]
struct Used {
    ids: BTreeSet<TransactionId>,
    /// The greatest version of each written key.
    written: BTreeMap<Bytes, (i64, AttemptId)>,
    /// The greatest timestamp of a commit that relies on each key.
    floors: BTreeMap<Bytes, i64>,
    /// The keys that the commits outside of the group write. Commits that rely on them stay outside, too.
    passed_over: BTreeSet<Bytes>,
}

impl Used {
    /// Adds a commit, if [`Call::DecideGroup`] allows it behind the others.
    fn admit(&mut self, decision: &Decision) -> bool {
        let Some(commit) = &decision.commit else { return false };
        let written = || commit.values.iter().map(|value| &value.key);
        let is_above = |key| self.floors.get(key).is_none_or(|floor| *floor < commit.timestamp);
        if !(written().all(is_above)
            && self.may_read(decision)
            && self.ids.insert(decision.id.clone()))
        {
            self.passed_over.extend(written().cloned());
            return false;
        }
        let version = (commit.timestamp, commit.attempt.clone());
        for key in written() {
            if self.written.get(key).is_none_or(|known| *known < version) {
                self.written.insert(key.clone(), version.clone());
            }
        }
        for key in decision.read_keys() {
            let floor = self.floors.entry(key.clone()).or_default();
            *floor = commit.timestamp.max(*floor);
        }
        true
    }

    fn may_read(&self, decision: &Decision) -> bool {
        let mut source = None;
        decision.guards().into_iter().flat_map(|guards| &guards.reads).all(|(key, read)| {
            let is_current = |version| {
                read.as_ref() == Some(version) && *source.get_or_insert(version) == version
            };
            !self.passed_over.contains(key) && self.written.get(key).is_none_or(is_current)
        })
    }
}

/// Looks outcomes up.
pub(crate) struct Lookups(pub RepeatingServer);

impl Job for Lookups {
    type Request = TransactionId;
    /// The outcome, and the server if it has synchronous standbys.
    type Answer = (Option<StoredRecord>, Option<Primary>);

    async fn serve(&self, all: Vec<Waiting<Self>>) {
        join_all(in_parts(all, IDS_MAX).into_iter().map(|some| self.look_up(some))).await;
    }
}

impl Lookups {
    async fn look_up(&self, some: Vec<Waiting<Self>>) {
        let ids = some.iter().map(|one| one.request.clone()).collect();
        let answers = self.0.ask(Call::Outcomes(ids)).await.and_then(|reply| match reply {
            Reply::Records { records, primary } => {
                Ok(records.into_iter().map(|found| (found, primary)).collect())
            }
            _ => Err(mismatch()),
        });
        answer_all(some, answers);
    }
}

fn in_parts<T>(all: Vec<T>, most: usize) -> Vec<Vec<T>> {
    let (count, mut all) = (all.len().div_ceil(most), all.into_iter());
    (0..count).map(|_| all.by_ref().take(most).collect()).collect()
}

fn answer_all<J: Job>(all: Vec<Waiting<J>>, answers: Result<Vec<J::Answer>, StorageError>) {
    match answers {
        Ok(answers) if answers.len() == all.len() => {
            all.into_iter().zip(answers).for_each(|(one, answer)| one.answer(Ok(answer)));
        }
        other => {
            let error = other.err().unwrap_or_else(mismatch);
            all.into_iter().for_each(|one| one.answer(Err(error.clone())));
        }
    }
}
