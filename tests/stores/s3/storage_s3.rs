//! The S3 backend against a real server (see `common/ministack.rs`), through the real client.
// Tests measure their timeouts by the real clock.
#![allow(clippy::disallowed_methods)]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aft_core::{Key, Outcome, Timestamp};
use aft_ops::clock::random_seed;
use aft_storage::{
    CommitBatch, Garbage, LogPosition, LogScope, Share, Storage, StorageError, Superseded, Sweep,
    Swept,
};
use aft_store_dynamodb_s3::OpenError;
use aft_store_dynamodb_s3::s3::{self, ConnectOptions, Credentials, S3Options};
use aft_store_objects::ObjectStore;
use aft_wire::LogSegment;
use object_store::ObjectStoreExt;
use object_store::aws::AmazonS3Builder;
use object_store::path::Path;
use prost::Message;

use crate::common::commits::{
    Follower, batch, commit_at_last, committed, id_of, large, metric, small, versions_of,
};
use crate::common::http_proxy::{Act, Proxy, Request};
use crate::common::ministack::Server;
use crate::common::original;
use crate::storage_cloud::{CloudStore, cloud_store_tests, until};

cloud_store_tests!(Bucket);

mod answers;

/// The bucket under test.
#[derive(Clone)]
struct Bucket {
    url: String,
    name: String,
    original: bool,
}

impl CloudStore for Bucket {
    const METRICS: &str = "s3";
    const EXTERNAL: &str = "AFT_TEST_S3";
    const PAGE: &str = include_str!("../../../docs/stores/s3.md");
    const PRICES: &[(&str, f64)] = &[("puts", 5.0), ("lists", 5.0), ("gets", 0.4)];

    fn new(url: String) -> Self {
        Self { url, name: format!("aft-{}", random_seed().unwrap()), original: false }
    }

    /// Tries again if the machine is too busy to answer in time.
    async fn open(&self) -> Arc<dyn Storage> {
        loop {
            match self.try_open().await {
                Err(error) if error.to_string().contains("no answer within") => {}
                opened => return opened.unwrap(),
            }
        }
    }

    fn is_write(request: &Request) -> bool {
        request.line.starts_with("PUT ")
    }

    fn throttled(_request: &Request) -> Act {
        let answer = "<Error><Code>SlowDown</Code><Message>slow down</Message></Error>";
        Act::Answer(503, answer.to_owned())
    }
}

impl Bucket {
    /// The same bucket, reached through a proxy.
    fn over(&self, proxy: &Proxy) -> Self {
        Self { url: proxy.url.clone(), ..self.clone() }
    }

    fn connection(&self) -> ConnectOptions {
        ConnectOptions {
            bucket: self.name.clone(),
            prefix: "aft/test".into(),
            endpoint: Some(self.url.clone()),
            region: Some("us-east-1".into()),
            create: true,
            // The tests' own server accepts any credentials. For another server, the client takes them from
            // the environment.
            credentials: std::env::var(Self::EXTERNAL)
                .is_err()
                .then(|| Credentials { key_id: "test".into(), secret: "test".into() }),
        }
    }

    async fn try_open(&self) -> Result<Arc<ObjectStore>, OpenError> {
        let incarnation = random_seed().unwrap();
        let options = S3Options {
            connection: self.connection(),
            node: "node".into(),
            incarnation,
            listing_max: Duration::ZERO,
            original: self.original,
        };
        s3::open(options).await.map(Arc::new)
    }
}

/// Whether the request writes an object of this kind.
fn writes(request: &Request, kind: &str) -> bool {
    request.line.starts_with("PUT ") && request.line.contains(&format!("/aft/test/{kind}/"))
}

/// A sidecar whose writes of one kind are held back, and the bucket for other sidecars.
struct Held {
    server: Server,
    proxy: Proxy,
    bucket: Bucket,
    writer: Arc<dyn Storage>,
    met: Arc<AtomicU64>,
}

async fn until_logged(store: &dyn Storage) {
    let logged = async { while store.usage().await.unwrap().log_entries == 0 {} };
    tokio::time::timeout(Duration::from_secs(60), logged).await.expect("no commit is logged");
}

async fn hold(kind: &'static str) -> Held {
    let server = Server::start();
    let proxy = Proxy::start(server.port).await;
    let bucket = Bucket::new(server.url());
    let writer = bucket.over(&proxy).open().await;
    let met = Arc::new(AtomicU64::new(0));
    let counter = met.clone();
    proxy.rule(move |request| {
        if writes(request, kind) {
            counter.fetch_add(1, Ordering::SeqCst);
            return Act::Hold;
        }
        Act::Pass
    });
    Held { server, proxy, bucket, writer, met }
}

/// The writer stops after the outcome and before the log entry of a commit. A sidecar that asks for the
/// outcome adds the log entry first, and then returns COMMITTED.
#[tokio::test(flavor = "multi_thread")]
async fn a_missing_log_entry_is_restored_before_the_commit_is_reported() {
    let held = hold("l").await;
    let other = held.bucket.open().await;
    let mut follower = Follower::new(held.bucket.open().await);
    let late = small("late", 1);
    let task = tokio::spawn({
        let (writer, late) = (held.writer.clone(), late.clone());
        async move { commit_at_last(&writer, &late).await }
    });
    until(&held.met, 1).await;
    let outcome = loop {
        assert_eq!(
            follower.news().await,
            Vec::<String>::new(),
            "the log does not have the commit yet"
        );
        if let Some(outcome) = other.outcome(&id_of(&late)).await.unwrap() {
            break outcome;
        }
    };
    assert_eq!(outcome, committed(&late));
    assert_eq!(follower.news().await, ["late"]);
    let mut fresh = Follower::new(held.bucket.open().await);
    assert_eq!(fresh.news().await, ["late"]);

    held.proxy.rule(|_| Act::Pass);
    held.proxy.release();
    assert_eq!(task.await.unwrap(), committed(&late), "the writer learns of the outcome, too");
    // The commit may be returned again, because its writer has added a log entry, too.
    for follower in [&mut follower, &mut fresh] {
        assert!(follower.news().await.iter().all(|news| news == "late"));
    }
    let next = small("next", 2);
    assert_eq!(held.writer.commit(next.clone()).await, Ok(committed(&next)));
    assert_eq!(follower.news().await, ["next"]);
    drop(held.server);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_commit_is_not_confirmed_before_it_is_in_the_log() {
    let server = Server::start();
    let proxy = Proxy::start(server.port).await;
    let bucket = Bucket::new(server.url());
    let store = bucket.over(&proxy).open().await;
    proxy.rule(|request| match writes(request, "l") {
        true => Act::Answer(403, "<Error><Code>AccessDenied</Code></Error>".into()),
        false => Act::Pass,
    });
    let open = small("open", 1);
    // The commit has taken effect, so the store must not report it as failed.
    let error = store.commit(open.clone()).await.unwrap_err();
    assert!(matches!(error, StorageError::Unconfirmed(_)), "{error}");
    let mut follower = Follower::new(bucket.open().await);
    assert!(follower.news().await.is_empty());
    proxy.rule(|_| Act::Pass);
    assert_eq!(store.commit(open.clone()).await, Ok(committed(&open)));
    assert_eq!(follower.news().await, ["open"]);
    assert_eq!(store.usage().await.unwrap().log_entries, 1);
}

/// The writer stops between the same two writes, but here only the log entry exists.
#[tokio::test(flavor = "multi_thread")]
async fn an_entry_without_an_outcome_counts_for_nothing() {
    let held = hold("o").await;
    let other = held.bucket.open().await;
    let mut follower = Follower::new(other.clone());
    let lost = small("lost", 1);
    let task = tokio::spawn({
        let (writer, lost) = (held.writer.clone(), lost.clone());
        async move { commit_at_last(&writer, &lost).await }
    });
    until(&held.met, 1).await;
    until_logged(&*other).await;
    assert!(follower.news().await.is_empty());
    assert_eq!(other.outcome(&id_of(&lost)).await, Ok(None));
    assert_eq!(other.settle_aborted(&id_of(&lost)).await, Ok(Outcome::Aborted));
    // The held write takes effect now, and changes nothing.
    held.proxy.rule(|_| Act::Pass);
    held.proxy.release();
    assert_eq!(task.await.unwrap(), Outcome::Aborted);
    assert!(follower.news().await.is_empty());
    let usage = other.usage().await.unwrap();
    assert_eq!((usage.log_entries, usage.outcomes, usage.versions), (0, 1, 0), "{usage:?}");
    drop(held.server);
}

/// A sweep settles the commit of a writer that died between the two writes.
#[tokio::test(flavor = "multi_thread")]
async fn what_a_dead_writer_left_is_settled_by_a_sweep() {
    let held = hold("o").await;
    let dead = batch("dead", 1, [("big", large(100_000))]);
    let task = tokio::spawn({
        let (writer, dead) = (held.writer.clone(), dead.clone());
        async move { writer.commit(dead).await }
    });
    until(&held.met, 1).await;
    let other = held.bucket.open().await;
    until_logged(&*other).await;
    let usage = other.usage().await.unwrap();
    assert_eq!((usage.versions, usage.uncommitted), (1, 1));
    task.abort();

    let sweep = |orphans_before: u64| Sweep {
        superseded_before: Timestamp(0),
        ended_before: Timestamp(0),
        outcomes_before: Timestamp(0),
        late_before: Timestamp(0),
        orphans_before: Timestamp(orphans_before),
        share: Share::ALL,
        entries_max: 5,
    };
    assert_eq!(sweep_all(&other, sweep(1)).await.orphans, 0, "the entry is too young");
    assert_eq!(sweep_all(&other, sweep(2)).await.orphans, 1);
    assert_eq!(other.outcome(&id_of(&dead)).await, Ok(Some(Outcome::Aborted)));
    let usage = other.usage().await.unwrap();
    assert_eq!((usage.log_entries, usage.versions, usage.outcomes), (0, 0, 1), "{usage:?}");
    drop(held.server);
}

/// A sweep that finds nothing old.
const EARLY_SWEEP: Sweep = Sweep {
    superseded_before: Timestamp(0),
    ended_before: Timestamp(0),
    outcomes_before: Timestamp(0),
    late_before: Timestamp(0),
    orphans_before: Timestamp(0),
    share: Share::ALL,
    entries_max: 100,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_sweep_removes_the_entry_of_a_dead_writer_as_soon_as_it_has_lost() {
    let held = hold("o").await;
    let (writer, dead) = (held.writer.clone(), small("dead", 1));
    let id = id_of(&dead);
    let task = tokio::spawn(async move { writer.commit(dead).await });
    let other = held.bucket.open().await;
    until_logged(&*other).await;
    task.abort();
    sweep_all(&other, EARLY_SWEEP).await;
    assert_eq!(other.usage().await.unwrap().log_entries, 1, "the commit may still take effect");
    assert_eq!(other.settle_aborted(&id).await, Ok(Outcome::Aborted));
    sweep_all(&other, EARLY_SWEEP).await;
    assert_eq!(other.usage().await.unwrap().log_entries, 0);
}

/// The writer dies in the middle of the merge, and another process finishes the merge.
#[tokio::test(flavor = "multi_thread")]
async fn a_collection_writes_a_merged_segment_once() {
    let (_server, bucket) = Bucket::serve();
    let (dead, other) = (bucket.open().await, bucket.open().await);
    let batches: Vec<_> = (0..40).map(|n| small(&format!("commit-{n}"), n)).collect();
    for batch in &batches {
        commit_at_last(&dead, batch).await;
    }
    dead.maintain().await.unwrap();
    assert_eq!(other.usage().await.unwrap().log_entries, 80, "the merged segment and its parts");
    sweep_all(&other, EARLY_SWEEP).await;
    other.maintain().await.unwrap();
    assert_eq!(other.usage().await.unwrap().log_entries, 40);

    let superseded = batches[1..].iter().map(|gone| Superseded {
        commit: gone.commit.clone(),
        keys: vec![gone.commit.keys[0].key.clone()],
        deletes_record: true,
    });
    let counts = || ["s3_puts", "s3_lists", "s3_repeated"].map(|name| metric(&other, name));
    let before = counts();
    other.collect(&Garbage { superseded: superseded.collect(), newest: vec![] }).await.unwrap();
    let [puts, lists, repeated] = [0, 1, 2].map(|kind| counts()[kind] - before[kind]);
    assert!(puts <= 39 + 1 + repeated && lists <= 1 + repeated, "{puts} PUTs, {lists} LISTs");
    assert_eq!(other.usage().await.unwrap().log_entries, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_version_of_a_large_commit_is_left_to_a_sweep() {
    let (_server, bucket) = Bucket::serve();
    let store = bucket.open().await;
    let bulk = batch("bulk", 1, (0..100).map(|n| (format!("key-{n:02}"), large(100))));
    for batch in [&bulk, &batch("newer", 2, [("key-00", large(1))])] {
        commit_at_last(&store, batch).await;
    }
    let keys = vec![bulk.commit.keys[0].key.clone()];
    let superseded = Superseded { commit: bulk.commit.clone(), keys, deletes_record: false };
    let requests = || metric(&store, "s3_puts") + metric(&store, "s3_gets");
    let before = requests();
    store.collect(&Garbage { superseded: vec![superseded], newest: vec![] }).await.unwrap();
    assert_eq!(requests(), before);
    let sweep = Sweep { superseded_before: Timestamp(3), ..EARLY_SWEEP };
    assert_eq!(sweep_all(&store, sweep).await.versions, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_lists_only_below_the_prefix() {
    let server = Server::start();
    let (bucket, proxy) = (Bucket::new(server.url()), Proxy::start(server.port).await);
    proxy.rule(|request| {
        let line = request.line.replace("%2F", "/");
        match line.contains("list-type=") && !line.contains("prefix=aft/test/") {
            true => Act::Answer(403, "<Error><Code>AccessDenied</Code></Error>".to_owned()),
            false => Act::Pass,
        }
    });
    bucket.over(&proxy).open().await;
}

async fn sweep_all(store: &Arc<impl Storage + ?Sized>, sweep: Sweep) -> Swept {
    let mut all = Swept::default();
    while !all.end {
        let swept = store.sweep(&sweep).await.unwrap();
        all += swept;
    }
    all
}

/// A write of a log segment is held back. It takes effect after the segment was written again and deleted.
/// The segment's commit was aborted, so readers ignore the segment.
#[tokio::test(flavor = "multi_thread")]
async fn a_late_copy_of_a_segment_changes_nothing() {
    let server = Server::start();
    let proxy = Proxy::start(server.port).await;
    let bucket = Bucket::new(server.url());
    let writer = bucket.over(&proxy).open().await;
    let other = bucket.open().await;
    let lost = small("lost", 1);
    assert_eq!(other.settle_aborted(&id_of(&lost)).await, Ok(Outcome::Aborted));
    let met = AtomicU64::new(0);
    proxy.rule(move |request| {
        match writes(request, "l") && met.fetch_add(1, Ordering::SeqCst) == 0 {
            true => Act::Hold,
            false => Act::Pass,
        }
    });
    assert_eq!(writer.commit(lost.clone()).await, Ok(Outcome::Aborted));
    assert_eq!(other.usage().await.unwrap().log_entries, 0, "the entry was removed");
    proxy.release();
    let next = small("next", 2);
    assert_eq!(writer.commit(next.clone()).await, Ok(committed(&next)));
    writer.maintain().await.unwrap();
    let last = small("last", 3);
    assert_eq!(writer.commit(last.clone()).await, Ok(committed(&last)));
    assert_eq!(Follower::new(other).news().await, ["next", "last"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_answer_that_was_lost_is_found_again() {
    let server = Server::start();
    let proxy = Proxy::start(server.port).await;
    let bucket = Bucket::new(server.url());
    let store = bucket.over(&proxy).open().await;
    let unanswered = metric(&store, "s3_unanswered");
    let (outcomes, segments) = (AtomicU64::new(0), AtomicU64::new(0));
    proxy.rule(move |request| {
        let is_first = |kind, met: &AtomicU64| {
            writes(request, kind) && met.fetch_add(1, Ordering::SeqCst) == 0
        };
        let is_lost = is_first("o", &outcomes) || is_first("l", &segments);
        if is_lost { Act::LoseAnswer } else { Act::Pass }
    });
    let own = small("own", 1);
    assert_eq!(store.commit(own.clone()).await, Ok(committed(&own)), "both writes were executed");
    // An answer that is slow counts, too.
    assert!(metric(&store, "s3_unanswered") >= unanswered + 2, "{:?}", store.metrics());
    assert_eq!(Follower::new(bucket.open().await).news().await, ["own"]);
}

/// Many small segments are merged into few, for present followers and for new ones.
#[tokio::test(flavor = "multi_thread")]
async fn a_log_of_many_segments_is_merged() {
    const COMMITS: u64 = 40;
    let (_server, bucket) = Bucket::serve();
    let store = bucket.open().await;
    let mut follower = Follower::new(bucket.open().await);
    let mut seen = Vec::new();
    for n in 0..COMMITS {
        store.commit(small(&format!("commit-{n:02}"), n)).await.unwrap();
        if n == COMMITS / 2 {
            seen.extend(follower.news().await);
        }
    }
    let gone = small("commit-05", 5);
    store.maintain().await.unwrap();
    let superseded = Superseded {
        commit: gone.commit.clone(),
        keys: vec![gone.commit.keys[0].key.clone()],
        deletes_record: true,
    };
    store.collect(&Garbage { superseded: vec![superseded], newest: vec![] }).await.unwrap();
    assert_eq!(
        store.usage().await.unwrap().log_entries,
        2 * COMMITS - 1,
        "the merged segment and its parts"
    );
    store.maintain().await.unwrap();
    assert_eq!(store.usage().await.unwrap().log_entries, COMMITS - 1);
    seen.extend(follower.news().await);
    assert_eq!(seen.len() as u64, COMMITS, "nothing is missed, and nothing is seen twice");

    let fresh = bucket.open().await;
    let lists = metric(&fresh, "s3_gets");
    assert_eq!(Follower::new(fresh.clone()).news().await.len() as u64, COMMITS - 1);
    assert!(metric(&fresh, "s3_gets") - lists < 8, "{:?}", fresh.metrics());
    // The store finds the entry of a commit in a merged segment.
    let gone = small("commit-06", 6);
    let superseded = Superseded {
        commit: gone.commit.clone(),
        keys: vec![gone.commit.keys[0].key.clone()],
        deletes_record: true,
    };
    fresh.collect(&Garbage { superseded: vec![superseded], newest: vec![] }).await.unwrap();
    assert_eq!(store.usage().await.unwrap().log_entries, COMMITS - 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_latest_version_is_as_new_as_any_commit() {
    let (_server, bucket) = Bucket::serve();
    let (one, other) = (bucket.open().await, bucket.open().await);
    let at = |name: &str, at| batch(name, at, [("k", "v".into())]);
    let key = [Key::parse("k").unwrap()];
    let (first, newer, newest) = (at("first", 10), at("newer", 20), at("newest", 30));
    one.commit(first.clone()).await.unwrap();
    other.set_latest_versions(&[(key[0].clone(), first.commit.clone())]).await.unwrap();
    assert_eq!(other.latest_versions(&key).await, Ok(vec![Some(first.commit.clone())]));
    one.commit(newer.clone()).await.unwrap();
    assert_eq!(other.latest_versions(&key).await, Ok(vec![Some(newer.commit.clone())]));
    one.commit(newest.clone()).await.unwrap();
    one.set_latest_versions(&[(key[0].clone(), newest.commit.clone())]).await.unwrap();
    one.set_latest_versions(&[(key[0].clone(), newer.commit)]).await.unwrap();
    for store in [&one, &other, &bucket.open().await] {
        assert_eq!(store.latest_versions(&key).await, Ok(vec![Some(newest.commit.clone())]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_cannot_be_used_is_refused_with_what_to_do() {
    let server = Server::start();
    let bucket = Bucket::new(server.url());
    let open = async |change: &dyn Fn(&mut ConnectOptions)| {
        let mut connection = bucket.connection();
        change(&mut connection);
        let options = S3Options {
            connection,
            node: "node".into(),
            incarnation: 1,
            listing_max: Duration::ZERO,
            original: false,
        };
        s3::open(options).await.map(drop).unwrap_err()
    };
    let error = open(&|connection| connection.create = false).await;
    assert!(matches!(error, OpenError::Missing(_)) && !error.is_away(), "{error}");
    let text = error.to_string();
    assert!(text.contains("--create") && text.contains("aws s3api create-bucket"), "{text}");
    let error = open(&|connection| connection.endpoint = Some("http://127.0.0.1:1".into())).await;
    assert!(error.is_away() && error.to_string().contains("127.0.0.1:1"), "{error}");

    bucket.open().await;
    let proxy = Proxy::start(server.port).await;
    let over_proxy =
        |connection: &mut ConnectOptions| connection.endpoint = Some(proxy.url.clone());
    proxy.rule(|_| Act::Answer(403, "<Error><Code>AccessDenied</Code></Error>".into()));
    let error = open(&over_proxy).await;
    assert!(matches!(error, OpenError::Forbidden(_)), "{error}");
    proxy.rule(|request| match request.line.starts_with("PUT ") {
        true => Act::Answer(403, "<Error><Code>AccessDenied</Code></Error>".into()),
        false => Act::Pass,
    });
    let error = open(&over_proxy).await;
    assert!(matches!(error, OpenError::Forbidden(_)), "{error}");
    // A store without conditional writes replaces an object that exists.
    proxy.rule(|request| match request.line.starts_with("PUT ") {
        true => Act::Answer(200, String::new()),
        false => Act::Pass,
    });
    let error = open(&over_proxy).await;
    assert!(error.to_string().contains("If-None-Match"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_the_original_left_is_read() {
    let (_server, mut bucket) = Bucket::serve();
    bucket.open().await;
    let credentials = bucket.connection().credentials;
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let mut builder = AmazonS3Builder::from_env()
        .with_bucket_name(&bucket.name)
        .with_endpoint(&bucket.url)
        .with_allow_http(true);
    if let Some(Credentials { key_id, secret }) = credentials {
        builder = builder.with_access_key_id(key_id).with_secret_access_key(secret);
    }
    let client = builder.build().unwrap();
    let put = async |name: String, object: Vec<u8>| {
        client.put(&Path::parse(name).unwrap(), object.into()).await.unwrap();
    };
    for (name, object) in original::writes_of("x/%2F é") {
        put(name, object).await;
    }
    let (name, object) = original::record("d", 4, &["//no object/../ of the client's"]);
    put(name, object).await;
    let keys = ["x/%2F é", "//no object/../ of the client's", "none"];
    let keys = keys.map(|key| Key::parse(key).unwrap());
    let without = bucket.open().await;
    assert!(!without.profile().has_plain_keys);
    bucket.original = true;
    let store = bucket.open().await;
    assert!(store.profile().has_plain_keys);
    let found = store.plain_values(&keys).await.unwrap();
    let newest = found[0].as_ref().unwrap();
    assert_eq!((newest.timestamp, &newest.value[..], newest.published), (7, &b"b"[..], false));
    assert_eq!(found[1..], [None, None]);
    assert_eq!(store.usage().await.unwrap().versions, 0, "data of the original AFT is not counted");
}
