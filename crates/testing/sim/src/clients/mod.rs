//! The simulated clients: their requests, their reactions to the replies, and the history that they record
//! for the judge.
//!
//! [`single`] clients stay on one node with each transaction. [`dag`] clients run the functions of a
//! transaction on many nodes. Both do what clients should not do:
//! - They leave, and come back too late.
//! - They retry under one transaction id, also at the same time as others.
//! - They ask for outcomes again and again, and on the wrong node.

mod dag;
mod one_shot;
mod requests;
mod rereads;
mod session;
mod single;

use std::collections::BTreeMap;
use std::time::Duration;

use self::dag::{Dag, FunctionRun};
use self::one_shot::OneShotClient;
pub(super) use self::one_shot::{
    Reply, begin_again, burst, commit_again, elements, merge, set_keys, write_again,
};
use self::session::Session;
use self::single::Client;
use super::history::{
    Attempt, DurableCommit, Floor, History, OWN_DELETION, Observation, Operation, OperationKind,
    Refused, ReportedCommit, ReportedVerdict, Value, Verdict, is_deletion,
};
use super::world::{SimEvent, World, decode};
use crate::Options;
use crate::judge::pages::{AskedPage, Page};
use aft_core::{AttemptId, Commit, Key, TransactionId, Version};
use aft_node::{Branch, ClientReply, ReadValue, Refusal, RequestId, SessionToken, ValueSource};

/// Time after which a client stops waiting for an answer.
const PATIENCE: Duration = Duration::from_secs(12);

/// A party that makes requests, one at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Actor {
    /// A client that stays on one node with each transaction.
    Client(usize),
    /// A client whose transactions run on many nodes.
    Dag(usize),
    /// One run of a function of such a transaction.
    FunctionRun(usize),
    /// Reads all keys of a node at the end of the run.
    Probe(usize),
    /// Makes one request and goes away.
    OneShotClient(usize),
}

/// All clients of a run.
pub(super) struct Clients {
    clients: Vec<Client>,
    dags: Vec<Dag>,
    runs: Vec<FunctionRun>,
    /// The outstanding reads of the probes at the end of the run.
    probes: Vec<Option<Outstanding>>,
    one_shots: Vec<OneShotClient>,
    waiting: BTreeMap<RequestId, (Actor, PendingRequest)>,
    stopped: bool,
    named: usize,
    /// Number of the newest room of the [scripts](rereads).
    rooms: usize,
    /// The newest version of each key that any client was told of.
    acknowledged: BTreeMap<Key, Version>,
    /// Transactions at the sites from this number on must see these versions.
    first_ephemeral: usize,
}

#[derive(Debug, Clone, Copy)]
struct Outstanding {
    request_id: RequestId,
    site: usize,
    until: Duration,
}

/// A request that waits for its reply, with the data that the history needs.
enum PendingRequest {
    Start {
        id: Option<TransactionId>,
        site: usize,
        expects: Expectations,
    },
    /// Indices of the attempt and of its operation.
    Get {
        attempt_index: usize,
        operation: usize,
    },
    Put {
        attempt_index: usize,
        operation: usize,
    },
    Scan {
        attempt_index: usize,
        operation: usize,
        asked: AskedPage,
    },
    Continue {
        attempt_index: usize,
        operation: usize,
    },
    Outcome {
        attempt_index: usize,
        site: usize,
    },
    Merge {
        key: Key,
        element: Value,
    },
}

/// Reads that a session expects of a transaction that it begins.
struct Expectations {
    floor: Floor,
    reported_commits: Vec<ReportedCommit>,
}

/// The meaning of a reply for the client that asked.
enum RequestResult {
    /// The attempt with this index in the history runs.
    Started(usize),
    /// No attempt was begun.
    NotStarted,
    /// The request was carried out.
    Done,
    /// The request was refused, or its effect is unknown. The client may ask again.
    Unclear,
    /// The attempt has ended.
    Over,
}

impl Clients {
    pub(super) fn new(options: &Options, first_ephemeral: usize) -> Self {
        let dags = if options.dag { options.clients.div_ceil(2) } else { 0 };
        let clients = options.clients - dags;
        Self {
            clients: (0..clients).map(|me| Client::new(me % options.nodes)).collect(),
            dags: (0..dags).map(|_| Dag::default()).collect(),
            runs: Vec::new(),
            probes: vec![None; options.nodes],
            one_shots: Vec::new(),
            waiting: BTreeMap::new(),
            stopped: false,
            named: 0,
            rooms: 0,
            acknowledged: BTreeMap::new(),
            first_ephemeral,
        }
    }

    /// Stops all clients: none of them makes a new request.
    pub(super) fn stop(&mut self) {
        self.stopped = true;
    }

    pub(super) fn are_stopped(&self) -> bool {
        self.stopped
    }

    /// The branch that a request names. Each run of a DAG's function is a branch.
    pub(super) fn branch_of(&self, request_id: RequestId) -> Option<Branch> {
        match self.waiting.get(&request_id)? {
            (Actor::FunctionRun(run), _) => Some(Branch(*run as u64)),
            _ => None,
        }
    }

    /// A transaction id that other clients may use, too. Some of these ids look like an attempt id of the
    /// previous one.
    fn shared_id(&mut self) -> Option<TransactionId> {
        self.named += 1;
        let number = self.named / 3;
        let id = match number % 3 {
            0 => format!("shared-{number}"),
            1 => format!("shared-{}.{:016x}", number - 1, number),
            _ => format!("shared-{}.0", number - 2),
        };
        TransactionId::of(&id).ok()
    }

    fn actors(&self) -> impl Iterator<Item = Actor> + use<> {
        let clients = (0..self.clients.len()).map(Actor::Client);
        clients.chain((0..self.dags.len()).map(Actor::Dag))
    }

    fn outstanding(&mut self, actor: Actor) -> &mut Option<Outstanding> {
        match actor {
            Actor::Client(me) => &mut self.clients[me].outstanding,
            Actor::Dag(me) => &mut self.dags[me].outstanding,
            Actor::FunctionRun(me) => &mut self.runs[me].outstanding,
            Actor::Probe(site) => &mut self.probes[site],
            Actor::OneShotClient(me) => &mut self.one_shots[me].outstanding,
        }
    }

    fn note_acknowledged(&mut self, commit: &Commit) {
        for written in &commit.keys {
            let newest = self.acknowledged.entry(written.key.clone());
            let newest = newest.or_insert_with(|| commit.version.clone());
            *newest = newest.clone().max(commit.version.clone());
        }
    }

    /// What a client expects of a transaction that it begins on a node, and the session tokens that it shows there.
    fn expects(
        &mut self,
        actor: Actor,
        site: usize,
        shows: bool,
    ) -> (Expectations, Vec<SessionToken>) {
        let (mut expects, tokens) = self.session_expects(actor, site, shows);
        if site >= self.first_ephemeral {
            let promise = "an ephemeral node shows all acknowledged commits";
            expects.floor = Floor { promise, versions: self.acknowledged.clone() };
        }
        (expects, tokens)
    }

    fn session_expects(
        &mut self,
        actor: Actor,
        site: usize,
        shows: bool,
    ) -> (Expectations, Vec<SessionToken>) {
        let Some(session) = self.session(actor) else {
            let floor = Floor { promise: "", versions: BTreeMap::new() };
            return (Expectations { floor, reported_commits: Vec::new() }, Vec::new());
        };
        let expects =
            Expectations { floor: session.floor(site, shows), reported_commits: session.told() };
        (expects, if shows { session.tokens(site) } else { Vec::new() })
    }

    fn session(&mut self, actor: Actor) -> Option<&mut Session> {
        match actor {
            Actor::Client(me) => Some(&mut self.clients[me].session),
            Actor::Dag(me) => Some(&mut self.dags[me].session),
            Actor::FunctionRun(_) | Actor::Probe(_) | Actor::OneShotClient(_) => None,
        }
    }
}

/// Schedules the first step of each client.
pub(super) fn set_out(world: &mut World<'_>) {
    for (number, actor) in world.clients.actors().enumerate() {
        world.schedule(Duration::from_millis(number as u64), SimEvent::Step(actor));
    }
}

/// A node has crashed, or does not serve yet. Some clients notice before they would stop waiting.
pub(super) fn notice_absence(world: &mut World<'_>, site: usize) {
    let waiting: Vec<_> = world.clients.waiting.values().map(|(actor, _)| *actor).collect();
    for actor in waiting {
        let delay = Duration::from_millis(world.rng.u64(0..4_000));
        let until = world.elapsed + delay;
        let notices = world.rng.bool();
        if let Some(outstanding) = world.clients.outstanding(actor)
            && outstanding.site == site
            && notices
        {
            outstanding.until = outstanding.until.min(until);
            world.schedule(delay, SimEvent::Step(actor));
        }
    }
}

/// A client takes its next step.
pub(super) fn step(world: &mut World<'_>, actor: Actor) {
    if world.clients.stopped {
        return;
    }
    let elapsed = world.elapsed;
    let outstanding = world.clients.outstanding(actor);
    if outstanding.is_some_and(|waiting| elapsed < waiting.until) {
        return;
    }
    // The request or its reply was lost, so the request's effect is unknown.
    let lost = outstanding.take();
    if let Some(lost) = lost {
        world.clients.waiting.remove(&lost.request_id);
    }
    if sleeps(world, actor) {
        return;
    }
    match actor {
        Actor::Client(me) => Client::next(world, me),
        Actor::Dag(me) => Dag::next(world, me),
        Actor::FunctionRun(me) => FunctionRun::next(world, me, lost.is_some()),
        Actor::Probe(_) | Actor::OneShotClient(_) => {}
    }
}

/// If outcomes are kept for a short time only, clients now and then sleep for longer than that.
fn sleeps(world: &mut World<'_>, actor: Actor) -> bool {
    let may_sleep = matches!(actor, Actor::Client(_) | Actor::Dag(_));
    let sleeps = world.faults.short_window && may_sleep && world.rng.u32(0..100) < 4;
    if sleeps {
        world.report.counts.note("client: sleeps for long");
        let delay = Duration::from_millis(world.rng.u64(10_000..150_000));
        world.schedule(delay, SimEvent::Step(actor));
    }
    sleeps
}

/// A reply has arrived.
pub(super) fn answered(world: &mut World<'_>, request_id: RequestId, answer: ClientReply) {
    // A reply that comes after the client stopped waiting is dropped.
    let Some((actor, asked)) = world.clients.waiting.remove(&request_id) else {
        return;
    };
    *world.clients.outstanding(actor) = None;
    if let Actor::OneShotClient(me) = actor {
        world.clients.one_shots[me].told = Reply::of(&answer);
    }
    let result = write_down(world, actor, asked, answer);
    match actor {
        Actor::Client(me) => Client::on_result(world, me, result),
        Actor::Dag(me) => Dag::on_result(world, me, result),
        Actor::FunctionRun(me) => FunctionRun::on_result(world, me, result),
        Actor::OneShotClient(me) => {
            if let RequestResult::Started(attempt_index) = result {
                world.clients.one_shots[me].told = Some(Reply::Started(attempt_index));
            }
            return;
        }
        Actor::Probe(_) => return,
    }
    let pause = Duration::from_micros(world.rng.u64(10..3_000));
    world.schedule(pause, SimEvent::Step(actor));
}

fn write_down(
    world: &mut World<'_>,
    actor: Actor,
    asked: PendingRequest,
    answer: ClientReply,
) -> RequestResult {
    match (asked, answer) {
        (PendingRequest::Start { site, expects, .. }, ClientReply::Started(id)) => {
            RequestResult::Started(record(world, Some(id), site, expects))
        }
        (
            PendingRequest::Start { id: Some(id), site, .. },
            ClientReply::Decided { committed, token, .. },
        ) => {
            start_decided(world, &id, committed);
            if committed {
                learn_of(world, actor, site, &id, token);
            }
            RequestResult::NotStarted
        }
        (PendingRequest::Start { .. }, _) => RequestResult::NotStarted,
        (PendingRequest::Get { attempt_index, operation }, ClientReply::Values(values)) => {
            note_reads(world, attempt_index, operation, &values);
            note_done(world, attempt_index, operation);
            RequestResult::Done
        }
        (
            PendingRequest::Scan { attempt_index, operation, asked },
            ClientReply::Listed { keys, next },
        ) => {
            let living = keys.iter().filter(|(_, read)| read.value.is_some());
            let page = Page { asked, keys: living.map(|(key, _)| key.clone()).collect(), next };
            note_listed(world, attempt_index, operation, page, keys);
            note_done(world, attempt_index, operation);
            RequestResult::Done
        }
        (
            PendingRequest::Get { attempt_index, operation }
            | PendingRequest::Scan { attempt_index, operation, .. },
            ClientReply::Refused(
                Refusal::NoConsistentVersion(key)
                | Refusal::Collected(key)
                | Refusal::ForeignChanged(key),
            ),
        ) => {
            note_refused(world, attempt_index, operation, key);
            RequestResult::Over
        }
        (
            PendingRequest::Put { attempt_index, operation },
            ClientReply::Written(results) | ClientReply::Autocommitted { results, .. },
        ) => {
            if !results.iter().all(Result::is_ok) {
                return RequestResult::Unclear;
            }
            note_done(world, attempt_index, operation);
            let is_alone =
                world.history.attempts.get(attempt_index).is_some_and(|a| a.id.is_none());
            if is_alone {
                wrote_alone(world, actor, attempt_index, operation);
            }
            RequestResult::Done
        }
        (PendingRequest::Continue { attempt_index, operation }, ClientReply::Continued) => {
            note_done(world, attempt_index, operation);
            RequestResult::Done
        }
        (
            PendingRequest::Outcome { attempt_index, site },
            ClientReply::Decided { committed, why, token, .. },
        ) => {
            let verdict = match (committed, why) {
                (true, _) => Verdict::Committed,
                (false, Some(Refusal::SettledAborted)) => Verdict::SettledAborted,
                (false, _) => Verdict::Aborted,
            };
            learn(world, actor, attempt_index, site, verdict, token);
            RequestResult::Over
        }
        (PendingRequest::Merge { key, element }, ClientReply::Written(results)) => {
            if results.iter().all(Result::is_ok) {
                world.merged.push((key, element));
            }
            RequestResult::Done
        }
        (PendingRequest::Outcome { .. }, _) => RequestResult::Unclear,
        (_, ClientReply::Refused(Refusal::Storage(_) | Refusal::Deadline(_))) => {
            RequestResult::Unclear
        }
        _ => RequestResult::Over,
    }
}

/// Adds a new attempt to the history.
fn record(
    world: &mut World<'_>,
    id: Option<AttemptId>,
    site: usize,
    Expectations { floor, reported_commits }: Expectations,
) -> usize {
    let attempt =
        Attempt { id, site, floor, reported_commits, operations: Vec::new(), verdicts: Vec::new() };
    world.history.attempts.push(attempt);
    world.history.attempts.len() - 1
}

/// Adds a request to the history, as an operation of an attempt.
fn note_asked(
    world: &mut World<'_>,
    actor: Actor,
    attempt_index: usize,
    site: usize,
    what: OperationKind,
) -> usize {
    let asked = world.moment();
    let operation =
        Operation { site, function: None, asked, done: None, is_abandoned: false, what };
    note(world, actor, attempt_index, operation)
}

fn note(
    world: &mut World<'_>,
    actor: Actor,
    attempt_index: usize,
    mut operation: Operation,
) -> usize {
    let Some(attempt) = world.history.attempts.get_mut(attempt_index) else {
        return 0;
    };
    let number = attempt.operations.len();
    if let Actor::FunctionRun(me) = actor {
        let run = &mut world.clients.runs[me];
        run.operations.push(number);
        operation.function = Some(me);
        operation.is_abandoned = run.is_abandoned;
    }
    attempt.operations.push(operation);
    number
}

fn note_done(world: &mut World<'_>, attempt_index: usize, operation: usize) {
    let now = world.moment();
    let attempt = world.history.attempts.get_mut(attempt_index);
    if let Some(operation) = attempt.and_then(|attempt| attempt.operations.get_mut(operation)) {
        operation.done = Some(now);
    }
}

fn note_reads(world: &mut World<'_>, attempt_index: usize, operation: usize, values: &[ReadValue]) {
    let now = world.elapsed;
    let attempt = world.history.attempts.get(attempt_index);
    let operation_asked = attempt.and_then(|attempt| attempt.operations.get(operation));
    let Some(OperationKind::Read { seen, .. }) = operation_asked.map(|asked| &asked.what) else {
        return;
    };
    let keys_read = seen.iter().zip(values);
    let numbers: Vec<_> =
        keys_read.map(|((key, _), read)| number_read(&world.history, key, read)).collect();
    for (number, read) in numbers.iter().zip(values) {
        if read.value.is_some() && number.is_some_and(is_deletion) {
            let what = format!("{number:?} deleted its key, and was read as a value");
            world.broken("deleted keys have no value", what);
        }
    }
    let attempt = world.history.attempts.get_mut(attempt_index);
    let operation = attempt.and_then(|attempt| attempt.operations.get_mut(operation));
    if let Some(OperationKind::Read { seen, observations, at, .. }) =
        operation.map(|operation| &mut operation.what)
    {
        *at = now;
        let shown =
            seen.iter().zip(values).filter(|(_, read)| read.source != ValueSource::OwnWrite);
        observations.extend(shown.map(|((key, _), read)| Observation {
            key: key.clone(),
            value: read.value.as_deref().and_then(decode),
        }));
        for ((_, value), read) in seen.iter_mut().zip(numbers) {
            *value = read;
        }
    }
}

/// The number of the write that a client has read. A deleted or expired key has one, too.
fn number_read(history: &History, key: &Key, read: &ReadValue) -> Option<Value> {
    match (&read.value, &read.source) {
        (Some(value), _) => decode(value),
        (None, ValueSource::Committed(version)) => {
            let commits = history.landed.iter().chain(&history.lost).rev();
            let landed = commits.into_iter().find(|landed| landed.commit.version == *version);
            // No write has the number 0.
            Some(landed.and_then(|landed| landed.value_of(key)).unwrap_or(0))
        }
        (None, ValueSource::OwnWrite) => Some(OWN_DELETION),
        (None, _) => None,
    }
}

/// Adds a listing to the history: a read of every key in the listed range. Keys that were not listed had no value.
fn note_listed(
    world: &mut World<'_>,
    attempt_index: usize,
    operation: usize,
    page: Page,
    listed: Vec<(Key, ReadValue)>,
) {
    let read = |key: &Key| {
        let found = listed.iter().find(|(of, _)| of == key).map(|(_, read)| read.clone());
        found.unwrap_or(ReadValue::new(None, ValueSource::Nothing))
    };
    let keys = world.keys_in(&page);
    world.history.pages.push(page);
    let values: Vec<_> = keys.iter().map(read).collect();
    let attempt = world.history.attempts.get_mut(attempt_index);
    let operation_asked = attempt.and_then(|attempt| attempt.operations.get_mut(operation));
    if let Some(OperationKind::Read { seen, .. }) = operation_asked.map(|asked| &mut asked.what) {
        *seen = keys.into_iter().map(|key| (key, None)).collect();
    }
    note_reads(world, attempt_index, operation, &values);
}

fn note_refused(world: &mut World<'_>, attempt: usize, operation: usize, key: Key) {
    let asked = world.history.attempts.get(attempt).and_then(|a| a.operations.get(operation));
    let node = asked.and_then(|asked| world.sites[asked.site].node.as_ref());
    let forgot = node.is_none_or(|node| node.status().garbage.heads > 0);
    let at = world.elapsed;
    world.history.refused.push(Refused { attempt, operation, key, forgot, at });
}

/// Records a verdict on an attempt. From here on the session knows the attempt's commit.
fn learn(
    world: &mut World<'_>,
    actor: Actor,
    attempt_index: usize,
    site: usize,
    verdict: Verdict,
    token: Option<SessionToken>,
) {
    let at = world.elapsed;
    let Some(attempt) = world.history.attempts.get_mut(attempt_index) else {
        return;
    };
    attempt.verdicts.push(ReportedVerdict { verdict, at });
    let base = attempt.id.as_ref().map(AttemptId::transaction_id);
    base.iter().for_each(|base| world.look_for_commit(base));
    let attempt = &world.history.attempts[attempt_index];
    if let Some(id) = attempt.id.clone().filter(|_| verdict == Verdict::Committed) {
        learn_of(world, actor, site, &id.transaction_id(), token);
    }
}

/// A node said that a transaction id has committed. From here on the session knows that commit.
fn learn_of(
    world: &mut World<'_>,
    actor: Actor,
    site: usize,
    id: &TransactionId,
    token: Option<SessionToken>,
) {
    // Without a token, the node may have meant an attempt without writes and not the stored commit.
    let is_ambiguous = token.is_none() && world.history.without_effect.contains_key(id);
    let Some(commit) = world.committed(id).filter(|_| !is_ambiguous) else { return };
    world.clients.note_acknowledged(&commit);
    if let Some(session) = world.clients.session(actor) {
        session.learn(&mut world.rng, commit, token, site);
    }
}

/// An autocommit request wrote something.
fn wrote_alone(world: &mut World<'_>, actor: Actor, attempt_index: usize, operation: usize) {
    let at = world.elapsed;
    let Some(attempt) = world.history.attempts.get_mut(attempt_index) else { return };
    attempt.verdicts.push(ReportedVerdict { verdict: Verdict::Committed, at });
    let (site, what) = (attempt.site, attempt.operations.get(operation).map(|o| o.what.clone()));
    let Some(OperationKind::Write { writes }) = what else { return };
    let holds = |landed: &&DurableCommit| {
        let mut stored = landed.values.iter().flatten();
        stored.any(|stored| writes.iter().any(|(_, value)| value == stored))
    };
    let commit = world.history.landed.iter().rev().find(holds).map(|landed| landed.commit.clone());
    commit.iter().for_each(|commit| world.clients.note_acknowledged(commit));
    if let Some((commit, session)) = commit.zip(world.clients.session(actor)) {
        session.learn(&mut world.rng, commit, None, site);
    }
}

/// A start was answered with the outcome of its transaction id.
fn start_decided(world: &mut World<'_>, id: &TransactionId, committed: bool) {
    let at = world.elapsed;
    let verdict = if committed { Verdict::Committed } else { Verdict::SettledAborted };
    world.look_for_commit(id);
    world.history.id_verdicts.push((id.clone(), ReportedVerdict { verdict, at }));
}
