//! Commits that claim their keys.

use super::*;
use aft_storage::Guards;
use aft_storage::runtime::Task;

const MS: u64 = 1_000_000;

/// A clock that each pause advances, so that no test waits. It also ticks at each reading.
#[derive(Debug, Default)]
pub(super) struct SkippingClock(Mutex<Duration>);

impl Runtime for SkippingClock {
    fn since_boot(&self) -> Duration {
        let now = &mut *self.0.lock();
        *now += Duration::from_millis(1);
        *now
    }

    fn wall_ns(&self) -> u64 {
        0
    }

    fn sleep(&self, time: Duration) -> Task {
        *self.0.lock() += time;
        Box::pin(async move {
            for _ in 0..16 * time.as_millis().min(16) {
                tokio::task::yield_now().await;
            }
        })
    }

    fn spawn(&self, task: Task) {
        tokio::spawn(task);
    }
}

#[derive(Default)]
struct Rig {
    kv: Arc<Objects>,
    clock: Arc<SkippingClock>,
}

impl Rig {
    async fn try_open(&self, node: &str) -> Result<AnnaStore, StorageError> {
        let options = AnnaOptions { isolation: Some(self.clock.clone()), ..options(node, "2") };
        AnnaStore::open(self.kv.clone(), options).await
    }

    async fn open(&self, node: &str) -> AnnaStore {
        self.try_open(node).await.unwrap()
    }
}

/// A commit under a generated id. It has read the keys in `read` as `before` has written them.
fn guarded(
    number: u64,
    written: &[&str],
    read: &[&str],
    before: Option<&CommitBatch>,
) -> CommitBatch {
    let at = (number + 1) * MS;
    let writer = aft_core::IdSource::new(number).first_attempt(at);
    let writes: Vec<_> = written.iter().map(|key| (*key, Bytes::new())).collect();
    let guard = |key: &&str| {
        let key = Key::parse(key).unwrap();
        let writer = before.filter(|before| before.commit.written(&key).is_some());
        (key, writer.map(|before| before.commit.version.clone()))
    };
    let mut keys: Vec<_> = read.iter().map(guard).collect();
    keys.sort();
    let guards = Some(Box::new(Guards { keys, ..Guards::default() }));
    CommitBatch { guards, ..batch(writer.as_str(), at + 1, &writes) }
}

pub(super) fn update(number: u64, before: Option<&CommitBatch>) -> CommitBatch {
    guarded(number, &["k"], &["k"], before)
}

fn committed(batch: &CommitBatch) -> Result<Outcome, StorageError> {
    Ok(Outcome::Committed(batch.commit.clone()))
}

fn conflict(with: &CommitBatch) -> Result<Outcome, StorageError> {
    Err(StorageError::Conflict(vec![with.commit.clone()]))
}

async fn commit(store: &AnnaStore, batch: CommitBatch) -> CommitBatch {
    assert_eq!(store.commit(batch.clone()).await, committed(&batch));
    batch
}

#[tokio::test(flavor = "multi_thread")]
async fn sidecars_with_claims_conform() {
    let kv = Arc::new(Objects::default());
    let mut stores: Vec<Arc<dyn Storage>> = Vec::new();
    for node in ["n1", "n2", "n3"] {
        let isolation = Some(Arc::new(aft_storage::runtime::TokioRuntime) as _);
        stores.push(open_with(&kv, AnnaOptions { isolation, ..options(node, "1") }).await);
    }
    conformance::run(stores[0].clone(), 1).await;
    conformance::run_together(stores, 2).await;
}

#[test]
fn a_guarded_call_takes_seven_trips_also_after_the_commit_of_another_sidecar() {
    let rig = Rig::default();
    let factors = &rig.kv.factors;
    let stores = ["a", "b"].map(|node| factors.count(rig.open(node)).0);
    let keys: Vec<_> = (0..6).map(|number| format!("k{number}")).collect();
    let read: Vec<_> = keys.iter().map(String::as_str).collect();
    let written = [&["_aft.cloudburst/answer"], &read[..4]].concat();
    let mut before = None;
    for (number, store) in (0..20).zip(stores.iter().cycle()) {
        let call = guarded(number, &written, &read, before.as_ref());
        let (outcome, trips) = factors.count(store.commit(call.clone()));
        assert_eq!(outcome, committed(&call));
        // The names of the first call are new, and each sidecar reads a plain key before it first overwrites it.
        assert!(number < 2 || trips == 7, "call {number} takes {trips} trips");
        before = Some(call);
    }
}

#[tokio::test]
async fn conflicts_retries_and_readers_take_no_new_names() {
    let rig = Rig::default();
    let (first, second) = (rig.open("a").await, rig.open("b").await);
    let mut latest = commit(&first, update(0, None)).await;
    let mut names = None;
    for round in 1..30 {
        let winner = commit(&first, update(10 * round, Some(&latest))).await;
        let loser = update(10 * round + 1, Some(&latest));
        assert_eq!(second.commit(loser.clone()).await, conflict(&winner));
        let id = loser.commit.version.writer.transaction_id();
        assert_eq!(second.outcome(&id).await, Ok(None));
        let retry = batch(&format!("{id}.2"), (10 * round + 3) * MS, &[("k", "v".into())]);
        latest =
            commit(&second, CommitBatch { guards: update(0, Some(&winner)).guards, ..retry }).await;
        let wanted = [(Key::parse("k").unwrap(), latest.commit.version.clone())];
        assert_eq!(first.versions(&wanted).await, Ok(vec![Some("v".into())]));

        let reader = commit(&first, guarded(10 * round + 5, &[], &["k"], Some(&latest))).await;
        let id = reader.commit.version.writer.transaction_id();
        assert_eq!(second.outcome(&id).await, committed(&reader).map(Some));
        assert_eq!(*names.get_or_insert(rig.kv.factors.names()), rig.kv.factors.names());
    }
}

#[tokio::test]
async fn the_claim_of_a_dead_sidecar_is_aborted_after_seconds() {
    let rig = Rig::default();
    let (dead, living) = (rig.open("a").await, rig.open("b").await);
    *rig.kv.refused.lock() = Some("aft~l~a");
    dead.commit(update(0, None)).await.unwrap_err();
    *rig.kv.refused.lock() = None;
    commit(&living, update(1, None)).await;
    assert!((2..4).contains(&rig.clock.since_boot().as_secs()));
    assert_eq!(dead.commit(update(0, None)).await, Ok(Outcome::Aborted));
}

#[tokio::test]
async fn a_switch_guards_the_versions_from_before_also_after_an_interruption() {
    let rig = Rig::default();
    let crashed = open_as(&rig.kv, "old", "1").await;
    let older = commit(&crashed, CommitBatch { guards: None, ..update(0, None) }).await;
    let newest = commit(&crashed, CommitBatch { guards: None, ..update(1, None) }).await;
    *rig.kv.refused.lock() = Some("aft~c~");
    assert!(rig.try_open("a").await.is_err());
    *rig.kv.refused.lock() = None;

    let store = rig.open("a").await;
    assert_eq!(store.commit(update(2, None)).await, conflict(&newest));
    assert_eq!(store.commit(update(3, Some(&older))).await, conflict(&newest));
    commit(&store, update(4, Some(&newest))).await;
}

#[tokio::test]
async fn sidecars_that_start_together_on_a_new_store_give_it_the_levels() {
    let rig = Rig::default();
    let start = |node: &str| {
        let isolation = Some(rig.clock.clone() as _);
        let without_levels = WithoutLevels::Refuse;
        open_with(&rig.kv, AnnaOptions { isolation, without_levels, ..options(node, "1") })
    };
    let (one, other) = futures_util::future::join(start("a"), start("b")).await;
    for store in [one, other, start("c").await] {
        assert_eq!(store.profile().guards, GuardSupport::Keys);
    }
}

#[tokio::test]
async fn a_used_store_without_levels_is_refused_and_stays_as_it_is() {
    let rig = Rig::default();
    open_as(&rig.kv, "old", "1").await.close().await;
    let before = rig.kv.map.lock().clone();
    let isolation = Some(rig.clock.clone() as _);
    let without_levels = WithoutLevels::Refuse;
    let undecided = AnnaOptions { isolation, without_levels, ..options("a", "1") };
    let refused = AnnaStore::open(rig.kv.clone(), undecided).await.err().unwrap();
    assert!(refused.to_string().contains("--anna-isolation=false"), "{refused}");
    assert_eq!(*rig.kv.map.lock(), before);
}

#[tokio::test]
async fn a_sidecar_that_follows_the_store_completes_a_switch_but_begins_none() {
    let rig = Rig::default();
    open_as(&rig.kv, "first", "1").await.close().await;
    let follow = async |node| {
        let isolation = Some(rig.clock.clone() as _);
        let without_levels = WithoutLevels::Keep;
        open_with(&rig.kv, AnnaOptions { isolation, without_levels, ..options(node, "1") }).await
    };
    let old = follow("old").await;
    assert!(matches!(old.profile().guards, GuardSupport::Nothing(_)));
    let newest = commit(&old, CommitBatch { guards: None, ..update(0, None) }).await;
    *rig.kv.refused.lock() = Some("aft~c~");
    assert!(rig.try_open("a").await.is_err());
    *rig.kv.refused.lock() = None;

    let store = follow("b").await;
    assert_eq!(store.commit(update(1, None)).await, conflict(&newest));
    commit(&store, update(2, Some(&newest))).await;
}

#[tokio::test]
async fn a_sidecar_that_has_slept_through_the_switch_stops_committing() {
    let rig = Rig::default();
    let sleeper = open_as(&rig.kv, "old", "1").await;
    rig.open("a").await;
    sleeper.maintain().await.unwrap_err();
    let refused = sleeper.commit(super::held::generated(0)).await.unwrap_err();
    assert!(refused.is_refusal() && refused.to_string().contains("--anna-isolation"), "{refused}");
}

#[tokio::test]
async fn futures_stages_and_results_get_no_claims() {
    let rig = Rig::default();
    let store = rig.open("a").await;
    let keys = ["_aft.results/.tokens/staged/1/0", "_aft.results/id", "aft-future-1000-1"];
    commit(&store, guarded(0, &keys, &[], None)).await;
    assert!(!rig.kv.puts.lock().iter().any(|name| is_claims(name)));
    let refused = store.commit(guarded(1, &["k"], &keys[2..], None)).await;
    assert!(matches!(refused, Err(StorageError::Unsuitable(why)) if why.contains(keys[2])));
}

#[tokio::test]
async fn a_fill_reads_all_claims_and_the_names_that_calls_have_used() {
    let rig = Rig::default();
    let store = rig.open("a").await;
    commit(&store, guarded(0, &["k"], &["k", "missing"], None)).await;
    let members = Lattice::Set(vec!["member".into()]).to_payload();
    // These names fill several pages.
    for number in 0..200 {
        let key = Key::parse(&format!("{number:01000}")).unwrap();
        store.merge(&key, LatticeType::Set, &members).await.unwrap();
    }
    store.close().await;
    rig.kv.gets.lock().clear();
    read_all_names(&*rig.kv, 0, &[]).await.unwrap();
    let mut unread = rig.kv.map.lock().clone();
    unread.retain(|name, _| !rig.kv.gets.lock().contains(name));
    assert_eq!(unread, Map::new());
}
