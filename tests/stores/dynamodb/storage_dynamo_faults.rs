//! The store in DynamoDB with a server that fails, answers strangely, or holds damaged items. The server is
//! `common/fake_dynamo.rs`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use aft_core::{Key, Outcome, Timestamp};
use aft_ops::clock::random_seed;
use aft_storage::{
    CommitBatch, Garbage, LogPosition, LogScope, Share, Storage, StorageError, Superseded, Sweep,
    Swept,
};
use aft_store_dynamodb_s3::OpenError;
use aft_store_dynamodb_s3::dynamo::{self, ConnectOptions, Credentials, DynamoOptions};
use aft_store_objects::ObjectStore;
use bytes::Bytes;
use futures_util::future::{join_all, join4};
use serde_json::json;

use crate::common::commits::{
    batch, commit_at_last, committed, id_of, large, metric, small, versions_of,
};
use crate::common::fake_dynamo::{Act, Door, Failure, Fake, Items, Request, error};
use crate::common::is_about_then;

mod answers;
mod conversion;
mod damage;
mod deadlines;
mod interrupted;
mod refusals;

const TABLE: &str = "aft";

fn options(url: &str) -> DynamoOptions {
    let connection = ConnectOptions {
        table: TABLE.into(),
        endpoint: Some(url.into()),
        region: Some("us-east-1".into()),
        create: false,
        credentials: Some(Credentials::new("test", "test", None, None, "tests")),
    };
    let incarnation = random_seed().unwrap();
    let node = "node".into();
    DynamoOptions { connection, node, incarnation, original: None, isolation: Some(false) }
}

async fn try_open(door: &Door) -> Result<Arc<ObjectStore>, OpenError> {
    dynamo::open(options(&door.url)).await.map(Arc::new)
}

/// Opens the table as one more sidecar. Tries again if the machine is too busy to answer in time.
async fn open(door: &Door) -> Arc<ObjectStore> {
    loop {
        match try_open(door).await {
            Err(error) if error.to_string().contains("no answer within") => {}
            opened => return opened.unwrap(),
        }
    }
}

fn key(name: &str) -> Key {
    Key::parse(name).unwrap()
}

/// A commit that writes the attempt's name to each key.
fn writes(id: &str, timestamp: u64, keys: &[&'static str]) -> CommitBatch {
    batch(id, timestamp, keys.iter().map(|name| (*name, Bytes::copy_from_slice(id.as_bytes()))))
}

/// The attempts of all commits in the log, and the number of damaged entries.
async fn try_log(store: &ObjectStore) -> Result<(BTreeSet<String>, u64), StorageError> {
    let (mut position, mut names, mut damaged) = (LogPosition::default(), BTreeSet::new(), 0);
    loop {
        let page = store.commits_since(&position, LogScope::All).await?;
        names.extend(page.commits.iter().map(|commit| commit.version.writer.as_str().to_owned()));
        damaged += page.damaged;
        position = page.next;
        if page.end {
            return Ok((names, damaged));
        }
    }
}

async fn log(store: &ObjectStore) -> (BTreeSet<String>, u64) {
    try_log(store).await.unwrap()
}

fn names(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// A sweep that deletes garbage that is older than `before`.
fn sweep_before(before: u64) -> Sweep {
    let before = Timestamp(before);
    Sweep {
        superseded_before: before,
        ended_before: Timestamp(0),
        outcomes_before: Timestamp(0),
        late_before: Timestamp(0),
        orphans_before: before,
        share: Share::ALL,
        entries_max: 7,
    }
}

async fn sweep(store: &ObjectStore, before: u64) -> Swept {
    let mut all = Swept::default();
    while !all.end {
        all += store.sweep(&sweep_before(before)).await.unwrap();
    }
    all
}

fn all_of(batch: &CommitBatch) -> Superseded {
    let keys = batch.commit.keys.iter().map(|written| written.key.clone()).collect();
    Superseded { commit: batch.commit.clone(), keys, deletes_record: true }
}

fn garbage(superseded: Vec<Superseded>) -> Garbage {
    Garbage { superseded, newest: Vec::new() }
}

/// Checks that reads return the acknowledged data or an error. A read never says that acknowledged data is missing.
async fn reads_are_true(store: &ObjectStore, acknowledged: &[&CommitBatch], what: &str) {
    let each = || acknowledged.iter().copied();
    let ids: Vec<_> = each().map(id_of).collect();
    let wanted: Vec<_> = each().flat_map(versions_of).collect();
    let keys: Vec<_> = each().map(|batch| batch.commit.keys[0].key.clone()).collect();
    let (outcomes, values, latest, log) = join4(
        join_all(ids.iter().map(|id| store.outcome(id))),
        store.versions(&wanted),
        store.latest_versions(&keys),
        try_log(store),
    )
    .await;
    for (outcome, batch) in outcomes.iter().zip(each()) {
        let is_true = outcome.is_err() || *outcome == Ok(Some(committed(batch)));
        assert!(is_true, "{outcome:?}: {what}");
    }
    let all = each().flat_map(|batch| batch.values.iter().cloned().map(Some)).collect();
    assert!(values.is_err() || values == Ok(all), "a value is missing: {what}");
    let newest = each().map(|batch| Some(batch.commit.clone())).collect();
    assert!(latest.is_err() || latest == Ok(newest), "{latest:?}: {what}");
    if let Ok((found, damaged)) = log {
        let missing = each().find(|of| !found.contains(of.commit.version.writer.as_str()));
        assert!(missing.is_none() && damaged == 0, "{missing:?} is in no log: {what}");
    }
}

/// The backend does not treat a table as missing because of a strange answer, and does not create one.
#[tokio::test(flavor = "multi_thread")]
async fn no_table_is_made_because_of_a_strange_answer() {
    for answer in answers::riddles() {
        let fake = Fake::default();
        let door = fake.door().await;
        let made = Arc::new(AtomicUsize::new(0));
        let (count, told) = (made.clone(), answer.clone());
        door.rule(move |request, _| match &*request.operation {
            "DescribeTable" => Act::Fail(Failure { is_done: false, answer: told.clone() }),
            "CreateTable" => {
                count.fetch_add(1, Ordering::SeqCst);
                Act::Pass
            }
            _ => Act::Pass,
        });
        let mut options = options(&door.url);
        options.connection.create = true;
        let error = dynamo::open(options).await.unwrap_err();
        assert!(error.is_away(), "{answer:?}: {error}");
        assert_eq!(made.load(Ordering::SeqCst), 0, "{answer:?}");
    }
}

/// DynamoDB sends a checksum with each answer. The backend never returns a value that was changed on its way.
#[tokio::test(flavor = "multi_thread")]
async fn a_changed_answer_is_noticed_by_its_checksum() {
    let fake = Fake::default();
    let door = fake.door().await;
    let store = open(&door).await;
    let value = Bytes::from(vec![b'A'; 300]);
    let batch = batch("own", 1, [("k", value.clone())]);
    assert_eq!(store.commit(batch.clone()).await, Ok(committed(&batch)));
    let wanted = versions_of(&batch);
    let count = AtomicUsize::new(0);
    door.rule(move |_, _| match count.fetch_add(1, Ordering::SeqCst) {
        0 => Act::Change("QUFBQUFB", "QUFBQUFC"),
        _ => Act::Pass,
    });
    assert_eq!(store.versions(&wanted).await, Ok(vec![Some(value)]), "it is requested again");
    assert_eq!(metric(&store, "dynamodb_strange"), 1);
    door.rule(|_, _| Act::Change("QUFBQUFB", "QUFBQUFC"));
    let found = store.versions(&wanted).await;
    assert!(matches!(found, Err(StorageError::Unconfirmed(_))), "{found:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_answer_does_not_hide_the_original_table() {
    let fake = Fake::default();
    let door = fake.door().await;
    let describe = json!({ "Table": {
        "TableName": "AftData",
        "TableStatus": "ACTIVE",
        "KeySchema": [{ "AttributeName": "DataKey", "KeyType": "HASH" }],
        "AttributeDefinitions": [{ "AttributeName": "DataKey", "AttributeType": "S" }],
    }});
    door.rule(move |request, _| {
        let answer = match &*request.operation {
            "DescribeTable" if request.body["TableName"] == "AftData" => describe.to_string(),
            "Scan" => "{}".to_owned(),
            _ => return Act::Pass,
        };
        Act::Fail(Failure { is_done: false, answer: Some((200, answer)) })
    });
    let options = DynamoOptions { original: Some("AftData".into()), ..options(&door.url) };
    let store = dynamo::open(options).await.unwrap();
    let found = store.plain_values(&[key("k")]).await;
    assert!(matches!(found, Err(StorageError::Unconfirmed(_))), "{found:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_time_is_that_of_the_server() {
    let fake = Fake::default();
    let store = open(&fake.door().await).await;
    let shown = store.clock().await.map(|clock| clock.wall_ns);
    assert!(is_about_then(shown), "{shown:?}");
}
