//! The DynamoDB backend against a real server (see `common/ministack.rs`), through the real client.
// Tests measure their timeouts by the real clock.
#![allow(clippy::disallowed_methods)]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aft_core::{Key, Timestamp};
use aft_ops::clock::random_seed;
use aft_storage::{CommitBatch, GuardSupport, Guards, Storage, StorageError};
use aft_store_dynamodb_s3::OpenError;
use aft_store_dynamodb_s3::dynamo::{self, ConnectOptions, Credentials, DynamoOptions};
use aws_config::{BehaviorVersion, Region};
use aws_sdk_dynamodb::Client;
use aws_sdk_dynamodb::primitives::Blob;
use aws_sdk_dynamodb::types::{
    AttributeDefinition, AttributeValue, BillingMode, KeySchemaElement, KeyType,
    ScalarAttributeType,
};
use bytes::Bytes;

use crate::common::commits::{Follower, batch, commit_at_last, committed, metric, small};
use crate::common::http_proxy::{Act, Proxy, Request};
use crate::common::ministack::Server;
use crate::common::original;
use crate::storage_cloud::{CloudStore, cloud_store_tests, until};

cloud_store_tests!(Table);

/// The table under test.
#[derive(Clone)]
struct Table {
    url: String,
    name: String,
}

impl CloudStore for Table {
    const METRICS: &str = "dynamodb";
    const EXTERNAL: &str = "AFT_TEST_DYNAMODB";
    const PAGE: &str = include_str!("../../../docs/stores/dynamodb.md");
    // The test server reports no read units. Each request here has one small item, so it costs a read or a write.
    const PRICES: &[(&str, f64)] = &[("requests", 0.125), ("write_units", 0.625 - 0.125)];

    fn new(url: String) -> Self {
        let name = format!("aft-{}", random_seed().unwrap());
        Self { url, name }
    }

    async fn open(&self) -> Arc<dyn Storage> {
        Arc::new(dynamo::open(self.options()).await.unwrap())
    }

    fn is_write(request: &Request) -> bool {
        request.operation == "PutItem"
    }

    /// DynamoDB answers a batch with what it did not do.
    fn throttled(request: &Request) -> Act {
        let undone = |name: &str| {
            let body: serde_json::Value = serde_json::from_str(&request.body).unwrap();
            let undone = &body["RequestItems"];
            Act::Answer(200, serde_json::json!({ "Responses": {}, name: undone }).to_string())
        };
        match request.operation.as_str() {
            "BatchGetItem" => undone("UnprocessedKeys"),
            _ => Self::turned_away(request),
        }
    }

    fn turned_away(_request: &Request) -> Act {
        Act::Answer(400, TOO_MUCH.to_owned())
    }
}

impl Table {
    /// The same table, reached through a proxy.
    fn over(&self, proxy: &Proxy) -> Self {
        Self { url: proxy.url.clone(), ..self.clone() }
    }

    fn connection(&self) -> ConnectOptions {
        ConnectOptions {
            table: self.name.clone(),
            endpoint: Some(self.url.clone()),
            region: Some("us-east-1".into()),
            create: true,
            // The tests' own server accepts any credentials. For another server, the client takes them from
            // the environment.
            credentials: std::env::var(Self::EXTERNAL)
                .is_err()
                .then(|| Credentials::new("test", "test", None, None, "tests")),
        }
    }

    fn options(&self) -> DynamoOptions {
        DynamoOptions {
            connection: self.connection(),
            node: "node".into(),
            incarnation: random_seed().unwrap(),
            original: None,
            isolation: Some(false),
        }
    }

    /// Opens the table, which supports all isolation levels if this is the first time.
    async fn open_with_isolation(&self) -> Arc<dyn Storage> {
        let options = DynamoOptions { isolation: Some(true), ..self.options() };
        Arc::new(dynamo::open(options).await.unwrap())
    }

    /// The client of the SDK, without the backend.
    async fn client(&self) -> Client {
        let connection = self.connection();
        let mut loader = aws_config::defaults(BehaviorVersion::latest())
            .http_client(dynamo::https_client())
            .endpoint_url(&self.url)
            .region(Region::from_static("us-east-1"));
        if let Some(credentials) = connection.credentials {
            loader = loader.credentials_provider(credentials);
        }
        Client::new(&loader.load().await)
    }
}

const TOO_MUCH: &str = r#"{"__type":"com.amazonaws.dynamodb.v20120810#ProvisionedThroughputExceededException","message":"slow down"}"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_late_log_segment_is_found_by_followers() {
    const FIRST: &str = "0000000000000000.0000000000000000";
    let server = Server::start();
    let table = Table::new(server.url());
    let proxy = Proxy::start(server.port).await;
    let writer = table.over(&proxy).open().await;
    let mut follower = Follower::new(table.open().await);

    let held = Arc::new(AtomicU64::new(0));
    let counted = held.clone();
    proxy.rule(move |request| {
        if request.operation == "PutItem" && request.body.contains(FIRST) {
            counted.fetch_add(1, Ordering::SeqCst);
            return Act::Hold;
        }
        Act::Pass
    });
    let late = small("late", 1);
    let task = tokio::spawn({
        let (writer, late) = (writer.clone(), late.clone());
        async move { commit_at_last(&writer, &late).await }
    });
    until(&held, 1).await;
    for name in ["next-1", "next-2"] {
        commit_at_last(&writer, &small(name, 2)).await;
    }
    assert_eq!(follower.news().await, ["next-1", "next-2"], "they do not wait for the late one");
    assert!(!task.is_finished(), "a commit is not confirmed before it is in the log");
    proxy.rule(|_| Act::Pass);
    assert_eq!(task.await.unwrap(), committed(&late));
    assert_eq!(follower.news().await, ["late"]);
    proxy.release();
    writer.maintain().await.unwrap();
    assert!(follower.news().await.is_empty(), "each commit is returned once");
    let mut fresh = Follower::new(table.open().await);
    assert_eq!(fresh.news().await, ["late", "next-1", "next-2"], "in the log's order");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_table_is_reported() {
    let (_server, table) = Table::serve();
    let open = async |connection: ConnectOptions| {
        dynamo::open(DynamoOptions { connection, incarnation: 1, ..table.options() }).await
    };
    let error = open(ConnectOptions { create: false, ..table.connection() }).await.unwrap_err();
    assert!(matches!(error, OpenError::Missing(_)), "{error}");
    assert!(error.to_string().contains("aws dynamodb create-table"), "{error}");
    let nowhere = Some("http://127.0.0.1:1".to_owned());
    let error = open(ConnectOptions { endpoint: nowhere, ..table.connection() }).await.unwrap_err();
    assert!(error.is_away(), "{error}");
    // Two processes that start at once create one table.
    let (one, two) = tokio::join!(open(table.connection()), open(table.connection()));
    one.unwrap();
    two.unwrap();
    open(ConnectOptions { create: false, ..table.connection() }).await.unwrap();
}

/// One write is the outcome with all values, and one the log segment.
#[tokio::test(flavor = "multi_thread")]
async fn a_small_commit_costs_two_write_units() {
    let (_server, table) = Table::serve();
    let store = table.open().await;
    store.commit(small("first", 1)).await.unwrap();
    let before = ["dynamodb_requests", "dynamodb_write_units"].map(|name| metric(&store, name));
    let values = (0..5).map(|n| (format!("key-{n}"), Bytes::from_static(b"value")));
    store.commit(batch("five", 2, values)).await.unwrap();
    let after = ["dynamodb_requests", "dynamodb_write_units"].map(|name| metric(&store, name));
    assert_eq!((after[0] - before[0], after[1] - before[1]), (2, 2));
    store.close().await;
    assert_eq!(Follower::new(table.open().await).news().await, ["first", "five"]);
}

/// A commit then reads and writes the claims on its keys before that.
#[tokio::test(flavor = "multi_thread")]
async fn all_isolation_levels_cost_one_more_write_unit_for_each_key() {
    let (_server, table) = Table::serve();
    let store = table.open_with_isolation().await;
    store.commit(small("first", 1)).await.unwrap();
    let before = ["dynamodb_requests", "dynamodb_write_units"].map(|name| metric(&store, name));
    let values = (0..5).map(|n| (format!("key-{n}"), Bytes::from_static(b"value")));
    store.commit(batch("five", 2, values)).await.unwrap();
    let after = ["dynamodb_requests", "dynamodb_write_units"].map(|name| metric(&store, name));
    assert_eq!((after[0] - before[0], after[1] - before[1]), (1 + 5 + 2, 5 + 2));
}

/// A commit that writes the key "k" and relies on the version that `read` wrote.
fn guarded(name: &str, timestamp: u64, read: Option<&CommitBatch>) -> CommitBatch {
    let mut guarded = batch(name, timestamp, [("k", Bytes::from_static(b"value"))]);
    let key = guarded.commit.keys[0].key.clone();
    let keys = vec![(key, read.map(|read| read.commit.version.clone()))];
    guarded.guards = Some(Box::new(Guards { keys, ..Guards::default() }));
    guarded
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_table_supports_all_isolation_levels_on_request() {
    let (_server, table) = Table::serve();
    let (one, other) = (table.open_with_isolation().await, table.open().await);
    for store in [&one, &other] {
        assert_eq!(store.profile().guards, GuardSupport::Keys, "the table decides");
    }
    let first = guarded("first", 100, None);
    assert_eq!(one.commit(first.clone()).await, Ok(committed(&first)));
    let second = guarded("second", 200, Some(&first));
    assert_eq!(other.commit(second.clone()).await, Ok(committed(&second)));
    let overtaken = one.commit(guarded("third", 300, Some(&first))).await;
    assert_eq!(overtaken, Err(StorageError::Conflict(vec![second.commit.clone()])));
    let below = one.commit(batch("below", 150, [("k", Bytes::new())])).await;
    assert_eq!(below, Err(StorageError::Stale(Timestamp(200))));

    let plain = Table { name: format!("{}-plain", table.name), ..table };
    assert!(matches!(plain.open().await.profile().guards, GuardSupport::Nothing(_)));
    let late = dynamo::open(DynamoOptions { isolation: Some(true), ..plain.options() }).await;
    let error = late.unwrap_err();
    assert!(error.to_string().contains("--dynamodb-isolation") && !error.is_away(), "{error}");
}

/// Makes a table as the original AFT has it, with these items.
async fn make_original(client: &Client, table: &str, items: &[(String, Vec<u8>)]) {
    let key = AttributeDefinition::builder()
        .attribute_name("DataKey")
        .attribute_type(ScalarAttributeType::S)
        .build();
    let schema = KeySchemaElement::builder().attribute_name("DataKey").key_type(KeyType::Hash);
    client
        .create_table()
        .table_name(table)
        .billing_mode(BillingMode::PayPerRequest)
        .attribute_definitions(key.unwrap())
        .key_schema(schema.build().unwrap())
        .send()
        .await
        .unwrap();
    for (name, value) in items {
        client
            .put_item()
            .table_name(table)
            .item("DataKey", AttributeValue::S(name.clone()))
            .item("Value", AttributeValue::B(Blob::new(value.clone())))
            .send()
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_the_original_left_is_read() {
    let (_server, table) = Table::serve();
    let old_table = format!("{}-AftData", table.name);
    let missing = DynamoOptions { original: Some(old_table.clone()), ..table.options() };
    let error = dynamo::open(missing.clone()).await.unwrap_err();
    assert!(error.to_string().contains("dynamodb-original") && !error.is_away(), "{error}");

    // The items fill more than one page of a scan, which has 1 MB.
    let large: [String; 8] = std::array::from_fn(|n| format!("large/{n}"));
    let mut items = original::writes_of("x/y");
    items.extend(large.iter().map(|key| original::version(key, "large", 3, vec![7; 300_000])));
    items.push(original::record("large", 3, &large.each_ref().map(String::as_str)));
    make_original(&table.client().await, &old_table, &items).await;
    let store = dynamo::open(missing).await.unwrap();
    assert!(store.profile().has_plain_keys);
    let keys: Vec<_> =
        ["x/y", "none", "large/0", "large/7"].map(|key| Key::parse(key).unwrap()).into();
    let found = store.plain_values(&keys).await.unwrap();
    let value = found[0].as_ref().unwrap();
    assert_eq!((&value.value[..], value.timestamp, value.published), (&b"b"[..], 7, false));
    assert_eq!(found[1], None);
    assert!(found[2..].iter().all(|value| value.as_ref().unwrap().value.len() == 300_000));

    let ours = DynamoOptions { original: Some(table.name.clone()), ..table.options() };
    let error = dynamo::open(ours).await.unwrap_err();
    assert!(error.to_string().contains("DataKey"), "{error}");
}
