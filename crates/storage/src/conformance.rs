//! The conformance suite: checks for everything that every backend must guarantee. A failed check panics and names the
//! broken guarantee.
//!
//! To test a backend, open a store on the real server (or directory, or bucket). Pass the store to [`run`] on a
//! multi-threaded tokio runtime:
//!
//! ```
//! # use std::sync::Arc;
//! # use aft_storage::{conformance, memory::MemoryStore};
//! #[tokio::main]
//! async fn main() {
//!     let store = Arc::new(MemoryStore::new());
//!     conformance::run(store, 1).await;
//! }
//! ```
//!
//! The store need not be empty, and needs no cleaning up afterwards. All transaction ids and keys contain the number
//! `run`, so each run on the same store needs a different number. Other programs may use the store at the same time.
//!
//! The suite does not check how the backend behaves
//! - when it crashes: acknowledged commits must survive, and
//! - when the store is full, slow, damaged or unreachable.
//!
//! These tests depend on how the backend works.

mod collector;
mod garbage;
mod guards;
mod horizon;
mod listing;
mod reads;
mod ready;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use tokio::task::JoinSet;

use super::{CommitBatch, GuardSupport, LogPage, LogPosition, LogScope, Storage, StorageError};
use aft_core::key::KEY_BYTES_MAX;
use aft_core::{AttemptId, Commit, Key, Outcome, Timestamp, TransactionId, Version, WrittenKey};

/// Runs all checks on a store, one after the other. `run` must differ between runs on the same store.
///
/// A store that was opened again after a guarded commit may refuse all older commits, also those of these checks.
pub async fn run(store: Arc<dyn Storage>, run: u64) {
    run_unguarded(store.clone(), run).await;
    if !matches!(store.profile().guards, GuardSupport::Nothing(_)) {
        guards::run(&StoreUnderTest { store, run }).await;
    }
}

/// Runs all checks except those of guarded commits.
pub async fn run_unguarded(store: Arc<dyn Storage>, run: u64) {
    let on = StoreUnderTest { store, run };
    a_commit_is_read_back(&on).await;
    the_first_outcome_wins(&on).await;
    settling_an_id_decides_it(&on).await;
    repeating_a_commit_changes_nothing(&on).await;
    a_commit_without_keys_is_an_outcome(&on).await;
    commits_and_settlements_that_race_agree(&on).await;
    the_log_is_read_once_and_in_order(&on).await;
    the_log_loses_nothing_under_concurrent_commits(&on).await;
    unusual_keys_and_values_are_kept(&on).await;
    unusual_ids_are_told_apart(&on).await;
    if on.store.profile().lists_keys {
        listing::keys_are_listed_in_order(&on).await;
        listing::a_page_brings_the_latest_versions_of_its_first_keys(&on).await;
    }
    what_is_missing_is_none(&on).await;
    reads::a_read_of_values_ends_at_its_limit(&on).await;
    a_batch_that_does_not_fit_together_is_refused(&on).await;
    if on.store.profile().index_is_cache {
        collector::a_read_brings_the_latest_version_with_its_value(&on).await;
        reads::excerpts_and_surveys_agree_with_the_record(&on).await;
    }
    if on.store.profile().collects_garbage {
        heads_are_the_newest_commits(&on).await;
        reads::an_older_version_is_the_newest_before_its_bound(&on).await;
        garbage::what_is_collected_is_gone_and_nothing_else(&on).await;
        garbage::a_sweep_finds_what_was_not_collected(&on).await;
    }
    if on.store.profile().collects_garbage && !on.store.profile().has_plain_keys {
        garbage::a_deleted_key_leaves_the_store(&on).await;
        garbage::a_recorded_latest_version_leaves_with_its_key(&on).await;
    }
    if on.store.profile().has_plain_keys {
        the_newest_published_value_stays(&on).await;
    }
    // This check is the last one: afterwards the store refuses commits that are as old as those of the other checks.
    if on.store.profile().collects_garbage {
        garbage::a_commit_does_not_come_after_its_abort_is_forgotten(&on).await;
    }
}

/// Runs the checks of the [collector](crate::collector), on an empty store that no other program uses.
pub async fn run_collector(store: Arc<dyn Storage>, run: u64) {
    let on = StoreUnderTest { store, run };
    collector::the_collector_deletes_what_is_replaced_or_has_ended(&on).await;
    collector::the_collector_finds_a_commit_that_arrives_late(&on).await;
    collector::a_repeated_commit_brings_no_collected_value_back(&on).await;
}

/// Runs the checks of the [horizon](crate::horizon), on a new store that no other program uses.
pub async fn run_horizon(store: Arc<dyn Storage>, run: u64) {
    horizon::run(&StoreUnderTest { store, run }).await;
}

/// Runs the checks of the [ready lists](crate::ready).
pub async fn run_ready_lists(store: Arc<dyn Storage>, run: u64) {
    ready::run(&StoreUnderTest { store, run }).await;
}

/// Runs the checks for a store that several processes use at the same time. Each element of `stores` is the store as
/// opened by one process.
pub async fn run_together(stores: Vec<Arc<dyn Storage>>, run: u64) {
    let on: Vec<_> = stores.into_iter().map(|store| StoreUnderTest { store, run }).collect();
    processes_that_decide_the_same_ids_agree(&on).await;
}

/// A store under test, and the number that makes the names of this run unique.
struct StoreUnderTest {
    store: Arc<dyn Storage>,
    run: u64,
}

impl StoreUnderTest {
    /// An attempt at a transaction id of this run. The part of `name` after the dot is the random part of the attempt
    /// id.
    fn attempt(&self, name: &str) -> AttemptId {
        let (id, nonce) = name.split_once('.').unwrap_or((name, ""));
        self.attempt_at(id, nonce)
    }

    /// An attempt at a transaction id that is built from the number of this run and `id`.
    fn attempt_at(&self, id: &str, nonce: &str) -> AttemptId {
        let base = TransactionId::of(&format!("{}-{id}", self.run)).expect("a valid id");
        let dot = if nonce.is_empty() { "" } else { "." };
        AttemptId::parse(&format!("{base}{dot}{nonce}")).expect("a valid attempt")
    }

    fn key(&self, name: &str) -> Key {
        Key::parse(&format!("{}/{name}", self.run)).expect("a valid key")
    }

    /// A batch of the attempt `name`. The value of each key consists of `name` and the key.
    fn batch(&self, name: &str, timestamp: u64, keys: &[&str]) -> CommitBatch {
        self.batch_of(self.attempt(name), name, timestamp, keys)
    }

    fn batch_of(
        &self,
        writer: AttemptId,
        name: &str,
        timestamp: u64,
        keys: &[&str],
    ) -> CommitBatch {
        let version = Version { timestamp: Timestamp(timestamp), writer };
        let keys =
            keys.iter().enumerate().map(|(i, key)| WrittenKey::new(self.key(key), i % 2 == 0));
        let commit = Arc::new(Commit::new(version, keys.collect(), "conformance".into()));
        let values = commit.keys.iter().map(|w| format!("{name} wrote {}", w.key).into());
        let fast_ballot = commit.version.writer.is_first();
        CommitBatch { values: values.collect(), commit, fast_ballot, guards: None }
    }

    async fn commit(&self, batch: &CommitBatch) -> Outcome {
        self.store.commit(batch.clone()).await.expect("commit")
    }

    async fn outcome(&self, id: &TransactionId) -> Option<Outcome> {
        self.store.outcome(id).await.expect("outcome")
    }

    async fn page(&self, position: &LogPosition) -> LogPage {
        self.store.commits_since(position, LogScope::All).await.expect("commits_since")
    }

    async fn assert_readable(&self, batch: &CommitBatch) {
        let versions = versions_of(batch);
        let found = self.store.versions(&versions).await.expect("versions");
        let written: Vec<_> = batch.values.iter().cloned().map(Some).collect();
        assert!(found == written, "the store must return the values of {:?}", batch.commit.version);
    }

    /// This run's commits after a position, and the position after them.
    async fn log(&self, mut position: LogPosition) -> (Vec<Arc<Commit>>, LogPosition) {
        let mut commits = Vec::new();
        loop {
            let page = self.page(&position).await;
            commits.extend(page.commits.into_iter().filter(|c| self.is_own(&c.version.writer)));
            assert!(
                page.end || page.next != position,
                "a page that is not the last one advances the position"
            );
            position = page.next;
            if page.end {
                if self.store.profile().log_repeats_commits {
                    let mut seen = BTreeSet::new();
                    commits.retain(|commit| seen.insert(commit.version.clone()));
                }
                self.order(&mut commits);
                return (commits, position);
            }
        }
    }

    /// Like [`Self::log`], for logs that may repeat commits or list collected commits. Returns each commit of `of`
    /// once, without the collected ones.
    async fn live_log(&self, position: LogPosition, of: &[&CommitBatch]) -> Vec<Arc<Commit>> {
        let mut commits = self.log(position).await.0;
        if self.store.profile().log_repeats_commits {
            commits.retain(|commit| of.iter().any(|batch| batch.commit == *commit));
            let mut live = Vec::new();
            for commit in commits {
                let outcome = self.outcome(&commit.version.writer.transaction_id()).await;
                if outcome == Some(Outcome::Committed(commit.clone())) {
                    live.push(commit);
                }
            }
            return live;
        }
        commits
    }

    /// Sorts the commits by version if the log has no defined order.
    fn order(&self, commits: &mut [Arc<Commit>]) {
        if !self.store.profile().log_is_in_order {
            commits.sort_by(|a, b| a.version.cmp(&b.version));
        }
    }

    fn is_own(&self, writer: &AttemptId) -> bool {
        writer.as_str().starts_with(&format!("{}-", self.run))
    }

    async fn end_of_log(&self) -> LogPosition {
        self.log(LogPosition::default()).await.1
    }
}

fn versions_of(batch: &CommitBatch) -> Vec<(Key, Version)> {
    let version = &batch.commit.version;
    let keys = batch.commit.keys.iter();
    keys.map(|written| (written.key.clone(), version.clone())).collect()
}

fn committed(batch: &CommitBatch) -> Outcome {
    Outcome::Committed(batch.commit.clone())
}

async fn a_commit_is_read_back(on: &StoreUnderTest) {
    let start = on.end_of_log().await;
    let batch = on.batch("read-back", 1_790_000_000_000_000_001, &["a", "b", "c"]);
    let id = batch.commit.version.writer.transaction_id();
    assert_eq!(on.outcome(&id).await, None, "an id has no outcome before its commit");
    assert_eq!(on.commit(&batch).await, committed(&batch));
    assert_eq!(on.outcome(&id).await, Some(committed(&batch)));
    on.assert_readable(&batch).await;
    let (log, end) = on.log(start).await;
    assert_eq!(
        log,
        std::slice::from_ref(&batch.commit),
        "the log holds the commit, flags included"
    );
    let (log, _) = on.log(end).await;
    assert!(log.is_empty(), "the log lists no commit twice");
}

async fn the_first_outcome_wins(on: &StoreUnderTest) {
    let start = on.end_of_log().await;
    let first = on.batch("contended/é.1", 20, &["x"]);
    let second = on.batch("contended/é.2", 30, &["x", "y"]);
    assert_eq!(on.commit(&first).await, committed(&first));
    let answer = on.commit(&second).await;
    assert_eq!(answer, committed(&first), "a later attempt receives the outcome of the first one");
    let id = second.commit.version.writer.transaction_id();
    assert_eq!(on.outcome(&id).await, Some(committed(&first)));
    assert_eq!(
        on.log(start).await.0,
        std::slice::from_ref(&first.commit),
        "the loser is not in the log"
    );
    assert_eq!(
        on.store.settle_aborted(&id).await,
        Ok(committed(&first)),
        "a committed id cannot be settled as aborted"
    );
    on.assert_readable(&first).await;
}

async fn settling_an_id_decides_it(on: &StoreUnderTest) {
    let start = on.end_of_log().await;
    let batch = on.batch("settled|~", 40, &["s"]);
    let id = batch.commit.version.writer.transaction_id();
    assert_eq!(on.store.settle_aborted(&id).await, Ok(Outcome::Aborted));
    assert_eq!(
        on.store.settle_aborted(&id).await,
        Ok(Outcome::Aborted),
        "settling an id again returns the same outcome"
    );
    assert_eq!(on.outcome(&id).await, Some(Outcome::Aborted));
    assert_eq!(on.commit(&batch).await, Outcome::Aborted, "an aborted id cannot commit");
    assert_eq!(on.outcome(&id).await, Some(Outcome::Aborted));
    assert!(on.log(start).await.0.is_empty(), "the log holds commits only");
}

async fn repeating_a_commit_changes_nothing(on: &StoreUnderTest) {
    let start = on.end_of_log().await;
    let batch = on.batch("repeated", 50, &["r1", "r2"]);
    for _ in 0..3 {
        assert_eq!(on.commit(&batch).await, committed(&batch));
    }
    let (first, second) = tokio::join!(on.commit(&batch), on.commit(&batch));
    assert_eq!((first, second), (committed(&batch), committed(&batch)));
    assert_eq!(on.log(start).await.0, std::slice::from_ref(&batch.commit), "one log entry");
    on.assert_readable(&batch).await;
}

/// Each process commits an attempt at every id and also settles every id as aborted, all at the same time.
async fn processes_that_decide_the_same_ids_agree(on: &[StoreUnderTest]) {
    const IDS: usize = 20;
    let mut starts = Vec::new();
    for on in on {
        starts.push(on.end_of_log().await);
    }
    let mut tasks = JoinSet::new();
    for (id, (number, on)) in (0..IDS).flat_map(|id| on.iter().enumerate().map(move |on| (id, on)))
    {
        let batch = on.batch(&format!("shared-{id}.{number}"), 60, &[&format!("shared-{id}")]);
        let base = batch.commit.version.writer.transaction_id();
        let (store, id) = (on.store.clone(), base.clone());
        tasks.spawn(async move {
            let outcome = confirmed(|| store.commit(batch.clone())).await;
            (id, outcome)
        });
        let store = on.store.clone();
        tasks.spawn(async move {
            let outcome = confirmed(|| store.settle_aborted(&base)).await;
            (base, outcome)
        });
    }
    let mut outcomes = BTreeMap::new();
    for (base, outcome) in tasks.join_all().await {
        let agreed = outcomes.entry(base.clone()).or_insert_with(|| outcome.clone());
        assert_eq!(*agreed, outcome, "all processes must receive the same outcome of {base}");
    }
    for (on, start) in on.iter().zip(starts) {
        let (log, _) = on.log(start).await;
        for (base, outcome) in &outcomes {
            assert_eq!(on.outcome(base).await.as_ref(), Some(outcome), "{base}");
            let logged = log.iter().find(|commit| commit.version.writer.transaction_id() == *base);
            match outcome {
                Outcome::Committed(commit) => {
                    assert_eq!(
                        logged,
                        Some(commit),
                        "the log contains every commit that a process has received as an outcome"
                    );
                    let wanted = [(commit.keys[0].key.clone(), commit.version.clone())];
                    let found = on.store.versions(&wanted).await.expect("versions");
                    assert!(found[0].is_some(), "{commit:?} is readable everywhere");
                }
                Outcome::Aborted => assert_eq!(logged, None, "{base} was aborted"),
            }
        }
    }
}

/// Repeats a call until the store confirms it: processes that decide the same id can disturb each other.
async fn confirmed<F: Future<Output = Result<Outcome, StorageError>>>(
    ask: impl Fn() -> F,
) -> Outcome {
    loop {
        match ask().await {
            Err(StorageError::Unconfirmed(_)) => tokio::task::yield_now().await,
            answer => return answer.expect("an outcome"),
        }
    }
}

/// Commits several attempts at each id and settles the same ids as aborted, all at the same time.
async fn commits_and_settlements_that_race_agree(on: &StoreUnderTest) {
    const IDS: usize = 40;
    const ATTEMPTS: u64 = 3;
    let start = on.end_of_log().await;
    let mut tasks = JoinSet::new();
    for id in 0..IDS {
        for attempt in 0..ATTEMPTS {
            let batch = on.batch(&format!("race-{id}.{attempt}"), 60 + attempt, &["r", "s"]);
            let store = on.store.clone();
            tasks.spawn(async move {
                let base = batch.commit.version.writer.transaction_id();
                (base, confirmed(|| store.commit(batch.clone())).await)
            });
        }
        let store = on.store.clone();
        let base = on.attempt(&format!("race-{id}")).transaction_id();
        tasks.spawn(async move {
            let outcome = confirmed(|| store.settle_aborted(&base)).await;
            (base, outcome)
        });
    }
    let mut outcomes = BTreeMap::new();
    for (base, outcome) in tasks.join_all().await {
        let agreed = outcomes.entry(base.clone()).or_insert_with(|| outcome.clone());
        assert_eq!(*agreed, outcome, "all callers must receive the same outcome of {base}");
    }
    let mut expected = BTreeSet::new();
    for (base, outcome) in outcomes {
        assert_eq!(on.outcome(&base).await.as_ref(), Some(&outcome), "{base} keeps its outcome");
        if let Outcome::Committed(commit) = outcome {
            expected.insert(commit.version.clone());
        }
    }
    let (log, _) = on.log(start).await;
    let logged: BTreeSet<_> = log.iter().map(|commit| commit.version.clone()).collect();
    assert_eq!(logged.len(), log.len(), "no commit is logged twice");
    assert_eq!(logged, expected, "the log holds the commits that won, and no others");
}

async fn the_log_is_read_once_and_in_order(on: &StoreUnderTest) {
    const COMMITS: u64 = 1500;
    let start = on.end_of_log().await;
    let mut written = Vec::new();
    for n in 0..COMMITS {
        // Timestamps decrease here: the log is ordered by the time of writing, not by timestamp.
        let batch = on.batch(&format!("log-{n}"), COMMITS - n, &[&format!("logged-{n}")]);
        on.commit(&batch).await;
        written.push(batch.commit);
    }
    let (log, end) = on.log(start.clone()).await;
    on.order(&mut written);
    assert!(log == written, "the log must list each commit once, in the order of writing");
    let first = on.page(&start).await;
    let again = on.page(&start).await;
    assert!(
        first.commits == again.commits,
        "reading the same position twice returns the same page"
    );
    let last = on.batch("log-last", 1, &["k"]);
    on.commit(&last).await;
    assert_eq!(on.log(end).await.0, [last.commit], "a position stays valid after further commits");
}

/// Reads the log while other tasks write it: the reader must receive every commit.
async fn the_log_loses_nothing_under_concurrent_commits(on: &StoreUnderTest) {
    const WRITERS: usize = 8;
    const COMMITS: usize = 25;
    let mut position = on.end_of_log().await;
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let batches: Vec<_> =
            (0..COMMITS).map(|n| on.batch(&format!("follow-{writer}-{n}"), 1, &["f"])).collect();
        let store = on.store.clone();
        writers.spawn(async move {
            for batch in batches {
                store.commit(batch).await.expect("commit");
            }
        });
    }
    let mut seen = Vec::new();
    while seen.len() < WRITERS * COMMITS {
        let was_done = writers.is_empty();
        let (commits, next) = on.log(position).await;
        position = next;
        for commit in commits {
            let wanted = [(on.key("f"), commit.version.clone())];
            let found = on.store.versions(&wanted).await.expect("versions");
            assert!(found[0].is_some(), "a commit in the log has its versions");
            seen.push(commit.version.writer.clone());
        }
        assert!(
            !was_done || seen.len() == WRITERS * COMMITS,
            "only {} of {} commits appeared in the log",
            seen.len(),
            WRITERS * COMMITS
        );
        if let Some(done) = writers.try_join_next() {
            done.expect("a writer");
        }
    }
    let distinct: BTreeSet<_> = seen.iter().collect();
    assert_eq!(distinct.len(), seen.len(), "the log lists no commit twice");
    while writers.join_next().await.is_some() {}
}

async fn unusual_keys_and_values_are_kept(on: &StoreUnderTest) {
    const LARGE_BYTES: usize = 8 << 20;
    let empty = on.batch("empty", 70, &[]);
    assert_eq!(on.commit(&empty).await, committed(&empty), "a batch may be empty");

    let fill = KEY_BYTES_MAX - on.key("").as_str().len();
    let (longest, longest_but_one) = ("k".repeat(fill), "é".repeat(fill / 2));
    let names = [
        "/",
        "//a//",
        "a/1/b",
        "data/x/1/y",
        "line\nbreak\r\n",
        "\0",
        "%2F",
        "*?[",
        "ключ 🔑",
        " ",
        "a\u{301}",
        "á",
        &longest,
        &longest_but_one,
    ];
    let mut batch = on.batch("unusual", u64::MAX / 2, &names);
    assert_eq!(batch.values.len(), names.len());
    batch.values[0] = Bytes::new();
    batch.values[1] = (0..LARGE_BYTES).map(|i| (i * i / 7) as u8).collect();
    batch.values[2] = Bytes::from_static(&[0, 0xff, b'\n', 0]);
    assert_eq!(on.commit(&batch).await, committed(&batch));
    on.assert_readable(&batch).await;
    let id = batch.commit.version.writer.transaction_id();
    assert_eq!(on.outcome(&id).await, Some(committed(&batch)));
}

/// Transaction ids that look like attempts at each other, or like parts of the names of stored objects.
async fn unusual_ids_are_told_apart(on: &StoreUnderTest) {
    let (long, longer) = ("k".repeat(200), "k".repeat(201));
    let (wide, wider) = ("é".repeat(100), "é".repeat(101));
    let odd = [
        "odd",
        "ODD",
        "odd.1",
        "odd.2",
        "odd=2E1",
        "odd.",
        "odd/",
        "odd~1",
        "odd|1",
        "{odd}",
        "*",
        "?",
        "[a]",
        "..",
        " ",
        "\0",
        "%2E",
        "line\nbreak",
        "ключ 🔑",
        "a\u{301}",
        "á",
        "o=1",
        &long,
        &longer,
        &wide,
        &wider,
    ];
    let start = on.end_of_log().await;
    let batch = |(number, id): (usize, &&str)| {
        let (writer, key) = (on.attempt_at(id, "1"), format!("odd/{number}"));
        on.batch_of(writer, &format!("odd {number}"), 75, &[&key])
    };
    let batches: Vec<_> = odd.iter().enumerate().map(batch).collect();
    for (number, batch) in batches.iter().enumerate() {
        let id = batch.commit.version.writer.transaction_id();
        assert_eq!(on.outcome(&id).await, None, "{:?} is an id of its own", odd[number]);
        // Every second commit is settled as aborted first and must not take effect.
        let expected = match number % 2 {
            0 => committed(batch),
            _ => on.store.settle_aborted(&id).await.expect("settle_aborted"),
        };
        assert_eq!(on.commit(batch).await, expected);
    }
    for (number, batch) in batches.iter().enumerate() {
        let expected = if number % 2 == 0 { committed(batch) } else { Outcome::Aborted };
        let found = on.outcome(&batch.commit.version.writer.transaction_id()).await;
        assert_eq!(found, Some(expected), "the outcome of {:?}", odd[number]);
        if number % 2 == 0 {
            on.assert_readable(batch).await;
        }
    }
    let committed: Vec<_> = batches.iter().step_by(2).collect();
    let mut logged = on.live_log(start, &committed).await;
    let mut expected: Vec<_> = committed.iter().map(|batch| batch.commit.clone()).collect();
    for commits in [&mut logged, &mut expected] {
        commits.sort_by(|one, other| one.version.cmp(&other.version));
    }
    assert_eq!(logged, expected, "the log contains each commit that took effect");
}

async fn what_is_missing_is_none(on: &StoreUnderTest) {
    let batch = on.batch("present", 80, &["p"]);
    on.commit(&batch).await;
    let (key, there) = versions_of(&batch).remove(0);
    let at = |timestamp, writer: &str| Version {
        timestamp: Timestamp(timestamp),
        writer: on.attempt(writer),
    };
    let wanted = [
        (key.clone(), at(81, "present")),
        (key.clone(), at(80, "absent")),
        (key, there.clone()),
        (on.key("absent"), there.clone()),
        // A backend that builds its names carelessly would confuse this version with the existing one.
        (on.key("p/80"), there),
    ];
    let found = on.store.versions(&wanted).await.expect("versions");
    let value = batch.values[0].clone();
    assert_eq!(found, [None, None, Some(value), None, None]);
    assert_eq!(on.store.versions(&[]).await, Ok(vec![]));
    assert_eq!(on.outcome(&on.attempt("absent").transaction_id()).await, None);
}

async fn a_batch_that_does_not_fit_together_is_refused(on: &StoreUnderTest) {
    let mut batch = on.batch("unfit", 90, &["u", "v"]);
    batch.values.pop();
    let id = batch.commit.version.writer.transaction_id();
    assert!(on.store.commit(batch).await.is_err(), "two keys, one value");
    assert_eq!(on.outcome(&id).await, None, "a refused batch leaves no outcome");
}

async fn heads_are_the_newest_commits(on: &StoreUnderTest) {
    let at = 1_790_000_000_000_000_300;
    let both = on.batch("head-both", at, &["head/k", "head/l"]);
    let newer = on.batch("head-newer", at + 20, &["head/k"]);
    let late =
        on.batch("head-late", at + 10, &["head/k", "head/k/17", "head/k/1790000000000000330/x"]);
    let keys = ["head/k", "head/l", "head/k/17", "head/none"].map(|key| on.key(key));
    for batch in [&both, &newer, &late] {
        on.commit(batch).await;
        let latest_versions: Vec<_> =
            batch.commit.keys.iter().map(|w| (w.key.clone(), batch.commit.clone())).collect();
        on.store.set_latest_versions(&latest_versions).await.expect("set_latest_versions");
    }
    let expected = [Some(newer.commit), Some(both.commit), Some(late.commit), None];
    assert_eq!(
        on.store.latest_versions(&keys).await.expect("latest_versions"),
        expected,
        "the latest versions of {keys:?}"
    );
    assert!(on.store.latest_versions(&[]).await.expect("latest_versions").is_empty());
}

/// A time in the year 2001, in nanoseconds since the Unix epoch: nothing else in the store is so old. Each run has its
/// own 10 ms.
fn long_ago(on: &StoreUnderTest) -> u64 {
    1_000_000_000_000_000_000 + on.run % 1_000_000 * 10_000_000
}

/// A commit without keys makes only an outcome durable.
async fn a_commit_without_keys_is_an_outcome(on: &StoreUnderTest) {
    let start = on.end_of_log().await;
    let batch = on.batch("nothing", 1_790_000_000_000_000_500, &[]);
    let id = batch.commit.version.writer.transaction_id();
    for _ in 0..2 {
        assert_eq!(on.commit(&batch).await, committed(&batch));
        assert_eq!(on.outcome(&id).await, Some(committed(&batch)));
        assert_eq!(on.store.settle_aborted(&id).await, Ok(committed(&batch)));
    }
    let settled = on.batch("nothing-settled", 1_790_000_000_000_000_501, &[]);
    let id = settled.commit.version.writer.transaction_id();
    assert_eq!(on.store.settle_aborted(&id).await, Ok(Outcome::Aborted));
    assert_eq!(on.commit(&settled).await, Outcome::Aborted);
    // The log may omit commits without keys, and readers of the log must not fail because of them.
    assert!(
        on.log(start)
            .await
            .0
            .iter()
            .all(|commit| commit.version.writer != settled.commit.version.writer)
    );
}

async fn the_newest_published_value_stays(on: &StoreUnderTest) {
    let key = on.key("plain");
    let keys = [key.clone(), on.key("never published")];
    let plain = || on.store.plain_values(&keys);
    assert_eq!(plain().await, Ok(vec![None, None]));
    let at = 1_790_000_000_000_000_000;
    for timestamp in [at, at + 2, at + 1, at + 2] {
        let batch = on.batch(&format!("published-{timestamp}"), timestamp, &["plain"]);
        on.commit(&batch).await;
        let published = on.store.publish(&key, &batch.commit.version, &batch.values[0]);
        published.await.expect("publish");
    }
    let newest = on.batch(&format!("published-{}", at + 2), at + 2, &["plain"]).values.remove(0);
    let found = plain().await.expect("plain_values");
    let value = found[0].as_ref().expect("a published value");
    assert_eq!(
        (value.timestamp, &value.value),
        (at + 2, &newest),
        "the newest published value stays"
    );
    assert!(value.published, "a published value is marked as published");
    assert_eq!(found[1], None);
}
