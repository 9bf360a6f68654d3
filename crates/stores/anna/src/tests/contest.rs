//! Several sidecars decide the same transaction ids at the same time. Reads and writes of objects may be slow, lost or
//! repeated, or may take effect long after they were reported as failed. Sidecars crash and restart, and callers give
//! up. All answers about one id must agree.
//!
//! Each seed produces the same run every time. The test also runs backends with deliberate flaws and must detect them.
//! Otherwise a passing test would prove nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use fastrand::Rng;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::*;
use aft_storage::{Share, Superseded, remains};

/// Number of seeds within which the test must detect each flaw.
const CANARY_SEEDS: u64 = 1_000;
/// Number of transaction ids that one run decides, one after the other.
const IDS: usize = 6;
/// Number of operations for each id.
const ASKED_PER_ID: usize = 12;

/// A deliberate flaw of the backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flaw {
    /// A proposer that has written an outcome does not check whether it was preempted.
    TrustingWriters,
    /// A process that only reads an outcome does not check whether the outcome is decided.
    TrustingReaders,
    /// A proposer that has promised a ballot ignores accepted outcomes and writes its own proposal.
    Heedless,
    /// Proposers write no promises.
    Unpromised,
    /// Several proposers of one id use the fast ballot.
    ManySoles,
}

/// A read or write of one object.
#[derive(Debug, Clone)]
enum Call {
    Get(String),
    Put(String, Lattice),
}

type CallResult = Result<Option<Lattice>, StorageError>;

/// An event that is still to happen.
enum UnderWay {
    /// A call reaches the store. The flag says whether the caller gets the result.
    Apply(u64, Call, bool),
    /// A result reaches the caller.
    Return(u64, CallResult),
}

/// The stored objects, and the calls and results in transit.
struct Sea {
    rng: Rng,
    map: Map,
    /// Base-2 logarithm of the longest delay.
    slowest: u32,
    /// Whether calls take effect immediately.
    is_calm: bool,
    now: u64,
    calls: u64,
    under_way: BTreeMap<(u64, u64), UnderWay>,
    results: BTreeMap<u64, CallResult>,
    waiting: BTreeMap<u64, Waker>,
}

impl Sea {
    fn later(&mut self, what: UnderWay) {
        // Some calls take a thousand times as long as others.
        let longest = 1 << self.rng.u32(1..=self.slowest);
        let at = self.now + self.rng.u64(0..longest);
        self.calls += 1;
        self.under_way.insert((at, self.calls), what);
    }

    fn call(&mut self, call: Call) -> u64 {
        self.calls += 1;
        let number = self.calls;
        if self.is_calm {
            let result = self.apply(call);
            self.results.insert(number, result);
            return number;
        }
        let lost = || Err(StorageError::Unconfirmed("lost".into()));
        match self.rng.u8(0..20) {
            0 => self.later(UnderWay::Return(number, lost())),
            1 => {
                let refused = StorageError::Refused("not sent".into());
                self.later(UnderWay::Return(number, Err(refused)));
            }
            2 | 3 => {
                self.later(UnderWay::Return(number, lost()));
                self.later(UnderWay::Apply(number, call, false));
            }
            4 => {
                self.later(UnderWay::Apply(number, call.clone(), true));
                self.later(UnderWay::Apply(number, call, false));
            }
            _ => self.later(UnderWay::Apply(number, call, true)),
        }
        number
    }

    fn apply(&mut self, call: Call) -> CallResult {
        match call {
            Call::Get(key) => Ok(read(&self.map, &key)),
            Call::Put(key, value) => merge(&mut self.map, &key, value).map(|()| None),
        }
    }

    /// Runs the next event. Returns whether there was one.
    fn step(&mut self) -> bool {
        let Some(((at, _), what)) = self.under_way.pop_first() else {
            return false;
        };
        self.now = self.now.max(at);
        match what {
            UnderWay::Apply(number, call, is_told) => {
                let result = self.apply(call);
                if is_told {
                    self.later(UnderWay::Return(number, result));
                }
            }
            UnderWay::Return(number, result) => {
                if let Some(waker) = self.waiting.remove(&number) {
                    self.results.insert(number, result);
                    waker.wake();
                }
            }
        }
        true
    }
}

/// The connection of one incarnation of a sidecar to the store.
struct Handle {
    sea: Arc<Mutex<Sea>>,
    flaw: Option<Flaw>,
    /// Ids whose promise was written and whose outcome was not read since then.
    promised: Mutex<BTreeSet<String>>,
    /// Ids whose outcome was written and not read since then. A reader that repeats the outcome as it is writes nothing
    /// new.
    written: Mutex<BTreeSet<String>>,
    /// The timestamp of each outcome as it was last read.
    read: Mutex<BTreeMap<String, u64>>,
}

impl Handle {
    async fn call(&self, call: Call) -> CallResult {
        let number = self.sea.lock().call(call);
        std::future::poll_fn(|context| {
            let mut sea = self.sea.lock();
            if let Some(result) = sea.results.remove(&number) {
                return Poll::Ready(result);
            }
            sea.waiting.insert(number, context.waker().clone());
            Poll::Pending
        })
        .await
    }

    /// Whether the flaw makes a read of this key return nothing.
    fn overlooks(&self, key: &str) -> bool {
        let promise_of = key.strip_prefix("aft~b~");
        let outcome_of = key.strip_prefix("aft~o~");
        match (self.flaw, promise_of, outcome_of) {
            (Some(Flaw::TrustingWriters), Some(id), _) => self.written.lock().contains(id),
            (Some(Flaw::TrustingReaders), Some(id), _) => !self.written.lock().contains(id),
            (Some(Flaw::Heedless), _, Some(id)) => self.promised.lock().contains(id),
            _ => false,
        }
    }
}

#[async_trait]
impl KeyValue for Handle {
    async fn get(&self, key: &str) -> Result<Option<Lattice>, StorageError> {
        let overlooks = self.overlooks(key);
        if let Some(id) = key.strip_prefix("aft~o~") {
            self.promised.lock().remove(id);
            self.written.lock().remove(id);
        }
        if overlooks {
            return Ok(None);
        }
        let found = self.call(Call::Get(key.to_owned())).await?;
        if let Some(Lattice::Lww { timestamp, .. }) = &found {
            self.read.lock().insert(key.to_owned(), *timestamp);
        }
        Ok(found)
    }

    async fn put(&self, key: &str, value: Lattice) -> Result<(), StorageError> {
        if let Some(id) = key.strip_prefix("aft~b~") {
            self.promised.lock().insert(id.to_owned());
            if self.flaw == Some(Flaw::Unpromised) {
                return Ok(());
            }
        }
        let is_repeated = matches!(&value, Lattice::Lww { timestamp, .. }
            if self.read.lock().get(key) == Some(timestamp));
        if let Some(id) = key.strip_prefix("aft~o~").filter(|_| !is_repeated) {
            self.written.lock().insert(id.to_owned());
        }
        self.call(Call::Put(key.to_owned(), value)).await.map(drop)
    }
}

type Sidecar = Arc<AnnaStore>;

/// The result of an operation.
enum Answer {
    Commit(CommitBatch, Result<Outcome, StorageError>),
    Settle(TransactionId, Result<Outcome, StorageError>),
    /// The flag says whether the id was known to be decided when the operation began.
    Outcome(TransactionId, bool, Result<Option<Outcome>, StorageError>),
    Log(Result<LogPage, StorageError>),
    Values(CommitBatch, Result<Vec<Option<Bytes>>, StorageError>),
    ClearedUp(Result<Vec<Arc<Commit>>, StorageError>),
    Collected,
}

struct Process {
    store: Sidecar,
    lives: u64,
    asked: FuturesUnordered<Pin<Box<dyn Future<Output = Answer>>>>,
}

struct Contest {
    sea: Arc<Mutex<Sea>>,
    rng: Rng,
    flaw: Option<Flaw>,
    /// Probability that a new operation starts before the next event.
    haste: f64,
    processes: Vec<Process>,
    /// Numbers of the ids whose first attempt has begun.
    begun: BTreeSet<usize>,
    attempts: u64,
    /// All batches that were ever sent, by attempt id.
    sent: BTreeMap<AttemptId, CommitBatch>,
    /// How often each batch was sent, by attempt id.
    times: BTreeMap<AttemptId, u32>,
    /// Attempts that a store refused: nothing was written, and nothing will be.
    refused: BTreeSet<AttemptId>,
    /// The outcome of each decided id. For commits, this is what remains after the collection.
    decided: BTreeMap<TransactionId, Outcome>,
    /// Ids whose commit may already be collected.
    collected: BTreeSet<TransactionId>,
    /// Whether the store may have forgotten the outcomes of aborted and collected ids.
    forgets: bool,
    /// The first violation that was found.
    broken: Option<String>,
}

impl Contest {
    fn new(seed: u64, flaw: Option<Flaw>) -> Self {
        let mut rng = Rng::with_seed(seed);
        let sea = Sea {
            rng: rng.fork(),
            slowest: rng.u32(3..=12),
            map: Map::new(),
            is_calm: false,
            now: 0,
            calls: 0,
            under_way: BTreeMap::new(),
            results: BTreeMap::new(),
            waiting: BTreeMap::new(),
        };
        let mut contest = Self {
            sea: Arc::new(Mutex::new(sea)),
            flaw,
            haste: 0.05 + rng.f64() * 0.6,
            processes: Vec::new(),
            begun: BTreeSet::new(),
            attempts: 0,
            sent: BTreeMap::new(),
            times: BTreeMap::new(),
            refused: BTreeSet::new(),
            decided: BTreeMap::new(),
            collected: BTreeSet::new(),
            forgets: false,
            broken: None,
            rng,
        };
        for number in 0..contest.rng.usize(2..=4) {
            let store = contest.open(number, 0);
            let asked = FuturesUnordered::new();
            contest.processes.push(Process { store, lives: 0, asked });
        }
        contest
    }

    fn open(&self, number: usize, life: u64) -> Sidecar {
        let handle = Handle {
            sea: self.sea.clone(),
            flaw: self.flaw,
            promised: Mutex::default(),
            written: Mutex::default(),
            read: Mutex::default(),
        };
        let options = AnnaOptions {
            node: format!("node-{number}"),
            host: "127.0.0.1".into(),
            incarnation: life.to_string(),
            publication: Publication::default(),
            write_delay_max: Duration::ZERO,
            bucket_entries: 2,
            ..AnnaOptions::default()
        };
        Arc::new(self.calmly(AnnaStore::open(Arc::new(handle), options)).unwrap())
    }

    /// Runs a future to its end while all calls take effect immediately.
    fn calmly<T>(&self, future: impl Future<Output = T>) -> T {
        self.sea.lock().is_calm = true;
        let mut future = std::pin::pin!(future);
        let mut context = Context::from_waker(Waker::noop());
        let done = loop {
            if let Poll::Ready(done) = future.as_mut().poll(&mut context) {
                break done;
            }
        };
        self.sea.lock().is_calm = false;
        done
    }

    /// Runs the whole contest. Returns the decided outcomes, or the first violation.
    fn run(mut self) -> Result<Vec<Outcome>, String> {
        let mut left = IDS * ASKED_PER_ID;
        loop {
            if left > 0 && self.rng.f64() < self.haste {
                left -= 1;
                self.ask(left / ASKED_PER_ID);
            }
            let goes_on = self.sea.lock().step();
            self.poll();
            if self.broken.is_some() || (!goes_on && left == 0) {
                break;
            }
        }
        if self.broken.is_none() {
            self.check_what_is_left();
        }
        match self.broken {
            Some(why) => Err(why),
            None => Ok(self.decided.into_values().collect()),
        }
    }

    fn ask(&mut self, newest: usize) {
        let number = self.rng.usize(..self.processes.len());
        match self.rng.u8(0..20) {
            0 => return self.die(number),
            1 => return self.processes[number].asked.clear(),
            _ => {}
        }
        // Sometimes use an earlier id.
        let id = if self.rng.u8(0..8) == 0 { self.rng.usize(newest..IDS) } else { newest };
        let base = TransactionId::parse(&name_of(id)).unwrap();
        let store = self.processes[number].store.clone();
        match self.rng.u8(0..14) {
            12 => self.collect(number, &base),
            13 => self.forget(number),
            0..4 => {
                let batch = self.new_batch(number, id);
                self.send(number, batch);
            }
            4 | 5 => self.push(number, async move {
                Answer::Settle(base.clone(), store.settle_aborted(&base).await)
            }),
            6..10 => {
                let was_decided = self.decided.contains_key(&base);
                self.push(number, async move {
                    Answer::Outcome(base.clone(), was_decided, store.outcome(&base).await)
                });
            }
            10 => self.push(number, async move {
                Answer::Log(store.commits_since(&LogPosition::default(), LogScope::All).await)
            }),
            _ => self.ask_for_values(number, &base),
        }
    }

    fn push(&self, number: usize, asked: impl Future<Output = Answer> + 'static) {
        self.processes[number].asked.push(Box::pin(asked));
    }

    /// Creates a batch for an attempt at an id. The first attempt of an id exists only in the process that generated
    /// the id, in its first incarnation.
    fn new_batch(&mut self, number: usize, id: usize) -> CommitBatch {
        let process = &self.processes[number];
        let makes = id % self.processes.len() == number && process.lives == 0;
        let is_first = makes && self.begun.insert(id);
        self.attempts += 1;
        let name =
            if is_first { name_of(id) } else { format!("{}.{:x}", name_of(id), self.attempts) };
        // Some values are too large for the outcome object.
        let bytes = if self.rng.bool() { 1 } else { 40_000 };
        let value = Bytes::from(format!("{name} ").repeat(bytes / 6 + 1));
        let mut batch = batch(&name, 5 + self.attempts, &[(&format!("k{id}"), value)]);
        batch.fast_ballot |= self.flaw == Some(Flaw::ManySoles);
        batch
    }

    fn send(&mut self, number: usize, batch: CommitBatch) {
        let writer = &batch.commit.version.writer;
        self.sent.insert(writer.clone(), batch.clone());
        *self.times.entry(writer.clone()).or_default() += 1;
        let store = self.processes[number].store.clone();
        self.push(number, async move { Answer::Commit(batch.clone(), store.commit(batch).await) });
    }

    /// Collects the commit of an id, as if another commit had superseded it.
    fn collect(&mut self, number: usize, base: &TransactionId) {
        let Some(Outcome::Committed(commit)) = self.decided.get(base) else { return };
        let Some(batch) = self.sent.get(&commit.version.writer).cloned() else { return };
        self.collected.insert(base.clone());
        let store = self.processes[number].store.clone();
        self.push(number, async move {
            let keys = wanted(&batch).into_iter().map(|(key, _)| key).collect();
            let commit = batch.commit;
            let gone = Superseded { commit, keys, deletes_record: true };
            let garbage = Garbage { superseded: vec![gone], newest: Vec::new() };
            // A failed collection is allowed.
            let _ = store.collect(&garbage).await;
            Answer::Collected
        });
    }

    /// Sweeps the store so that it forgets all aborted and collected ids.
    fn forget(&mut self, number: usize) {
        self.forgets = true;
        let store = self.processes[number].store.clone();
        let sweep = Sweep {
            superseded_before: Timestamp(0),
            ended_before: Timestamp(0),
            outcomes_before: Timestamp(u64::MAX >> 1),
            late_before: Timestamp(u64::MAX >> 1),
            orphans_before: Timestamp(0),
            share: Share::ALL,
            entries_max: 100,
        };
        self.push(number, async move {
            let _ = store.sweep(&sweep).await;
            Answer::Collected
        });
    }

    fn may_be_forgotten(&self, id: &TransactionId) -> bool {
        let is_aborted = self.decided.get(id) == Some(&Outcome::Aborted);
        self.forgets && (is_aborted || self.collected.contains(id))
    }

    fn ask_for_values(&self, number: usize, base: &TransactionId) {
        let Some(Outcome::Committed(commit)) = self.decided.get(base) else { return };
        let Some(batch) = self.sent.get(&commit.version.writer).cloned() else { return };
        let store = self.processes[number].store.clone();
        self.push(number, async move {
            let wanted = wanted(&batch);
            Answer::Values(batch, store.versions(&wanted).await)
        });
    }

    /// The process crashes and restarts. Its calls stay in transit.
    fn die(&mut self, number: usize) {
        self.processes[number].asked.clear();
        let life = self.processes[number].lives + 1;
        let store = self.open(number, life);
        self.processes[number].lives = life;
        self.processes[number].store = store.clone();
        if self.rng.bool() {
            self.push(
                number,
                async move { Answer::ClearedUp(store.recover_dead_logs(u64::MAX).await) },
            );
        }
    }

    fn poll(&mut self) {
        let mut context = Context::from_waker(Waker::noop());
        for number in 0..self.processes.len() {
            loop {
                let asked = &mut self.processes[number].asked;
                let Poll::Ready(Some(answer)) = asked.poll_next_unpin(&mut context) else {
                    break;
                };
                self.answered(number, answer);
            }
        }
    }

    fn answered(&mut self, number: usize, answer: Answer) {
        match answer {
            Answer::Commit(batch, Ok(outcome)) => {
                self.decides(&batch.commit.version.writer.transaction_id(), outcome);
            }
            Answer::Commit(batch, Err(error)) => {
                let writer = &batch.commit.version.writer;
                if error.is_refusal() && self.times[writer] == 1 {
                    self.refused.insert(writer.clone());
                } else if self.rng.u8(0..4) > 0 {
                    self.send(number, batch);
                }
            }
            Answer::Settle(id, Ok(outcome)) | Answer::Outcome(id, _, Ok(Some(outcome))) => {
                self.decides(&id, outcome);
            }
            Answer::Outcome(id, true, Ok(None)) if !self.may_be_forgotten(&id) => {
                self.breaks(format!("{id} is open again"));
            }
            Answer::Values(batch, Ok(values)) => self.check_values(&batch, &values),
            Answer::Log(Ok(LogPage { commits, .. })) | Answer::ClearedUp(Ok(commits)) => {
                for commit in commits {
                    let id = commit.version.writer.transaction_id();
                    self.decides(&id, Outcome::Committed(commit));
                }
            }
            // The caller gives up after other errors.
            _ => {}
        }
    }

    /// Checks an outcome that a store returned: it must agree with all earlier ones.
    fn decides(&mut self, id: &TransactionId, outcome: Outcome) {
        let remains = remains_of(&outcome);
        let told = self.decided.entry(id.clone()).or_insert_with(|| remains.clone());
        if *told != remains {
            let why = format!("{id}: {told:?} was returned first, then {outcome:?}");
            return self.breaks(why);
        }
        if let Outcome::Committed(commit) = &outcome {
            let writer = &commit.version.writer;
            let was_collected = commit.keys.is_empty() && self.collected.contains(id);
            let was_sent = |batch: &CommitBatch| was_collected || batch.commit == *commit;
            if self.refused.contains(writer) {
                self.breaks(format!("{writer} was refused and has committed"));
            } else if !self.sent.get(writer).is_some_and(was_sent) {
                self.breaks(format!("no process sent {commit:?}"));
            }
        }
    }

    fn check_values(&mut self, batch: &CommitBatch, found: &[Option<Bytes>]) {
        if self.collected.contains(&batch.commit.version.writer.transaction_id()) {
            return;
        }
        if !batch.values.iter().map(Some).eq(found.iter().map(Option::as_ref)) {
            self.breaks(format!("the values of {:?} are gone", batch.commit.version));
        }
    }

    fn breaks(&mut self, why: String) {
        self.broken.get_or_insert(why);
    }

    /// Checks the store after the last event: a new sidecar must find every outcome that was returned before.
    fn check_what_is_left(&mut self) {
        let store = self.open(100, 0);
        let told = self.decided.clone();
        let logged = self.calmly(log(&store));
        for (id, outcome) in &told {
            let found = self.calmly(store.outcome(id)).unwrap();
            let is_told = |found: &Outcome| remains_of(found) == *outcome;
            if !found.as_ref().map_or(self.may_be_forgotten(id), is_told) {
                self.breaks(format!(
                    "{id}: {outcome:?} was returned before, the store has {found:?}"
                ));
            }
            if let Outcome::Committed(commit) = outcome
                && !self.collected.contains(id)
            {
                let batch = self.sent[&commit.version.writer].clone();
                let commit = &batch.commit;
                let values = self.calmly(store.versions(&wanted(&batch))).unwrap();
                self.check_values(&batch, &values);
                if !logged.contains(commit) {
                    self.breaks(format!("{commit:?} was returned before and is in no log"));
                }
            }
        }
    }
}

/// The outcome that remains after the collection.
fn remains_of(outcome: &Outcome) -> Outcome {
    match outcome {
        Outcome::Committed(commit) => remains::of(commit),
        Outcome::Aborted => Outcome::Aborted,
    }
}

/// The text of a transaction id that contains the time when it was generated.
fn name_of(id: usize) -> String {
    format!("01995000-0000-7000-8000-{id:012x}")
}

fn wanted(batch: &CommitBatch) -> Vec<(Key, Version)> {
    let version = &batch.commit.version;
    batch.commit.keys.iter().map(|written| (written.key.clone(), version.clone())).collect()
}

/// Number of runs. As for the simulator, `AFT_SIM_SEEDS` changes this number.
fn seeds() -> u64 {
    let set = std::env::var("AFT_SIM_SEEDS").ok().and_then(|text| text.parse().ok());
    set.unwrap_or(1_000)
}

#[test]
fn all_answers_about_an_id_agree() {
    let (mut commits, mut aborts) = (0, 0);
    let seeds = seeds();
    for seed in 0..seeds {
        match Contest::new(seed, None).run() {
            Ok(decided) => {
                let aborted = decided.iter().filter(|o| **o == Outcome::Aborted).count();
                aborts += aborted;
                commits += decided.len() - aborted;
            }
            Err(broken) => panic!("seed {seed}: {broken}"),
        }
    }
    // A test without decided outcomes would prove nothing.
    assert!(commits as u64 > seeds && aborts as u64 > seeds / 2, "{commits} and {aborts}");
}

#[test]
fn broken_backends_are_caught() {
    for flaw in [
        Flaw::TrustingWriters,
        Flaw::TrustingReaders,
        Flaw::Heedless,
        Flaw::Unpromised,
        Flaw::ManySoles,
    ] {
        let is_caught = |seed: &u64| Contest::new(*seed, Some(flaw)).run().is_err();
        let caught = (0..CANARY_SEEDS).find(is_caught);
        println!("{flaw:?}: {caught:?}");
        assert!(caught.is_some(), "{flaw:?}");
    }
}
