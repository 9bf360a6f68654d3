//! Which servers the backend refuses to open, and what it reads of the original AFT.

use std::time::Duration;

use super::{open, options};
use crate::common::original;
use crate::common::redis::RedisServer;
use aft_core::Key;
use aft_storage::Storage;
use aft_store_redis::{OpenError, RedisOptions, RedisStore};

#[tokio::test(flavor = "multi_thread")]
async fn servers_that_would_lose_data_are_refused() {
    let server = RedisServer::start(&["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"]);
    let refused = RedisStore::open(options(&server.url())).await.err().expect("it is refused");
    assert!(matches!(refused, OpenError::Unsafe { .. }), "{refused}");
    assert!(refused.to_string().contains("noeviction"), "{refused}");
    open(RedisOptions { accept_risk: true, ..options(&server.url()) }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_server_is_reported_with_the_reason() {
    let server = RedisServer::start(&[]);
    server.cli(&["CONFIG", "SET", "requirepass", "right"]);
    let url = |password: &str| format!("redis://:{password}@127.0.0.1:{}", server.port);
    let refusal = async |urls: &str| {
        let options = RedisOptions { timeout: Duration::from_millis(500), ..options(urls) };
        RedisStore::open(options).await.err().expect("it is refused")
    };
    for urls in [server.url(), url("wrong")] {
        let why = refusal(&urls).await;
        assert!(!why.may_pass() && matches!(why, OpenError::Refused { .. }), "{why}");
    }
    let several = format!("{},{}", url("right"), url("right"));
    let why = refusal(&several).await;
    assert!(matches!(why, OpenError::NotCluster(_)), "{why}");
    open(options(&url("right"))).await;
    assert!(refusal("redis://127.0.0.1:1").await.may_pass());

    let foreign = RedisServer::start(&[]);
    foreign.cli(&["SET", "test:{0}:log", "mine"]);
    let why = refusal(&foreign.url()).await;
    assert!(why.to_string().contains("test:{0}:log"), "{why}");
    foreign.cli(&["HSET", "test:format", "format", "99"]);
    let why = refusal(&foreign.url()).await;
    assert!(why.to_string().contains("99"), "{why}");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_the_original_left_is_read() {
    let server = RedisServer::start(&[]);
    let client = redis::Client::open(server.url()).expect("an address");
    let mut connection = client.get_multiplexed_async_connection().await.expect("a connection");
    let mut set = async |name: String, value: Vec<u8>| {
        let done: redis::RedisResult<()> =
            redis::cmd("SET").arg(name).arg(value).query_async(&mut connection).await;
        done.expect("SET");
    };
    let under_plain_names = [
        original::record("p", 3, &["plain", "overwritten"]),
        original::plain_version("plain", "p", 3),
        original::plain_version("overwritten", "uncommitted", 4),
    ];
    for (name, value) in original::writes_of("x/y").into_iter().chain(under_plain_names) {
        set(name, value).await;
    }
    let store = open(RedisOptions { original: true, ..options(&server.url()) }).await;
    assert!(store.profile().has_plain_keys);
    let keys = ["x/y", "none", "plain", "overwritten"].map(|key| Key::parse(key).expect("a key"));
    let found = store.plain_values(&keys).await.expect("plain");
    let value = found[0].as_ref().expect("a value");
    assert_eq!((&value.value[..], value.timestamp, value.published), (&b"b"[..], 7, false));
    assert_eq!(found[1], None);
    assert_eq!(found[2].as_ref().map(|plain| &plain.value[..]), Some(&b"p"[..]));
    assert_eq!(found[3], None);
}
