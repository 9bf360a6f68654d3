//! Checks that the backend needs all the rights that docs/stores/redis.md lists, and no others.

use super::{open, options, random, sweep};
use crate::common::redis::RedisServer;
use aft_core::KeyRange;
use aft_storage::{Storage, StorageError, conformance};
use aft_store_redis::{OpenError, RedisOptions, RedisStore};

const DOCS: &str = include_str!("../../../docs/stores/redis.md");

/// The words after `ACL SETUSER aft` in the docs.
fn documented() -> Vec<String> {
    let begin = DOCS.find("ACL SETUSER aft").expect("the rights are in docs/stores/redis.md");
    let text = DOCS[begin..].split("```").next().unwrap_or_default();
    let words = text.split_whitespace().skip(3).map(|word| word.trim_matches('\'').to_owned());
    words.filter(|word| word != "\\").collect()
}

fn make_user(server: &RedisServer, name: &str, rights: &[String]) -> RedisOptions {
    let mut command = vec!["ACL", "SETUSER", name, "reset"];
    command.extend(rights.iter().map(String::as_str));
    assert_eq!(server.cli(&command), "OK", "{command:?}");
    let password = rights.iter().find_map(|word| word.strip_prefix('>')).expect("a password");
    let url = format!("redis://{name}:{password}@127.0.0.1:{}", server.port);
    RedisOptions { prefix: "aft:".to_owned(), ..options(&url) }
}

/// Checks that the server denied no command. The only exception is the client's command to name itself, which
/// is optional.
fn assert_nothing_was_denied(server: &RedisServer) {
    let log = server.cli(&["ACL", "LOG"]);
    let lines: Vec<_> = log.lines().collect();
    let objects = lines.windows(2).filter(|pair| pair[0] == "object").map(|pair| pair[1]);
    let denied: Vec<_> = objects.filter(|object| *object != "client|setinfo").collect();
    assert!(denied.is_empty(), "{denied:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rights_in_the_docs_are_enough() {
    let server = RedisServer::start(&[]);
    let options = make_user(&server, "aft", &documented());
    let store = open(options).await;
    conformance::run(store.clone(), random()).await;
    sweep(&store).await;
    store.usage().await.expect("usage");
    assert_nothing_was_denied(&server);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rights_in_the_docs_are_enough_for_a_cluster_and_for_replicas() {
    let server = RedisServer::start_cluster(&[]);
    let options = make_user(&server, "aft", &documented());
    let store = open(RedisOptions { replica_reads: true, ..options }).await;
    conformance::run(store.clone(), random()).await;
    sweep(&store).await;
    assert_nothing_was_denied(&server);
}

/// A user that was made for an earlier release lacks this right.
#[tokio::test(flavor = "multi_thread")]
async fn only_a_listing_in_reverse_needs_its_right_and_names_it() {
    let mut rights = documented();
    rights.retain(|word| word != "+zrevrangebylex");
    let server = RedisServer::start(&[]);
    let store = open(make_user(&server, "aft", &rights)).await;
    store.keys(&KeyRange::default(), 10).await.expect("a listing upwards");
    let refused = store.last_keys(&KeyRange::default(), None, 10).await;
    let Err(StorageError::Refused(why)) = &refused else { panic!("{refused:?}") };
    assert!(why.to_string().contains("+zrevrangebylex"), "{why}");
}

/// A start without one of the rights fails with the name of the right.
#[tokio::test(flavor = "multi_thread")]
async fn a_missing_right_is_named_at_the_start() {
    let server = RedisServer::start(&[]);
    let cluster = RedisServer::start(&["--cluster-enabled", "yes"]);
    let all = documented();
    // These rights are for clusters, replicas and sentinels.
    let of_clusters = ["+cluster|slots", "+ping", "+asking", "+readonly"];
    // The store works without these.
    let optional = ["+role", "+zrevrangebylex", "+publish", "+subscribe"];
    let is_tried = |word: &&String| !optional.contains(&word.as_str());
    let granted = all.iter().filter(|word| word.starts_with('+')).filter(is_tried);
    for right in granted {
        let rest: Vec<_> = all.iter().filter(|word| *word != right).cloned().collect();
        let server = if of_clusters.contains(&right.as_str()) { &cluster } else { &server };
        let options =
            RedisOptions { wait: Some(1), replica_reads: true, ..make_user(server, "less", &rest) };
        let refused = RedisStore::open(options).await.err();
        let Some(OpenError::Rights { missing, .. }) = &refused else {
            panic!("{right}: {refused:?}")
        };
        assert_eq!(*missing, [right[1..].replace('|', " ").to_uppercase()], "{right}");
    }
    let mut two = all.clone();
    two.retain(|word| word != "+incr" && word != "+unlink");
    let refused = RedisStore::open(make_user(&server, "less", &two)).await.err();
    let text = refused.expect("it is refused").to_string();
    assert!(text.contains("INCR, UNLINK"), "{text}");
    let elsewhere: Vec<_> = all.iter().map(|word| word.replace("~aft:", "~other:")).collect();
    let refused = RedisStore::open(make_user(&server, "less", &elsewhere)).await.err();
    let text = refused.expect("it is refused").to_string();
    assert!(text.contains("keys aft:*"), "{text}");
}
