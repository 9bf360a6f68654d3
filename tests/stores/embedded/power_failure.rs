//! The real engine on a disk that loses its power, fails to sync, or is full.
//!
//! A process commits to a store while `recorder.c` records its system calls. The tests repeat the record on a simulated
//! disk, and let the power fail after random steps. The store must open what is left of its directory. It must hold all
//! that the process had acknowledged or read until then, and no part of a transaction. The next process starts with what
//! one of the failures left. So power failures during recovery are covered, too.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;

use aft_core::{AttemptId, Commit, Outcome};
use aft_sim::disk::Disk;
use aft_storage::{Garbage, Storage, Superseded};
use aft_store_embedded::{EmbeddedStore, OpenError};
use fastrand::Rng;

use super::record::{Record, Step};
use super::{batch, commit, directory, log, whole_commits};

const DIRECTORY: &str = "AFT_TEST_POWER_DIRECTORY";
const ROUND: &str = "AFT_TEST_POWER_ROUND";
const VALUE_BYTES: &str = "AFT_TEST_POWER_VALUE_BYTES";

const COMMITTERS: usize = 3;
const COMMITS: usize = 8;

/// Not a test of its own: the process that the tests record.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "started by the tests of power failures"]
async fn commit_while_recorded() {
    let Ok(directory) = std::env::var(DIRECTORY) else {
        return;
    };
    let round = std::env::var(ROUND).unwrap();
    let value_bytes = std::env::var(VALUE_BYTES).unwrap().parse().unwrap();
    for run in 0..2 {
        let store = Arc::new(open_in_the_end(Path::new(&directory)));
        for commit in log(&store).await {
            println!("committed {}", commit.version.writer);
        }
        let committers = (0..COMMITTERS).map(|committer| {
            let name = format!("{round}-{run}-{committer}");
            tokio::spawn(commit_some(store.clone(), name, value_bytes))
        });
        for committer in committers.collect::<Vec<_>>() {
            committer.await.unwrap();
        }
        store.close().await;
    }
}

/// Opens the store again until the disk works, as a supervisor does.
fn open_in_the_end(path: &Path) -> EmbeddedStore {
    loop {
        match EmbeddedStore::open(path, Default::default()) {
            Ok(store) => return store,
            Err(OpenError::Io { .. }) => {}
            Err(error) => panic!("{error}"),
        }
    }
}

/// Commits, aborts, and collects what was superseded. Says so as soon as the store has confirmed it.
async fn commit_some(store: Arc<EmbeddedStore>, name: String, value_bytes: usize) {
    let mut previous: Option<Arc<Commit>> = None;
    for n in 0..COMMITS {
        let name = format!("{name}-{n}");
        let sent = batch(&name, 1 + n % 3, if n % 4 == 0 { value_bytes } else { 100 });
        commit(&store, &sent).await.unwrap();
        println!("committed {name}");
        if n % 3 == 0 {
            let aborted = AttemptId::parse(&format!("{name}-aborted")).unwrap();
            if store.settle_aborted(&aborted.transaction_id()).await == Ok(Outcome::Aborted) {
                println!("aborted {aborted}");
            }
        }
        if let Some(commit) = previous.replace(sent.commit) {
            println!("superseded {}", commit.version.writer);
            let keys = commit.keys.iter().map(|written| written.key.clone()).collect();
            let superseded = vec![Superseded { commit, keys, deletes_record: true }];
            // A failure leaves garbage for the next sweep.
            let _ = store.collect(&Garbage { superseded, newest: Vec::new() }).await;
        }
    }
}

/// What processes have learned from the store. It must stay true.
#[derive(Debug, Clone, Default)]
struct Told {
    committed: BTreeSet<String>,
    /// Commits whose versions may be deleted.
    superseded: BTreeSet<String>,
    aborted: BTreeSet<String>,
}

impl Told {
    fn hear(&mut self, output: &str) {
        for line in output.lines() {
            match line.split_once(' ') {
                Some(("committed", name)) => self.committed.insert(name.to_owned()),
                Some(("superseded", name)) => self.superseded.insert(name.to_owned()),
                Some(("aborted", name)) => self.aborted.insert(name.to_owned()),
                _ => false,
            };
        }
    }

    /// Compares a store with what was told. Returns the first difference.
    async fn compare(&self, store: &EmbeddedStore) -> Result<(), String> {
        let found = whole_commits(store).await;
        let needed = self.committed.difference(&self.superseded);
        if let Some(lost) = needed.into_iter().find(|name| !found.contains(*name)) {
            return Err(format!("{lost} is not in the log"));
        }
        let outcomes = self.committed.iter().map(|name| (name, true));
        for (name, is_committed) in outcomes.chain(self.aborted.iter().map(|name| (name, false))) {
            let id = AttemptId::parse(name).unwrap().transaction_id();
            let outcome = store.outcome(&id).await.map_err(|error| error.to_string())?;
            if outcome.as_ref().map(|outcome| *outcome != Outcome::Aborted) != Some(is_committed) {
                return Err(format!("{name} has the outcome {outcome:?}"));
            }
        }
        Ok(())
    }
}

/// Processes that use one store after another.
struct History {
    disk: Disk,
    told: Told,
    rounds: usize,
    rng: Rng,
    /// Number of times that each complaint was heard.
    complaints: BTreeMap<String, usize>,
}

impl History {
    fn new(seed: u64) -> Self {
        Self {
            disk: Disk::default(),
            told: Told::default(),
            rounds: 0,
            rng: Rng::with_seed(seed),
            complaints: BTreeMap::new(),
        }
    }

    /// Runs a process, and lets the power fail at random moments. The next process finds what one of the failures left.
    fn round(&mut self, value_bytes: usize, failures: usize, fails: &str) {
        let record = self.record(value_bytes, fails);
        let steps = record.steps();
        let mut moments: Vec<_> = (0..failures).map(|_| self.rng.usize(..=steps)).collect();
        moments.sort_unstable();
        let goes_on_at = self.rng.usize(..failures);
        let (mut replay, mut step, mut told) =
            (record.replay(self.disk.clone()), 0, self.told.clone());
        for (n, moment) in moments.into_iter().enumerate() {
            while step < moment {
                if let Some(Step::Output(output)) = replay.step() {
                    told.hear(&output);
                }
                step += 1;
            }
            let left = replay.disk.after_power_failure(&mut self.rng);
            if let Err(complaint) = check(&left, &told) {
                println!("round {}, step {step} of {steps}: {complaint}", self.rounds);
                *self.complaints.entry(complaint).or_default() += 1;
            } else if n <= goes_on_at {
                (self.disk, self.told) = (left, told.clone());
            }
        }
        self.rounds += 1;
    }

    fn record(&self, value_bytes: usize, fails: &str) -> Record {
        let place = directory();
        let (data, record) = (place.path().join("data"), place.path().join("record"));
        std::fs::create_dir(&data).unwrap();
        self.disk.export(&data).unwrap();
        let name = "storage_embedded::power_failure::commit_while_recorded";
        let status = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", name, "--ignored", "--nocapture"])
            .env(DIRECTORY, &data)
            .env(ROUND, self.rounds.to_string())
            .env(VALUE_BYTES, value_bytes.to_string())
            .env("LD_PRELOAD", recorder(place.path()))
            .env("AFT_DISK_ROOT", data.canonicalize().unwrap())
            .env("AFT_DISK_RECORD", &record)
            .env("AFT_DISK_FAILS", fails)
            .stdout(Stdio::null())
            .status();
        assert!(status.unwrap().success());
        Record::read(&record)
    }
}

/// Compiles the library that records system calls.
fn recorder(place: &Path) -> std::path::PathBuf {
    let library = place.join("recorder.so");
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stores/embedded/recorder.c");
    let mut compiler = Command::new("cc");
    compiler.args(["-Wall", "-Werror", "-O1", "-shared", "-fPIC", "-o"]).arg(&library).arg(source);
    assert!(compiler.status().unwrap().success());
    library
}

/// Opens what a power failure left.
fn check(left: &Disk, told: &Told) -> Result<(), String> {
    let dir = tempfile::tempdir_in("/dev/shm").unwrap_or_else(|_| directory());
    left.export(dir.path()).unwrap();
    let store = EmbeddedStore::open(dir.path(), Default::default());
    let store =
        store.map_err(|error| error.to_string().replace(&*dir.path().to_string_lossy(), ""))?;
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(told.compare(&store))
}

#[test]
fn what_was_told_survives_power_failures() {
    let mut history = History::new(1);
    for _ in 0..4 {
        history.round(20_000, 25, "");
    }
    assert_eq!(history.complaints, BTreeMap::new());
}

/// The file system does not keep the name of a synced file before its folder is synced. Values are so small that they have
/// no files of their own: the engine does not sync the folder of these files.
#[test]
fn what_was_told_survives_power_failures_where_names_need_a_sync() {
    let mut history = History::new(4);
    history.disk = Disk::posix();
    for _ in 0..4 {
        history.round(100, 25, "");
    }
    assert_eq!(history.complaints, BTreeMap::new());
}

#[test]
fn what_was_told_survives_power_failures_after_failed_syncs() {
    let mut history = History::new(2);
    for _ in 0..4 {
        let (first, count) = (history.rng.u32(0..150), history.rng.u32(1..6));
        history.round(20_000, 15, &format!("sync {first} {count}"));
    }
    assert_eq!(history.complaints, BTreeMap::new());
}

#[test]
fn what_was_told_survives_power_failures_on_a_full_disk() {
    let mut history = History::new(3);
    for _ in 0..4 {
        let (first, count) = (history.rng.u32(0..600), history.rng.u32(1..6));
        history.round(20_000, 15, &format!("space {first} {count}"));
    }
    assert_eq!(history.complaints, BTreeMap::new());
}
