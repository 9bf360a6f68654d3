//! The logs of sidecars that are gone are retired, also if their owners return.

use super::garbage::{FAR, assert_readable, garbage, sweep};
use super::held::generated;
use super::*;
use crate::log::registration::REGISTERED_AGAIN_EACH;
use crate::log::retire::{self, Stage};
use aft_storage::remains;

type Store = Arc<AnnaStore>;

const MS: u64 = 1_000_000;
const EXPIRES: Timestamp = Timestamp(9_000 * MS);

async fn node(kv: &Arc<Objects>, name: &str) -> Store {
    let store = open_with(kv, AnnaOptions { bucket_entries: 4, ..options(name, "1") }).await;
    store.maintain().await.unwrap();
    store
}

/// Takes back a node's declaration that it survives a retirement, which release 0.7.0 does not make.
pub(super) fn forbid_retirement(kv: &Objects, store: &AnnaStore) {
    kv.map.lock().remove(&store.name.may_be_retired()).unwrap();
}

async fn older_node(kv: &Arc<Objects>, name: &str) -> Store {
    let store = node(kv, name).await;
    forbid_retirement(kv, &store);
    store
}

async fn commit(store: &Store, batch: &CommitBatch) {
    assert_eq!(store.commit(batch.clone()).await, Ok(Outcome::Committed(batch.commit.clone())));
    store.publish_commit(batch).await.unwrap();
}

async fn commit_all(store: &Store, batches: impl Iterator<Item = CommitBatch>) -> Vec<CommitBatch> {
    let batches: Vec<_> = batches.collect();
    for batch in &batches {
        commit(store, batch).await;
    }
    batches
}

/// A commit of one future. `expires` is its expiry.
fn future(number: u64, expires: Timestamp) -> CommitBatch {
    let key = match expires {
        Timestamp::NEVER => format!("{number:08}-0000-8af7-8000-000000000000"),
        _ => format!("aft-future-1000-{number}"),
    };
    let keys = vec![WrittenKey { expires, ..WrittenKey::new(Key::parse(&key).unwrap(), true) }];
    let batch = generated(number);
    let commit = Commit::new(batch.commit.version.clone(), keys, "127.0.0.1".into());
    CommitBatch { commit: Arc::new(commit), ..batch }
}

/// A sidecar that follows the logs of the others.
struct Follower {
    store: Store,
    position: LogPosition,
    seen: Vec<Arc<Commit>>,
}

impl Follower {
    async fn new(kv: &Arc<Objects>, name: &str) -> Self {
        Self { store: node(kv, name).await, position: LogPosition::default(), seen: Vec::new() }
    }

    async fn scan(&mut self) {
        loop {
            let page = self.store.commits_since(&self.position, LogScope::Others).await.unwrap();
            self.seen.extend(page.commits);
            self.position = page.next;
            if page.end {
                return;
            }
        }
    }

    async fn reads_of_scan(&mut self, kv: &Objects) -> usize {
        self.scan().await;
        kv.gets.lock().clear();
        self.scan().await;
        kv.gets.lock().len()
    }

    /// One sweep without a scan. Only the logs of `of` are in its share.
    async fn sweep(&self, of: &str, before: u64) -> Result<(), StorageError> {
        let mut shares = (0..1_009).map(|part| aft_storage::Share { part, of: 1_009 });
        let share = shares.find(|share| share.has(of)).unwrap();
        let sweep = Sweep { share, orphans_before: Timestamp(FAR), ..sweep(before, 0) };
        while !self.store.sweep(&sweep).await?.end {}
        Ok(())
    }

    /// Scans and sweeps for long enough to retire the logs of a silent node, but not to empty them.
    async fn retire(&mut self, node: &str) {
        for _ in 0..2 {
            self.scan().await;
            self.scan().await;
            self.sweep(node, 0).await.unwrap();
        }
    }

    async fn retire_and_empty(&mut self, node: &str) {
        self.retire(node).await;
        self.sweep(node, 0).await.unwrap();
    }
}

async fn stage(kv: &Objects, node: &str) -> Stage {
    retire::stage(kv, &LogName { node: node.into(), incarnation: "1".into() }).await.unwrap()
}

async fn assert_readable_at_a_start(kv: &Arc<Objects>, batches: &[CommitBatch]) {
    assert_readable(&AnnaStore::open_to_read(kv.clone(), options("next", "1")), batches).await;
}

/// Number of writes of a node's log since the last call.
fn log_writes(kv: &Objects, node: &str) -> usize {
    let prefix = format!("aft~l~{node}~");
    kv.puts.lock().drain(..).filter(|name| name.starts_with(&prefix)).count()
}

#[tokio::test]
async fn a_past_node_costs_a_scan_one_read_however_it_has_ended() {
    let kv = Arc::new(Objects::default());
    let mut staying = Follower::new(&kv, "staying").await;
    let at_first = staying.reads_of_scan(&kv).await;
    let mut written = commit_all(&node(&kv, "crashed").await, (0..3).map(generated)).await;
    let older = older_node(&kv, "older").await;
    written.extend(commit_all(&older, (3..9).map(generated)).await);
    older.close().await;
    node(&kv, "restarted").await.close().await;
    open_as(&kv, "restarted", "2").await.recover_dead_logs(u64::MAX).await.unwrap();
    for past in ["crashed", "older", "restarted"] {
        staying.retire_and_empty(past).await;
        assert_eq!(stage(&kv, past).await, Stage::Emptied, "{past}");
    }
    assert_eq!(staying.reads_of_scan(&kv).await, at_first + 3);
    assert_readable_at_a_start(&kv, &written).await;
}

#[tokio::test]
async fn the_log_of_a_paused_older_sidecar_stays_in_use() {
    let kv = Arc::new(Objects::default());
    let mut staying = Follower::new(&kv, "staying").await;
    let (older, newer) = (older_node(&kv, "older").await, node(&kv, "newer").await);
    let mut written = commit_all(&older, (0..6).map(generated)).await;
    staying.retire_and_empty("older").await;
    staying.retire_and_empty("newer").await;
    assert!(!crate::outcomes::held::is_sealed(&*kv, &older.log().name).await.unwrap());
    assert_eq!(stage(&kv, "newer").await, Stage::Emptied);

    written.extend(commit_all(&older, (6..8).map(generated)).await);
    written.extend(commit_all(&newer, (8..10).map(generated)).await);
    assert_eq!(older.log().name, older.name);
    staying.scan().await;
    assert!(written.iter().all(|batch| staying.seen.contains(&batch.commit)));
    assert_readable_at_a_start(&kv, &written).await;
}

#[tokio::test]
async fn an_owner_that_was_only_slow_commits_in_a_new_log() {
    let large = Bytes::from(vec![7; 100_000]);
    let named = batch("named", 9 * MS, &[("named", "v".into())]);
    for late in [generated(5), named, batch("large", 9 * MS, &[("large", large)])] {
        for is_emptied in [false, true] {
            let kv = Arc::new(Objects::default());
            let mut staying = Follower::new(&kv, "staying").await;
            let slow = node(&kv, "slow").await;
            let mut written = commit_all(&slow, (0..2).map(generated)).await;
            staying.retire("slow").await;
            if is_emptied {
                staying.sweep("slow", 0).await.unwrap();
            }
            staying.reads_of_scan(&kv).await;

            commit(&slow, &late).await;
            staying.scan().await;
            assert!(staying.seen.contains(&late.commit));
            staying.sweep("slow", 0).await.unwrap();
            assert_eq!(stage(&kv, "slow").await, Stage::Emptied);
            written.push(late.clone());
            assert_readable(&slow, &written).await;
            assert_readable_at_a_start(&kv, &written).await;

            // The new log holds outcomes again.
            commit(&slow, &generated(6)).await;
            assert!(slow.log().holder(&generated(6).commit.version.writer).is_some());
        }
    }
}

#[tokio::test]
async fn a_slow_owner_acknowledges_nothing_until_its_new_log_is_registered() {
    for late in [generated(5), batch("named", 9 * MS, &[("named", "v".into())])] {
        let kv = Arc::new(Objects::default());
        let mut staying = Follower::new(&kv, "staying").await;
        let slow = node(&kv, "slow").await;
        staying.retire_and_empty("slow").await;
        *kv.refused.lock() = Some("aft~n~");
        let answer = slow.commit(late.clone()).await;
        assert!(matches!(answer, Err(StorageError::Unconfirmed(_))), "{answer:?}");
        *kv.refused.lock() = None;
        commit(&slow, &late).await;
        assert_readable_at_a_start(&kv, &[late]).await;
    }
}

#[tokio::test]
async fn an_idle_owner_notices_its_retirement_even_if_the_seal_is_lost() {
    let kv = Arc::new(Objects::default());
    let mut staying = Follower::new(&kv, "staying").await;
    let slow = node(&kv, "slow").await;
    commit(&slow, &generated(0)).await;
    staying.retire_and_empty("slow").await;
    kv.map.lock().remove(&slow.name.seal());
    for _ in 0..REGISTERED_AGAIN_EACH {
        slow.maintain().await.unwrap();
    }
    assert_ne!(slow.log().name, slow.name);
}

#[tokio::test]
async fn a_node_whose_log_is_retired_moves_nothing_into_that_log() {
    let kv = Arc::new(Objects::default());
    let mut slow = Follower::new(&kv, "slow").await;
    let mut staying = Follower::new(&kv, "staying").await;
    let written = commit_all(&node(&kv, "gone").await, (0..6).map(generated)).await;
    slow.retire("gone").await;
    staying.retire_and_empty("slow").await;
    slow.sweep("gone", 0).await.unwrap_err();
    assert_readable_at_a_start(&kv, &written).await;
}

#[tokio::test]
async fn a_successor_whose_log_is_retired_keeps_the_log_of_its_predecessor() {
    let kv = Arc::new(Objects::default());
    let written = commit_all(&node(&kv, "one").await, (0..6).map(generated)).await;
    let slow = open_as(&kv, "one", "2").await;
    slow.maintain().await.unwrap();
    retire::advance(&*kv, &slow.name, Stage::Emptied).await.unwrap();
    slow.recover_dead_logs(u64::MAX).await.unwrap_err();
    assert_readable_at_a_start(&kv, &written).await;
    slow.recover_dead_logs(u64::MAX).await.unwrap();
    assert_readable_at_a_start(&kv, &written).await;
}

#[tokio::test]
async fn a_second_node_finishes_a_retirement_and_all_outcomes_stay() {
    for prefix in ["aft~l~first", "aft~f~", "aft~l~gone", "aft~d~first", "aft~e~", "aft~s~"] {
        let kv = Arc::new(Objects::default());
        let gone = node(&kv, "gone").await;
        let all = commit_all(&gone, (0..60).map(generated)).await;
        for (old, new) in all.iter().zip(&all[10..]) {
            gone.collect(&garbage(old, new)).await.unwrap();
        }
        let mut first = Follower::new(&kv, "first").await;
        first.retire("gone").await;
        *kv.refused.lock() = Some(prefix);
        first.sweep("gone", 0).await.unwrap_err();
        *kv.refused.lock() = None;
        assert_readable_at_a_start(&kv, &all[50..]).await;

        let second = Follower::new(&kv, "second").await;
        second.sweep("gone", 0).await.unwrap();
        assert_eq!(stage(&kv, "gone").await, Stage::Emptied, "{prefix}");
        assert_readable_at_a_start(&kv, &all[50..]).await;
        let asking = node(&kv, "asking").await;
        for old in &all[..50] {
            let id = old.commit.version.writer.transaction_id();
            assert_eq!(asking.settle_aborted(&id).await, Ok(remains::of(&old.commit)), "{prefix}");
        }
    }
}

#[tokio::test]
async fn no_scan_misses_a_log_that_has_come_and_gone_since_the_last_one() {
    let kv = Arc::new(Objects::default());
    let mut mover = Follower::new(&kv, "mover").await;
    let mut other = Follower::new(&kv, "other").await;
    mover.scan().await;
    other.scan().await;
    let brief = node(&kv, "brief").await;
    commit(&brief, &generated(0)).await;
    brief.close().await;
    for _ in 0..2 {
        mover.sweep("brief", 0).await.unwrap();
    }
    assert_eq!(stage(&kv, "brief").await, Stage::Emptied);
    for follower in [&mut mover, &mut other] {
        follower.scan().await;
        assert!(follower.seen.contains(&generated(0).commit));
    }
}

#[tokio::test]
async fn futures_stay_in_a_retired_log_that_costs_a_scan_one_read() {
    for expires in [EXPIRES, Timestamp::NEVER] {
        let kv = Arc::new(Objects::default());
        let mut staying = Follower::new(&kv, "staying").await;
        let at_first = staying.reads_of_scan(&kv).await;
        let futures = (0..101).map(|number| future(number, expires));
        let written = commit_all(&node(&kv, "gone").await, futures).await;
        staying.retire_and_empty("gone").await;
        assert_eq!(log_writes(&kv, "staying"), 0);
        assert_eq!(staying.reads_of_scan(&kv).await, at_first + 1);
        assert_readable(&staying.store, &written).await;
        assert_readable_at_a_start(&kv, &written).await;
    }
}

#[tokio::test]
async fn expired_futures_leave_a_retired_log_without_a_copy() {
    let kv = Arc::new(Objects::default());
    let mut staying = Follower::new(&kv, "staying").await;
    let futures = (0..100).map(|number| future(number, Timestamp(EXPIRES.0 + number / 40)));
    let written = commit_all(&node(&kv, "gone").await, futures).await;
    staying.retire("gone").await;
    for (passed, left) in [(1, 60), (2, 20), (3, 0)] {
        staying.sweep("gone", EXPIRES.0 + passed).await.unwrap();
        assert_eq!(log(&staying.store).await.len(), left);
    }
    assert_eq!(stage(&kv, "gone").await, Stage::Emptied);
    assert_eq!(log_writes(&kv, "staying"), 0);
    let first = &written[0].commit;
    assert_eq!(staying.store.plain_values(&[first.keys[0].key.clone()]).await, Ok(vec![None]));
    let id = first.version.writer.transaction_id();
    assert_eq!(node(&kv, "asking").await.outcome(&id).await, Ok(Some(remains::of(first))));
}

#[tokio::test]
async fn a_few_futures_do_not_keep_a_log_of_other_commits_in_place() {
    let kv = Arc::new(Objects::default());
    let mut staying = Follower::new(&kv, "staying").await;
    let futures = (0..8).map(|number| future(number, Timestamp::NEVER));
    let written = commit_all(&node(&kv, "gone").await, futures.chain((8..40).map(generated))).await;
    staying.retire_and_empty("gone").await;
    assert_eq!(stage(&kv, "gone").await, Stage::Emptied);
    assert_readable_at_a_start(&kv, &written).await;
}

#[tokio::test]
async fn a_reader_relies_on_a_retirement_only_when_a_quorum_has_it() {
    let kv = Arc::new(Objects::default());
    kv.has_quorum.store(true, Ordering::Relaxed);
    let owner = node(&kv, "slow").await;
    commit(&owner, &generated(1)).await;
    let mut reader = Follower::new(&kv, "reader").await;
    retire::advance(&*kv, &owner.name, Stage::Retired).await.unwrap();

    *kv.refused.lock() = Some("");
    let refused = reader.store.commits_since(&reader.position, LogScope::Others).await;
    assert!(refused.is_err());

    *kv.refused.lock() = None;
    kv.puts.lock().clear();
    reader.scan().await;
    assert!(kv.puts.lock().contains(&owner.name.seal()));
}
