//! A commit to old keys meets no name that is new to Anna.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use super::garbage::garbage;
use super::*;

const MS: u64 = 1_000_000;
/// Polls after which each request that can start without an answer has started.
const POLLS_PER_TRIP: usize = 8;

/// The names that Anna has served, and a clock that counts trips.
#[derive(Default)]
pub(super) struct Factors {
    served: Mutex<BTreeSet<String>>,
    /// Whether new names get no answer, as while a storage node is dead.
    are_lost: AtomicBool,
    /// `None` unless a test counts trips.
    clock: Mutex<Option<u64>>,
}

impl Factors {
    /// Waits for one trip, and for two more if the name is new.
    pub(super) async fn trip(&self, name: &str) -> Result<(), StorageError> {
        let is_new = !self.served.lock().contains(name);
        if is_new && self.are_lost.load(Ordering::Relaxed) {
            return Err(StorageError::Unconfirmed(format!("no factor of {name}")));
        }
        let due = self.clock.lock().map(|now| now + if is_new { 3 } else { 1 });
        tokio::task::yield_now().await;
        while *self.clock.lock() < due {
            tokio::task::yield_now().await;
        }
        self.served.lock().insert(name.to_owned());
        Ok(())
    }

    /// Number of names that Anna keeps.
    pub(super) fn names(&self) -> usize {
        self.served.lock().len()
    }

    /// Runs an operation, and returns the number of trips that it has waited for. Call this outside of a runtime.
    pub(super) fn count<T>(&self, operation: impl Future<Output = T>) -> (T, u64) {
        let mut operation = pin!(operation);
        let mut context = Context::from_waker(Waker::noop());
        let mut trips = 0;
        loop {
            *self.clock.lock() = Some(trips);
            for _ in 0..POLLS_PER_TRIP {
                if let Poll::Ready(result) = operation.as_mut().poll(&mut context) {
                    return (result, trips);
                }
            }
            trips += 1;
        }
    }
}

/// A call of Cloudburst with a direct response, which puts 4 KB under one of ten keys.
fn call(number: u64) -> CommitBatch {
    let at = (number + 1) * MS;
    let writer = aft_core::IdSource::new(number).first_attempt(at);
    let key = format!("k{}", number % 10);
    let writes = [("_aft.cloudburst/answer", Bytes::new()), (&key, Bytes::from(vec![7; 4096]))];
    batch(writer.as_str(), at + 1, &writes)
}

fn with_old_keys() -> Arc<Objects> {
    let kv = Arc::new(Objects::default());
    kv.factors.served.lock().extend((0..10).map(|number| format!("k{number}")));
    kv
}

#[test]
fn a_commit_of_4_kb_takes_three_trips_once_its_key_was_published() {
    let kv = with_old_keys();
    let (store, _) = kv.factors.count(open(&kv, "1"));
    // The log outgrows two rings.
    for number in 0..1_000 {
        let (outcome, trips) = kv.factors.count(store.commit(call(number)));
        assert!(matches!(outcome, Ok(Outcome::Committed(_))), "{outcome:?}");
        // A process reads a plain key before it first overwrites it.
        assert_eq!(trips, if number < 10 { 4 } else { 3 }, "commit {number}");
        kv.factors.count(store.publish_commit(&call(number))).0.unwrap();
    }
    assert_eq!(store.log().chain.view().rings(), 4);
}

async fn commit_all(store: &AnnaStore, numbers: std::ops::Range<u64>) {
    for number in numbers {
        let outcome = store.commit(call(number)).await;
        assert!(matches!(outcome, Ok(Outcome::Committed(_))), "commit {number}: {outcome:?}");
        store.publish_commit(&call(number)).await.unwrap();
    }
}

#[tokio::test]
async fn a_log_without_new_names_takes_many_times_the_commits_that_fill_its_ring() {
    let kv = with_old_keys();
    let (store, reader) = (open(&kv, "1").await, open_as(&kv, "reader", "1").await);
    store.maintain().await.unwrap();
    log(&reader).await;

    kv.factors.are_lost.store(true, Ordering::Relaxed);
    // 512 of these commits fill the ring as a rule.
    commit_all(&store, 0..2_000).await;
    assert_eq!(log(&reader).await.len(), 2_000);

    kv.factors.are_lost.store(false, Ordering::Relaxed);
    store.maintain().await.unwrap();
    let before = store.log().current();
    commit_all(&store, 2_000..2_040).await;
    assert_eq!(store.log().current() - before, 10, "the buckets have their usual size again");
    assert_eq!(log(&reader).await.len(), 2_040);
}

#[tokio::test]
async fn garbage_is_collected_without_new_names() {
    let kv = Arc::new(Objects::default());
    let store = open(&kv, "1").await;
    store.maintain().await.unwrap();
    log(&store).await;
    let other = open_as(&kv, "other", "1").await;
    other.outcome(&super::held::generated(0).commit.version.writer.transaction_id()).await.unwrap();
    // 4,096 tombstones fill their ring as a rule.
    for number in 0..6_000 {
        kv.factors.are_lost.store(number >= 20, Ordering::Relaxed);
        let new = super::held::generated(number);
        store.commit(new.clone()).await.unwrap();
        store.publish_commit(&new).await.unwrap();
        if let Some(old) = number.checked_sub(10) {
            store.collect(&garbage(&super::held::generated(old), &new)).await.unwrap();
        }
    }
    kv.factors.are_lost.store(false, Ordering::Relaxed);
    for old in [0, 3_000, 5_500].map(super::held::generated) {
        let outcome = other.outcome(&old.commit.version.writer.transaction_id()).await;
        assert_eq!(outcome, Ok(Some(aft_storage::remains::of(&old.commit))));
    }
}

#[tokio::test]
async fn a_log_is_registered_only_when_anna_serves_all_its_names() {
    let kv = with_old_keys();
    let healthy = open_as(&kv, "healthy", "1").await;
    open(&kv, "1").await.maintain().await.unwrap();
    kv.factors.served.lock().insert("aft~r~l~127.0.0.1~2".into());
    kv.factors.are_lost.store(true, Ordering::Relaxed);
    let restarted = open(&kv, "2").await;
    assert!(restarted.commit_refusal().is_some_and(|why| why.contains("new commit log")));
    assert_eq!(restarted.commit_obstacle(), restarted.commit_refusal());
    assert_eq!(log(&healthy).await, []);

    kv.factors.are_lost.store(false, Ordering::Relaxed);
    restarted.maintain().await.unwrap();
    assert_eq!(restarted.commit_refusal(), None);
    commit_all(&restarted, 0..1).await;
    assert_eq!(log(&healthy).await.len(), 1);
}

#[tokio::test]
async fn a_log_whose_registration_is_unconfirmed_is_an_obstacle_but_not_for_a_reader() {
    let kv = Arc::new(Objects::default());
    *kv.unconfirmed.lock() = Some("aft~n~");
    let store = open(&kv, "1").await;
    assert!(store.commit_obstacle().is_some_and(|why| why.contains("registration")));
    assert_eq!(AnnaStore::open_to_read(kv.clone(), options("reader", "")).commit_refusal(), None);

    *kv.unconfirmed.lock() = None;
    store.maintain().await.unwrap();
    assert_eq!(store.commit_obstacle(), None);
}
