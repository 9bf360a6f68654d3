//! Anna loses a part of its objects, and the published values survive.

use super::held::generated;
use super::*;
use crate::log::BUCKETS_OPEN_MAX;

type Store = Arc<AnnaStore>;

fn key() -> Key {
    Key::parse("k").unwrap()
}

/// Commits and publishes the values `1` to `last` of one key. Each commit has a bucket of its own.
async fn count_to(kv: &Arc<Objects>, last: u64) -> Vec<CommitBatch> {
    let store = open_with(kv, AnnaOptions { bucket_entries: 1, ..options("a", "1") }).await;
    let mut batches = Vec::new();
    for number in 1..=last {
        let one = batch(&format!("c{number}"), number * 100, &[("k", number.to_string().into())]);
        store.commit(one.clone()).await.unwrap();
        store.publish_commit(&one).await.unwrap();
        batches.push(one);
    }
    batches
}

fn lose(kv: &Objects, prefix: &str) {
    kv.map.lock().retain(|name, _| !name.starts_with(prefix));
}

async fn started(kv: &Arc<Objects>) -> Store {
    let store = open_as(kv, "b", "1").await;
    log(&store).await;
    store
}

async fn value(store: &Store, commit: &Commit) -> Option<Bytes> {
    store.versions(&[(key(), commit.version.clone())]).await.unwrap().remove(0)
}

async fn is_foreign(store: &Store, key: Key) -> bool {
    !store.plain_values(&[key]).await.unwrap().remove(0).unwrap().published
}

fn has_found_loss(store: &Store) -> bool {
    store.metrics().iter().any(|metric| metric.name == "data_lost" && metric.value == 1)
}

#[tokio::test]
async fn a_value_is_foreign_if_any_object_on_the_way_to_its_commit_is_lost() {
    for lost in ["aft~l~a", "aft~o~c1", "aft~n~a", "aft~nodes"] {
        let kv = Arc::new(Objects::default());
        count_to(&kv, 1).await;
        lose(&kv, lost);
        let store = started(&kv).await;
        assert!(is_foreign(&store, key()).await && has_found_loss(&store), "{lost}");
    }
}

#[tokio::test]
async fn a_loss_that_nobody_has_accepted_stops_reads_and_commits() {
    let kv = Arc::new(Objects::default());
    let lost = count_to(&kv, 1).await.remove(0);
    lose(&kv, "aft~nodes");
    let store = open_with(&kv, AnnaOptions { refuses_after_loss: true, ..options("b", "1") }).await;
    log(&store).await;
    let errors = [
        store.plain_values(&[key()]).await.err(),
        store.latest_versions(&[key()]).await.err(),
        store.versions(&[(key(), lost.commit.version.clone())]).await.err(),
        store.outcome(&TransactionId::parse("unknown").unwrap()).await.err(),
        store.commit(batch("later", 900, &[("k", "2".into())])).await.err(),
    ];
    let why = store.commit_refusal().unwrap();
    assert!(why.contains("--anna-accept-data-loss"), "{why}");
    for error in errors {
        assert_eq!(error, Some(StorageError::Refused(why.clone())));
    }
}

#[tokio::test]
async fn a_commit_that_the_node_has_not_learned_yet_is_no_loss() {
    let kv = Arc::new(Objects::default());
    let reader = started(&kv).await;
    count_to(&kv, 20).await;
    let (writer, held) = (open_as(&kv, "c", "1").await, generated(0));
    writer.commit(held.clone()).await.unwrap();
    writer.publish_commit(&held).await.unwrap();
    assert!(!is_foreign(&reader, key()).await);
    assert!(!is_foreign(&reader, held.commit.keys[0].key.clone()).await);
    assert!(!has_found_loss(&reader));
}

#[tokio::test]
async fn a_published_value_that_a_newer_version_has_superseded_is_no_loss() {
    let kv = Arc::new(Objects::default());
    count_to(&kv, 1).await;
    let (store, newer) = (started(&kv).await, batch("newer", 500, &[("k", "2".into())]));
    store.set_latest_versions(&[(key(), newer.commit)]).await.unwrap();
    lose(&kv, "aft~l~a");
    assert!(!is_foreign(&store, key()).await && !has_found_loss(&store));
}

#[tokio::test]
async fn an_older_version_does_not_take_the_place_of_a_lost_one() {
    let kv = Arc::new(Objects::default());
    let older = count_to(&kv, 2).await.remove(0).commit;
    assert_eq!(value(&started(&kv).await, &older).await, Some("1".into()));

    lose(&kv, "aft~l~a~1~1");
    let store = started(&kv).await;
    assert_eq!(value(&store, &older).await, None);
    let latest = store.latest_versions(&[key()]).await.unwrap().remove(0).unwrap();
    assert!(latest.version > older.version);
    assert_eq!(value(&store, &latest).await, Some("2".into()));
}

/// A node whose clock is behind gives a commit the next timestamp after the version that it supersedes.
#[tokio::test]
async fn a_lost_commit_may_be_one_nanosecond_newer_than_the_version_before() {
    let kv = Arc::new(Objects::default());
    let writer = open_with(&kv, AnnaOptions { bucket_entries: 1, ..options("a", "1") }).await;
    let older = batch("z", 100, &[("k", "1".into())]);
    let lost = batch("a", 101, &[("k", "2".into())]);
    for one in [&older, &lost] {
        writer.commit(one.clone()).await.unwrap();
        writer.publish_commit(one).await.unwrap();
    }
    lose(&kv, "aft~l~a~1~1");
    let store = started(&kv).await;
    assert_eq!(value(&store, &older.commit).await, None);
    let latest = store.latest_versions(&[key()]).await.unwrap().remove(0).unwrap();
    assert!(older.commit.version < latest.version && latest.version < lost.commit.version);
    assert_eq!(value(&store, &latest).await, Some("2".into()));
}

#[tokio::test]
async fn a_stored_stand_in_of_the_last_release_keeps_its_value() {
    let kv = Arc::new(Objects::default());
    count_to(&kv, 2).await;
    lose(&kv, "aft~l~a~1~1");
    let store = started(&kv).await;
    let stand_in = batch("aft-salvaged-0", 199, &[("k", Bytes::new())]).commit;
    store.set_latest_versions(&[(key(), stand_in.clone())]).await.unwrap();
    assert_eq!(store.latest_versions(&[key()]).await.unwrap(), [Some(stand_in.clone())]);
    assert_eq!(value(&store, &stand_in).await, Some("2".into()));
}

#[tokio::test]
async fn without_garbage_collection_the_read_of_an_older_version_names_the_loss() {
    let kv = Arc::new(Objects::default());
    let older = count_to(&kv, 2).await.remove(0).commit;
    lose(&kv, "aft~l~a~1~1");
    let store = open_with(&kv, AnnaOptions { collects: false, ..options("b", "1") }).await;
    log(&store).await;
    let refused = store.versions(&[(key(), older.version.clone())]).await.unwrap_err();
    assert!(refused.to_string().contains("has lost the latest commit"), "{refused}");
}

#[tokio::test]
async fn a_known_commit_gets_its_own_published_value_and_no_other() {
    let kv = Arc::new(Objects::default());
    let batches = count_to(&kv, 2).await;
    let store = started(&kv).await;
    lose(&kv, "aft~o~");
    assert_eq!(value(&store, &batches[1].commit).await, Some("2".into()));
    assert_eq!(value(&store, &batches[0].commit).await, None);
}

#[tokio::test]
async fn a_key_whose_latest_version_object_is_lost_keeps_its_commit() {
    let kv = Arc::new(Objects::default());
    let commit = count_to(&kv, 1).await.remove(0).commit;
    let store = started(&kv).await;
    store.set_latest_versions(&[(key(), commit.clone())]).await.unwrap();
    lose(&kv, "aft~h~");
    assert_eq!(store.latest_versions(&[key()]).await.unwrap(), [Some(commit)]);
}

#[tokio::test]
async fn a_gap_in_a_log_makes_the_node_distrust_its_index_once() {
    let kv = Arc::new(Objects::default());
    count_to(&kv, BUCKETS_OPEN_MAX + 2).await;
    lose(&kv, "aft~l~a~1~0");
    let store = open_as(&kv, "b", "1").await;
    let (mut position, mut damaged) = (LogPosition::default(), Vec::new());
    for _ in 0..3 {
        let page = store.commits_since(&position, LogScope::Others).await.unwrap();
        damaged.push(page.damaged);
        position = page.next;
    }
    assert_eq!(damaged, [0, 1, 0]);
    assert!(has_found_loss(&store));
}

fn deletion() -> CommitBatch {
    deleting("k", batch("deletion", 100, &[("k", Bytes::new())]))
}

/// Turns the write of one key into a deletion.
fn deleting(key: &str, mut batch: CommitBatch) -> CommitBatch {
    let mut keys = batch.commit.keys.to_vec();
    keys.iter_mut().find(|one| one.key.as_str() == key).unwrap().expires = Timestamp(0);
    batch.commit = Arc::new(Commit::new(batch.commit.version.clone(), keys, "a".into()));
    batch
}

#[tokio::test]
async fn a_deletion_does_not_take_the_place_of_a_lost_commit() {
    let kv = Arc::new(Objects::default());
    let writer = open_with(&kv, AnnaOptions { bucket_entries: 1, ..options("a", "1") }).await;
    for one in [deletion(), batch("again", 200, &[("k", "again".into())])] {
        writer.commit(one.clone()).await.unwrap();
        writer.publish_commit(&one).await.unwrap();
    }
    lose(&kv, "aft~l~a~1~1");
    let store = open_as(&kv, "b", "1").await;
    let latest = log(&store).await.into_iter().max_by_key(|one| one.version.clone()).unwrap();
    assert_eq!(value(&store, &latest).await, Some("again".into()));
}

/// Scans for a whole round of the witnesses. Returns whether a scan makes the node distrust its index.
async fn distrusts(store: &Store) -> bool {
    let mut damaged = 0;
    for _ in 0..10 {
        store.maintain().await.unwrap();
        let page = store.commits_since(&LogPosition::default(), LogScope::Others).await;
        damaged += page.unwrap().damaged;
    }
    damaged > 0
}

#[tokio::test]
async fn without_garbage_collection_a_known_deletion_hides_no_survivor() {
    for is_own in [false, true] {
        let kv = Arc::new(Objects::default());
        let store = open_with(&kv, AnnaOptions { collects: false, ..options("b", "1") }).await;
        let (other, writer) = (open_as(&kv, "c", "1").await, open_as(&kv, "a", "1").await);
        assert!(!distrusts(&store).await);
        let deleter = if is_own { &store } else { &other };
        deleter.commit(deletion()).await.unwrap();
        assert!(!distrusts(&store).await);

        let again = batch("again", 200, &[("k", "again".into())]);
        writer.commit(again.clone()).await.unwrap();
        writer.publish_commit(&again).await.unwrap();
        lose(&kv, "aft~l~a");
        lose(&kv, "aft~x~");
        store.maintain().await.unwrap();
        let (mut position, mut learned) = (LogPosition::default(), Vec::new());
        for _ in 0..2 {
            let page = store.commits_since(&position, LogScope::Others).await.unwrap();
            learned.extend(page.commits);
            position = page.next;
        }
        let latest = learned.into_iter().max_by_key(|one| one.version.clone()).unwrap();
        assert_eq!(value(&store, &latest).await, Some("again".into()), "{is_own}");
    }
}

#[tokio::test]
async fn each_node_learns_of_each_loss_although_another_one_has_mended_the_witnesses() {
    let kv = Arc::new(Objects::default());
    let nodes = [open_as(&kv, "a", "1").await, open_as(&kv, "b", "1").await];
    let (first, second) = tokio::join!(distrusts(&nodes[0]), distrusts(&nodes[1]));
    assert!(!first && !second, "two nodes that begin a store together see no loss");
    for (number, lost) in (0..).zip([None, Some("aft~x~63"), Some("aft~x~63"), None]) {
        lost.into_iter().for_each(|name| lose(&kv, name));
        for node in &nodes {
            assert_eq!(distrusts(node).await, lost.is_some(), "step {number}");
            assert!(!has_found_loss(node), "Anna may only have moved the witness");
        }
    }
}

#[tokio::test]
async fn a_node_that_meets_the_witnesses_late_learns_of_a_loss_in_between() {
    let kv = Arc::new(Objects::default());
    let (other, late) = (open_as(&kv, "a", "1").await, open_as(&kv, "b", "1").await);
    assert!(!distrusts(&other).await);
    *kv.unconfirmed.lock() = Some("");
    late.maintain().await.unwrap_err();
    *kv.unconfirmed.lock() = None;
    lose(&kv, "aft~x~1");
    assert!(distrusts(&other).await);
    assert!(distrusts(&late).await);
}

#[tokio::test]
async fn a_latest_version_without_any_value_is_reported_as_lost() {
    let kv = Arc::new(Objects::default());
    let last = count_to(&kv, 2).await.remove(1).commit;
    let store = started(&kv).await;
    store.set_latest_versions(&[(key(), last.clone())]).await.unwrap();
    lose(&kv, "aft~o~c");
    lose(&kv, "k");
    let read = store.versions(&[(key(), last.version.clone())]).await;
    assert_eq!(read, Err(StorageError::Lost(key())));
    assert!(has_found_loss(&store));
    assert_eq!(
        value(&store, &batch("c1", 100, &[]).commit).await,
        None,
        "a retry reads a newer one"
    );
}

#[tokio::test]
async fn a_large_value_that_is_gone_from_a_commit_is_reported_as_lost() {
    let kv = Arc::new(Objects::default());
    let store = started(&kv).await;
    let large = batch("large", 100, &[("k", vec![7; 1 << 20].into())]);
    store.commit(large.clone()).await.unwrap();
    lose(&kv, "aft~v~");
    let read = store.versions(&[(key(), large.commit.version.clone())]).await;
    assert_eq!(read, Err(StorageError::Lost(key())));
}

/// Publishes a commit that deletes `k` and writes `l`, and a later one that writes `k` and deletes `l`. Then Anna loses their
/// log. The older commit is left in its outcome and as the latest version of `l`. Returns that commit.
async fn lose_log_of_deletion(kv: &Arc<Objects>) -> Arc<Commit> {
    let writer = open_as(kv, "a", "1").await;
    let older = deleting("k", batch("older", 100, &[("k", Bytes::new()), ("l", "1".into())]));
    let newer = deleting("l", batch("newer", 200, &[("k", "2".into()), ("l", Bytes::new())]));
    for one in [&older, &newer] {
        writer.commit(one.clone()).await.unwrap();
        writer.publish_commit(one).await.unwrap();
    }
    writer.set_latest_versions(&[(other_key(), older.commit.clone())]).await.unwrap();
    lose(kv, "aft~l~a");
    older.commit
}

fn other_key() -> Key {
    Key::parse("l").unwrap()
}

/// A node that has started after the commits of these tests.
async fn started_later(kv: &Arc<Objects>, node: &str) -> Store {
    let store = open_with(kv, AnnaOptions { started_ns: 1_000, ..options(node, "1") }).await;
    assert!(!distrusts(&store).await);
    store
}

/// Checks that a request fails until a scan has made the node distrust its index. Returns the answer afterwards.
async fn after_distrust<T: std::fmt::Debug>(
    store: &Store,
    request: impl AsyncFn() -> Result<T, StorageError>,
) -> T {
    for _ in 0..2 {
        let early = request().await;
        assert!(matches!(early, Err(StorageError::Unconfirmed(_))), "{early:?}");
    }
    let page = store.commits_since(&LogPosition::default(), LogScope::Others).await.unwrap();
    assert_eq!(page.damaged, 1);
    request().await.unwrap()
}

#[tokio::test]
async fn the_commit_that_comes_with_an_emptied_key_hides_no_survivor() {
    let kv = Arc::new(Objects::default());
    let older = lose_log_of_deletion(&kv).await;
    let store = started(&kv).await;
    let mut found = after_distrust(&store, async || store.plain_values(&[other_key()]).await).await;
    assert_eq!(found.remove(0).unwrap().commit, Some(older));
    let latest = store.latest_versions(&[key()]).await.unwrap().remove(0).unwrap();
    assert_eq!(value(&store, &latest).await, Some("2".into()));
}

#[tokio::test]
async fn the_latest_version_of_another_key_hides_no_survivor() {
    let kv = Arc::new(Objects::default());
    let older = lose_log_of_deletion(&kv).await;
    let store = started(&kv).await;
    let found = after_distrust(&store, async || store.latest_versions(&[other_key()]).await).await;
    assert_eq!(found, [Some(older)]);
}

#[tokio::test]
async fn an_outcome_that_enters_a_log_again_hides_no_survivor_on_any_node() {
    let kv = Arc::new(Objects::default());
    let older = lose_log_of_deletion(&kv).await;
    let store = started_later(&kv, "b").await;
    let peer = started_later(&kv, "c").await;
    let id = older.version.writer.transaction_id();
    let outcome = after_distrust(&store, async || store.outcome(&id).await).await;
    assert_eq!(outcome, Some(Outcome::Committed(older)));
    store.maintain().await.unwrap();
    assert!(distrusts(&peer).await);
}

#[tokio::test]
async fn a_commit_without_a_log_entry_is_compared_once_and_served_if_it_hides_nothing() {
    let kv = Arc::new(Objects::default());
    let older = lose_log_of_deletion(&kv).await;
    lose(&kv, "k");
    let store = started(&kv).await;
    kv.gets.lock().clear();
    for _ in 0..2 {
        assert_eq!(store.latest_versions(&[other_key()]).await.unwrap(), [Some(older.clone())]);
    }
    assert_eq!(kv.gets.lock().iter().filter(|name| *name == "k").count(), 1);
    assert!(!has_found_loss(&store));
}

#[tokio::test]
async fn a_publication_that_lands_after_the_loss_of_its_commit_counts_from_the_next_start() {
    let kv = Arc::new(Objects::default());
    let writer = open_with(&kv, AnnaOptions { bucket_entries: 1, ..options("a", "1") }).await;
    let again = batch("again", 200, &[("k", "again".into())]);
    writer.commit(deletion()).await.unwrap();
    writer.commit(again.clone()).await.unwrap();
    lose(&kv, "aft~l~a~1~1");
    assert_eq!(log(&*open_as(&kv, "b", "1").await).await, [deletion().commit]);

    let late =
        plain::published(PublishedForm::Bytes, &key(), &again.commit.version, &again.values[0]);
    kv.put("k", late).await.unwrap();
    let store = open_as(&kv, "b", "2").await;
    let latest = log(&store).await.into_iter().max_by_key(|one| one.version.clone()).unwrap();
    assert_eq!(value(&store, &latest).await, Some("again".into()));
}

#[tokio::test]
async fn a_look_up_reads_no_other_key_of_a_commit_in_a_log() {
    for is_own in [false, true] {
        let kv = Arc::new(Objects::default());
        let writer = started(&kv).await;
        let both = batch("both", 100, &[("k", "1".into()), ("l", "1".into())]);
        writer.commit(both.clone()).await.unwrap();
        writer.set_latest_versions(&[(other_key(), both.commit)]).await.unwrap();
        let store = if is_own { writer } else { started_later(&kv, "c").await };
        kv.gets.lock().clear();
        store.latest_versions(&[other_key()]).await.unwrap();
        assert_eq!(*kv.gets.lock(), ["aft~h~k~l", "l"], "{is_own}");
    }
}

#[tokio::test]
async fn a_commit_that_survives_at_one_key_names_the_loss_of_its_other_key() {
    let kv = Arc::new(Objects::default());
    let store = started(&kv).await;
    let pair = batch("pair", 100, &[("k", "order".into()), ("l", "invoice".into())]).commit;
    let survivor = Key::parse("l").unwrap();
    store.set_latest_versions(&[(survivor.clone(), pair.clone())]).await.unwrap();
    store.suspect_unheard_commits();
    for key in [survivor, key()] {
        assert_eq!(store.latest_versions(&[key]).await, Ok(vec![Some(pair.clone())]));
    }
    let read = store.versions(&[(key(), pair.version.clone())]).await;
    assert_eq!(read, Err(StorageError::Lost(key())));
}
