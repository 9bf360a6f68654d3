//! How long operations take when the server is silent, busy, or refuses expired credentials.
// Tests measure time by the real clock.
#![allow(clippy::disallowed_methods)]

use std::time::{Duration, Instant};

use futures_util::future::join;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::*;
use crate::common::pause;

/// The node gives a read up after this time.
const READ_MAX: Duration = Duration::from_secs(4);
/// Pause between two looks at something that takes seconds.
const POLL: Duration = Duration::from_millis(100);

/// Waits until this many requests were counted.
async fn until(counter: &AtomicUsize, enough: usize) {
    while counter.load(Ordering::SeqCst) < enough {
        pause::wait().await;
    }
}

async fn commit(store: &ObjectStore, batch: &CommitBatch) {
    assert_eq!(store.commit(batch.clone()).await, Ok(committed(batch)));
}

/// The server answers no read and no deletion. Commits do not wait for them. When the callers give up, their places are
/// free for others.
#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_stalled_reads_hold_up_nothing_else() {
    const READS: usize = 1000;
    const AT_ONCE: usize = 128;
    let fake = Fake::default();
    let door = fake.door().await;
    let store = open(&door).await;
    let (old, stalled) = (writes("old", 1, &["k"]), batch("stalled", 2, [("s", large(40_000))]));
    commit(&store, &old).await;
    commit(&store, &stalled).await;
    let (met, reads) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let (counter, started) = (met.clone(), reads.clone());
    door.rule(move |request, _| {
        let is_stalled = request.body.to_string().contains("/stalled");
        if is_stalled {
            counter.fetch_add(1, Ordering::SeqCst);
        }
        if is_stalled { Act::Silence } else { Act::Pass }
    });
    let mut callers = JoinSet::new();
    for _ in 0..READS {
        let (store, wanted, started) = (store.clone(), versions_of(&stalled), started.clone());
        callers.spawn(async move {
            started.fetch_add(1, Ordering::SeqCst);
            store.versions(&wanted).await
        });
    }
    let gone = garbage(vec![all_of(&stalled)]);
    let collector = store.clone();
    let collection = tokio::spawn(async move { collector.collect(&gone).await });
    until(&reads, READS).await;
    until(&met, AT_ONCE).await;
    for n in 0..10 {
        commit(&store, &small(&format!("next-{n}"), 10 + n)).await;
    }
    let ended = callers.try_join_next();
    assert!(ended.is_none(), "the commits were confirmed while all reads waited: {ended:?}");

    callers.shutdown().await;
    let asked = Instant::now();
    let found = store.versions(&versions_of(&old)).await;
    assert_eq!(found, Ok(vec![Some("old".into())]));
    assert!(asked.elapsed() < READ_MAX / 2, "the read took {:?}", asked.elapsed());
    collection.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_whose_answer_is_lost_is_repeated_in_time() {
    let fake = Fake::default();
    let door = fake.door().await;
    let store = open(&door).await;
    let old = writes("old", 1, &["k"]);
    commit(&store, &old).await;
    let met = AtomicUsize::new(0);
    door.rule(move |_, _| match met.fetch_add(1, Ordering::SeqCst) {
        0 => Act::Silence,
        _ => Act::Pass,
    });
    let asked = Instant::now();
    assert_eq!(store.versions(&versions_of(&old)).await, Ok(vec![Some("old".into())]));
    assert!(asked.elapsed() < READ_MAX, "the read took {:?}", asked.elapsed());
}

/// The sidecar opens the store again as long as the error says that the server may answer later.
#[tokio::test(flavor = "multi_thread")]
async fn a_start_waits_while_the_server_throttles() {
    const BUSY: Duration = Duration::from_secs(3);
    const CODES: [&str; 4] = [
        "ExpiredTokenException",
        "ProvisionedThroughputExceededException",
        "RequestLimitExceeded",
        "ThrottlingException",
    ];
    const REQUESTS: [&str; 4] = ["DescribeTable", "GetItem", "Query", "PutItem"];
    let starts = CODES.into_iter().flat_map(|code| REQUESTS.map(|operation| (code, operation)));
    let starts = starts.map(async |(code, operation)| {
        let fake = Fake::default();
        let door = fake.door().await;
        let began = Instant::now();
        door.rule(move |request, _| {
            match request.operation == operation && began.elapsed() < BUSY {
                true => Act::refuse(code),
                false => Act::Pass,
            }
        });
        let store = loop {
            match try_open(&door).await {
                Ok(store) => break store,
                Err(error) => assert!(error.is_away(), "{code} to {operation}: {error}"),
            }
            sleep(POLL).await;
        };
        assert!(began.elapsed() >= BUSY, "{operation} is a part of each start on a new table");
        commit(&store, &small("first", 1)).await;
    });
    join_all(starts).await;
}

/// DynamoDB answers a batch with the part that it did not process. Here, that is always the whole batch.
#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_is_never_processed_ends_in_an_error() {
    let fake = Fake::default();
    let door = fake.door().await;
    let store = open(&door).await;
    let old = writes("old", 1, &["k"]);
    commit(&store, &old).await;
    door.rule(|request, _| match request.operation.as_str() {
        "BatchGetItem" => {
            let undone = &request.body["RequestItems"];
            let answer = json!({ "Responses": {}, "UnprocessedKeys": undone }).to_string();
            Act::Fail(Failure { is_done: false, answer: Some((200, answer)) })
        }
        _ => Act::Pass,
    });
    let (asked, id, wanted) = (Instant::now(), id_of(&old), versions_of(&old));
    let read = async {
        let found = store.versions(&wanted).await;
        (found, asked.elapsed())
    };
    let ((found, took), outcome) = join(read, store.outcome(&id)).await;
    assert!(matches!(found, Err(StorageError::Refused(_))), "{found:?}");
    assert!(took < READ_MAX + Duration::from_secs(1), "the read took {took:?}");
    assert!(matches!(outcome, Err(StorageError::Refused(_))), "{outcome:?}");
    assert!(asked.elapsed() < Duration::from_secs(10), "it took {:?}", asked.elapsed());
    assert!(metric(&store, "dynamodb_throttled") > 3);
}

/// The values of a commit are never confirmed, so its outcome is not sent. The client may then start again.
#[tokio::test(flavor = "multi_thread")]
async fn a_commit_whose_outcome_was_not_sent_is_refused() {
    let trials = [Act::Silence, Act::cut(true), Act::refuse("ThrottlingException")];
    let trials = trials.map(async |act| {
        let fake = Fake::default();
        let door = fake.door().await;
        let store = open(&door).await;
        let what = format!("{act:?}");
        door.rule(move |request, _| if request.puts("v/") { act.clone() } else { Act::Pass });
        let wide = batch("wide", 1, [("k", large(40_000))]);
        let told = store.commit(wide.clone()).await;
        assert!(matches!(told, Err(StorageError::Refused(_))), "{told:?}: {what}");
        assert_eq!(fake.names("o/"), [], "{what}");
        door.rule(|_, _| Act::Pass);
        assert_eq!(store.outcome(&id_of(&wide)).await, Ok(None), "{what}");
        commit(&store, &wide).await;
    });
    join_all(trials).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_store_closes_although_the_server_is_silent() {
    let fake = Fake::default();
    let door = fake.door().await;
    let store = open(&door).await;
    commit(&store, &small("first", 1)).await;
    let met = Arc::new(AtomicUsize::new(0));
    let counter = met.clone();
    door.rule(move |_, _| {
        counter.fetch_add(1, Ordering::SeqCst);
        Act::Silence
    });
    let writer = store.clone();
    let open = tokio::spawn(async move { writer.commit(small("open", 2)).await });
    until(&met, 2).await;
    let asked = Instant::now();
    store.close().await;
    assert!(asked.elapsed() < Duration::from_secs(3), "it took {:?}", asked.elapsed());
    open.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_credentials_show_as_a_log_that_cannot_be_read() {
    let fake = Fake::default();
    let door = fake.door().await;
    let store = open(&door).await;
    log(&store).await;
    door.rule(|_, _| Act::refuse("ExpiredTokenException"));
    let began = Instant::now();
    let reader = store.clone();
    let follower = tokio::spawn(async move { while try_log(&reader).await.is_err() {} });
    let why = loop {
        if let Some(why) = store.log_read_failure() {
            break why;
        }
        sleep(POLL).await;
    };
    assert!(why.contains("ExpiredTokenException"), "{why}");
    assert!(began.elapsed() < Duration::from_secs(12), "it took {:?}", began.elapsed());
    door.rule(|_, _| Act::Pass);
    follower.await.unwrap();
    assert_eq!(store.log_read_failure(), None);
}
