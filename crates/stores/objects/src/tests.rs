//! Damaged objects under several processes, and the memory of ended keys.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::Semaphore;

use crate::log::repair::FIRST_PAUSE;
use crate::memory::{MemoryService, OBJECTS, TABLE};
use crate::service::{Answer, Failure, ObjectService, Profile, Request};
use crate::{ObjectStore, inspect, names};
use aft_core::{AttemptId, Commit, Key, Outcome, Timestamp, Version, WrittenKey};
use aft_storage::runtime::{Runtime, Task, TokioRuntime};
use aft_storage::{
    CommitBatch, Garbage, LogPosition, LogScope, Share, Storage, Superseded, Sweep, codec,
};

/// The machine's runtime. A test can make the first pause of a repair pass at once.
#[derive(Debug, Default)]
struct Skipping(AtomicBool);

impl Runtime for Skipping {
    fn since_boot(&self) -> Duration {
        let skipped = if self.0.load(Ordering::SeqCst) { FIRST_PAUSE } else { Duration::ZERO };
        TokioRuntime.since_boot() + skipped
    }

    fn wall_ns(&self) -> u64 {
        TokioRuntime.wall_ns()
    }

    fn sleep(&self, time: Duration) -> Task {
        TokioRuntime.sleep(time)
    }

    fn spawn(&self, task: Task) {
        TokioRuntime.spawn(task);
    }
}

/// A connection on which each new outcome waits for a permit.
#[derive(Debug)]
struct Delayed {
    service: Arc<MemoryService>,
    outcomes: Semaphore,
}

#[async_trait]
impl ObjectService for Delayed {
    fn profile(&self) -> &Profile {
        self.service.profile()
    }

    async fn request(&self, request: &Request, limit: Duration) -> Result<Answer, Failure> {
        if matches!(request, Request::Create { name, .. } if name.starts_with(names::OUTCOMES)) {
            self.outcomes.acquire().await.unwrap().forget();
        }
        self.service.request(request, limit).await
    }
}

/// A connection that damages a segment before one of its requests.
#[derive(Debug)]
struct Damaging {
    service: Arc<MemoryService>,
    segment: String,
    before: usize,
    requests: AtomicUsize,
}

#[async_trait]
impl ObjectService for Damaging {
    fn profile(&self) -> &Profile {
        self.service.profile()
    }

    async fn request(&self, request: &Request, limit: Duration) -> Result<Answer, Failure> {
        if self.requests.fetch_add(1, Ordering::SeqCst) == self.before {
            inspect::damage_segment(&self.service, &self.segment, None);
        }
        self.service.request(request, limit).await
    }
}

fn key() -> Key {
    Key::parse("k").unwrap()
}

fn write(name: &str, timestamp: u64) -> CommitBatch {
    let writer = AttemptId::parse(name).unwrap();
    let version = Version { timestamp: Timestamp(timestamp), writer };
    let keys = vec![WrittenKey::new(key(), false)];
    let commit = Arc::new(Commit::new(version, keys, "".into()));
    CommitBatch {
        commit,
        values: vec![Bytes::from_static(b"value")],
        fast_ballot: true,
        guards: None,
    }
}

fn deletion() -> CommitBatch {
    let batch = write("deletion", 2);
    let ended = WrittenKey { expires: Timestamp(0), ..WrittenKey::new(key(), false) };
    let commit = Arc::new(Commit::new(batch.commit.version.clone(), vec![ended], "".into()));
    CommitBatch { commit, ..batch }
}

fn sweep_long_after() -> Sweep {
    let (long_after, never) = (Timestamp(10), Timestamp(0));
    Sweep {
        superseded_before: long_after,
        ended_before: long_after,
        outcomes_before: never,
        late_before: never,
        orphans_before: never,
        share: Share::ALL,
        entries_max: 100,
    }
}

async fn segment(service: &MemoryService) -> String {
    loop {
        if let Some(segment) = inspect::segments(service).pop() {
            return segment;
        }
        tokio::task::yield_now().await;
    }
}

/// The outcome lands after another process has appended the commits of the damaged segment to its log.
#[tokio::test]
async fn a_late_commit_of_a_damaged_segment_is_found() {
    for profile in [OBJECTS, TABLE] {
        let service = Arc::new(MemoryService::new(profile, 1000));
        let delayed = Delayed { service: service.clone(), outcomes: Semaphore::new(0) };
        let (delayed, clock) = (Arc::new(delayed), Arc::new(Skipping::default()));
        let writer = ObjectStore::new(delayed.clone(), Arc::new(TokioRuntime), 1, "writer");
        let reader = ObjectStore::new(service.clone(), clock.clone(), 2, "reader");
        let late = write("late", 1);
        let commit: Arc<Commit> = late.commit.clone();
        let committing = tokio::spawn(async move { writer.commit(late).await });
        inspect::damage_segment(&service, &segment(&service).await, None);
        assert_eq!(reader.latest_versions(&[key()]).await, Ok(vec![None]));

        delayed.outcomes.add_permits(1);
        assert_eq!(committing.await.unwrap(), Ok(Outcome::Committed(commit.clone())));
        clock.0.store(true, Ordering::SeqCst);
        reader.maintain().await.unwrap();
        while reader.latest_versions(&[key()]).await != Ok(vec![Some(commit.clone())]) {
            tokio::task::yield_now().await;
        }
        let another = ObjectStore::new(service, Arc::new(TokioRuntime), 3, "another");
        let page = another.commits_since(&LogPosition::default(), LogScope::Others).await.unwrap();
        assert_eq!(page.commits, [commit]);
    }
}

/// One process has stored the latest version of a key, and has forgotten it. Another process knows an older version only.
#[tokio::test]
async fn a_damaged_latest_version_is_not_replaced_by_an_older_one() {
    for profile in [OBJECTS, TABLE] {
        let service = Arc::new(MemoryService::new(profile, 1000));
        let open = |incarnation| {
            ObjectStore::new(service.clone(), Arc::new(TokioRuntime), incarnation, "node")
        };
        let (one, other) = (open(1), open(2));
        let (old, new) = (write("old", 1), write("new", 2));
        for batch in [&old, &new] {
            one.commit(batch.clone()).await.unwrap();
        }
        one.set_latest_versions(&[(key(), new.commit.clone())]).await.unwrap();
        let name = names::latest_version(&key());
        service.damage(&name, Bytes::from_static(b"\xff\xff"));
        other.set_latest_versions(&[(key(), old.commit)]).await.unwrap();
        assert_eq!(one.latest_versions(&[key()]).await, Ok(vec![Some(new.commit.clone())]));
        let stored = codec::decode_commit(service.get(&name).unwrap());
        assert_eq!(stored, Ok(new.commit), "the read has replaced the damaged object");
    }
}

/// The service has created a segment, its answer was lost, and the segment was damaged before the next try.
#[tokio::test]
async fn a_segment_that_was_damaged_between_two_tries_is_written_again() {
    for profile in [OBJECTS, TABLE] {
        let service = Arc::new(MemoryService::new(profile, 1000));
        let open = || ObjectStore::new(service.clone(), Arc::new(TokioRuntime), 1, "node");
        open().commit(write("first-try", 1)).await.unwrap();
        inspect::damage_segment(&service, &segment(&service).await, None);
        let again = write("second-try", 2);
        let committed = Ok(Outcome::Committed(again.commit.clone()));
        assert_eq!(open().commit(again).await, committed);
    }
}

/// The writer of the newer commit has died, and only its outcome has landed. No sweep knows the values of such a commit.
#[tokio::test]
async fn a_repair_does_not_show_a_commit_that_is_in_no_log() {
    for profile in [OBJECTS, TABLE] {
        let service = Arc::new(MemoryService::new(profile, 1000));
        let open = |incarnation| {
            ObjectStore::new(service.clone(), Arc::new(TokioRuntime), incarnation, "node")
        };
        open(1).commit(write("unlogged", 2)).await.unwrap();
        service.apply(&Request::Delete { name: segment(&service).await, tag: None }, 0);
        let logged = write("logged", 1);
        open(2).commit(logged.clone()).await.unwrap();
        inspect::damage_segment(&service, &segment(&service).await, None);
        assert_eq!(open(3).latest_versions(&[key()]).await, Ok(vec![Some(logged.commit)]));
    }
}

/// The segment of the deleted value is damaged before each request of the sweep in turn.
#[tokio::test]
async fn damage_during_a_sweep_brings_no_deleted_key_back() {
    let sweep = sweep_long_after();
    for profile in [OBJECTS, TABLE] {
        for before in 0.. {
            let service = Arc::new(MemoryService::new(profile.clone(), 1000));
            let open = |incarnation| {
                ObjectStore::new(service.clone(), Arc::new(TokioRuntime), incarnation, "node")
            };
            let (value, deletion) = (write("value", 1), deletion());
            open(1).commit(value.clone()).await.unwrap();
            let (segment, requests) = (segment(&service).await, AtomicUsize::new(0));
            open(2).commit(deletion).await.unwrap();

            let damaging =
                Arc::new(Damaging { service: service.clone(), segment, before, requests });
            let sweeper = ObjectStore::new(damaging.clone(), Arc::new(TokioRuntime), 3, "node");
            while !sweeper.sweep(&sweep).await.unwrap().end {}
            let latest = open(4).latest_versions(&[key()]).await.unwrap();
            assert_ne!(latest, [Some(value.commit)], "damage before request {before}");
            if damaging.requests.load(Ordering::SeqCst) <= before {
                assert_eq!(latest, [None], "without damage, the sweep forgets the key");
                break;
            }
        }
    }
}

/// When a commit that is in no log is found, relative to the later deletion of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Found {
    WhileTheDeletionIsStored,
    AfterTheKeyHasLeft,
    AfterTheKeyWasEvictedAndHasLeft,
}

/// The writer of the first commit has died, and only its outcome has landed.
#[tokio::test]
async fn a_commit_that_was_in_no_log_brings_no_deleted_key_back() {
    use Found::{AfterTheKeyHasLeft, AfterTheKeyWasEvictedAndHasLeft, WhileTheDeletionIsStored};
    let times = [WhileTheDeletionIsStored, AfterTheKeyHasLeft, AfterTheKeyWasEvictedAndHasLeft];
    for (profile, found) in times.into_iter().flat_map(|found| [(OBJECTS, found), (TABLE, found)]) {
        let service = Arc::new(MemoryService::new(profile, 1000));
        let open = |incarnation| {
            ObjectStore::new(service.clone(), Arc::new(TokioRuntime), incarnation, "node")
        };
        let (mut unlogged, other) = (write("unlogged", 1), Key::parse("other").unwrap());
        let keys = [key(), other.clone()].map(|key| WrittenKey::new(key, false));
        let version = unlogged.commit.version.clone();
        unlogged.commit = Arc::new(Commit::new(version.clone(), keys.into(), "".into()));
        unlogged.values.push(Bytes::from_static(b"stays"));
        open(1).commit(unlogged.clone()).await.unwrap();
        service.apply(&Request::Delete { name: segment(&service).await, tag: None }, 0);
        let (store, deletion) = (open(2), deletion());
        store.commit(deletion.clone()).await.unwrap();
        if found == AfterTheKeyWasEvictedAndHasLeft {
            store.set_latest_versions(&[(key(), deletion.commit)]).await.unwrap();
        }
        if found == WhileTheDeletionIsStored {
            store.outcome(&version.writer.transaction_id()).await.unwrap();
        } else {
            while !store.sweep(&sweep_long_after()).await.unwrap().end {}
            assert_eq!(open(3).latest_versions(&[key()]).await, Ok(vec![None]), "{found:?}");
        }
        let (reader, keys) = (open(4), [key(), other]);
        assert_eq!(reader.latest_versions(&keys[1..]).await, Ok(vec![Some(unlogged.commit)]));
        let values = reader.versions(&keys.map(|key| (key, version.clone()))).await;
        assert_eq!(values, Ok(vec![None, Some(Bytes::from_static(b"stays"))]), "{found:?}");
    }
}

#[tokio::test]
async fn the_mark_of_a_deletion_goes_when_all_shares_were_swept() {
    let service = Arc::new(MemoryService::new(OBJECTS, 1000));
    let store = ObjectStore::new(service.clone(), Arc::new(TokioRuntime), 1, "node");
    store.commit(deletion()).await.unwrap();
    while !store.sweep(&sweep_long_after()).await.unwrap().end {}
    let later = Timestamp(u64::MAX / 2);
    for (parts, marks) in [([0, 0, 0], 1), ([1, 0, 1], 0)] {
        for part in parts {
            let share = Share { part, of: 2 };
            let sweep = Sweep {
                superseded_before: later,
                outcomes_before: later,
                share,
                ..sweep_long_after()
            };
            while !store.sweep(&sweep).await.unwrap().end {}
        }
        assert_eq!(service.names(names::DELETION_MARKS).len(), marks);
    }
}

/// The process that collected the commit died before it removed the entry, which is the last one of a dead writer.
#[tokio::test]
async fn the_open_entry_of_a_collected_commit_leaves_the_log() {
    for profile in [OBJECTS, TABLE] {
        let service = Arc::new(MemoryService::new(profile, 1000));
        let open = |incarnation| {
            ObjectStore::new(service.clone(), Arc::new(TokioRuntime), incarnation, "node")
        };
        let collected = write("collected", 1);
        open(1).commit(collected.clone()).await.unwrap();
        let name = segment(&service).await;
        let get = Request::Get { names: vec![name.clone()], is_consistent: true };
        let Answer::Objects { found, .. } = service.apply(&get, 0) else { panic!("no objects") };
        let gone = Superseded { commit: collected.commit, keys: vec![key()], deletes_record: true };
        open(2).collect(&Garbage { superseded: vec![gone], newest: Vec::new() }).await.unwrap();
        service.apply(&Request::Create { name, bytes: found[0].bytes.clone() }, 0);
        let store = open(3);
        assert_eq!(store.usage().await.unwrap().log_entries, 1);
        while !store.sweep(&sweep_long_after()).await.unwrap().end {}
        assert_eq!(store.usage().await.unwrap().log_entries, 0);
    }
}

/// A commit of one key, whose value ends at `expires`.
fn write_until(key: &Key, name: &str, timestamp: u64, expires: Timestamp) -> CommitBatch {
    let batch = write(name, timestamp);
    let written = WrittenKey { expires, ..WrittenKey::new(key.clone(), false) };
    let commit = Arc::new(Commit::new(batch.commit.version.clone(), vec![written], "".into()));
    CommitBatch { commit, ..batch }
}

fn ended_in_memory(store: &ObjectStore) -> usize {
    store.engine.latest_versions.ended_beyond(0, Timestamp(1000), usize::MAX).len()
}

#[tokio::test]
async fn memory_keeps_no_commit_of_a_version_that_ends() {
    for profile in [OBJECTS, TABLE] {
        let service = Arc::new(MemoryService::new(profile, 1000));
        let store = ObjectStore::new(service.clone(), Arc::new(TokioRuntime), 1, "node");
        let (value, deletion) = (write("value", 1), deletion());
        for batch in [&value, &deletion] {
            store.commit(batch.clone()).await.unwrap();
        }
        store.maintain().await.unwrap();
        assert_eq!(Arc::strong_count(&value.commit), 1);
        assert_eq!(Arc::strong_count(&deletion.commit), 1);
        assert!(service.names(names::LATEST_VERSIONS).is_empty(), "few keys cost no write");
        assert_eq!(store.latest_versions(&[key()]).await, Ok(vec![Some(deletion.commit)]));
    }
}

/// Each key was evicted with an older value, which must not come back.
#[tokio::test]
async fn ended_keys_beyond_the_limit_move_to_the_store() {
    for profile in [OBJECTS, TABLE] {
        let service = Arc::new(MemoryService::new(profile, 1000));
        let open = |incarnation| {
            ObjectStore::new(service.clone(), Arc::new(TokioRuntime), incarnation, "node")
        };
        let store = open(1);
        let keys: Vec<_> = (0..5).map(|n| Key::parse(&format!("k{n}")).unwrap()).collect();
        let mut latest = Vec::new();
        for key in &keys {
            let old = write_until(key, &format!("old-{key}"), 1, Timestamp::NEVER);
            store.commit(old.clone()).await.unwrap();
            store.set_latest_versions(&[(key.clone(), old.commit)]).await.unwrap();
            let expired = write_until(key, &format!("expired-{key}"), 2, Timestamp(3));
            store.commit(expired.clone()).await.unwrap();
            latest.push(Some(expired.commit));
        }
        let living = write_until(&key(), "living", 2, Timestamp(u64::MAX / 4));
        store.commit(living).await.unwrap();
        assert_eq!(ended_in_memory(&store), 5);

        store.engine.store_ended_beyond(2).await.unwrap();
        assert_eq!(ended_in_memory(&store), 2, "a value that has not expired does not count");
        assert_eq!(store.latest_versions(&keys).await, Ok(latest));

        let sweeper = open(2);
        while !sweeper.sweep(&sweep_long_after()).await.unwrap().end {}
        store.maintain().await.unwrap();
        assert_eq!(ended_in_memory(&store), 0);
        assert_eq!(store.latest_versions(&keys).await, Ok(vec![None; 5]));
    }
}

#[tokio::test]
async fn the_logs_have_an_ending_version_whose_outcome_is_damaged() {
    let service = Arc::new(MemoryService::new(OBJECTS, 1000));
    let store = ObjectStore::new(service.clone(), Arc::new(TokioRuntime), 1, "node");
    let deletion = deletion();
    store.commit(deletion.clone()).await.unwrap();
    let outcome = names::outcome(&deletion.commit.version.writer.transaction_id());
    service.damage(&outcome, Bytes::from_static(b"\xff\xff"));
    assert_eq!(store.latest_versions(&[key()]).await, Ok(vec![Some(deletion.commit)]));
}
