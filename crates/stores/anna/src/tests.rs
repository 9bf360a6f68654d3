//! Tests of the backend on a map in memory, for an Anna that works correctly. The simulator tests the behaviour with
//! faults. `tests/stores/anna/storage_anna.rs` tests the real protocol.

use std::collections::BTreeMap;

mod accesses;
mod adoption;
mod cache_reports;
mod claim_races;
mod contest;
mod damage;
mod futures;
mod garbage;
mod held;
mod initial_values;
mod isolation;
mod large_commits;
mod look_ahead;
mod losses;
mod newer_format;
mod published;
mod registration;
mod retirement;
mod silent_replica;
mod sweeps;

use super::*;
use aft_core::{AttemptId, Timestamp, WrittenKey};
use aft_storage::conformance;
use aft_wire::{KeyValuePair, TransactionRecord, TransactionStatus};
use prost::Message;

/// A store of objects in memory that merges writes as Anna does.
#[derive(Default)]
struct Objects {
    map: Mutex<Map>,
    /// The store refuses writes of names with this prefix.
    refused: Mutex<Option<&'static str>>,
    /// The store performs writes of names with this prefix, but does not confirm them. With an empty prefix, a replica is dead.
    unconfirmed: Mutex<Option<&'static str>>,
    /// Only a silent replica has the names with this prefix.
    hidden: Mutex<Option<&'static str>>,
    /// Whether readers must write a commit back to a quorum.
    has_quorum: AtomicBool,
    puts: Mutex<Vec<String>>,
    gets: Mutex<Vec<String>>,
    factors: look_ahead::Factors,
}

#[async_trait]
impl KeyValue for Objects {
    async fn get(&self, key: &str) -> Result<Option<Lattice>, StorageError> {
        self.factors.trip(key).await?;
        self.gets.lock().push(key.to_owned());
        let is_hidden = self.hidden.lock().is_some_and(|prefix| key.starts_with(prefix));
        Ok(read(&self.map.lock(), key).filter(|_| !is_hidden))
    }

    async fn get_from_all(&self, key: &str) -> Result<Option<Lattice>, StorageError> {
        if self.hidden.lock().is_some() {
            return Err(StorageError::Unconfirmed("a replica is silent".into()));
        }
        self.get(key).await
    }

    async fn get_or_deletion(&self, key: &str) -> Result<Option<Lattice>, StorageError> {
        let found = self.get(key).await?;
        Ok(found.or_else(|| self.map.lock().get(key).cloned()))
    }

    async fn put(&self, key: &str, value: Lattice) -> Result<(), StorageError> {
        self.factors.trip(key).await?;
        if self.refused.lock().is_some_and(|prefix| key.starts_with(prefix)) {
            return Err(StorageError::Refused("told to".into()));
        }
        self.puts.lock().push(key.to_owned());
        merge(&mut self.map.lock(), key, value)?;
        match self.unconfirmed.lock().is_some_and(|prefix| key.starts_with(prefix)) {
            true => Err(StorageError::Unconfirmed("told to".into())),
            false => Ok(()),
        }
    }

    fn put_detached(&self, key: &str, value: Lattice) {
        merge(&mut self.map.lock(), key, value).unwrap();
    }

    fn needs_write_back(&self) -> bool {
        self.has_quorum.load(Ordering::Relaxed)
    }

    fn is_read_only(&self) -> bool {
        *self.unconfirmed.lock() == Some("")
    }
}

type Map = BTreeMap<String, Lattice>;

fn read(map: &Map, key: &str) -> Option<Lattice> {
    let is_nothing =
        |lattice: &&Lattice| matches!(lattice, Lattice::Lww { value, .. } if value.is_empty());
    map.get(key).filter(|lattice| !is_nothing(lattice)).cloned()
}

fn merge(map: &mut Map, key: &str, value: Lattice) -> Result<(), StorageError> {
    match (map.get_mut(key), value) {
        (None, value) => drop(map.insert(key.to_owned(), value)),
        (Some(Lattice::Set(there)), Lattice::Set(new)) => {
            there.extend(new);
            there.sort();
            there.dedup();
        }
        (Some(Lattice::Lww { timestamp: old, value }), Lattice::Lww { timestamp, value: new }) => {
            if timestamp >= *old {
                (*old, *value) = (timestamp, new);
            }
        }
        _ => return Err(StorageError::Refused("another lattice".into())),
    }
    Ok(())
}

async fn open(kv: &Arc<Objects>, incarnation: &str) -> Arc<AnnaStore> {
    open_as(kv, "127.0.0.1", incarnation).await
}

async fn open_as(kv: &Arc<Objects>, node: &str, incarnation: &str) -> Arc<AnnaStore> {
    open_with(kv, options(node, incarnation)).await
}

async fn open_with(kv: &Arc<Objects>, options: AnnaOptions) -> Arc<AnnaStore> {
    Arc::new(AnnaStore::open(kv.clone(), options).await.unwrap())
}

fn options(node: &str, incarnation: &str) -> AnnaOptions {
    AnnaOptions {
        node: node.into(),
        host: "127.0.0.1".into(),
        incarnation: incarnation.into(),
        publication: Publication::default(),
        write_delay_max: Duration::from_secs(1),
        ..AnnaOptions::default()
    }
}

fn batch(name: &str, timestamp: u64, writes: &[(&str, Bytes)]) -> CommitBatch {
    let version =
        Version { timestamp: Timestamp(timestamp), writer: AttemptId::parse(name).unwrap() };
    let keys = writes.iter().map(|(key, _)| WrittenKey::new(Key::parse(key).unwrap(), true));
    let commit = Arc::new(Commit::new(version, keys.collect(), "127.0.0.1".into()));
    let fast_ballot = commit.version.writer.is_first();
    CommitBatch {
        commit,
        values: writes.iter().map(|(_, value)| value.clone()).collect(),
        fast_ballot,
        guards: None,
    }
}

async fn publish(store: &AnnaStore, batch: &CommitBatch) {
    for (written, value) in batch.commit.keys.iter().zip(&batch.values) {
        store.publish(&written.key, &batch.commit.version, value).await.unwrap();
    }
}

async fn log(store: &AnnaStore) -> Vec<Arc<Commit>> {
    let (mut commits, mut position) = (Vec::new(), LogPosition::default());
    loop {
        let page = store.commits_since(&position, LogScope::All).await.unwrap();
        commits.extend(page.commits);
        position = page.next;
        if page.end {
            return commits;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn conforms() {
    let kv = Arc::new(Objects::default());
    let store = open(&kv, "1").await;
    conformance::run(store.clone(), 1).await;
    store.close().await;
    let again = open(&kv, "2").await;
    assert_eq!(again.profile().write_delay_max, None, "the previous incarnation shut down cleanly");
    again.recover_dead_logs(u64::MAX).await.unwrap();
    conformance::run(again, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn several_sidecars_conform() {
    let kv = Arc::new(Objects::default());
    let mut stores: Vec<Arc<dyn Storage>> = Vec::new();
    for node in ["n1", "n2", "n3"] {
        stores.push(open_as(&kv, node, "1").await);
    }
    conformance::run_together(stores, 1).await;
}

#[tokio::test]
async fn a_small_commit_is_two_writes() {
    let kv = Arc::new(Objects::default());
    let store = open(&kv, "1").await;
    // The first commit also begins a ring of names.
    store.commit(batch("first", 4, &[("k", Bytes::new())])).await.unwrap();
    kv.puts.lock().clear();
    let writes: Vec<_> = (0..16).map(|i| (format!("k{i}"), Bytes::from(vec![i; 4096]))).collect();
    let writes: Vec<_> = writes.iter().map(|(key, value)| (key.as_str(), value.clone())).collect();
    store.commit(batch("a", 5, &writes)).await.unwrap();
    let mut puts = kv.puts.lock().clone();
    puts.sort();
    assert_eq!(puts, ["aft~l~127.0.0.1~1~0", "aft~o~a"]);
}

#[tokio::test]
async fn a_commit_whose_outcome_was_not_written_is_refused_and_leaves_no_trace_in_the_log() {
    let kv = Arc::new(Objects::default());
    let store = open(&kv, "1").await;
    let large = Bytes::from(vec![7; 1 << 20]);
    for (attempt, prefix) in [("a.1", "aft~o~"), ("a.2", "aft~v~")] {
        *kv.refused.lock() = Some(prefix);
        let refused = store.commit(batch(attempt, 5, &[("k", large.clone())])).await;
        assert!(matches!(refused, Err(StorageError::Refused(_))), "{refused:?}");
        *kv.refused.lock() = None;
    }
    assert_eq!(log(&store).await, []);
    let third = batch("a.3", 6, &[("k", large)]);
    store.commit(third.clone()).await.unwrap();
    assert_eq!(log(&store).await, [third.commit]);
}

#[tokio::test]
async fn the_next_incarnation_takes_over_what_a_crash_left() {
    let kv = Arc::new(Objects::default());
    let store = open(&kv, "1").await;
    let value = Bytes::from_static(b"value");
    let large = Bytes::from(vec![7; 1 << 20]);
    // Three commits: one that is superseded, open and published; one that is live, open and not published; one that was
    // refused after its out-of-line value was written.
    let old = batch("old", 5, &[("k", value.clone())]);
    let new = batch("new", 6, &[("k", value.clone()), ("l", large.clone())]);
    store.commit(old.clone()).await.unwrap();
    publish(&store, &old).await;
    *kv.refused.lock() = Some("aft~o~");
    store.commit(batch("orphan", 7, &[("m", large.clone())])).await.unwrap_err();
    *kv.refused.lock() = None;
    store.commit(new.clone()).await.unwrap();
    drop(store);

    let next = open(&kv, "2").await;
    assert_eq!(
        next.profile().write_delay_max,
        Some(Duration::from_secs(1)),
        "the store notices the crash"
    );
    assert_eq!(log(&next).await, [old.commit.clone(), new.commit.clone()]);
    let late = next.recover_dead_logs(u64::MAX).await.unwrap();
    assert_eq!(
        late,
        std::slice::from_ref(&new.commit),
        "only the last commit was still marked open"
    );
    assert_eq!(
        log(&next).await,
        [old.commit, new.commit],
        "the superseded commit stays in a log, so that a sweep finds it"
    );
    let plain =
        next.plain_values(&[Key::parse("k").unwrap(), Key::parse("l").unwrap()]).await.unwrap();
    let plain: Vec<_> =
        plain.into_iter().map(|found| found.map(|f| (f.timestamp, f.value))).collect();
    assert_eq!(plain, [Some((6, value)), Some((6, large))], "the committed values are published");
    for name in ["aft~v~orphan~0", "aft~l~127.0.0.1~1~0"] {
        assert_eq!(kv.get(name).await.unwrap(), None, "{name} is deleted");
    }
}

#[tokio::test]
async fn many_commits_are_taken_over_once_also_if_that_was_interrupted() {
    let kv = Arc::new(Objects::default());
    let store = open(&kv, "1").await;
    let names: Vec<_> = (0..1_000).map(|n| format!("k{n}")).collect();
    for (n, name) in names.iter().enumerate() {
        let batch = batch(&format!("t{n}"), 5 + n as u64, &[(name, Bytes::from_static(b"v"))]);
        store.commit(batch).await.unwrap();
    }
    drop(store);
    let interrupted = open(&kv, "2").await;
    *kv.refused.lock() = Some("aft~g~");
    interrupted.recover_dead_logs(u64::MAX).await.unwrap_err();
    *kv.refused.lock() = None;
    drop(interrupted);
    let next = open(&kv, "3").await;
    next.recover_dead_logs(u64::MAX).await.unwrap();
    drop(next);
    let last = open(&kv, "4").await;
    assert_eq!(log(&last).await.len(), names.len());
}

#[tokio::test]
async fn a_commit_that_is_in_no_log_gets_into_one_before_anybody_is_told() {
    let kv = Arc::new(Objects::default());
    let store = open(&kv, "1").await;
    *kv.refused.lock() = Some("aft~l~");
    let batch = batch("a", 5, &[("k", Bytes::from_static(b"v"))]);
    let answer = store.commit(batch.clone()).await;
    assert!(matches!(answer, Err(StorageError::Unconfirmed(_))), "{answer:?}");
    *kv.refused.lock() = None;
    drop(store);
    let next = open(&kv, "2").await;
    assert_eq!(log(&next).await, []);
    let id = batch.commit.version.writer.transaction_id();
    assert_eq!(next.outcome(&id).await, Ok(Some(Outcome::Committed(batch.commit.clone()))));
    assert_eq!(log(&next).await, [batch.commit]);
}

#[tokio::test]
async fn an_attempt_whose_record_is_too_large_for_the_log_is_cleared_away_as_well() {
    let kv = Arc::new(Objects::default());
    let store = open(&kv, "1").await;
    let names: Vec<_> = (0..1_000).map(|n| format!("key{n:04}")).collect();
    let value = |n| Bytes::from(vec![7; if n == 900 { 1 << 20 } else { 1 }]);
    let values: Vec<_> =
        names.iter().enumerate().map(|(n, key)| (key.as_str(), value(n))).collect();
    *kv.refused.lock() = Some("aft~o~");
    store.commit(batch("many", 7, &values)).await.unwrap_err();
    *kv.refused.lock() = None;
    drop(store);
    assert!(kv.get("aft~v~many~900").await.unwrap().is_some());
    open(&kv, "2").await.recover_dead_logs(u64::MAX).await.unwrap();
    assert_eq!(kv.get("aft~v~many~900").await.unwrap(), None);
}

#[tokio::test]
async fn large_values_are_written_only_when_the_log_leads_to_them() {
    let kv = Arc::new(Objects::default());
    let store = open(&kv, "1").await;
    *kv.refused.lock() = Some("aft~l~");
    let batch = batch("a", 5, &[("k", vec![7; 1 << 20].into())]);
    store.commit(batch.clone()).await.unwrap_err();
    assert_eq!(
        kv.get("aft~v~a~0").await.unwrap(),
        None,
        "no value is written before its log entry is durable"
    );
    *kv.refused.lock() = None;
    store.commit(batch).await.unwrap();
    assert!(kv.get("aft~v~a~0").await.unwrap().is_some());
}

#[tokio::test]
async fn after_the_store_lost_everything_new_commits_are_found_again() {
    for before in [1, 2_000] {
        let kv = Arc::new(Objects::default());
        let store = open(&kv, "1").await;
        for n in 0..before {
            let batch = batch(&format!("t{n}"), 5 + n, &[("k", Bytes::from_static(b"v"))]);
            store.commit(batch.clone()).await.unwrap();
            publish(&store, &batch).await;
        }
        store.maintain().await.unwrap();
        kv.map.lock().clear();
        let after = batch("after", 10_000, &[("l", Bytes::from_static(b"v"))]);
        store.commit(after.clone()).await.unwrap();
        store.maintain().await.unwrap();
        drop(store);
        let next = open(&kv, "2").await;
        assert!(log(&next).await.contains(&after.commit), "after {before} commits");
        next.recover_dead_logs(u64::MAX).await.unwrap();
        assert!(log(&next).await.contains(&after.commit), "taken over");
    }
}

#[tokio::test]
async fn two_sidecars_of_one_name_are_told_so() {
    let kv = Arc::new(Objects::default());
    let first = open(&kv, "1").await;
    first.maintain().await.unwrap();
    let second = open(&kv, "2").await;
    second.maintain().await.unwrap();
    first.maintain().await.unwrap();
    for _ in 0..2 {
        let early = second.recover_dead_logs(u64::MAX).await;
        assert!(early.is_err(), "the log of a living sidecar is left alone");
    }
    let error = first.maintain().await.unwrap_err().to_string();
    assert!(error.contains("127.0.0.1") && error.contains("--port-offset"), "{error}");
    assert!(second.maintain().await.is_err());
    assert!(
        second.recover_dead_logs(u64::MAX).await.is_err(),
        "the log of a living sidecar is left alone"
    );
}

/// Stores objects as the original AFT does.
async fn store_as_original(
    kv: &Objects,
    key: &str,
    id: &str,
    timestamp: i64,
    status: TransactionStatus,
) {
    let put = |name: String, message: Vec<u8>| async move {
        kv.put(&name, Lattice::Lww { timestamp: 10, value: message.into() }).await.unwrap();
    };
    let pair = KeyValuePair {
        key: key.into(),
        value: format!("{id} wrote {key}").into(),
        tid: id.into(),
        timestamp,
        ..Default::default()
    };
    let version = format!("data/{key}/{timestamp}/{id}");
    let name = if key.contains("funcs") { version } else { key.to_owned() };
    put(name, pair.encode_to_vec()).await;
    if status == TransactionStatus::Committed {
        let record = TransactionRecord {
            id: id.into(),
            timestamp,
            status: status.into(),
            write_set: vec![key.into()],
            ..Default::default()
        };
        let name = format!("transactions/{id}-{timestamp}");
        put(name.clone(), record.encode_to_vec()).await;
        kv.put("Transactions", Lattice::Set(vec![name.into()])).await.unwrap();
    }
}

#[tokio::test]
async fn what_the_original_left_is_read() {
    use TransactionStatus::{Committed, Running};
    let kv = Arc::new(Objects::default());
    for (key, id, timestamp, status) in [
        ("a/b", "t1", 100, Committed),
        ("dirty", "t2", 101, Running),
        ("funcs:f", "t3", 102, Committed),
        ("funcs:f", "t4", 104, Committed),
        ("funcs:f", "t5", 103, Committed),
        ("funcs:g", "t6", 105, Running),
    ] {
        store_as_original(&kv, key, id, timestamp, status).await;
    }
    let store = open(&kv, "1").await;
    let keys = ["a/b", "dirty", "funcs:f", "funcs:g", "nothing"].map(|k| Key::parse(k).unwrap());
    let found = store.plain_values(&keys).await.unwrap();
    let values: Vec<_> = found.into_iter().map(|found| Some(found?.value)).collect();
    let expected = [Some("t1 wrote a/b"), None, Some("t4 wrote funcs:f"), None, None];
    assert_eq!(values, expected.map(|value| value.map(Bytes::from)));
}

#[tokio::test]
async fn reserved_names_do_not_stand_in_the_open() {
    let kv = Arc::new(Objects::default());
    let store = open(&kv, "1").await;
    for name in ["aft~nodes", "aft~o~x", "ANNA_METADATA|x"] {
        let batch = batch(&format!("w-{}", name.len()), 5, &[(name, Bytes::from_static(b"v"))]);
        store.commit(batch.clone()).await.unwrap();
        publish(&store, &batch).await;
        assert_eq!(store.plain_values(&[Key::parse(name).unwrap()]).await, Ok(vec![None]));
    }
    assert_eq!(log(&store).await.len(), 3);
    store.report_cached_keys(vec![Key::parse("k").unwrap()], 7).await.unwrap();
    let cached =
        store.plain_values(&[Key::parse("ANNA_METADATA|cache_ip|127.0.0.1").unwrap()]).await;
    assert!(cached.unwrap()[0].is_some(), "the sidecar reads Anna's own names");
}
